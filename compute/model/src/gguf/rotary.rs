//! Reads the RoPE settings of a GGUF file. Linear and YaRN scaling are described by metadata, while
//! Llama 3 scaling and LongRoPE are stored as tensors of period factors.

use super::{
    architecture::ROPE_TENSORS,
    table::GgufContents,
    value::{GgufValue, Result, refusal},
};
use crate::{error::quoted, families::PartialRope};
use matrixai_kernels::exact::WeightFormat;
use matrixai_protocol::language::{AttentionKind, Decoder, E12, HEAD_WIDTH_MAX};
use std::f64::consts::TAU;

const DEFAULT_BASE: f64 = 10_000.0;
pub(super) const ORIGINAL_CONTEXT: &str = "rope.scaling.original_context_length";
/// The period factor with which the converter keeps a pair from being rotated.
pub(super) const UNROTATED_FACTOR: f64 = 1e30;

/// Converts a number to units of 10⁻¹². A value out of range saturates, and then fails validation.
pub(super) fn to_e12(number: f64) -> u64 {
    (number * E12 as f64).round() as u64
}

/// Reads a base frequency.
pub(super) fn base(contents: &GgufContents<'_>, hyperparameter: &str) -> Result<u64> {
    let base = contents.number(hyperparameter)?.unwrap_or(DEFAULT_BASE);
    contents.require_neutral(hyperparameter, base.round())?;
    Ok(base as u64)
}

/// Returns full attention with the file's RoPE scaling.
///
/// LongRoPE switches to other factors once a text outgrows the original context, which would change
/// the keys of earlier tokens. Only its short factors are used, and `decoder.positions` is reduced
/// to the context for which they are valid.
pub(super) fn scaled_kind(
    contents: &GgufContents<'_>,
    decoder: &mut Decoder,
) -> Result<AttentionKind> {
    let head_width = contents.head_width()?;
    if contents.architecture.gguf.interleaves_heads {
        // The interleaved order can be undone only for heads that are rotated as a whole.
        contents.require_neutral("rope.dimension_count", head_width.into())?;
    }
    let width = contents.integer("rope.dimension_count")?.unwrap_or(head_width);
    if width > head_width.min(HEAD_WIDTH_MAX) {
        return Err(refusal(format!(
            "RoPE rotates {width} elements, which is more than a head has"
        )));
    }
    let original = contents.integer(ORIGINAL_CONTEXT)?.filter(|length| *length > 0);
    let mut kind = AttentionKind::full(width, decoder.rotary_base);
    let [llama, short, _] = ROPE_TENSORS;
    if contents.tensor(short).is_some() {
        decoder.positions = decoder.positions.min(contents.required_integer(ORIGINAL_CONTEXT)?);
    }
    let mut factors = match stored_factors(contents, short, width)? {
        Some(factors) => factors,
        None => {
            stored_factors(contents, llama, width)?.unwrap_or_else(|| vec![1.0; width as usize / 2])
        }
    };
    let mut magnitude = contents.number("rope.scaling.attn_factor")?.unwrap_or(1.0);
    // Early files have `rope.scale_linear`, and a factor of 0 means that there is no scaling.
    let scale = contents.number("rope.scaling.factor")?.or(contents.number("rope.scale_linear")?);
    let scale = scale.filter(|scale| *scale != 0.0).unwrap_or(1.0);
    let scaling_key = contents.architecture.key("rope.scaling.type");
    match contents.metadata.text(&scaling_key)?.unwrap_or("linear") {
        "none" | "longrope" => {}
        "linear" => factors.iter_mut().for_each(|factor| *factor *= scale),
        "yarn" => {
            let original = original.unwrap_or(decoder.positions);
            magnitude *= apply_yarn(contents, &kind, scale, original, &mut factors)?;
        }
        other => {
            return Err(refusal(format!("its RoPE scaling `{}` is not supported", quoted(other))));
        }
    }
    if factors.iter().any(|factor| *factor != 1.0) {
        let is_proportional =
            contents.architecture.family.partial_rope == PartialRope::Proportional;
        let convert = |factor: f64| match to_e12(factor) {
            0 => Err(refusal(format!("a RoPE factor is {factor}, but must be positive"))),
            _ if is_proportional && factor >= UNROTATED_FACTOR => Ok(0),
            e12 => Ok(e12),
        };
        kind.period_factors_e12 = factors.into_iter().map(convert).collect::<Result<_>>()?;
    }
    kind.magnitude_e12 = to_e12(magnitude);
    Ok(kind)
}

fn stored_factors(contents: &GgufContents<'_>, name: &str, width: u32) -> Result<Option<Vec<f64>>> {
    let Some(tensor) = contents.tensor(name) else { return Ok(None) };
    let pairs = width as usize / 2;
    let wrong = || refusal(format!("tensor `{name}` must hold {pairs} finite F32 values"));
    if tensor.format != WeightFormat::F32 || tensor.shape != [pairs] {
        return Err(wrong());
    }
    let values = contents.parts[tensor.part][tensor.range.clone()].as_chunks().0.iter();
    let factors = values.map(|bytes| GgufValue::Single(f32::from_le_bytes(*bytes)).number());
    factors.collect::<Option<_>>().map(Some).ok_or_else(wrong)
}

/// Applies YaRN (Peng et al., arXiv 2309.00071) to the factors, and returns its magnitude. Pairs
/// that turn often within the original context keep their period, slow pairs are stretched by
/// `scale`, and the frequencies between them are interpolated.
fn apply_yarn(
    contents: &GgufContents<'_>,
    kind: &AttentionKind,
    scale: f64,
    original: u32,
    factors: &mut [f64],
) -> Result<f64> {
    if !contents.architecture.family.scales_queries {
        contents.require_neutral("rope.scaling.yarn_log_multiplier", 0.0)?;
    }
    contents.require_neutral("rope.scaling.yarn_ext_factor", 1.0)?;
    let width = f64::from(kind.rotary_width);
    let pair_with_turns = |turns: f64| {
        width * libm::log(f64::from(original) / (turns * TAU))
            / (2.0 * libm::log(kind.rotary_base as f64))
    };
    let fast = contents.number("rope.scaling.yarn_beta_fast")?.unwrap_or(32.0);
    let slow = contents.number("rope.scaling.yarn_beta_slow")?.unwrap_or(1.0);
    let (mut low, mut high) = (pair_with_turns(fast), pair_with_turns(slow));
    let truncate_key = contents.architecture.key("rope.scaling.yarn_truncate");
    if contents.architecture.gguf.truncates_yarn
        || contents.metadata.flag(&truncate_key)? == Some(true)
    {
        (low, high) = (low.floor(), high.ceil());
    }
    let (low, high) = (low.max(0.0), high.min(width - 1.0));
    for (pair, factor) in factors.iter_mut().enumerate() {
        let stretched = ((pair as f64 - low) / (high - low).max(0.001)).clamp(0.0, 1.0);
        *factor /= 1.0 - stretched + stretched / scale;
    }
    // The multiplier is `mscale_all_dim`. GGUF does not record `mscale`, which is then 1.
    let multiplier = contents.number("rope.scaling.yarn_log_multiplier")?.unwrap_or(0.0);
    let growth = 0.1 * libm::log(scale.max(1.0));
    let magnitude = (1.0 + growth) / (1.0 + multiplier * growth);
    Ok(contents.number("rope.scaling.yarn_attn_factor")?.unwrap_or(magnitude))
}
