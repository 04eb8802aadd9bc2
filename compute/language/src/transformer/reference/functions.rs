//! The reference scalar functions. The logarithm is shared with MLP training.

pub(crate) use matrixai_training::math::detlog as log;

/// Returns e^x for x ≤ 0, and +0 below −40. NaN is propagated.
#[allow(clippy::excessive_precision)] // the constants as published
pub(crate) fn exp(x: f32) -> f32 {
    let k = (x * std::f32::consts::LOG2_E).round_ties_even();
    let r = (x - k * 0.693_359_375) - k * -2.121_944_40e-4;
    let mut y = 1.987_569_150_0e-4_f32;
    y = y.mul_add(r, 1.398_199_950_7e-3);
    y = y.mul_add(r, 8.333_451_907_3e-3);
    y = y.mul_add(r, 4.166_579_589_4e-2);
    y = y.mul_add(r, 1.666_666_545_9e-1);
    y = y.mul_add(r, 5.000_000_120_1e-1);
    y = y * (r * r) + r + 1.0;
    let power = f32::from_bits(((k as i32).wrapping_add(127) as u32) << 23);
    if x < -40.0 { 0.0 } else { y * power }
}

/// Returns 1 / (1 + e^−x).
pub(crate) fn sigmoid(x: f32) -> f32 {
    let e = exp(-x.abs());
    (if x < 0.0 { e } else { 1.0 }) / (1.0 + e)
}

/// Returns the tanh approximation of GELU, x · σ(2√(2/π) · (x + 0.044715 x³)), and its derivative.
#[allow(clippy::excessive_precision)] // the constant as specified in the protocol; its bits are 0x3fcc4229
pub(crate) fn gelu(x: f32) -> (f32, f32) {
    let square = x * x;
    let s = sigmoid(1.595_769_1 * (x + 0.044_715 * (square * x)));
    let inner = 1.595_769_1 * (1.0 + 0.134_145 * square);
    (x * s, s + x * s * (1.0 - s) * inner)
}
