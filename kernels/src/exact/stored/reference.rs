//! The definition of a product with stored weights, in plain loops. It also runs on CPUs for which
//! there is no SIMD kernel.

use super::{
    activations::ActivationGroup,
    format::{GROUP, WeightFormat},
};

/// Returns the dot product of a row of quantised weights and a token's quantised activations.
///
/// Each run of weights that share a scale, which is 16 weights in Q6_K and 32 otherwise, gives an
/// exact integer sum. The runs then extend one chain of fused multiply-adds in ascending order.
pub(super) fn quantised_dot<'a>(
    format: WeightFormat,
    row: &[u8],
    activations: impl Iterator<Item = &'a ActivationGroup>,
) -> f32 {
    let run = if format == WeightFormat::Q6K { GROUP / 2 } else { GROUP };
    let mut result = 0.0;
    for (index, x) in activations.enumerate() {
        let weights = format.group(row, index);
        for (part, (codes, x_codes)) in
            weights.codes.chunks(run).zip(x.codes.chunks(run)).enumerate()
        {
            let sum: i32 =
                codes.iter().zip(x_codes).map(|(w, x)| i32::from(*w) * i32::from(*x)).sum();
            result = (weights.scales[part] * x.scale).mul_add(sum as f32, result);
            if format.has_offset() {
                let total = if run == GROUP { x.total } else { x.half_totals[part] };
                result = weights.offsets[part].mul_add(total, result);
            }
        }
    }
    result
}

/// Continues the sum `start` with the dot product of two vectors in int8 (protocol.md §2.9).
///
/// Both vectors are quantised in groups of 32 values, of which the last is padded with zeros. Each
/// group gives an exact integer sum, and the groups extend one chain of fused multiply-adds in
/// ascending order.
#[must_use]
pub fn int8_dot(start: f32, x: &[f32], weights: &[f32]) -> f32 {
    let mut result = start;
    for (x, weights) in x.chunks(GROUP).zip(weights.chunks(GROUP)) {
        result = ActivationGroup::padded(x).add_dot(&ActivationGroup::padded(weights), result);
    }
    result
}
