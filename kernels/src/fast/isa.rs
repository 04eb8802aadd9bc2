//! The interface between the code that all SIMD implementations share and the code that is specific
//! to an instruction set.
//!
//! Each instruction set is a type that only its `detect` function can construct, so a value of it
//! proves that the CPU supports the instructions. That makes its `unsafe` calls sound and keeps the
//! rest of the code free of them.
//!
//! Operands are stored as 32-bit words, which hold an f32, two bytes widened to i16, or four bytes.
//! The rows of A are stored consecutively, one block of the inner dimension at a time, and their
//! words are read as broadcasts. A panel of B holds the first words of all its columns, then their
//! second words, and so on, so that they can be loaded as vectors.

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

/// The block size along the inner dimension, in words. 16 columns take 8 KiB and 32 take 16 KiB, so
/// they stay in L1.
pub(super) const DEPTH: usize = 128;
/// The row stride of packed A, in words. It has an extra cache line, since rows a power of two
/// apart would conflict in the same cache sets.
pub(super) const PITCH: usize = DEPTH + 16;

/// The number of words in a cache line, which is also the longest vector length.
pub(super) const LINE: usize = 16;

/// The multiply-accumulate operation that a matrix product applies to a word of A and a word of B.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Arithmetic {
    /// Each word holds int8 values, whose products are summed exactly.
    Bytes,
    /// A separately rounded multiply and add: acc = RN(acc + RN(a * b)).
    Rounded,
    /// A fused multiply-add: acc = fma(a, b, acc).
    Fused,
}

/// The `Arithmetic` variants as const generic arguments, for functions that are compiled once per
/// variant.
const BYTES: u8 = Arithmetic::Bytes as u8;
const ROUNDED: u8 = Arithmetic::Rounded as u8;
const FUSED: u8 = Arithmetic::Fused as u8;

/// The operands for one part of a product: some rows of A and one panel of B, within one block of
/// the inner dimension.
#[derive(Debug, Clone, Copy)]
pub(super) struct Strip<'a> {
    pub(super) a: &'a [[u32; PITCH]],
    /// The panel of B, with at most `DEPTH` rows of `COLUMNS` words.
    pub(super) b: &'a [u32],
    /// The next value of `b`, which is prefetched from the outer caches in the meantime.
    #[cfg_attr(not(target_arch = "x86_64"), allow(dead_code))]
    pub(super) next: &'a [u32],
    /// The row length of the output matrix C.
    pub(super) stride: usize,
    /// The column of the output matrix C at which the panel of the right operand B starts.
    pub(super) column: usize,
}

/// The operations that a SIMD instruction set implements. All results match the reference bit for
/// bit. The default methods use the reference code, for instruction sets that have nothing faster.
pub(super) trait Isa: Copy + Send + Sync + 'static {
    /// The instruction set's name for logs and metrics.
    const NAME: &'static str;
    /// The number of columns in a packed panel of the right operand B.
    const COLUMNS: usize;
    /// The number of int8 values per word: 2 if they are widened to i16, and 4 otherwise.
    const WORD_BYTES: usize;

    /// Generates a pseudo-random input tensor as 16-byte Philox blocks, starting at block `number`.
    fn fill_bytes(self, tensor: &Tensor, number: u64, out: &mut [[i8; 16]]) {
        for (out, number) in out.iter_mut().zip(number..) {
            *out = to_bytes(tensor.block(number));
        }
    }

    /// Generates a tensor's blocks as the bit patterns of floats in [-0.5, 0.5), starting at block
    /// `number`.
    fn fill_floats(self, tensor: &Tensor, number: u64, out: &mut [[u32; 4]]) {
        for (out, number) in out.iter_mut().zip(number..) {
            *out = tensor.block(number).map(|word| to_float(word).to_bits());
        }
    }

    /// Returns the contribution to a matrix row's digest of the values that start at `column`.
    fn row_digest(self, row: u64, column: u64, values: &[u32]) -> u64 {
        digest::of_words(row, column, values)
    }

    /// Applies the activation function to the sums of a layer of the quantised MLP benchmark
    /// (`qmlp`).
    fn activate(self, sums: &[u32], shift: u32, out: &mut [i8]) {
        for (out, &sum) in out.iter_mut().zip(sums) {
            *out = activate(sum as i32, shift);
        }
    }

    /// Packs the bytes of a row of A into words, zero-padding the last one. Returns the correction
    /// that the row's sums must start from. It is non-zero if the instruction needs one unsigned
    /// operand, in which case B is packed with 128 added.
    fn pack_a(self, bytes: &[i8], words: &mut [u32; PITCH]) -> u32;

    /// Packs at most `COLUMNS` rows of `k` bytes into a panel of B. The padding is arbitrary: the
    /// results of unused columns are ignored, and unused bytes of the last word meet zeros in A.
    fn pack_b(self, rows: &[i8], k: usize, panel: &mut [u32]);

    /// Multiplies a strip of the operands and adds the products to the corresponding rows of the
    /// output matrix C.
    fn multiply(self, arithmetic: Arithmetic, strip: &Strip<'_>, c: &mut [u32]);

    /// Runs portable code compiled with this instruction set enabled.
    fn run<R>(self, work: impl FnOnce() -> R) -> R {
        work()
    }

    /// Prefetches a word's cache line into L1.
    fn prefetch(self, word: &u64);

    /// Measures peak throughput by running a tile's multiply-accumulate step `steps` times on
    /// registers only. Returns the number of operations.
    fn peak(self, arithmetic: Arithmetic, steps: u64) -> u64;
}
