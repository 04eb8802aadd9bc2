//! One value head of a Gated DeltaNet (Yang et al., arXiv 2412.06464), defined token by token
//! (protocol.md §2.9). No result depends on how the tokens are divided among calls.
//!
//! A head's state is a matrix S of `key_width` rows, followed by the last inputs of its causal
//! convolution. With a token's query q, key k, value v, decay a and strength β:
//!
//! ```text
//! u = Sᵀ k      δ = β (v − a u)      S ← a S + k δᵀ      output = Sᵀ q
//! ```
//!
//! SIMD lanes run across the columns of S, which are independent. S is stored in panels of 16 columns, so
//! that a panel stays in L1 for many tokens.

mod backward;
mod recurrence;
#[cfg(test)]
mod tests;

use super::{
    floats::Floats,
    gates::logistic,
    lanes::{InstructionSet, LANES},
    matrix::{Matrix, MatrixMut},
    packed::pieces,
    thread_pool::ThreadContext,
};
use crate::throttle::Stopped;
use std::ops::Range;

/// The number of tokens whose queries and keys are prepared at a time, which then fit in L1.
const SEGMENT_TOKENS: usize = 32;
/// The epsilon under the square root with which queries and keys are scaled to unit length.
const UNIT_EPSILON: f32 = 1e-6;
/// The logarithm below which a decay is +0, so that no state becomes subnormal in one step.
const LOG_DECAY_MIN: f32 = -40.0;
/// The argument above which softplus is the identity.
const SOFTPLUS_LINEAR: f32 = 20.0;

/// The first column of each of a head's inputs, within a row of its layer's projections.
#[derive(Debug, Clone, Copy)]
pub struct DeltaColumns {
    pub query: usize,
    pub key: usize,
    pub value: usize,
    pub gate: usize,
    pub beta: usize,
    pub decay: usize,
}

/// The parameters of one value head. Its *channels* are its query, its key and its value.
#[derive(Debug, Clone)]
pub struct DeltaHead {
    pub columns: DeltaColumns,
    pub key_width: usize,
    /// The convolution's weights for all channels, tap by tap. The last tap is the current token's.
    pub taps: Vec<f32>,
    /// The decay of a token with the input x is exp(`rate` · softplus(x + `bias`)).
    pub rate: f32,
    pub bias: f32,
    /// The weight of the output's RMSNorm, which is as wide as a value.
    pub norm: Vec<f32>,
    pub epsilon: f32,
}

/// The numbers that all channels of a token share.
#[derive(Debug, Clone, Copy)]
struct TokenGates {
    beta: f32,
    decay: f32,
    /// The reciprocal lengths of the query and of the key.
    inverse_lengths: [f32; 2],
}

/// The activations of a few consecutive tokens.
#[derive(Debug, Default)]
struct Segment {
    key_width: usize,
    /// The width of a value, padded to whole panels.
    padded: usize,
    /// The convolution's history, followed by the channels of each token.
    window: Floats,
    convolved: Floats,
    /// Each token's query and key after their normalisation, and its padded value.
    features: Floats,
    gates: Vec<TokenGates>,
    /// Each token's u, followed by its output. Both are padded.
    results: Floats,
}

impl Segment {
    /// Returns a token's query, key and padded value.
    #[inline(always)]
    fn token(&self, token: usize) -> [&[f32]; 3] {
        let width = 2 * self.key_width + self.padded;
        let (query, rest) = self.features[token * width..][..width].split_at(self.key_width);
        let (key, value) = rest.split_at(self.key_width);
        [query, key, value]
    }

    /// Returns a token's padded u and its padded output.
    #[inline(always)]
    fn result(&self, token: usize) -> (&[f32], &[f32]) {
        self.results[2 * token * self.padded..][..2 * self.padded].split_at(self.padded)
    }
}

impl DeltaHead {
    #[must_use]
    pub const fn value_width(&self) -> usize {
        self.norm.len()
    }

    /// Returns the number of floats in the head's state. A sequence starts with a state of +0.
    #[must_use]
    pub const fn state_floats(&self) -> usize {
        self.matrix_floats() + self.history_floats().next_multiple_of(LANES)
    }

    /// Advances `state` by the tokens whose projections are the rows of `x`, and writes their outputs after
    /// the norm and the gate.
    ///
    /// # Errors
    /// Returns `Stopped` if the throttle cancels the computation. The state is then invalid.
    pub fn forward(
        &self,
        thread: &mut ThreadContext<'_>,
        x: Matrix<'_>,
        state: &mut [f32],
        mut out: Option<MatrixMut<'_>>,
    ) -> Result<(), Stopped> {
        let (simd, width, mut segment) =
            (thread.instructions, self.value_width(), Segment::default());
        let mut scratch = vec![0.0; 3 * width];
        for rows in pieces(0..x.rows(), SEGMENT_TOKENS) {
            let x = x.part(rows.clone(), 0..x.columns());
            self.advance(simd, x, state, (&mut segment, &mut []));
            for (token, row) in rows.clone().enumerate() {
                let Some(out) = &mut out else { break };
                self.normalise_output(simd, (&segment, token), x.row(token), &mut scratch);
                simd.swiglu(&scratch[..2 * width], out.row(row));
            }
            thread.record_ops(8 * rows.len() * self.matrix_floats())?;
        }
        Ok(())
    }

    /// Runs the convolution and the recurrence. Unless `matrices` is empty, it receives S after each token.
    fn advance(
        &self,
        simd: InstructionSet,
        x: Matrix<'_>,
        state: &mut [f32],
        (segment, matrices): (&mut Segment, &mut [f32]),
    ) {
        let (matrix, history) = state.split_at_mut(self.matrix_floats());
        self.convolve(simd, x, &mut history[..self.history_floats()], segment);
        let (key_width, padded) = (self.key_width, self.value_width().next_multiple_of(LANES));
        (segment.key_width, segment.padded) = (key_width, padded);
        segment.gates.clear();
        let features = segment.features.fit(x.rows() * (2 * key_width + padded));
        let rows = features.chunks_exact_mut(2 * key_width + padded);
        for (token, (convolved, features)) in
            segment.convolved.chunks(self.channels()).zip(rows).enumerate()
        {
            simd.silu(convolved, features);
            features[convolved.len()..].fill(0.0);
            let inverse_lengths = [0, 1].map(|part| {
                let vector = &mut features[part * key_width..][..key_width];
                let inverse = 1.0 / (simd.dot(vector, vector) + UNIT_EPSILON).sqrt();
                simd.scale(vector, inverse * self.lengths()[part]);
                inverse
            });
            let (beta, decay) =
                (logistic(x.at(token, self.columns.beta)), self.decay(x.row(token)));
            segment.gates.push(TokenGates { beta, decay, inverse_lengths });
        }
        let mut results = std::mem::take(&mut segment.results);
        simd.delta_recurrence(segment, matrix, results.fit(2 * x.rows() * padded), matrices);
        segment.results = results;
    }

    /// Fills the segment's window and its convolved channels, and updates the history.
    fn convolve(
        &self,
        simd: InstructionSet,
        x: Matrix<'_>,
        history: &mut [f32],
        segment: &mut Segment,
    ) {
        let channels = self.channels();
        let window = segment.window.fit(history.len() + x.rows() * channels);
        window[..history.len()].copy_from_slice(history);
        for (token, mut to) in window[history.len()..].chunks_exact_mut(channels).enumerate() {
            for columns in &self.input_columns()[..3] {
                let part;
                (part, to) = to.split_at_mut(columns.len());
                part.copy_from_slice(&x.row(token)[columns.clone()]);
            }
        }
        history.copy_from_slice(&window[x.rows() * channels..]);
        let convolved = segment.convolved.fit(x.rows() * channels);
        convolved.fill(0.0);
        for (token, sums) in convolved.chunks_exact_mut(channels).enumerate() {
            for (tap, weights) in self.taps.chunks_exact(channels).enumerate() {
                simd.add_products(sums, weights, &window[(token + tap) * channels..]);
            }
        }
    }

    /// Writes a token's gate, its normalised output, and that output before the norm's weight. Returns the
    /// norm's factor.
    fn normalise_output(
        &self,
        simd: InstructionSet,
        (segment, token): (&Segment, usize),
        row: &[f32],
        to: &mut [f32],
    ) -> f32 {
        let width = self.value_width();
        let (gate, rest) = to.split_at_mut(width);
        let (normed, unit) = rest.split_at_mut(width);
        gate.copy_from_slice(&row[self.columns.gate..][..width]);
        simd.norm(&segment.result(token).1[..width], &self.norm, false, self.epsilon, unit, normed)
    }

    fn decay(&self, row: &[f32]) -> f32 {
        let x = row[self.columns.decay] + self.bias;
        let softplus = if x > SOFTPLUS_LINEAR { x } else { libm::log1pf(libm::expf(x)) };
        let exponent = self.rate * softplus;
        if exponent < LOG_DECAY_MIN { 0.0 } else { libm::expf(exponent) }
    }

    /// Returns the columns of the query, the key, the value, the gate, the strength and the decay.
    #[must_use]
    pub fn input_columns(&self) -> [Range<usize>; 6] {
        let (of, keys, values) = (self.columns, self.key_width, self.value_width());
        [
            (of.query, keys),
            (of.key, keys),
            (of.value, values),
            (of.gate, values),
            (of.beta, 1),
            (of.decay, 1),
        ]
        .map(|(first, width)| first..first + width)
    }

    /// Returns the lengths to which a query and a key are scaled.
    fn lengths(&self) -> [f32; 2] {
        [1.0 / (self.key_width as f32).sqrt(), 1.0]
    }

    const fn channels(&self) -> usize {
        2 * self.key_width + self.value_width()
    }

    const fn matrix_floats(&self) -> usize {
        self.key_width * self.value_width().next_multiple_of(LANES)
    }

    const fn history_floats(&self) -> usize {
        self.taps.len() - self.channels()
    }
}
