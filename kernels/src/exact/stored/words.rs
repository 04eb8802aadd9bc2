//! SIMD registers with one 32-bit lane for each of several weight rows. This module holds
//! everything about stored weights that differs between CPUs.
//!
//! A sum never crosses lanes, so the register width does not affect any result. The types call
//! their intrinsics without checking for CPU support, which is sound because only `dispatch` names
//! them, after feature detection.
#![allow(unsafe_code)]

#[cfg(target_arch = "aarch64")]
pub(super) mod neon;
#[cfg(target_arch = "x86_64")]
pub(super) mod x86;

use super::activations::ActivationGroup;

/// The largest number of lanes in any register.
pub(super) const ROWS_MAX: usize = 16;

/// A register of 32-bit words. Depending on the method, each holds four bytes, an integer or the
/// bits of an f32. Shift counts and indices are constants once the methods are inlined.
pub(super) trait Words: Copy {
    const ROWS: usize;

    /// Loads 16 bytes from each of `ROWS` rows, which are `stride` bytes apart. Register j of the
    /// result has the bytes 4j to 4j + 3 of every row.
    ///
    /// # Safety
    /// All those bytes must be readable.
    unsafe fn load_transposed(first: *const u8, stride: usize) -> [Self; 4];
    /// Stores the floats in the first `ROWS` elements of `to`.
    fn store(self, to: &mut [f32]);
    /// Prefetches a cache line. The address need not be valid.
    fn prefetch(address: *const u8);

    fn splat(word: u32) -> Self;
    fn and(self, mask: u32) -> Self;
    fn or(self, other: Self) -> Self;
    fn shift_left(self, bits: usize) -> Self;
    fn shift_right(self, bits: usize) -> Self;
    fn shift_right_signed(self, bits: usize) -> Self;
    /// Returns 16 in byte b of each word if bit 4 · `nibble` + b of the word is set, and 0
    /// otherwise.
    fn spread_nibble(self, nibble: usize) -> Self;

    /// Converts signed integers to floats.
    fn to_floats(self) -> Self;
    /// Converts the two IEEE halves in each word to floats, the lower one first.
    fn halves_to_floats(self) -> [Self; 2];
    fn add(self, other: Self) -> Self;
    fn mul(self, other: Self) -> Self;
    /// Returns `self * factor + term`, rounded once.
    fn mul_add(self, factor: Self, term: Self) -> Self;

    /// Returns each row's dot product of 16 or 32 unsigned codes, below 2 to the power of `bits`,
    /// with as many activations. `bits` is 4, 5 or 6.
    fn dot_unsigned(codes: &[Self], bits: usize, x: &[[i8; 4]]) -> Self;
    /// Prepares signed codes for [`Words::dot_signed`], once for all tokens.
    fn prepare_signed(self) -> Self;
    /// Returns each row's dot product of 32 signed codes with a group of activations.
    fn dot_signed(codes: &[Self; 8], prepared: &[Self; 8], x: &ActivationGroup) -> Self;

    #[inline(always)]
    fn splat_float(number: f32) -> Self {
        Self::splat(number.to_bits())
    }

    #[inline(always)]
    fn splat_codes(codes: [i8; 4]) -> Self {
        // SAFETY: four signed bytes and a word have the same size, and all values are valid.
        Self::splat(unsafe { std::mem::transmute::<[i8; 4], u32>(codes) })
    }
}

/// A position in `W::ROWS` consecutive rows of a matrix.
#[derive(Clone, Copy)]
pub(super) struct RowCursor {
    pub(super) first: *const u8,
    pub(super) stride: usize,
}

impl RowCursor {
    #[inline(always)]
    pub(super) const fn advanced(self, bytes: usize) -> Self {
        Self { first: self.first.wrapping_add(bytes), ..self }
    }

    /// Loads the 16 bytes at `offset` in every row.
    ///
    /// # Safety
    /// Those bytes must lie within the rows.
    #[inline(always)]
    pub(super) unsafe fn load<W: Words>(self, offset: usize) -> [W; 4] {
        // SAFETY: the caller guarantees that the bytes are readable.
        unsafe { W::load_transposed(self.first.wrapping_add(offset), self.stride) }
    }

    /// Loads the 32 bytes at `offset` in every row.
    ///
    /// # Safety
    /// Those bytes must lie within the rows.
    #[inline(always)]
    pub(super) unsafe fn load_group<W: Words>(self, offset: usize) -> [W; 8] {
        // SAFETY: the caller guarantees that the bytes are readable.
        let ([a, b, c, d], [e, f, g, h]) =
            unsafe { (self.load(offset), self.load(offset.wrapping_add(16))) };
        [a, b, c, d, e, f, g, h]
    }
}

/// Prefetches a matrix in address order. The kernels read many rows in parallel, and rows are
/// often shorter than a memory page, which defeats the hardware prefetcher.
pub(super) struct Prefetcher(pub(super) *const u8);

impl Prefetcher {
    #[inline(always)]
    pub(super) fn advance<W: Words>(&mut self, bytes: usize) {
        for line in 0..bytes.div_ceil(64) {
            W::prefetch(self.0.wrapping_add(line * 64));
        }
        self.0 = self.0.wrapping_add(bytes);
    }
}
