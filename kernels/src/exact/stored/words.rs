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
    /// Whether products of signed codes read the [`SignTerms`].
    const HAS_SIGN_TERMS: bool = false;

    /// Loads 16 bytes from each of `ROWS` rows, which are `stride` bytes apart. Register j of the
    /// result has the bytes 4j to 4j + 3 of every row.
    ///
    /// # Safety
    /// The 16 bytes of every row must be readable.
    unsafe fn load_transposed(first: *const u8, stride: usize) -> [Self; 4];
    /// Loads `ROWS` little-endian numbers of 16 bits into the lower halves of the words.
    ///
    /// # Safety
    /// The numbers must be readable.
    unsafe fn load_halves(first: *const u8) -> Self;
    /// Loads the first `ROWS` floats.
    #[inline(always)]
    fn load(from: &[f32]) -> Self {
        const { assert!(size_of::<Self>() == 4 * Self::ROWS) };
        // SAFETY: the slice has the size of a register, in which every bit pattern is valid.
        unsafe { from[..Self::ROWS].as_ptr().cast::<Self>().read_unaligned() }
    }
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
    /// Replaces each byte, which must be below 16, with the table's entry at that index.
    fn look_up(self, table: &[i8; 16]) -> Self;

    /// Converts signed integers to floats.
    fn to_floats(self) -> Self;
    /// Converts the two IEEE halves in each word to floats, the lower one first.
    fn halves_to_floats(self) -> [Self; 2];
    fn add(self, other: Self) -> Self;
    fn mul(self, other: Self) -> Self;
    /// Returns `self * factor + term`, rounded once.
    fn mul_add(self, factor: Self, term: Self) -> Self;

    /// Returns the value unchanged, but keeps the compiler from reordering the sums of a tile,
    /// which would need more registers than there are.
    #[inline(always)]
    fn pinned(self) -> Self {
        self
    }
    fn add_integers(self, other: Self) -> Self;
    /// Returns the larger of each two unsigned integers.
    fn max_integers(self, other: Self) -> Self;
    /// Adds the four products of unsigned codes with activations to each of these partial sums.
    fn add_products(self, codes: Self, x: Self) -> Self;
    /// Returns how often [`Words::add_products`] may extend a partial sum of codes with this many
    /// bits.
    #[inline(always)]
    fn partial_sum_terms(_bits: usize) -> usize {
        8
    }
    /// Converts partial sums to 32-bit integers.
    #[inline(always)]
    fn finish_partial_sum(self) -> Self {
        self
    }

    /// Returns each row's dot product of 32 signed codes with a group of activations.
    fn dot_signed(codes: &[Self; 8], x: &ActivationGroup) -> Self;
    /// Rewrites signed codes for [`Words::add_signed_products`], once for many tokens.
    fn prepare_signed(codes: &mut [Self; 8]) -> SignTerms<Self>;
    /// Returns the integers with which the sums of [`Words::add_signed_products`] start.
    fn signed_start(terms: &SignTerms<Self>, x: &ActivationGroup) -> Self;
    /// Adds the four products of prepared codes with activations to each of these integers.
    fn add_signed_products(self, codes: Self, mask: Self, x: Self) -> Self;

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

/// The values that a CPU without a product of two signed bytes needs beside the prepared codes.
#[derive(Clone, Copy)]
pub(super) struct SignTerms<W> {
    /// The bits of each activation that are inverted before it is multiplied.
    pub(super) masks: [W; 8],
    /// The amount by which the inversion lowers each row's sum.
    #[cfg_attr(not(target_arch = "x86_64"), allow(dead_code, reason = "only x86 needs it"))]
    pub(super) correction: W,
}

impl<W: Words> SignTerms<W> {
    #[inline(always)]
    pub(super) fn none() -> Self {
        Self { masks: [W::splat(0); 8], correction: W::splat(0) }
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
    /// The loaded bytes must lie within the rows.
    #[inline(always)]
    pub(super) unsafe fn load<W: Words>(self, offset: usize) -> [W; 4] {
        // SAFETY: the caller guarantees that the bytes are readable.
        unsafe { W::load_transposed(self.first.wrapping_add(offset), self.stride) }
    }

    /// Loads the 32 bytes at `offset` in every row.
    ///
    /// # Safety
    /// The loaded bytes must lie within the rows.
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
