//! The row-wise gates and caps of extended layers (protocol.md §2.9). All of them panic if a row is too
//! short.

use super::{
    lanes::{sweep, vectorised},
    rows::{exp, sigmoid},
};

vectorised! {
    /// Computes `x *= σ(gate)`.
    pub fn sigmoid_gate<V>(x: &mut [f32], gate: &[f32]) {
        sweep!(x.len(), at => { at.store(at.load::<V>(x) * sigmoid(at.load(gate)), x) });
    }

    /// The backward pass of [`Self::sigmoid_gate`]. It turns the output's gradient `g` into that of `x`, and
    /// writes the gate's to `to`.
    pub fn sigmoid_gate_backward<V>(g: &mut [f32], x: &[f32], gate: &[f32], to: &mut [f32]) {
        sweep!(g.len(), at => {
            let s = sigmoid::<V>(at.load(gate));
            let through = at.load::<V>(g) * s;
            at.store(through * at.load(x) * (V::splat(1.0) - s), to);
            at.store(through, g);
        });
    }

    /// Computes `y = x · σ(x)`.
    pub(super) fn silu<V>(x: &[f32], y: &mut [f32]) {
        sweep!(x.len(), at => {
            let a: V = at.load(x);
            at.store(a * sigmoid(a), y);
        });
    }

    /// The backward pass of [`Self::silu`], which turns the output's gradient `g` into the input's.
    pub(super) fn silu_backward<V>(g: &mut [f32], x: &[f32]) {
        let one = V::splat(1.0);
        sweep!(g.len(), at => {
            let a: V = at.load(x);
            let s = sigmoid(a);
            at.store(at.load::<V>(g) * s * (one + a * (one - s)), g);
        });
    }

    /// Computes (u + 1) · (g · σ(`steepness` · g)), where `x` holds the gates followed by the values u. A gate
    /// is first lowered to `limit`, and a value is clamped to ± `limit`.
    pub fn clamped_swiglu<V>(x: &[f32], y: &mut [f32], limit: f32, steepness: f32) {
        let ((gate, up), high, low) = (x.split_at(y.len()), V::splat(limit), V::splat(-limit));
        sweep!(y.len(), at => {
            let (g, u): (V, V) = (at.load(gate), at.load(up));
            let (g, u) = (high.if_below(g, high, g), high.if_below(u, high, u.if_below(low, low, u)));
            at.store((u + V::splat(1.0)) * (g * sigmoid(g * V::splat(steepness))), y);
        });
    }

    /// Computes `x = cap · tanh(x / cap)`, with tanh |y| = (1 − e) / (1 + e) and e = exp(−2 |y|).
    pub fn soft_cap<V>(x: &mut [f32], cap: f32) {
        let (zero, one, rate) = (V::splat(0.0), V::splat(1.0), V::splat(-2.0 / cap));
        sweep!(x.len(), at => {
            let a: V = at.load(x);
            let e = exp(a.abs() * rate);
            let magnitude = (one - e) / (one + e) * V::splat(cap);
            at.store(a.if_below(zero, zero - magnitude, magnitude), x);
        });
    }

    /// The backward pass of [`Self::soft_cap`], which turns the gradient `g` of its output `capped` into the
    /// input's.
    pub fn soft_cap_backward<V>(g: &mut [f32], capped: &[f32], cap: f32) {
        sweep!(capped.len(), at => {
            let tanh = at.load::<V>(capped) * V::splat(1.0 / cap);
            at.store(at.load::<V>(g) * (V::splat(1.0) - tanh * tanh), g);
        });
    }
}

/// Returns the logistic function σ(x), for a number that a whole row shares.
#[must_use]
pub fn logistic(x: f32) -> f32 {
    1.0 / (1.0 + libm::expf(-x))
}
