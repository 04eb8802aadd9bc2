//! The seam between what all fast paths share and what each processor does in its own instructions.
//!
//! A path is a type that only its `detect` can make, so that having one proves that this processor has the
//! instructions; that is what makes its `unsafe` calls sound, and the rest of the code free of them.
//!
//! Operands are in words of 32 bits, whatever they mean: an f32, a pair of bytes widened to i16, or four bytes. Rows of A
//! lie one after the other, a piece of the inner product at a time: a word of them is read as a broadcast, from anywhere.
//! A panel of B holds the first words of its columns side by side, then their second words, and so on: those are vectors.

use crate::cpu::activate;
use crate::digest;
use crate::fill::{Tensor, to_bytes, to_float};

#[cfg(target_arch = "x86_64")]
pub(super) mod avx2;
#[cfg(target_arch = "x86_64")]
pub(super) mod avx512;
#[cfg(target_arch = "aarch64")]
pub(super) mod neon;
#[cfg(target_arch = "x86_64")]
mod x86;

/// Words of the inner product at a time: 16 columns of them are 8 KiB, 32 are 16, and stay in L1.
pub(super) const DEPTH: usize = 128;
/// Words from a row of A to the next: a line of cache more, since rows a power of two apart fight over the same places.
pub(super) const PITCH: usize = DEPTH + 16;

/// Words in a line of the cache, and in the longest vectors.
pub(super) const LINE: usize = 16;

/// What a product does with a word of A and a word of B.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Arithmetic {
    /// Exact sum of the products of their bytes.
    Bytes,
    /// acc = RN(acc + RN(a * b)).
    Rounded,
    /// acc = fma(a, b, acc).
    Fused,
}

/// `Arithmetic` as a parameter of the functions that are compiled for each.
const BYTES: u8 = Arithmetic::Bytes as u8;
const ROUNDED: u8 = Arithmetic::Rounded as u8;
const FUSED: u8 = Arithmetic::Fused as u8;

/// A part of a product: some rows of A, a panel of B, a piece of the inner product of both.
#[derive(Debug, Clone, Copy)]
pub(super) struct Strip<'a> {
    pub(super) a: &'a [[u32; PITCH]],
    /// At most `DEPTH` rows of `COLUMNS` words.
    pub(super) b: &'a [u32],
    /// What will be `b` next, to be fetched from the outer caches meanwhile.
    #[cfg_attr(not(target_arch = "x86_64"), allow(dead_code))]
    pub(super) next: &'a [u32],
    /// Length of a row of C.
    pub(super) stride: usize,
    /// Column of C at which the panel of B begins.
    pub(super) column: usize,
}

/// The instructions of a path. Everything has the bits of the reference. What has a body here is the reference's own, for
/// paths that have nothing better.
pub(super) trait Isa: Copy + Send + Sync + 'static {
    /// Name for logs and figures.
    const NAME: &'static str;
    /// Columns of a panel of B.
    const COLUMNS: usize;
    /// Bytes in a word: 2, widened, or 4.
    const WORD_BYTES: usize;

    /// Blocks `number..` of a tensor as bytes.
    fn fill_bytes(self, tensor: &Tensor, number: u64, out: &mut [[i8; 16]]) {
        for (out, number) in out.iter_mut().zip(number..) {
            *out = to_bytes(tensor.block(number));
        }
    }

    /// Blocks `number..` of a tensor as floats in [-0.5, 0.5), by their bits.
    fn fill_floats(self, tensor: &Tensor, number: u64, out: &mut [[u32; 4]]) {
        for (out, number) in out.iter_mut().zip(number..) {
            *out = tensor.block(number).map(|word| to_float(word).to_bits());
        }
    }

    /// Part of a row digest from `column` on.
    fn row_digest(self, row: u64, column: u64, values: &[u32]) -> u64 {
        digest::of_words(row, column, values)
    }

    /// What a layer of `qmlp` makes of its sums.
    fn activate(self, sums: &[u32], shift: u32, out: &mut [i8]) {
        for (out, &sum) in out.iter_mut().zip(sums) {
            *out = activate(sum as i32, shift);
        }
    }

    /// Bytes of a row of A as words, the last filled up with zeros. Returns what the sums of the row start from on
    /// account of these bytes: not 0 where the instruction wants one side unsigned, so that B is packed plus 128.
    fn pack_a(self, bytes: &[i8], words: &mut [u32; PITCH]) -> u32;

    /// At most `COLUMNS` rows of `k` bytes as a panel of B. What is in columns that have no row, or where the last word
    /// has no byte, does not matter: nobody looks at the ones, and A has zeros against the others.
    fn pack_b(self, rows: &[i8], k: usize, panel: &mut [u32]);

    /// Adds a strip's products to as many rows of C.
    fn multiply(self, arithmetic: Arithmetic, strip: &Strip<'_>, c: &mut [u32]);

    /// Runs plain code as compiled for these instructions.
    fn run<R>(self, work: impl FnOnce() -> R) -> R {
        work()
    }

    /// Has a word's line brought to the nearest cache, without waiting for it.
    fn fetch(self, word: &u64);

    /// `steps` times what a product does with a word of A for every row of a tile, in registers alone; returns the
    /// operations.
    fn peak(self, arithmetic: Arithmetic, steps: u64) -> u64;
}
