//! Causal attention over a KV cache that is stored in pages. It gives the bits of
//! [`super::AttentionHead`], however the tokens are divided among calls.
//!
//! Keys and values are stored in the layout that the matrix product's tiles read, so nothing is
//! packed when a token is decoded. The query heads that share a key-value head are processed
//! together, which reads the cache once for all of them.

use super::{
    lanes::LANES,
    matrix::{Matrix, MatrixMut},
    packed::{BLOCK, pieces},
    rows::PIECE,
    thread_pool::{ThreadContext, ThreadScratch},
    tile::{Strip, SumStart, TILE_ROWS},
};
use crate::throttle::Stopped;
use std::ops::Range;

/// The number of tokens in a page of the KV cache.
pub const PAGE_TOKENS: usize = 64;
/// The number of query rows that use a page while it is in L1.
const BAND_ROWS: usize = 4 * TILE_ROWS;

/// The layout of one key-value head's part of a page. The keys come first, in panels of 16 tokens,
/// and then the values, in panels of 16 elements.
#[derive(Debug, Clone, Copy)]
pub struct PageLayout {
    pub head_width: usize,
}

/// The attention of consecutive tokens of one sequence, for one key-value head.
#[derive(Debug, Clone, Copy)]
pub struct PagedAttention<'a> {
    pub layout: PageLayout,
    /// One row per token, with the queries of all heads that share the key-value head.
    pub queries: Matrix<'a>,
    /// The position of the first token.
    pub position: usize,
    /// The head's part of each of the sequence's pages, which already hold these tokens. Pages that
    /// lie entirely before the sliding window are not read and may be empty.
    pub pages: &'a [&'a [f32]],
    /// The number of tokens that a query sees, including its own, or 0 for all earlier tokens.
    pub window: usize,
    /// The factor of the scores.
    pub scale: f32,
    /// The sink of each query head, which is a score without a value, or none if the layer has no sinks.
    pub sinks: &'a [f32],
}

impl PageLayout {
    /// Returns the number of floats that one key-value head takes in a page.
    #[must_use]
    pub const fn floats(self) -> usize {
        PAGE_TOKENS * (self.head_width + self.head_width.next_multiple_of(LANES))
    }

    /// Writes the key and value of the page's token number `slot`.
    pub fn store(self, page: &mut [f32], slot: usize, key: &[f32], value: &[f32]) {
        let (keys, values) = page.split_at_mut(PAGE_TOKENS * self.head_width);
        let panel = &mut keys.as_chunks_mut::<LANES>().0[slot / LANES * self.head_width..];
        for (line, element) in panel.iter_mut().zip(key) {
            line[slot % LANES] = *element;
        }
        for (panel, part) in values.chunks_mut(PAGE_TOKENS * LANES).zip(value.chunks(LANES)) {
            panel[slot * LANES..][..part.len()].copy_from_slice(part);
        }
    }
}

impl PagedAttention<'_> {
    /// Writes softmax(scale · Q · Kᵀ) · V to `out`, which has the shape of the queries.
    ///
    /// # Errors
    /// Returns `Stopped` if the throttle cancels the computation.
    pub fn forward(
        &self,
        thread: &mut ThreadContext<'_>,
        mut out: MatrixMut<'_>,
    ) -> Result<(), Stopped> {
        let width = self.layout.head_width;
        let heads = self.queries.columns() / width;
        let place = |row: usize| (row / heads, row % heads * width..(row % heads + 1) * width);
        for band in pieces(0..self.queries.rows() * heads, BAND_ROWS) {
            let position = |row: usize| self.position + (band.start + row) / heads;
            let keys = self.first_seen(position(0))..position(band.len() - 1) + 1;
            // The scores start at a piece of the softmax's sum, which keeps that sum's order.
            let origin = keys.start / PIECE * PIECE;
            let pitch = (keys.end - origin).next_multiple_of(LANES);
            let ThreadScratch { scores: [scores, rows], .. } = &mut *thread.scratch;
            let (scores, instructions) = (scores.fit(band.len() * pitch), thread.instructions);
            let (queries, sums) = rows.fit(2 * band.len() * width).split_at_mut(band.len() * width);

            for (row, to) in band.clone().zip(queries.chunks_exact_mut(width)) {
                let (token, columns) = place(row);
                to.copy_from_slice(&self.queries.row(token)[columns]);
            }
            for (page, keys) in pages(keys.start / LANES * LANES..origin + pitch) {
                let panels = &self.pages[page][keys.start % PAGE_TOKENS * width..];
                for (tile, terms) in pieces(0..band.len(), TILE_ROWS).flat_map(|tile| {
                    pieces(0..width, BLOCK).map(move |terms| (tile.clone(), terms))
                }) {
                    let strip = Strip {
                        panels: &panels[terms.start * LANES..],
                        panel_step: width * LANES,
                        start: if terms.start == 0 { SumStart::Zero } else { SumStart::NewBlock },
                        left: Matrix::new(queries, width).part(tile.clone(), terms),
                    };
                    let columns = keys.start - origin..keys.end - origin;
                    instructions.fused_strip(
                        &strip,
                        &mut MatrixMut::new(scores, pitch).part(tile, columns),
                    );
                }
            }
            // A sink takes its share from all weights alike, so it scales the head's output.
            let mut shares = [1.0; BAND_ROWS];
            for (row, scores) in scores.chunks_exact_mut(pitch).enumerate() {
                scores[..self.first_seen(position(row)) - origin].fill(f32::NEG_INFINITY);
                let (top, total) =
                    instructions.softmax(scores, position(row) + 1 - origin, self.scale);
                if let Some(sink) = self.sinks.get((band.start + row) % heads) {
                    shares[row] = total / (total + libm::expf(sink - top));
                }
            }

            // Keys outside the window have the weight +0, so skipping them changes no sum.
            let totals = queries;
            totals.fill(0.0);
            for block in aligned_pieces(keys.clone(), BLOCK) {
                for (page, keys) in pages(block.clone()) {
                    let values = &self.pages[page][PAGE_TOKENS * width..];
                    for tile in pieces(0..band.len(), TILE_ROWS) {
                        let strip = Strip {
                            panels: &values[keys.start % PAGE_TOKENS * LANES..],
                            panel_step: PAGE_TOKENS * LANES,
                            start: if keys.start == block.start {
                                SumStart::Zero
                            } else {
                                SumStart::SameBlock
                            },
                            left: Matrix::new(scores, pitch)
                                .part(tile.clone(), keys.start - origin..keys.end - origin),
                        };
                        instructions.fused_strip(
                            &strip,
                            &mut MatrixMut::new(sums, width).part(tile, 0..width),
                        );
                    }
                }
                instructions.add(totals, sums);
            }
            for ((row, total), share) in
                band.clone().zip(totals.chunks_exact_mut(width)).zip(shares)
            {
                if !self.sinks.is_empty() {
                    instructions.scale(total, share);
                }
                let (token, columns) = place(row);
                out.row(token)[columns].copy_from_slice(total);
            }
            thread.record_ops(5 * band.len() * keys.len() * width)?;
        }
        Ok(())
    }

    /// Returns the position of the first key that the query at `position` sees.
    const fn first_seen(&self, position: usize) -> usize {
        if self.window == 0 { 0 } else { (position + 1).saturating_sub(self.window) }
    }
}

/// Splits a range at the multiples of `length`.
fn aligned_pieces(range: Range<usize>, length: usize) -> impl Iterator<Item = Range<usize>> {
    let aligned = pieces(range.start / length * length..range.end, length);
    aligned.map(move |piece| piece.start.max(range.start)..piece.end)
}

/// Splits a range of positions into pages, and yields the index of each page with its positions.
fn pages(positions: Range<usize>) -> impl Iterator<Item = (usize, Range<usize>)> {
    aligned_pieces(positions, PAGE_TOKENS).map(|piece| (piece.start / PAGE_TOKENS, piece))
}
