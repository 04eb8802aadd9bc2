//! The backward pass of a Gated DeltaNet's head, whose parameters are frozen.
//!
//! A token's gradient needs the state before it, and keeping all states would take 64 KiB per token and
//! head. The pass therefore saves a few states, and recomputes the others from them in a tree (Griewank,
//! 1992). It holds at most 60 states for 32,768 tokens, and no bit depends on the shape of the tree.

use super::{DeltaHead, Segment, recurrence::TokenGradients};
use crate::{
    exact::{
        floats::Floats,
        gates::logistic,
        lanes::{InstructionSet, LANES},
        matrix::{Matrix, MatrixMut},
        packed::pieces,
        thread_pool::ThreadContext,
    },
    throttle::Stopped,
};

/// The number of tokens whose states are all kept, which then fit in L2.
const LEAF_TOKENS: usize = 8;
/// The maximum number of parts into which a longer range of tokens is divided.
const PARTS_MAX: usize = 16;

/// The buffers of a leaf, reused for all leaves.
#[derive(Default)]
struct LeafScratch {
    segment: Segment,
    state: Floats,
    matrices: Floats,
    lanes: Floats,
}

impl DeltaHead {
    /// Returns the total width of the [`DeltaHead::input_columns`].
    #[must_use]
    pub const fn inputs(&self) -> usize {
        self.channels() + self.value_width() + 2
    }

    /// Runs the backward pass of [`DeltaHead::forward`] on `x` from the state `start`, given the gradient `g`
    /// of the outputs. `state_gradient` is the gradient of the last state, and becomes that of `start`. Each
    /// row of `to` receives the gradients of the [`DeltaHead::input_columns`], side by side.
    ///
    /// # Errors
    /// Returns `Stopped` if the throttle cancels the computation.
    pub fn backward(
        &self,
        thread: &mut ThreadContext<'_>,
        (x, start): (Matrix<'_>, &[f32]),
        (g, state_gradient): (Matrix<'_>, &mut [f32]),
        to: MatrixMut<'_>,
    ) -> Result<(), Stopped> {
        self.range_backward(
            thread,
            (x, start),
            (g, state_gradient),
            (to, &mut LeafScratch::default()),
        )
    }

    fn range_backward(
        &self,
        thread: &mut ThreadContext<'_>,
        (x, start): (Matrix<'_>, &[f32]),
        (g, state_gradient): (Matrix<'_>, &mut [f32]),
        (mut to, scratch): (MatrixMut<'_>, &mut LeafScratch),
    ) -> Result<(), Stopped> {
        if x.rows() <= LEAF_TOKENS {
            self.leaf_backward(thread.instructions, (x, start), (g, state_gradient), (to, scratch));
            return thread.record_ops(32 * x.rows() * self.matrix_floats());
        }
        let length = x.rows().div_ceil(PARTS_MAX).next_multiple_of(LEAF_TOKENS);
        let (parts, floats) = (Vec::from_iter(pieces(0..x.rows(), length)), start.len());
        let mut states = Floats::zeros(parts.len() * floats);
        states[..floats].copy_from_slice(start);
        for (index, rows) in parts[..parts.len() - 1].iter().enumerate() {
            states.copy_within(index * floats..(index + 1) * floats, (index + 1) * floats);
            let state = &mut states[(index + 1) * floats..][..floats];
            self.forward(thread, x.part(rows.clone(), 0..x.columns()), state, None)?;
        }
        for (rows, start) in parts.into_iter().zip(states.chunks_exact(floats)).rev() {
            let [x, g] = [x, g].map(|all| all.part(rows.clone(), 0..all.columns()));
            let to = to.part(rows, 0..self.inputs());
            self.range_backward(thread, (x, start), (g, state_gradient), (to, scratch))?;
        }
        Ok(())
    }

    fn leaf_backward(
        &self,
        simd: InstructionSet,
        (x, start): (Matrix<'_>, &[f32]),
        (g, state_gradient): (Matrix<'_>, &mut [f32]),
        (mut to, scratch): (MatrixMut<'_>, &mut LeafScratch),
    ) {
        let LeafScratch { segment, state, matrices, lanes } = scratch;
        let (floats, channels, width) = (self.matrix_floats(), self.channels(), self.value_width());
        state.fit(start.len()).copy_from_slice(start);
        self.advance(simd, x, state, (segment, matrices.fit(x.rows() * floats)));

        let (of_matrix, of_history) = state_gradient.split_at_mut(floats);
        let of_history = &mut of_history[..self.history_floats()];
        let mut of_window = [&vec![0.0; x.rows() * channels][..], of_history].concat();
        let (mut gated, mut of_output) = (vec![0.0; 3 * width], vec![0.0; segment.padded]);
        let mut of_features = vec![0.0; 2 * self.key_width + segment.padded];
        for token in (0..x.rows()).rev() {
            let (row, to) = (x.row(token), &mut to.row(token)[channels..]);
            let factor = self.normalise_output(simd, (segment, token), row, &mut gated);
            let (joined, unit) = gated.split_at_mut(2 * width);
            simd.swiglu_backward(joined, g.row(token));
            to[..width].copy_from_slice(&joined[..width]);
            of_output[..width].copy_from_slice(&joined[width..]);
            simd.norm_backward(&mut of_output[..width], &self.norm, false, unit, factor);

            let before =
                token.checked_sub(1).map_or(start, |earlier| &matrices[earlier * floats..]);
            let gradients = TokenGradients {
                matrices: [&before[..floats], &matrices[token * floats..][..floats]],
                output: &of_output,
                matrix: of_matrix,
                features: &mut of_features,
                lanes: lanes.fit(2 * self.key_width * LANES),
            };
            let [of_beta, of_decay] = simd.delta_token_backward(segment, token, gradients);
            let (gates, slope) =
                (segment.gates[token], logistic(row[self.columns.decay] + self.bias));
            to[width] = of_beta * gates.beta * (1.0 - gates.beta);
            to[width + 1] = of_decay * gates.decay * self.rate * slope;

            // For y = c · r · x with r = 1 / |x|, the gradient of x is c · r · g − (r / c) · (y · g) · y.
            for (part, g) in of_features.chunks_mut(self.key_width).take(2).enumerate() {
                let (y, r, c) =
                    (segment.token(token)[part], gates.inverse_lengths[part], self.lengths()[part]);
                let along = simd.dot(y, g);
                simd.scale(g, r * c);
                simd.add_scaled(g, -(along * r / c), y);
            }
            simd.silu_backward(
                &mut of_features[..channels],
                &segment.convolved[token * channels..],
            );
            for (tap, weights) in self.taps.chunks_exact(channels).enumerate() {
                simd.add_products(
                    &mut of_window[(token + tap) * channels..][..channels],
                    weights,
                    &of_features,
                );
            }
        }
        let (earlier, own) = of_window.split_at(of_history.len());
        of_history.copy_from_slice(earlier);
        for (token, own) in own.chunks_exact(channels).enumerate() {
            to.row(token)[..channels].copy_from_slice(own);
        }
    }
}
