//! The packing and the cache-blocked matrix product that `igemm`, `fgemm` and `qmlp` share.
//!
//! The blocking follows GotoBLAS (Goto and van de Geijn, 2008). A slice of one panel of B (`DEPTH`
//! words of each column, 8 or 16 KiB) stays in L1 while the matching slice of a block of A
//! (`BLOCK_ROWS` rows, 72 KiB) is streamed from L2. Their product, `GROUP_COLUMNS` wide, takes 128
//! KiB. One thread owns a block of A, its product and its digests, while packed B is shared by all
//! threads.

use std::marker::PhantomData;

use super::isa::{Arithmetic, DEPTH, Isa, LINE, PITCH, Strip};
use super::thread_group::ThreadGroup;
use crate::fill::{Tensor, to_float};
use crate::throttle::{Stopped, ThrottleTicker};

/// The maximum number of rows in a cache block of the left operand A.
const BLOCK_ROWS: usize = 128;
/// The number of output columns computed at a time. It is a multiple of every panel width.
const GROUP_COLUMNS: usize = 256;
/// The budget per thread for the packed B of a batch of small products, in words (2 MiB).
const BATCH_WORDS_PER_THREAD: usize = 1 << 19;

/// The costs of generating an input byte and of digesting an output value, in matrix product
/// operations.
pub(super) const OPS_PER_FILLED_BYTE: u64 = 40;
pub(super) const OPS_PER_DIGESTED_VALUE: u64 = 120;

/// A packed block of rows of the matrix product's left operand A.
#[derive(Debug, Default)]
pub(super) struct Block {
    rows: usize,
    /// The first `DEPTH` slice of every row, then the second slice of every row, and so on.
    words: Vec<[u32; PITCH]>,
    /// The initial value of the accumulators for each row of the block.
    starts: Vec<u32>,
}

/// The packed memory layout of the operands for products of one shape.
#[derive(Debug, Clone, Copy)]
pub(super) struct Layout<I> {
    arithmetic: Arithmetic,
    /// The inner dimension of the matrix product, in bytes or floats.
    k: usize,
    /// The inner dimension of the matrix product, in packed words.
    words: usize,
    isa: PhantomData<I>,
}

impl<I: Isa> Layout<I> {
    pub(super) fn new(arithmetic: Arithmetic, k: usize) -> Self {
        let words = match arithmetic {
            Arithmetic::Bytes => k.div_ceil(I::WORD_BYTES),
            Arithmetic::Rounded | Arithmetic::Fused => k,
        };
        Self { arithmetic, k, words, isa: PhantomData }
    }

    /// Returns the size in words of a packed panel of the right operand B.
    pub(super) fn b_panel(&self) -> usize {
        self.words * I::COLUMNS
    }

    /// Returns the size in words of the packed right operand B if it has `columns` columns.
    pub(super) fn b_words(&self, columns: usize) -> usize {
        columns.div_ceil(I::COLUMNS) * self.b_panel()
    }

    /// Resizes `out` to hold `rows` elements of A, and returns the number of rows.
    fn resize(&self, rows: usize, out: &mut Block) -> usize {
        let count = rows / self.k;
        out.rows = count;
        out.words.resize(self.words.div_ceil(DEPTH) * count, [0; PITCH]);
        out.starts.clear();
        out.starts.resize(count, 0);
        count
    }

    /// Packs rows of bytes, each `k` long, as rows of the left operand A.
    pub(super) fn pack_a_bytes(&self, isa: I, rows: &[i8], out: &mut Block) {
        let count = self.resize(rows.len(), out);
        for (at, row) in rows.chunks_exact(self.k).enumerate() {
            let words = out.words.iter_mut().skip(at).step_by(count);
            for (bytes, words) in row.chunks(DEPTH * I::WORD_BYTES).zip(words) {
                out.starts[at] = out.starts[at].wrapping_add(isa.pack_a(bytes, words));
            }
        }
    }

    /// Packs rows of floats, each `k` long, as rows of A; their sums start at +0.
    pub(super) fn pack_a_floats(&self, rows: &[u32], out: &mut Block) {
        let count = self.resize(rows.len(), out);
        for (at, row) in rows.chunks_exact(self.k).enumerate() {
            for (floats, words) in
                row.chunks(DEPTH).zip(out.words.iter_mut().skip(at).step_by(count))
            {
                words[..floats.len()].copy_from_slice(floats);
            }
        }
    }

    /// Multiplies packed A with packed B, one group of columns at a time, and passes each group to
    /// `done`.
    pub(super) fn multiply(
        &self,
        isa: I,
        a: &Block,
        (b, columns): (&[u32], usize),
        c: &mut Vec<u32>,
        ticker: &mut ThrottleTicker<'_>,
        mut done: impl FnMut(ColumnGroup<'_>, &mut ThrottleTicker<'_>) -> Result<(), Stopped>,
    ) -> Result<(), Stopped> {
        let panels = GROUP_COLUMNS / I::COLUMNS;
        for (group, column) in
            b.chunks(panels * self.b_panel()).zip((0..columns).step_by(GROUP_COLUMNS))
        {
            let stride = group.len() / self.b_panel() * I::COLUMNS;
            let c = aligned(c, a.rows * stride);
            for (row, &start) in c.chunks_exact_mut(stride).zip(&a.starts) {
                row.fill(start);
            }
            for (a, from) in a.words.chunks_exact(a.rows).zip((0..self.words).step_by(DEPTH)) {
                let depth = DEPTH.min(self.words - from);
                for (panel, column) in
                    group.chunks_exact(self.b_panel()).zip((0..).step_by(I::COLUMNS))
                {
                    let b = &panel[from * I::COLUMNS..][..depth * I::COLUMNS];
                    let next = group.get(
                        column / I::COLUMNS * self.b_panel() + self.b_panel() + from * I::COLUMNS..,
                    );
                    let next =
                        next.or(group.get((from + DEPTH) * I::COLUMNS..)).unwrap_or_default();
                    let next = &next[..next.len().min(b.len())];
                    isa.multiply(self.arithmetic, &Strip { a, b, next, stride, column }, c);
                    ticker.record_ops(
                        2 * (a.len() * depth * I::COLUMNS * self.values_per_word()) as u64,
                    )?;
                }
            }
            done(
                ColumnGroup { column, columns: stride.min(columns - column), stride, values: c },
                ticker,
            )?;
        }
        Ok(())
    }

    /// Computes the row digests of several products of shape `rows` by `columns`, given their
    /// packed B. The first product has the number `first`. Each block of A is generated by
    /// `make_a(product, first row, row count, scratch, packed output)`, then multiplied and
    /// digested.
    pub(super) fn digest_products<R>(
        &self,
        isa: I,
        (rows, columns): (usize, usize),
        (first, b): (u32, &[u32]),
        digests: &mut [u64],
        thread_group: &mut ThreadGroup<'_>,
        make_a: impl Fn(
            u32,
            usize,
            usize,
            &mut Vec<R>,
            &mut Block,
            &mut ThrottleTicker<'_>,
        ) -> Result<(), Stopped>
        + Sync,
    ) -> Result<(), Stopped> {
        let height = block_rows(rows, thread_group.threads());
        let products = digests.chunks_mut(rows).zip(b.chunks(self.b_words(columns))).zip(first..);
        let blocks = products.flat_map(|((digests, b), product)| {
            digests
                .chunks_mut(height)
                .zip((0..rows).step_by(height))
                .map(move |(digests, at)| (product, at, b, digests))
        });
        let scratch = || (Vec::new(), Block::default(), Vec::new());
        thread_group.each(blocks, scratch, |(unpacked, a, c), (product, at, b, digests), ticker| {
            make_a(product, at, digests.len(), unpacked, a, ticker)?;
            let row = u64::from(product) * rows as u64 + at as u64;
            self.multiply(isa, a, (b, columns), c, ticker, |group, ticker| {
                group.digest(isa, row, digests, ticker)
            })
        })
    }

    fn values_per_word(&self) -> usize {
        if self.arithmetic == Arithmetic::Bytes { I::WORD_BYTES } else { 1 }
    }
}

/// Returns the number of rows of A per task, chosen so that every thread gets nearly the same
/// number of blocks.
pub(super) fn block_rows(rows: usize, threads: usize) -> usize {
    let blocks = rows.div_ceil(BLOCK_ROWS).next_multiple_of(threads);
    rows.div_ceil(blocks).next_multiple_of(4)
}

/// Returns a cache-aligned slice of `words` words from `scratch`, growing it if necessary. The
/// alignment ensures that no vector load spans two cache lines.
pub(super) fn aligned(scratch: &mut Vec<u32>, words: usize) -> &mut [u32] {
    let slack = LINE - 1;
    if scratch.len() < words + slack {
        // A new zeroed allocation is free if the system provides zero pages.
        *scratch = vec![0; words + slack];
    }
    let from = scratch.as_ptr().align_offset(LINE * size_of::<u32>()).min(slack);
    &mut scratch[from..from + words]
}

/// Returns the number of products computed between two synchronisations of the threads, given the
/// size of one packed B. A single thread needs no synchronisation and takes one product at a time,
/// which stays in the cache.
pub(super) fn products_at_once(b_words: usize, threads: usize) -> usize {
    if threads == 1 { 1 } else { (threads * BATCH_WORDS_PER_THREAD / b_words).max(1) }
}

/// A group of columns of a matrix product.
pub(super) struct ColumnGroup<'a> {
    /// The index of the group's first column.
    pub(super) column: usize,
    columns: usize,
    stride: usize,
    values: &'a [u32],
}

impl ColumnGroup<'_> {
    /// Iterates over the values in this group of matrix columns, row by row.
    pub(super) fn rows(&self) -> impl Iterator<Item = &[u32]> {
        self.values.chunks_exact(self.stride).map(|row| &row[..self.columns])
    }

    /// Adds the group's contribution to the digests of its rows, the first of which has the number
    /// `row`.
    fn digest<I: Isa>(
        &self,
        isa: I,
        row: u64,
        digests: &mut [u64],
        ticker: &mut ThrottleTicker<'_>,
    ) -> Result<(), Stopped> {
        for ((digest, values), row) in digests.iter_mut().zip(self.rows()).zip(row..) {
            *digest = digest.wrapping_add(isa.row_digest(row, self.column as u64, values));
        }
        ticker.record_ops((digests.len() * self.columns) as u64 * OPS_PER_DIGESTED_VALUE)
    }
}

/// Generates a tensor's bytes from element `first` on, and reports the work to the throttle.
pub(super) fn fill_bytes<I: Isa>(
    isa: I,
    tensor: &Tensor,
    first: u64,
    out: &mut [i8],
    ticker: &mut ThrottleTicker<'_>,
) -> Result<(), Stopped> {
    tensor.bytes_by(first, out, |number, blocks| isa.fill_bytes(tensor, number, blocks));
    ticker.record_ops(out.len() as u64 * OPS_PER_FILLED_BYTE)
}

/// Generates the bit patterns of a tensor's floats from element `first` on.
pub(super) fn fill_floats<I: Isa>(
    isa: I,
    tensor: &Tensor,
    first: u64,
    out: &mut [u32],
    ticker: &mut ThrottleTicker<'_>,
) -> Result<(), Stopped> {
    let bits = |word| to_float(word).to_bits();
    tensor.words_by(first, out, bits, |number, blocks| isa.fill_floats(tensor, number, blocks));
    ticker.record_ops(4 * out.len() as u64 * OPS_PER_FILLED_BYTE)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::fast::{Path, SimdKernels};
    use crate::throttle::Unthrottled;

    /// Computes the int8 product with every SIMD implementation that this CPU supports.
    fn products(a: &[i8], b: &[i8], k: usize) -> Vec<(&'static str, Vec<i32>)> {
        SimdKernels::available(1)
            .into_iter()
            .map(|fast| on_path!(fast.path, isa => product(isa, a, b, k)))
            .collect()
    }

    fn product<I: Isa>(isa: I, a: &[i8], b: &[i8], k: usize) -> (&'static str, Vec<i32>) {
        let layout = Layout::<I>::new(Arithmetic::Bytes, k);
        let (rows, columns) = (a.len() / k, b.len() / k);
        let (mut block, mut scratch, mut c) =
            (Block::default(), Vec::new(), vec![0; rows * columns]);
        layout.pack_a_bytes(isa, a, &mut block);
        let packed = aligned(&mut scratch, layout.b_words(columns));
        for (rows, panel) in b.chunks(I::COLUMNS * k).zip(packed.chunks_exact_mut(layout.b_panel()))
        {
            isa.pack_b(rows, k, panel);
        }
        let mut throttle = Unthrottled;
        let mut ticker = ThrottleTicker::fast(&mut throttle);
        let done = layout.multiply(
            isa,
            &block,
            (packed, columns),
            &mut Vec::new(),
            &mut ticker,
            |group, _| {
                for (row, values) in group.rows().enumerate() {
                    for (value, &sum) in c[row * columns + group.column..].iter_mut().zip(values) {
                        *value = sum as i32;
                    }
                }
                Ok(())
            },
        );
        done.unwrap();
        (I::NAME, c)
    }

    #[test]
    fn the_extremes_fit_at_the_longest_inner_product() {
        // If an instruction needs one unsigned operand, intermediate sums exceed 2^31 and wrap
        // back.
        let k = matrixai_protocol::drilling::IGEMM_K_MAX as usize;
        for (a, b) in [(-128, -128), (-128, 127), (127, -128), (127, 127)] {
            for (path, c) in products(&vec![a; 13 * k], &vec![b; 3 * k], k) {
                assert_eq!(c, [i32::from(a) * i32::from(b) * k as i32; 39], "{a} * {b} by {path}");
            }
        }
    }

    #[test]
    fn any_shape_is_the_plain_sum() {
        let value = |i: usize| (i.wrapping_mul(2_654_435_761) >> 7) as i8;
        // The shapes lie around the tile heights, the panel and group widths and the block depth,
        // and include partial words.
        for (m, n, k) in [
            (1, 1, 1),
            (25, 33, 3),
            (12, 32, 64),
            (23, 17, 65),
            (47, 257, 511),
            (8, 31, 513),
            (5, 70, 1026),
        ] {
            let a: Vec<i8> = (0..m * k).map(value).collect();
            let b: Vec<i8> = (0..n * k).map(|i| value(i + 99)).collect();
            let plain = |i: usize, j: usize| {
                (0..k).map(|q| i32::from(a[i * k + q]) * i32::from(b[j * k + q])).sum()
            };
            let expect: Vec<i32> = (0..m * n).map(|at| plain(at / n, at % n)).collect();
            for (path, c) in products(&a, &b, k) {
                assert_eq!(c, expect, "{m} {n} {k} by {path}");
            }
        }
    }

    #[test]
    fn threads_get_the_same_number_of_rows() {
        let blocks = |rows: usize, threads| {
            let height = block_rows(rows, threads);
            assert!(height <= BLOCK_ROWS && height > 0);
            rows.div_ceil(height)
        };
        assert_eq!(
            (blocks(1024, 1), blocks(1024, 2), blocks(1024, 3), blocks(256, 2)),
            (8, 8, 9, 2)
        );
        assert_eq!((blocks(1, 1), blocks(1, 64), blocks(5, 2)), (1, 1, 2));
    }
}
