//! Packing and the blocked product that `igemm`, `fgemm` and `qmlp` share.
//!
//! Blocks are those of GotoBLAS (Goto, van de Geijn 2008): a piece of one panel of B (`DEPTH` words of its columns, 8 or 16
//! KiB) stays in L1 while the same piece of all rows of a block of A (`BLOCK_ROWS`, 72 KiB) goes past it from L2; their
//! product, `GROUP_COLUMNS` wide, is 128 KiB. A block of A, its product and its digests are one thread's from beginning to
//! end; packed B is everybody's.

use std::marker::PhantomData;

use super::isa::{Arithmetic, DEPTH, Isa, LINE, PITCH, Strip};
use super::team::Team;
use crate::fill::{Tensor, to_float};
use crate::pace::{Pacer, Stopped};

/// Most rows of A at a time.
const BLOCK_ROWS: usize = 128;
/// Columns of the product at a time; a multiple of every panel's.
const GROUP_COLUMNS: usize = 256;
/// Words of packed B that several small products may have at a time, for every thread: 2 MiB.
const BATCH_WORDS_PER_THREAD: usize = 1 << 19;

/// What one unit of other work weighs against one operation of a product.
pub(super) const OPS_PER_FILLED_BYTE: u64 = 40;
pub(super) const OPS_PER_DIGESTED_VALUE: u64 = 120;

/// Rows of A, packed.
#[derive(Debug, Default)]
pub(super) struct Block {
    rows: usize,
    /// The first piece of every row, then the second of every row, and so on.
    words: Vec<[u32; PITCH]>,
    /// What each row's sums start from.
    starts: Vec<u32>,
}

/// How the operands of products of one shape lie in memory.
#[derive(Debug, Clone, Copy)]
pub(super) struct Layout<I> {
    arithmetic: Arithmetic,
    /// Bytes or floats of the inner product.
    k: usize,
    /// Packed words of it.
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

    /// Words of a panel of B.
    pub(super) fn b_panel(&self) -> usize {
        self.words * I::COLUMNS
    }

    /// Words of B packed from that many columns.
    pub(super) fn b_words(&self, columns: usize) -> usize {
        columns.div_ceil(I::COLUMNS) * self.b_panel()
    }

    /// Makes room for rows of A, and says how many there are.
    fn resize(&self, rows: usize, out: &mut Block) -> usize {
        let count = rows / self.k;
        out.rows = count;
        out.words.resize(self.words.div_ceil(DEPTH) * count, [0; PITCH]);
        out.starts.clear();
        out.starts.resize(count, 0);
        count
    }

    /// Packs rows of bytes, each `k` long, as rows of A.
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
            for (floats, words) in row.chunks(DEPTH).zip(out.words.iter_mut().skip(at).step_by(count)) {
                words[..floats.len()].copy_from_slice(floats);
            }
        }
    }

    /// The product of packed A with all columns of packed B, a group of columns at a time, each given to `done`.
    pub(super) fn multiply(
        &self,
        isa: I,
        a: &Block,
        (b, columns): (&[u32], usize),
        c: &mut Vec<u32>,
        pacer: &mut Pacer<'_>,
        mut done: impl FnMut(Group<'_>, &mut Pacer<'_>) -> Result<(), Stopped>,
    ) -> Result<(), Stopped> {
        let panels = GROUP_COLUMNS / I::COLUMNS;
        for (group, column) in b.chunks(panels * self.b_panel()).zip((0..columns).step_by(GROUP_COLUMNS)) {
            let stride = group.len() / self.b_panel() * I::COLUMNS;
            let c = aligned(c, a.rows * stride);
            for (row, &start) in c.chunks_exact_mut(stride).zip(&a.starts) {
                row.fill(start);
            }
            for (a, from) in a.words.chunks_exact(a.rows).zip((0..self.words).step_by(DEPTH)) {
                let depth = DEPTH.min(self.words - from);
                for (panel, column) in group.chunks_exact(self.b_panel()).zip((0..).step_by(I::COLUMNS)) {
                    let b = &panel[from * I::COLUMNS..][..depth * I::COLUMNS];
                    let next = group.get(column / I::COLUMNS * self.b_panel() + self.b_panel() + from * I::COLUMNS..);
                    let next = next.or(group.get((from + DEPTH) * I::COLUMNS..)).unwrap_or_default();
                    let next = &next[..next.len().min(b.len())];
                    isa.multiply(self.arithmetic, &Strip { a, b, next, stride, column }, c);
                    pacer.work(2 * (a.len() * depth * I::COLUMNS * self.values_per_word()) as u64)?;
                }
            }
            done(Group { column, columns: stride.min(columns - column), stride, values: c }, pacer)?;
        }
        Ok(())
    }

    /// The digests of the rows of several products of one shape, `rows` by `columns`, from their packed B, the first of which
    /// has number `first`: blocks of A are made by `make_a` (product, first row, rows, room, packed), multiplied and digested.
    pub(super) fn digest_products<R>(
        &self,
        isa: I,
        (rows, columns): (usize, usize),
        (first, b): (u32, &[u32]),
        digests: &mut [u64],
        team: &mut Team<'_>,
        make_a: impl Fn(u32, usize, usize, &mut Vec<R>, &mut Block, &mut Pacer<'_>) -> Result<(), Stopped> + Sync,
    ) -> Result<(), Stopped> {
        let height = block_rows(rows, team.threads());
        let products = digests.chunks_mut(rows).zip(b.chunks(self.b_words(columns))).zip(first..);
        let blocks = products.flat_map(|((digests, b), product)| {
            digests
                .chunks_mut(height)
                .zip((0..rows).step_by(height))
                .map(move |(digests, at)| (product, at, b, digests))
        });
        let room = || (Vec::new(), Block::default(), Vec::new());
        team.each(blocks, room, |(unpacked, a, c), (product, at, b, digests), pacer| {
            make_a(product, at, digests.len(), unpacked, a, pacer)?;
            let row = u64::from(product) * rows as u64 + at as u64;
            self.multiply(isa, a, (b, columns), c, pacer, |group, pacer| group.digest(isa, row, digests, pacer))
        })
    }

    fn values_per_word(&self) -> usize {
        if self.arithmetic == Arithmetic::Bytes { I::WORD_BYTES } else { 1 }
    }
}

/// Rows of A that make one item: as many blocks as every thread gets the same number of, nearly.
pub(super) fn block_rows(rows: usize, threads: usize) -> usize {
    let blocks = rows.div_ceil(BLOCK_ROWS).next_multiple_of(threads);
    rows.div_ceil(blocks).next_multiple_of(4)
}

/// That many words of a vector, which is made longer if it has to be. They begin where a line of the cache does, so that no
/// load of a whole vector takes two.
pub(super) fn aligned(room: &mut Vec<u32>, words: usize) -> &mut [u32] {
    let most = LINE - 1;
    if room.len() < words + most {
        // New and zero, which costs nothing where the system hands out such pages.
        *room = vec![0; words + most];
    }
    let from = room.as_ptr().align_offset(LINE * size_of::<u32>()).min(most);
    &mut room[from..from + words]
}

/// How many products are worked on between two meetings of the threads, given the words of packed B of one. Alone a thread
/// meets nobody, and one product's stay in the nearest cache.
pub(super) fn products_at_once(b_words: usize, threads: usize) -> usize {
    if threads == 1 { 1 } else { (threads * BATCH_WORDS_PER_THREAD / b_words).max(1) }
}

/// Some columns of a product.
pub(super) struct Group<'a> {
    /// The first of them.
    pub(super) column: usize,
    columns: usize,
    stride: usize,
    values: &'a [u32],
}

impl Group<'_> {
    /// The values of each row.
    pub(super) fn rows(&self) -> impl Iterator<Item = &[u32]> {
        self.values.chunks_exact(self.stride).map(|row| &row[..self.columns])
    }

    /// Adds the group's part to the digests of its rows, the first of which is number `row`.
    fn digest<I: Isa>(&self, isa: I, row: u64, digests: &mut [u64], pacer: &mut Pacer<'_>) -> Result<(), Stopped> {
        for ((digest, values), row) in digests.iter_mut().zip(self.rows()).zip(row..) {
            *digest = digest.wrapping_add(isa.row_digest(row, self.column as u64, values));
        }
        pacer.work((digests.len() * self.columns) as u64 * OPS_PER_DIGESTED_VALUE)
    }
}

/// Bytes of a tensor from element `first` on, counted as work.
pub(super) fn fill_bytes<I: Isa>(
    isa: I,
    tensor: &Tensor,
    first: u64,
    out: &mut [i8],
    pacer: &mut Pacer<'_>,
) -> Result<(), Stopped> {
    tensor.bytes_by(first, out, |number, blocks| isa.fill_bytes(tensor, number, blocks));
    pacer.work(out.len() as u64 * OPS_PER_FILLED_BYTE)
}

/// Floats of a tensor, by their bits, from element `first` on.
pub(super) fn fill_floats<I: Isa>(
    isa: I,
    tensor: &Tensor,
    first: u64,
    out: &mut [u32],
    pacer: &mut Pacer<'_>,
) -> Result<(), Stopped> {
    let bits = |word| to_float(word).to_bits();
    tensor.words_by(first, out, bits, |number, blocks| isa.fill_floats(tensor, number, blocks));
    pacer.work(4 * out.len() as u64 * OPS_PER_FILLED_BYTE)
}

#[cfg(test)]
mod tests {
    #![set_memory_limit(clippy::unwrap_used)]
    use super::*;
    use crate::fast::{Fast, Path};
    use crate::pace::Unpaced;

    /// The whole product of rows of bytes, as every path that this processor has computes it.
    fn products(a: &[i8], b: &[i8], k: usize) -> Vec<(&'static str, Vec<i32>)> {
        Fast::available(1).into_iter().map(|fast| on_path!(fast.path, isa => product(isa, a, b, k))).collect()
    }

    fn product<I: Isa>(isa: I, a: &[i8], b: &[i8], k: usize) -> (&'static str, Vec<i32>) {
        let layout = Layout::<I>::new(Arithmetic::Bytes, k);
        let (rows, columns) = (a.len() / k, b.len() / k);
        let (mut block, mut room, mut c) = (Block::default(), Vec::new(), vec![0; rows * columns]);
        layout.pack_a_bytes(isa, a, &mut block);
        let packed = aligned(&mut room, layout.b_words(columns));
        for (rows, panel) in b.chunks(I::COLUMNS * k).zip(packed.chunks_exact_mut(layout.b_panel())) {
            isa.pack_b(rows, k, panel);
        }
        let mut pace = Unpaced;
        let mut pacer = Pacer::fast(&mut pace);
        let done = layout.multiply(isa, &block, (packed, columns), &mut Vec::new(), &mut pacer, |group, _| {
            for (row, values) in group.rows().enumerate() {
                for (value, &sum) in c[row * columns + group.column..].iter_mut().zip(values) {
                    *value = sum as i32;
                }
            }
            Ok(())
        });
        done.unwrap();
        (I::NAME, c)
    }

    #[test]
    fn the_extremes_fit_at_the_longest_inner_product() {
        // Where an instruction wants one side unsigned, sums pass 2^31 on their way and come back.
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
        // Rows around every tile, columns around panels and groups, words around pieces, and bytes that fill no word.
        for (m, n, k) in
            [(1, 1, 1), (25, 33, 3), (12, 32, 64), (23, 17, 65), (47, 257, 511), (8, 31, 513), (5, 70, 1026)]
        {
            let a: Vec<i8> = (0..m * k).map(value).collect();
            let b: Vec<i8> = (0..n * k).map(|i| value(i + 99)).collect();
            let plain = |i: usize, j: usize| (0..k).map(|q| i32::from(a[i * k + q]) * i32::from(b[j * k + q])).sum();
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
        assert_eq!((blocks(1024, 1), blocks(1024, 2), blocks(1024, 3), blocks(256, 2)), (8, 8, 9, 2));
        assert_eq!((blocks(1, 1), blocks(1, 64), blocks(5, 2)), (1, 1, 2));
    }
}
