//! The delta (DiLoCo's pseudo-gradient) that a segment sends to the other members: the checkpoint's
//! weights minus the segment's final weights.
//!
//! | first byte | payload |
//! |---|---|
//! | 0 | the number of steps completed before the segment diverged, as u32 |
//! | 1 | LoRA: every value as f32 |
//! | 2 | full training: per 256 values, an f32 scale (largest magnitude / 127) and each value / scale as i8, rounded to nearest even |
//!
//! There is no error feedback. The quantisation error would be private state of one machine, so
//! nobody else could replay its next round.

use matrixai_protocol::language::LanguageSpec;

const DIVERGED: u8 = 0;
const FULL_PRECISION: u8 = 1;
const QUANTISED: u8 = 2;
/// The number of values of a weight delta that share a quantisation scale.
pub const GROUP: usize = 256;
/// Adding 1.5 · 2²³ to a small number leaves that number, rounded to nearest even, in the lowest
/// bits, without a library call.
const ROUNDER: f32 = 12_582_912.0;

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a delta does not have the format that its training job requires")]
pub struct BadDelta;

/// Returns the size in bytes of the delta of a segment that did not diverge.
#[must_use]
pub fn bytes(spec: &LanguageSpec) -> u64 {
    1 + payload_bytes(spec, spec.trainable_parameters())
}

/// Returns the size in bytes of the payload for this many weights.
#[must_use]
pub const fn payload_bytes(spec: &LanguageSpec, numbers: u64) -> u64 {
    if spec.lora.is_some() { 4 * numbers } else { numbers + 4 * numbers.div_ceil(GROUP as u64) }
}

#[must_use]
pub fn diverged(steps: u32) -> Vec<u8> {
    [DIVERGED].into_iter().chain(steps.to_le_bytes()).collect()
}

#[must_use]
pub fn is_divergence(delta: &[u8]) -> bool {
    delta.first() == Some(&DIVERGED)
}

/// Encodes the delta from a checkpoint's weights to a segment's final weights, which must both be
/// finite.
#[must_use]
pub fn between(spec: &LanguageSpec, start: &[f32], end: &[f32]) -> Vec<u8> {
    let mut delta = Vec::with_capacity(bytes(spec) as usize);
    delta.push(kind(spec));
    append_payload(spec, start, end, &mut delta);
    delta
}

/// Returns the first byte of the delta of a segment that did not diverge.
#[must_use]
pub const fn kind(spec: &LanguageSpec) -> u8 {
    if spec.lora.is_some() { FULL_PRECISION } else { QUANTISED }
}

/// Appends the payload for a range of the weights, which must start at a multiple of [`GROUP`].
pub fn append_payload(spec: &LanguageSpec, start: &[f32], end: &[f32], delta: &mut Vec<u8>) {
    // Clamping keeps the difference finite, which avoids NaNs, whose bits depend on the CPU.
    let difference = |(start, end): (&f32, &f32)| (start - end).clamp(f32::MIN, f32::MAX);
    if spec.lora.is_some() {
        return delta.extend(start.iter().zip(end).map(difference).flat_map(f32::to_le_bytes));
    }
    for (start, end) in start.chunks(GROUP).zip(end.chunks(GROUP)) {
        let group = start.iter().zip(end).map(difference);
        let largest =
            f32::from_bits(group.clone().map(|number| number.abs().to_bits()).max().unwrap_or(0));
        let scale = (largest / 127.0).max(f32::MIN_POSITIVE);
        delta.extend(scale.to_le_bytes());
        delta.extend(group.map(|number| (number / scale + ROUNDER).to_bits() as u8));
    }
}

/// Decodes a delta and adds it to `sum`. For a segment that diverged, it adds nothing and returns
/// the number of completed steps.
///
/// # Errors
/// Fails if the delta has the wrong kind or length for the job or contains a non-finite value.
/// `sum` is then invalid.
pub fn add(spec: &LanguageSpec, delta: &[u8], sum: &mut [f32]) -> Result<Option<u32>, BadDelta> {
    match delta {
        &[DIVERGED, a, b, c, d] => Ok(Some(u32::from_le_bytes([a, b, c, d]))),
        [first, payload @ ..] if *first == kind(spec) && delta.len() as u64 == bytes(spec) => {
            add_payload(spec, payload, sum).map(|()| None)
        }
        _ => Err(BadDelta),
    }
}

/// Adds the payload for a range of the weights to the same range of a sum.
///
/// # Errors
/// Fails if the payload contains a value that is not finite.
pub fn add_payload(spec: &LanguageSpec, payload: &[u8], sum: &mut [f32]) -> Result<(), BadDelta> {
    if spec.lora.is_some() {
        for (sum, number) in sum.iter_mut().zip(payload.as_chunks().0) {
            *sum += finite(number)?;
        }
        return Ok(());
    }
    for (sums, group) in sum.chunks_mut(GROUP).zip(payload.chunks(4 + GROUP)) {
        let (scale, numbers) = group.split_first_chunk().ok_or(BadDelta)?;
        let scale = finite(scale)?;
        sums.iter_mut()
            .zip(numbers)
            .for_each(|(sum, number)| *sum += f32::from(number.cast_signed()) * scale);
    }
    Ok(())
}

fn finite(bytes: &[u8; 4]) -> Result<f32, BadDelta> {
    Some(f32::from_le_bytes(*bytes)).filter(|number| number.is_finite()).ok_or(BadDelta)
}
