//! What a segment sends to the others: by how much its weights lie below the checkpoint's.
//!
//! | first byte | behind it |
//! |---|---|
//! | 0 | the steps that were finished before it diverged, u32 |
//! | 1 | adapters: every number as f32 |
//! | 2 | all weights: for each 256 numbers a scale, largest size / 127 as f32, and each number over it as i8, to nearest even |
//!
//! What rounding loses is not carried into the next round: it would belong to one machine, and nobody else could replay that round.

use matrixai_protocol::language::LanguageSpec;

const DIVERGED: u8 = 0;
const WHOLE: u8 = 1;
const ROUNDED: u8 = 2;
/// Numbers that share a scale.
const GROUP: usize = 256;
/// 1.5 · 2²³: added to a small number it leaves that, rounded to nearest even, in the lowest bits, and needs no call of a library.
const ROUNDER: f32 = 12_582_912.0;

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a delta does not have the form that its training gives it")]
pub struct BadDelta;

/// Bytes of the delta of a segment that did not diverge.
#[must_use]
pub fn bytes(spec: &LanguageSpec) -> u64 {
    let numbers = spec.trainable_parameters();
    1 + if spec.lora.is_some() { 4 * numbers } else { numbers + 4 * numbers.div_ceil(GROUP as u64) }
}

#[must_use]
pub fn diverged(steps: u32) -> Vec<u8> {
    [DIVERGED].into_iter().chain(steps.to_le_bytes()).collect()
}

#[must_use]
pub fn is_divergence(delta: &[u8]) -> bool {
    delta.first() == Some(&DIVERGED)
}

/// The delta from a checkpoint's weights to a segment's, both finite.
#[must_use]
pub fn between(spec: &LanguageSpec, start: &[f32], end: &[f32]) -> Vec<u8> {
    // Finite, so that no NaN arises, whose bits would depend on the processor.
    let difference = |(start, end): (&f32, &f32)| (start - end).clamp(f32::MIN, f32::MAX);
    let mut delta = Vec::with_capacity(bytes(spec) as usize);
    if spec.lora.is_some() {
        delta.push(WHOLE);
        delta.extend(start.iter().zip(end).map(difference).flat_map(f32::to_le_bytes));
        return delta;
    }
    delta.push(ROUNDED);
    for (start, end) in start.chunks(GROUP).zip(end.chunks(GROUP)) {
        let group = start.iter().zip(end).map(difference);
        let largest = f32::from_bits(group.clone().map(|number| number.abs().to_bits()).max().unwrap_or(0));
        let scale = (largest / 127.0).max(f32::MIN_POSITIVE);
        delta.extend(scale.to_le_bytes());
        delta.extend(group.map(|number| (number / scale + ROUNDER).to_bits() as u8));
    }
    delta
}

/// Adds a delta to a sum; of a segment that diverged nothing, and answers its steps.
///
/// # Errors
/// Another kind or length than the training's, or a number that is not finite; the sum is then of no use.
pub fn add(spec: &LanguageSpec, delta: &[u8], sum: &mut [f32]) -> Result<Option<u32>, BadDelta> {
    let fits = delta.len() as u64 == bytes(spec);
    match delta {
        &[DIVERGED, a, b, c, d] => return Ok(Some(u32::from_le_bytes([a, b, c, d]))),
        [WHOLE, numbers @ ..] if fits && spec.lora.is_some() => {
            for (sum, number) in sum.iter_mut().zip(numbers.as_chunks().0) {
                *sum += finite(number)?;
            }
        }
        [ROUNDED, groups @ ..] if fits && spec.lora.is_none() => {
            for (sums, group) in sum.chunks_mut(GROUP).zip(groups.chunks(4 + GROUP)) {
                let (scale, numbers) = group.split_first_chunk().ok_or(BadDelta)?;
                let scale = finite(scale)?;
                sums.iter_mut().zip(numbers).for_each(|(sum, number)| *sum += f32::from(number.cast_signed()) * scale);
            }
        }
        _ => return Err(BadDelta),
    }
    Ok(None)
}

fn finite(bytes: &[u8; 4]) -> Result<f32, BadDelta> {
    Some(f32::from_le_bytes(*bytes)).filter(|number| number.is_finite()).ok_or(BadDelta)
}
