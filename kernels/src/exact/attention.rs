//! Causal attention for one head and one sequence (§2.9).
//!
//! The attention weights are materialised for one block of queries at a time and recomputed in the
//! backward pass. Memory then grows linearly rather than quadratically with the sequence length, at
//! the cost of one extra matrix product in seven.

use std::mem;
use std::ops::Range;

use super::floats::Floats;
use super::lanes::LANES;
use super::matrix::{Matrix, MatrixMut};
use super::packed::{BLOCK, pieces};
use super::product::{CausalMask, Product};
use super::thread_pool::ThreadContext;
use crate::throttle::Stopped;

/// The cost of the softmax per attention weight, in matrix product operations.
const OPS_PER_WEIGHT: usize = 64;

/// The inputs of one attention head, with one row per position. The queries belong to the last
/// positions.
#[derive(Debug, Clone, Copy)]
pub struct AttentionHead<'a> {
    pub queries: Matrix<'a>,
    pub keys: Matrix<'a>,
    pub values: Matrix<'a>,
    /// The number of tokens that a query sees, including its own, or 0 for all earlier tokens.
    pub window: usize,
    /// The factor of the scores.
    pub scale: f32,
}

/// The gradients of an attention head's inputs. The query gradient is overwritten. The key and
/// value gradients are accumulated, because the heads of a group share keys and values.
#[derive(Debug)]
pub struct HeadGradients<'a> {
    pub queries: MatrixMut<'a>,
    pub keys: MatrixMut<'a>,
    pub values: MatrixMut<'a>,
}

impl AttentionHead<'_> {
    /// Writes softmax(scale · Q · Kᵀ) · V to `out`.
    ///
    /// # Errors
    /// Returns `Stopped` if the throttle cancels the computation.
    pub fn forward(
        &self,
        thread: &mut ThreadContext<'_>,
        mut out: MatrixMut<'_>,
    ) -> Result<(), Stopped> {
        let (mut scratch, width) =
            (mem::take(&mut thread.scratch.scores[0]), self.queries.columns());
        for rows in pieces(0..self.queries.rows(), BLOCK) {
            let Range { start, end } = self.positions(&rows);
            let weights =
                self.weights(thread, rows.clone(), &mut scratch)?.part(0..rows.len(), 0..end);
            let mixed = Product::of(weights, self.values.part(0..end, 0..width))
                .within(CausalMask::Left(start));
            thread.multiply(mixed, out.part(rows, 0..width))?;
        }
        thread.scratch.scores[0] = scratch;
        Ok(())
    }

    /// Runs the backward pass. `out` is the output of [`AttentionHead::forward`], and `g` is its
    /// gradient.
    ///
    /// # Errors
    /// Returns `Stopped` if the throttle cancels the computation.
    pub fn backward(
        &self,
        thread: &mut ThreadContext<'_>,
        out: Matrix<'_>,
        g: Matrix<'_>,
        mut to: HeadGradients<'_>,
    ) -> Result<(), Stopped> {
        let ([mut weights_scratch, mut score_gradients], width) =
            (mem::take(&mut thread.scratch.scores), self.queries.columns());
        for rows in pieces(0..self.queries.rows(), BLOCK) {
            let Range { start, end } = self.positions(&rows);
            let [queries, out, g] =
                [self.queries, out, g].map(|matrix| matrix.part(rows.clone(), 0..width));
            let [keys, values] =
                [self.keys, self.values].map(|matrix| matrix.part(0..end, 0..width));
            let weights = self.weights(thread, rows.clone(), &mut weights_scratch)?;
            let pitch = causal_scores(thread, g, values, &mut score_gradients)?;
            for (i, row) in score_gradients.chunks_exact_mut(pitch).enumerate() {
                let mean = thread.instructions.dot(g.row(i), out.row(i));
                thread.instructions.softmax_backward(
                    row,
                    start + i + 1,
                    weights.row(i),
                    mean,
                    self.scale,
                );
            }
            let [weights, score_gradients] = [weights, Matrix::new(&score_gradients, pitch)]
                .map(|matrix| matrix.part(0..rows.len(), 0..end));
            thread.multiply(
                Product::of(score_gradients, keys).within(CausalMask::Left(start)),
                to.queries.part(rows, 0..width),
            )?;
            for (left, right, to) in
                [(score_gradients, queries, &mut to.keys), (weights, g, &mut to.values)]
            {
                let product = Product::of(left.transposed(), right)
                    .accumulating()
                    .within(CausalMask::LeftTransposed(start));
                thread.multiply(product, to.part(0..end, 0..width))?;
            }
        }
        thread.scratch.scores = [weights_scratch, score_gradients];
        Ok(())
    }

    /// Computes the attention weights of the queries in `rows`, with each row padded with +0.
    fn weights<'r>(
        &self,
        thread: &mut ThreadContext<'_>,
        rows: Range<usize>,
        scratch: &'r mut Floats,
    ) -> Result<Matrix<'r>, Stopped> {
        let (positions, width, scale) = (self.positions(&rows), self.queries.columns(), self.scale);
        let pitch = causal_scores(
            thread,
            self.queries.part(rows, 0..width),
            self.keys.part(0..positions.end, 0..width),
            scratch,
        )?;
        for (row, position) in scratch.chunks_exact_mut(pitch).zip(positions) {
            if self.window > 0 {
                row[..(position + 1).saturating_sub(self.window)].fill(f32::NEG_INFINITY);
            }
            thread.instructions.softmax(row, position + 1, scale);
            if position % LANES == 0 {
                thread.record_ops(LANES * OPS_PER_WEIGHT * position)?;
            }
        }
        Ok(Matrix::new(scratch, pitch))
    }

    fn positions(&self, rows: &Range<usize>) -> Range<usize> {
        let past = self.keys.rows() - self.queries.rows();
        past + rows.start..past + rows.end
    }
}

/// Computes the dot product of every row of `last` with the rows of `all` up to its own position.
/// Returns the row stride of the result in `scratch`.
fn causal_scores(
    thread: &mut ThreadContext<'_>,
    last: Matrix<'_>,
    all: Matrix<'_>,
    scratch: &mut Floats,
) -> Result<usize, Stopped> {
    let pitch = all.rows().next_multiple_of(LANES);
    let mut pairs = MatrixMut::new(scratch.fit(last.rows() * pitch), pitch);
    let product =
        Product::of(last, all.transposed()).within(CausalMask::Result(all.rows() - last.rows()));
    thread.multiply(product, pairs.take_columns(all.rows()))?;
    Ok(pitch)
}
