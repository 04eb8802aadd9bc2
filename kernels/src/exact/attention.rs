//! Causal attention for one head and one sequence (§2.9).
//!
//! The attention weights are materialised for one block of queries at a time and recomputed in the
//! backward pass. Memory then grows linearly rather than quadratically with the sequence length, at
//! the cost of one extra matrix product in seven.
//!
//! The keys and values are packed once for a block of queries. Its scores are then computed in bands
//! of a few rows, which stay in L2 during the softmax. The backward pass goes on with one block of
//! keys at a time. Masked keys have the weight +0 and change no sum, so whole tiles of them are skipped.

use std::mem;
use std::ops::Range;

use super::floats::Floats;
use super::lanes::{InstructionSet, LANES};
use super::matrix::{Matrix, MatrixMut};
use super::packed::{BLOCK, pieces};
use super::thread_pool::ThreadContext;
use super::tile::{Strip, SumStart, TILE_ROWS};
use crate::throttle::Stopped;

/// The number of queries whose scores are computed together.
const BAND_ROWS: usize = 6 * TILE_ROWS;
/// The row stride of the weights of one block of keys. Its extra cache line spreads a column over
/// all cache sets.
const BLOCK_PITCH: usize = BLOCK + LANES;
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

/// A packed right operand of a matrix product.
#[derive(Clone, Copy)]
struct Panels<'a> {
    simd: InstructionSet,
    values: &'a [f32],
    step: usize,
}

/// A block of queries with the keys that it sees.
struct QueryBlock<'a> {
    queries: Matrix<'a>,
    /// The keys and values from `origin` on. All other positions are relative to that.
    keys: Matrix<'a>,
    values: Matrix<'a>,
    /// The start of the first block of keys that is within the sliding window.
    origin: usize,
    window: usize,
    scale: f32,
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
        let (mut scores, mut packed) =
            (mem::take(&mut thread.scratch.scores[0]), mem::take(&mut thread.scratch.packed));
        for rows in pieces(0..self.queries.rows(), BLOCK) {
            let out = out.take_rows(rows.len());
            self.block(rows).forward(thread, (&mut scores, &mut packed), out)?;
        }
        (thread.scratch.scores[0], thread.scratch.packed) = (scores, packed);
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
        let (mut scores, mut packed) =
            (mem::take(&mut thread.scratch.scores), mem::take(&mut thread.scratch.packed));
        for rows in pieces(0..self.queries.rows(), BLOCK) {
            let (block, width) = (self.block(rows.clone()), self.queries.columns());
            let seen = block.origin..block.origin + block.keys.rows();
            let to = HeadGradients {
                queries: to.queries.part(rows.clone(), 0..width),
                keys: to.keys.part(seen.clone(), 0..width),
                values: to.values.part(seen, 0..width),
            };
            let saved = [out, g].map(|matrix| part(matrix, rows.clone()));
            block.backward(thread, (&mut scores, &mut packed), saved, to)?;
        }
        (thread.scratch.scores, thread.scratch.packed) = (scores, packed);
        Ok(())
    }

    fn block(&self, rows: Range<usize>) -> QueryBlock<'_> {
        let (Self { window, scale, .. }, past) = (*self, self.keys.rows() - self.queries.rows());
        let origin = first_seen(past + rows.start, window) / BLOCK * BLOCK;
        let [keys, values] = [self.keys, self.values].map(|all| part(all, origin..past + rows.end));
        QueryBlock { queries: part(self.queries, rows), keys, values, origin, window, scale }
    }
}

impl QueryBlock<'_> {
    fn forward(
        &self,
        thread: &mut ThreadContext<'_>,
        (scores, [keys, values, _]): (&mut Floats, &mut [Floats; 3]),
        mut out: MatrixMut<'_>,
    ) -> Result<(), Stopped> {
        let (simd, pitch, width) = (thread.instructions, self.pitch(), self.queries.columns());
        let keys = Panels::new(simd, self.keys.transposed(), keys);
        let values = Panels::new(simd, self.values, values);
        for band in pieces(0..self.queries.rows(), BAND_ROWS) {
            let scores = scores.fit(band.len() * pitch);
            self.scores(keys, band.clone(), MatrixMut::new(scores, pitch));
            for (query, row) in band.clone().zip(scores.chunks_exact_mut(pitch)) {
                let total = self.exponentiate(simd, query, row);
                simd.normalise(&mut row[..self.seen(query).next_multiple_of(LANES)], total);
            }
            let weights = Matrix::new(scores, pitch);
            for block in pieces(0..self.seen(band.end - 1), BLOCK) {
                for (tile, terms) in self.tiles(band.clone(), &block) {
                    let left = weights.part(tile.start - band.start..tile.end - band.start, terms);
                    let out = out.part(tile, 0..width);
                    values.multiply(left, (block.start, 0), start_of(&block), out);
                }
            }
            thread.record_ops(band.len() * self.seen(band.start) * (4 * width + OPS_PER_WEIGHT))?;
        }
        Ok(())
    }

    fn backward(
        &self,
        thread: &mut ThreadContext<'_>,
        ([powers, current], [operand, queries, gradients]): (&mut [Floats; 2], &mut [Floats; 3]),
        [out, g]: [Matrix<'_>; 2],
        mut to: HeadGradients<'_>,
    ) -> Result<(), Stopped> {
        let (simd, pitch) = (thread.instructions, self.pitch());
        let (rows, width) = (self.queries.rows(), self.queries.columns());
        let (keys, powers) =
            (Panels::new(simd, self.keys.transposed(), operand), powers.fit(rows * pitch));
        let mut totals = [0.0; BLOCK];
        for (band, scores) in pieces(0..rows, BAND_ROWS).zip(powers.chunks_mut(BAND_ROWS * pitch)) {
            self.scores(keys, band.clone(), MatrixMut::new(scores, pitch));
            for (query, row) in band.clone().zip(scores.chunks_exact_mut(pitch)) {
                totals[query] = self.exponentiate(simd, query, row);
            }
            thread.record_ops(band.len() * self.seen(band.start) * (2 * width + OPS_PER_WEIGHT))?;
        }

        let (queries, gradients) =
            (Panels::new(simd, self.queries, queries), Panels::new(simd, g, gradients));
        let mut means = [0.0; BLOCK];
        (0..rows).for_each(|query| means[query] = simd.dot(g.row(query), out.row(query)));
        let (weights, slopes) =
            current.fit(2 * rows * BLOCK_PITCH).split_at_mut(rows * BLOCK_PITCH);
        for block in pieces(0..self.keys.rows(), BLOCK) {
            let values = Panels::new(simd, part(self.values, block.clone()).transposed(), operand);
            for (tile, terms) in self.tiles(0..rows, &block) {
                let columns = 0..terms.len().next_multiple_of(LANES);
                let mut all = MatrixMut::new(slopes, BLOCK_PITCH);
                let own = all.part(tile.clone(), columns);
                values.multiply(part(g, tile.clone()), (0, 0), SumStart::Zero, own);
                for query in tile {
                    let seen = self.seen(query).clamp(block.start, block.end) - block.start;
                    // The tiles of both directions read a little beyond the diagonal.
                    let own = query * BLOCK_PITCH..query * BLOCK_PITCH + padded(seen).min(BLOCK);
                    let powers = &powers[query * pitch + block.start..][..seen];
                    let factors = [totals[query], means[query], self.scale];
                    simd.softmax_backward(
                        powers,
                        factors,
                        &mut weights[own.clone()],
                        &mut slopes[own],
                    );
                }
            }
            let [weights, slopes] = [&*weights, &*slopes].map(|all| Matrix::new(all, BLOCK_PITCH));
            let keys = Panels::new(simd, part(self.keys, block.clone()), operand);
            for (tile, terms) in self.tiles(0..rows, &block) {
                let (left, to) =
                    (slopes.part(tile.clone(), 0..terms.len()), to.queries.part(tile, 0..width));
                keys.multiply(left, (0, 0), start_of(&block), to);
            }
            for (left, right, to) in
                [(slopes, queries, &mut to.keys), (weights, gradients, &mut to.values)]
            {
                for tile in pieces(block.clone(), TILE_ROWS) {
                    let first = (tile.start + 1).saturating_sub(self.seen(0));
                    let left =
                        left.part(first..rows, tile.start - block.start..tile.end - block.start);
                    right.multiply(
                        left.transposed(),
                        (first, 0),
                        SumStart::NewBlock,
                        to.part(tile, 0..width),
                    );
                }
            }
            thread.record_ops(8 * rows * block.len() * width)?;
        }
        Ok(())
    }

    /// Writes the dot products of a band of queries with the keys that they see.
    fn scores(&self, keys: Panels<'_>, band: Range<usize>, mut to: MatrixMut<'_>) {
        for block in pieces(0..self.seen(band.end - 1), BLOCK) {
            for (tile, columns) in self.tiles(band.clone(), &block) {
                let rows = tile.start - band.start..tile.end - band.start;
                let to = to.part(rows, columns.start..columns.end.next_multiple_of(LANES));
                keys.multiply(part(self.queries, tile), (0, block.start), SumStart::Zero, to);
            }
        }
    }

    /// Turns a query's scores into the numerators of their softmax, and returns the denominator.
    fn exponentiate(&self, simd: InstructionSet, query: usize, row: &mut [f32]) -> f32 {
        let seen = self.seen(query);
        row[..first_seen(seen - 1, self.window)].fill(f32::NEG_INFINITY);
        simd.exponentiate(&mut row[..padded(seen)], (self.origin, seen), self.scale).1
    }

    /// Yields the tiles of these queries that see some keys of a block, each with those keys.
    fn tiles(
        &self,
        queries: Range<usize>,
        block: &Range<usize>,
    ) -> impl Iterator<Item = (Range<usize>, Range<usize>)> {
        pieces(queries, TILE_ROWS)
            .map(|tile| (tile.clone(), block.start..block.end.min(self.seen(tile.end - 1))))
            .filter(|(_, keys)| !keys.is_empty())
    }

    /// Returns the number of keys up to a query's own.
    const fn seen(&self, query: usize) -> usize {
        self.keys.rows() - self.queries.rows() + query + 1
    }

    /// Returns the row stride of the scores, which is an odd number of cache lines.
    const fn pitch(&self) -> usize {
        padded(self.keys.rows()) | LANES
    }
}

impl<'a> Panels<'a> {
    fn new(simd: InstructionSet, matrix: Matrix<'_>, buffer: &'a mut Floats) -> Self {
        let step = (matrix.rows() | 1) * LANES;
        let values = buffer.fit(matrix.columns().div_ceil(LANES) * step);
        simd.pack(matrix, values, step);
        Self { simd, values, step }
    }

    /// Multiplies one tile's rows with the part of the matrix that starts at this term and column.
    fn multiply(
        self,
        left: Matrix<'_>,
        (term, column): (usize, usize),
        start: SumStart,
        mut out: MatrixMut<'_>,
    ) {
        // Only heads that are wider than a block have several blocks of terms.
        for terms in pieces(0..left.columns(), BLOCK) {
            let strip = Strip {
                panels: &self.values[column / LANES * self.step + (term + terms.start) * LANES..],
                panel_step: self.step,
                start: if terms.start == 0 { start } else { SumStart::NewBlock },
                left: left.part(0..left.rows(), terms),
            };
            self.simd.fused_strip(&strip, &mut out);
        }
    }
}

/// Returns the first position within the sliding window of a query.
const fn first_seen(position: usize, window: usize) -> usize {
    if window == 0 { 0 } else { (position + 1).saturating_sub(window) }
}

/// Returns the length of a row of weights that covers all keys of the query's tile, in whole vectors.
const fn padded(seen: usize) -> usize {
    (seen + TILE_ROWS - 1).next_multiple_of(LANES)
}

const fn start_of(block: &Range<usize>) -> SumStart {
    if block.start == 0 { SumStart::Zero } else { SumStart::NewBlock }
}

fn part(matrix: Matrix<'_>, rows: Range<usize>) -> Matrix<'_> {
    matrix.part(rows, 0..matrix.columns())
}

#[cfg(test)]
mod tests;
