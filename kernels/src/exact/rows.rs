//! The row-wise operators: sums, LayerNorm and RMSNorm, activation functions, RoPE and AdamW
//! (§2.9).
//!
//! Each performs the operations of the definition in the same order, 16 elements at a time. All of
//! them panic if a row is too short.

use super::lanes::{Lanes, sweep, vectorised};

/// The number of elements of a row that are summed in one set of lanes. The partial sums of a
/// longer row are added in order.
pub const PIECE: usize = 4096;

/// The constants of one AdamW step. Each pair holds the values for the first and the second moment.
/// The layout is that of the CUDA kernel's argument.
#[derive(Debug, Clone, Copy)]
#[repr(C)]
pub struct AdamStep {
    pub rate: f32,
    pub betas: [f32; 2],
    /// The values 1 − β₁ and 1 − β₂ for AdamW's two moving averages.
    pub rests: [f32; 2],
    /// AdamW's bias corrections 1 − β₁ᵗ and 1 − β₂ᵗ at step t.
    pub corrections: [f32; 2],
    pub epsilon: f32,
    pub decay: f32,
    /// The factor by which gradient clipping scales each gradient.
    pub clip_factor: f32,
}

vectorised! {
    /// Computes `to += x`.
    pub fn add<V>(to: &mut [f32], x: &[f32]) {
        sweep!(to.len(), at => { at.store(at.load::<V>(to) + at.load(x), to) });
    }

    /// Computes `row *= factor`.
    pub fn scale<V>(row: &mut [f32], factor: f32) {
        sweep!(row.len(), at => { at.store(at.load::<V>(row) * V::splat(factor), row) });
    }

    /// Computes `to = fma(factor, x, to)`.
    pub fn add_scaled<V>(to: &mut [f32], factor: f32, x: &[f32]) {
        sweep!(to.len(), at => { at.store(V::splat(factor).mul_add(at.load(x), at.load(to)), to) });
    }

    /// Computes `to = fma(x, y, to)`.
    pub fn add_products<V>(to: &mut [f32], x: &[f32], y: &[f32]) {
        sweep!(to.len(), at => { at.store(at.load::<V>(x).mul_add(at.load(y), at.load(to)), to) });
    }

    /// Returns the dot product Σ x · y.
    #[must_use]
    pub fn dot<V>(x: &[f32], y: &[f32]) -> f32 {
        dot::<V>(x, y)
    }

    /// Returns the sum Σ x.
    #[must_use]
    pub fn sum<V>(x: &[f32]) -> f32 {
        sum::<V>(x)
    }

    /// Applies LayerNorm if `centred`, and RMSNorm otherwise. Writes x̂ = (x − μ) · r to `unit` and
    /// x̂ · weight to `y`, and returns r. μ is the mean if `centred`, and zero otherwise.
    pub fn norm<V>(x: &[f32], weight: &[f32], centred: bool, epsilon: f32, unit: &mut [f32], y: &mut [f32]) -> f32 {
        let count = x.len() as f32;
        let mean = V::splat(if centred { sum::<V>(x) / count } else { 0.0 });
        sweep!(x.len(), at => { at.store(at.load::<V>(x) - mean, unit) });
        let factor = 1.0 / (dot::<V>(unit, unit) / count + epsilon).sqrt();
        sweep!(x.len(), at => {
            let scaled = at.load::<V>(unit) * V::splat(factor);
            at.store(scaled, unit);
            at.store(scaled * at.load(weight), y);
        });
        factor
    }

    /// The backward pass of [`Self::norm`], which turns the output gradient `g` into the input
    /// gradient in place.
    pub fn norm_backward<V>(g: &mut [f32], weight: &[f32], centred: bool, unit: &[f32], factor: f32) {
        let count = g.len() as f32;
        sweep!(g.len(), at => { at.store(at.load::<V>(g) * at.load(weight), g) });
        let mean = V::splat(if centred { sum::<V>(g) / count } else { 0.0 });
        let slope = V::splat(dot::<V>(g, unit) / count);
        sweep!(g.len(), at => { at.store((at.load::<V>(g) - mean - at.load::<V>(unit) * slope) * V::splat(factor), g) });
    }

    /// Applies GELU in its tanh approximation.
    pub fn gelu<V>(x: &[f32], y: &mut [f32]) {
        sweep!(x.len(), at => { at.store(gelu::<V>(at.load(x)).0, y) });
    }

    /// The backward pass of GELU, which replaces the input `x` with its gradient. `g` is the output
    /// gradient.
    pub fn gelu_backward<V>(x: &mut [f32], g: &[f32]) {
        sweep!(x.len(), at => { at.store(at.load::<V>(g) * gelu::<V>(at.load(x)).1, x) });
    }

    /// Applies SwiGLU, silu(gate) · up, where `x` holds gate followed by up.
    pub fn swiglu<V>(x: &[f32], y: &mut [f32]) {
        let (gate, up) = x.split_at(y.len());
        sweep!(y.len(), at => {
            let a: V = at.load(gate);
            at.store(a * sigmoid(a) * at.load(up), y);
        });
    }

    /// The backward pass of SwiGLU, which replaces the input `x` with its gradient. `g` is the
    /// output gradient.
    pub fn swiglu_backward<V>(x: &mut [f32], g: &[f32]) {
        let ((gate, up), one) = (x.split_at_mut(g.len()), V::splat(1.0));
        sweep!(g.len(), at => {
            let (a, b, g): (V, V, V) = (at.load(gate), at.load(up), at.load(g));
            let s = sigmoid(a);
            at.store(g * b * s * (one + a * (one - s)), gate);
            at.store(g * (a * s), up);
        });
    }

    /// Applies GeGLU, gelu(gate) · up, where `x` holds gate followed by up.
    pub fn geglu<V>(x: &[f32], y: &mut [f32]) {
        let (gate, up) = x.split_at(y.len());
        sweep!(y.len(), at => { at.store(gelu::<V>(at.load(gate)).0 * at.load(up), y) });
    }

    /// The backward pass of GeGLU, which replaces the input `x` with its gradient. `g` is the
    /// output gradient.
    pub fn geglu_backward<V>(x: &mut [f32], g: &[f32]) {
        let (gate, up) = x.split_at_mut(g.len());
        sweep!(g.len(), at => {
            let ((value, slope), b, g): ((V, V), V, V) = (gelu(at.load(gate)), at.load(up), at.load(g));
            at.store(g * b * slope, gate);
            at.store(g * value, up);
        });
    }

    /// Applies the exact form of GELU, x · Φ(x), which BERT uses. The normal distribution's tail
    /// follows formula 7.1.26 of Abramowitz and Stegun, whose error is below 10⁻⁷.
    #[allow(clippy::excessive_precision)] // the constants as published
    pub fn gelu_erf<V>(x: &mut [f32]) {
        let (zero, one) = (V::splat(0.0), V::splat(1.0));
        sweep!(x.len(), at => {
            let a: V = at.load(x);
            let z = a.abs() * V::splat(std::f32::consts::FRAC_1_SQRT_2);
            let (t, mut y) = (one / z.mul_add(V::splat(0.327_591_1), one), V::splat(1.061_405_429));
            for term in [-1.453_152_027, 1.421_413_741, -0.284_496_736, 0.254_829_592] {
                y = y.mul_add(t, V::splat(term));
            }
            let tail = y * t * exp(zero - z * z) * V::splat(0.5);
            at.store(a * a.if_below(zero, tail, one - tail), x);
        });
    }

    /// Applies RoPE, rotating the pairs (i, i + d/2) of every head in a row. `angles` holds d/2
    /// cosines followed by d/2 sines, and `sign` is −1 in the backward pass.
    pub fn rope<V>(heads: &mut [f32], angles: &[f32], sign: f32) {
        let (cosines, sines) = angles.split_at(angles.len() / 2);
        for head in heads.chunks_mut(angles.len()) {
            let (low, high) = head.split_at_mut(sines.len());
            sweep!(sines.len(), at => {
                let (a, b, cos): (V, V, V) = (at.load(low), at.load(high), at.load(cosines));
                let sin = at.load::<V>(sines) * V::splat(sign);
                at.store(a * cos - b * sin, low);
                at.store(b * cos + a * sin, high);
            });
        }
    }

    /// Applies one AdamW step and resets the gradients to +0. Returns whether all weights are still
    /// finite.
    pub fn adamw<V>(step: &AdamStep, weights: &mut [f32], gradients: &mut [f32], first: &mut [f32], second: &mut [f32]) -> bool {
        let AdamStep { rate, betas, rests, corrections, epsilon, decay, clip_factor } = *step;
        let zero = V::splat(0.0);
        // The probe detects values that are not finite, because zero times a number is NaN unless
        // the number is finite.
        let mut probe = zero;
        sweep!(weights.len(), at => {
            let (w, g) = (at.load(weights), at.load::<V>(gradients) * V::splat(clip_factor));
            let m = flush_tiny(V::splat(betas[0]).mul_add(at.load(first), V::splat(rests[0]) * g));
            let v = flush_tiny(V::splat(betas[1]).mul_add(at.load(second), V::splat(rests[1]) * g * g));
            let u = (m / V::splat(corrections[0])) / ((v / V::splat(corrections[1])).sqrt() + V::splat(epsilon));
            let w = V::splat(-rate).mul_add(V::splat(decay).mul_add(w, u), w);
            probe = w.mul_add(zero, probe);
            at.store(w, weights);
            at.store(zero, gradients);
            at.store(m, first);
            at.store(v, second);
        });
        fold(probe) == 0.0
    }
}

/// Returns the dot product. The +0 padding beyond a row's end can only turn a lane's −0 into +0,
/// which a total that starts at +0 does anyway.
#[inline(always)]
fn dot<V: Lanes>(x: &[f32], y: &[f32]) -> f32 {
    let mut total = 0.0;
    for (piece, x) in x.chunks(PIECE).enumerate() {
        let (y, mut lanes) = (&y[piece * PIECE..][..x.len()], V::splat(0.0));
        sweep!(x.len(), at => { lanes = at.load::<V>(x).mul_add(at.load(y), lanes) });
        total += fold(lanes);
    }
    total
}

#[inline(always)]
fn sum<V: Lanes>(x: &[f32]) -> f32 {
    let mut total = 0.0;
    for x in x.chunks(PIECE) {
        let mut lanes = V::splat(0.0);
        sweep!(x.len(), at => { lanes = lanes + at.load(x) });
        total += fold(lanes);
    }
    total
}

#[inline(always)]
pub(super) fn fold<V: Lanes>(mut lanes: V) -> f32 {
    for half in [8, 4, 2, 1] {
        lanes = lanes + lanes.upper(half);
    }
    lanes.to_array()[0]
}

/// Returns e^x for x ≤ 0, and +0 below −40.
#[inline(always)]
#[allow(clippy::excessive_precision)] // the constants as published
pub(super) fn exp<V: Lanes>(x: V) -> V {
    // Adding 1.5 · 2²³ rounds to the nearest even integer, and leaves that in the lowest bits.
    let rounder = V::splat(12_582_912.0);
    let rounded = x * V::splat(std::f32::consts::LOG2_E) + rounder;
    let k = rounded - rounder;
    // The first product is exact, so fusing it changes no bit.
    let r = k.mul_add(V::splat(-0.693_359_375), x) - k * V::splat(-2.121_944_40e-4);
    let mut y = V::splat(1.987_569_150_0e-4);
    for term in [
        1.398_199_950_7e-3,
        8.333_451_907_3e-3,
        4.166_579_589_4e-2,
        1.666_666_545_9e-1,
        5.000_000_120_1e-1,
    ] {
        y = y.mul_add(r, V::splat(term));
    }
    y = y * (r * r) + r + V::splat(1.0);
    let power = (rounded + V::splat(127.0)).shift_to_exponent();
    x.if_below(V::splat(-40.0), V::splat(0.0), y * power)
}

#[inline(always)]
pub(super) fn sigmoid<V: Lanes>(x: V) -> V {
    let (zero, one) = (V::splat(0.0), V::splat(1.0));
    let e = exp(zero - x.abs());
    x.if_below(zero, e, one) / (one + e)
}

/// Returns the value and the derivative of GELU.
#[inline(always)]
#[allow(clippy::excessive_precision)] // the constant as specified in the protocol
fn gelu<V: Lanes>(x: V) -> (V, V) {
    let (one, steepness, square) = (V::splat(1.0), V::splat(1.595_769_1), x * x);
    let s = sigmoid(steepness * (x + V::splat(0.044_715) * (square * x)));
    let inner = steepness * (one + V::splat(0.134_145) * square);
    (x * s, s + x * s * (one - s) * inner)
}

/// Flushes optimiser moments below 2⁻¹⁰⁰ to +0.
#[inline(always)]
fn flush_tiny<V: Lanes>(x: V) -> V {
    x.abs().if_below(V::splat(f32::from_bits((127 - 100) << 23)), V::splat(0.0), x)
}
