//! The registers of AVX2, with 8 rows, and of AVX-512, with 16 rows.

use super::{SignTerms, Words};
use crate::exact::stored::activations::ActivationGroup;
use std::arch::{asm, x86_64::*};

/// Defines methods whose bodies are intrinsics that access no memory.
macro_rules! in_registers {
    ($(fn $name:ident($($arguments:tt)*) -> $result:ty $body:block)*) => {$(
        #[inline(always)]
        fn $name($($arguments)*) -> $result {
            // SAFETY: the CPU features were detected; see the top of `words.rs`.
            unsafe { $body }
        }
    )*};
}

/// The indices for a byte shuffle that copies byte 0 of each word to its other bytes.
const FIRST_BYTES: [i32; 4] = [0, 0x0404_0404, 0x0808_0808, 0x0c0c_0c0c];
/// The bits 4 to 7, one in each byte.
const UPPER_BITS: u32 = 0x8040_2010;

#[derive(Clone, Copy)]
pub(crate) struct Avx2Words(__m256i);

/// A register of AVX-512. Its products use VNNI if the parameter is true, and otherwise the same
/// instructions as those of AVX2, at twice the width.
#[derive(Clone, Copy)]
pub(crate) struct Avx512Words<const VNNI: bool>(__m512i);

/// Loads 16 bytes from a row.
///
/// # Safety
/// The bytes must be readable.
#[inline(always)]
unsafe fn load_row(first: *const u8, stride: usize, row: usize) -> __m128i {
    // SAFETY: the caller guarantees that the bytes are readable.
    unsafe { _mm_loadu_si128(first.wrapping_add(row.wrapping_mul(stride)).cast()) }
}

/// Returns the indices for a byte shuffle that copies byte `byte` of each word to its other bytes.
#[inline(always)]
fn byte_indices(byte: usize) -> __m128i {
    let [a, b, c, d] = FIRST_BYTES;
    // SAFETY: every x86-64 CPU has SSE2.
    unsafe { _mm_add_epi8(_mm_setr_epi32(a, b, c, d), _mm_set1_epi8(byte as i8)) }
}

#[inline]
#[target_feature(enable = "avx2")]
fn pinned(mut register: __m256i) -> __m256i {
    // SAFETY: the assembly block is empty. Without `nomem`, the compiler would load a tile's
    // weights again after every such block.
    unsafe { asm!("/* {0} */", inout(ymm_reg) register, options(nomem, nostack, preserves_flags)) };
    register
}

#[inline]
#[target_feature(enable = "avx512f")]
fn pinned_wide(mut register: __m512i) -> __m512i {
    // SAFETY: the assembly block is empty.
    unsafe { asm!("/* {0} */", inout(zmm_reg) register, options(nomem, nostack, preserves_flags)) };
    register
}

impl Avx2Words {
    in_registers! {
        fn floats(self) -> __m256 { _mm256_castsi256_ps(self.0) }
        fn of_floats(floats: __m256) -> Self { Self(_mm256_castps_si256(floats)) }
    }
}

#[allow(clippy::needless_range_loop)] // counted loops unroll into registers
impl Words for Avx2Words {
    const ROWS: usize = 8;
    const HAS_SIGN_TERMS: bool = true;

    #[inline(always)]
    unsafe fn load_transposed(first: *const u8, stride: usize) -> [Self; 4] {
        // SAFETY: AVX2 support was detected, and the caller guarantees that the bytes are readable.
        unsafe {
            let mut rows = [_mm256_setzero_si256(); 4];
            for i in 0..4 {
                rows[i] =
                    _mm256_set_m128i(load_row(first, stride, i + 4), load_row(first, stride, i));
            }
            let [a, b, c, d] = rows;
            let (ab_low, ab_high) = (_mm256_unpacklo_epi32(a, b), _mm256_unpackhi_epi32(a, b));
            let (cd_low, cd_high) = (_mm256_unpacklo_epi32(c, d), _mm256_unpackhi_epi32(c, d));
            [
                Self(_mm256_unpacklo_epi64(ab_low, cd_low)),
                Self(_mm256_unpackhi_epi64(ab_low, cd_low)),
                Self(_mm256_unpacklo_epi64(ab_high, cd_high)),
                Self(_mm256_unpackhi_epi64(ab_high, cd_high)),
            ]
        }
    }

    #[inline(always)]
    unsafe fn load_halves(first: *const u8) -> Self {
        // SAFETY: AVX2 support was detected, and the caller guarantees that the bytes are readable.
        unsafe { Self(_mm256_cvtepu16_epi32(_mm_loadu_si128(first.cast()))) }
    }

    #[inline(always)]
    fn look_up(self, table: &[i8; 16]) -> Self {
        // SAFETY: AVX2 support was detected, and the table has 16 bytes.
        unsafe {
            Self(_mm256_shuffle_epi8(
                _mm256_broadcastsi128_si256(_mm_loadu_si128(table.as_ptr().cast())),
                self.0,
            ))
        }
    }

    #[inline(always)]
    fn store(self, to: &mut [f32]) {
        // SAFETY: AVX2 support was detected, and the slice has room for 8 floats.
        unsafe { _mm256_storeu_ps(to[..Self::ROWS].as_mut_ptr(), self.floats()) }
    }

    in_registers! {
        fn prefetch(address: *const u8) -> () { _mm_prefetch::<_MM_HINT_T0>(address.cast()) }
        fn splat(word: u32) -> Self { Self(_mm256_set1_epi32(word.cast_signed())) }
        fn and(self, mask: u32) -> Self { Self(_mm256_and_si256(self.0, Self::splat(mask).0)) }
        fn or(self, other: Self) -> Self { Self(_mm256_or_si256(self.0, other.0)) }
        fn shift_left(self, bits: usize) -> Self {
            Self(_mm256_sll_epi32(self.0, _mm_cvtsi32_si128(bits as i32)))
        }
        fn shift_right(self, bits: usize) -> Self {
            Self(_mm256_srl_epi32(self.0, _mm_cvtsi32_si128(bits as i32)))
        }
        fn shift_right_signed(self, bits: usize) -> Self {
            Self(_mm256_sra_epi32(self.0, _mm_cvtsi32_si128(bits as i32)))
        }
        fn spread_nibble(self, nibble: usize) -> Self {
            let upper = if nibble.is_multiple_of(2) { self.shift_left(4) } else { self };
            let indices = _mm256_broadcastsi128_si256(byte_indices(nibble / 2));
            let bits = Self(_mm256_shuffle_epi8(upper.0, indices)).and(UPPER_BITS);
            Self(_mm256_min_epu8(bits.0, _mm256_set1_epi8(16)))
        }
        fn to_floats(self) -> Self { Self::of_floats(_mm256_cvtepi32_ps(self.0)) }
        fn halves_to_floats(self) -> [Self; 2] {
            let order = _mm_setr_epi8(0, 1, 4, 5, 8, 9, 12, 13, 2, 3, 6, 7, 10, 11, 14, 15);
            let sorted = _mm256_shuffle_epi8(self.0, _mm256_broadcastsi128_si256(order));
            let halves = _mm256_permute4x64_epi64::<0b11_01_10_00>(sorted);
            [
                Self::of_floats(_mm256_cvtph_ps(_mm256_castsi256_si128(halves))),
                Self::of_floats(_mm256_cvtph_ps(_mm256_extracti128_si256::<1>(halves))),
            ]
        }
        fn add(self, other: Self) -> Self {
            Self::of_floats(_mm256_add_ps(self.floats(), other.floats()))
        }
        fn mul(self, other: Self) -> Self {
            Self::of_floats(_mm256_mul_ps(self.floats(), other.floats()))
        }
        fn mul_add(self, factor: Self, term: Self) -> Self {
            Self::of_floats(_mm256_fmadd_ps(self.floats(), factor.floats(), term.floats()))
        }
        fn pinned(self) -> Self { Self(pinned(self.0)) }
        fn add_integers(self, other: Self) -> Self { Self(_mm256_add_epi32(self.0, other.0)) }
        fn max_integers(self, other: Self) -> Self { Self(_mm256_max_epu32(self.0, other.0)) }
        fn add_products(self, codes: Self, x: Self) -> Self {
            Self(_mm256_add_epi16(self.0, _mm256_maddubs_epi16(codes.0, x.0)))
        }
        fn finish_partial_sum(self) -> Self {
            Self(_mm256_madd_epi16(self.0, _mm256_set1_epi16(1)))
        }
        fn dot_signed(codes: &[Self; 8], x: &ActivationGroup) -> Self {
            // The multiplication takes one unsigned factor, so the weight's sign moves to the
            // activation. A pair of products is at most 2 · 128 · 127, which does not saturate.
            let mut total = Self::splat(0);
            for j in 0..8 {
                let x = Self::splat_codes(x.codes.as_chunks().0[j]);
                let x = _mm256_sign_epi8(x.0, codes[j].0);
                let products = Self(_mm256_maddubs_epi16(_mm256_abs_epi8(codes[j].0), x));
                total = total.add_integers(products.finish_partial_sum());
            }
            total
        }
        fn prepare_signed(codes: &mut [Self; 8]) -> SignTerms<Self> {
            // On AMD CPUs, negating an activation occupies a multiplier, whereas inverting its bits
            // does not. The inverse is −x − 1, so each product with a negative weight w is too low
            // by |w|. A pair of products is at least −2 · 128 · 128, which does not saturate.
            let (mut terms, mut sum) = (SignTerms::none(), Self::splat(0));
            for j in 0..8 {
                terms.masks[j] = Self(_mm256_cmpgt_epi8(_mm256_setzero_si256(), codes[j].0));
                codes[j] = Self(_mm256_abs_epi8(codes[j].0));
                sum = sum.add_products(codes[j], terms.masks[j]);
            }
            SignTerms { correction: Self(_mm256_madd_epi16(sum.0, _mm256_set1_epi16(-1))), ..terms }
        }
        fn add_signed_products(self, codes: Self, mask: Self, x: Self) -> Self {
            let products = Self(_mm256_maddubs_epi16(codes.0, _mm256_xor_si256(x.0, mask.0)));
            self.add_integers(products.finish_partial_sum())
        }
    }

    /// A partial sum has 16 bits, which hold 8, 4 or 2 pairs of products.
    #[inline(always)]
    fn partial_sum_terms(bits: usize) -> usize {
        128 >> bits
    }

    #[inline(always)]
    fn signed_start(terms: &SignTerms<Self>, _x: &ActivationGroup) -> Self {
        terms.correction
    }
}

impl<const VNNI: bool> Avx512Words<VNNI> {
    in_registers! {
        fn floats(self) -> __m512 { _mm512_castsi512_ps(self.0) }
        fn of_floats(floats: __m512) -> Self { Self(_mm512_castps_si512(floats)) }
    }
}

#[allow(clippy::needless_range_loop)] // counted loops unroll into registers
impl<const VNNI: bool> Words for Avx512Words<VNNI> {
    const ROWS: usize = 16;
    const HAS_SIGN_TERMS: bool = !VNNI;

    #[inline(always)]
    unsafe fn load_transposed(first: *const u8, stride: usize) -> [Self; 4] {
        // SAFETY: AVX-512 support was detected, and the caller guarantees that the bytes are
        // readable.
        unsafe {
            let mut rows = [_mm512_setzero_si512(); 4];
            for i in 0..4 {
                let row = _mm512_zextsi128_si512(load_row(first, stride, i));
                let row = _mm512_inserti32x4::<1>(row, load_row(first, stride, i + 4));
                let row = _mm512_inserti32x4::<2>(row, load_row(first, stride, i + 8));
                rows[i] = _mm512_inserti32x4::<3>(row, load_row(first, stride, i + 12));
            }
            let [a, b, c, d] = rows;
            let (ab_low, ab_high) = (_mm512_unpacklo_epi32(a, b), _mm512_unpackhi_epi32(a, b));
            let (cd_low, cd_high) = (_mm512_unpacklo_epi32(c, d), _mm512_unpackhi_epi32(c, d));
            [
                Self(_mm512_unpacklo_epi64(ab_low, cd_low)),
                Self(_mm512_unpackhi_epi64(ab_low, cd_low)),
                Self(_mm512_unpacklo_epi64(ab_high, cd_high)),
                Self(_mm512_unpackhi_epi64(ab_high, cd_high)),
            ]
        }
    }

    #[inline(always)]
    unsafe fn load_halves(first: *const u8) -> Self {
        // SAFETY: AVX-512 support was detected, and the caller guarantees that the bytes are readable.
        unsafe { Self(_mm512_cvtepu16_epi32(_mm256_loadu_si256(first.cast()))) }
    }

    #[inline(always)]
    fn look_up(self, table: &[i8; 16]) -> Self {
        // SAFETY: AVX-512 support was detected, and the table has 16 bytes.
        unsafe {
            Self(_mm512_shuffle_epi8(
                _mm512_broadcast_i32x4(_mm_loadu_si128(table.as_ptr().cast())),
                self.0,
            ))
        }
    }

    #[inline(always)]
    fn store(self, to: &mut [f32]) {
        // SAFETY: AVX-512 support was detected, and the slice has room for 16 floats.
        unsafe { _mm512_storeu_ps(to[..Self::ROWS].as_mut_ptr(), self.floats()) }
    }

    in_registers! {
        fn prefetch(address: *const u8) -> () { _mm_prefetch::<_MM_HINT_T0>(address.cast()) }
        fn splat(word: u32) -> Self { Self(_mm512_set1_epi32(word.cast_signed())) }
        fn and(self, mask: u32) -> Self { Self(_mm512_and_si512(self.0, Self::splat(mask).0)) }
        fn or(self, other: Self) -> Self { Self(_mm512_or_si512(self.0, other.0)) }
        fn shift_left(self, bits: usize) -> Self {
            Self(_mm512_sll_epi32(self.0, _mm_cvtsi32_si128(bits as i32)))
        }
        fn shift_right(self, bits: usize) -> Self {
            Self(_mm512_srl_epi32(self.0, _mm_cvtsi32_si128(bits as i32)))
        }
        fn shift_right_signed(self, bits: usize) -> Self {
            Self(_mm512_sra_epi32(self.0, _mm_cvtsi32_si128(bits as i32)))
        }
        fn spread_nibble(self, nibble: usize) -> Self {
            let upper = if nibble.is_multiple_of(2) { self.shift_left(4) } else { self };
            let indices = _mm512_broadcast_i32x4(byte_indices(nibble / 2));
            let bits = Self(_mm512_shuffle_epi8(upper.0, indices)).and(UPPER_BITS);
            Self(_mm512_min_epu8(bits.0, _mm512_set1_epi8(16)))
        }
        fn to_floats(self) -> Self { Self::of_floats(_mm512_cvtepi32_ps(self.0)) }
        fn halves_to_floats(self) -> [Self; 2] {
            [
                Self::of_floats(_mm512_cvtph_ps(_mm512_cvtepi32_epi16(self.0))),
                Self::of_floats(_mm512_cvtph_ps(_mm512_cvtepi32_epi16(self.shift_right(16).0))),
            ]
        }
        fn add(self, other: Self) -> Self {
            Self::of_floats(_mm512_add_ps(self.floats(), other.floats()))
        }
        fn mul(self, other: Self) -> Self {
            Self::of_floats(_mm512_mul_ps(self.floats(), other.floats()))
        }
        fn mul_add(self, factor: Self, term: Self) -> Self {
            Self::of_floats(_mm512_fmadd_ps(self.floats(), factor.floats(), term.floats()))
        }
        fn pinned(self) -> Self { if VNNI { self } else { Self(pinned_wide(self.0)) } }
        fn add_integers(self, other: Self) -> Self { Self(_mm512_add_epi32(self.0, other.0)) }
        fn max_integers(self, other: Self) -> Self { Self(_mm512_max_epu32(self.0, other.0)) }
        fn add_products(self, codes: Self, x: Self) -> Self {
            Self(match VNNI {
                true => _mm512_dpbusd_epi32(self.0, codes.0, x.0),
                false => _mm512_add_epi16(self.0, _mm512_maddubs_epi16(codes.0, x.0)),
            })
        }
        fn finish_partial_sum(self) -> Self {
            if VNNI { self } else { Self(_mm512_madd_epi16(self.0, _mm512_set1_epi16(1))) }
        }
        fn dot_signed(codes: &[Self; 8], x: &ActivationGroup) -> Self {
            let (mut codes, mut total) = (*codes, Self::splat(0));
            if VNNI {
                total = Self::signed_start(&Self::prepare_signed(&mut codes), x);
            }
            for j in 0..8 {
                let (code, x) = (codes[j], Self::splat_codes(x.codes.as_chunks().0[j]));
                total = if VNNI {
                    total.add_products(code, x)
                } else {
                    // The weight's sign moves to the activation, as it does with AVX2.
                    let is_negative = _mm512_movepi8_mask(code.0);
                    let x = _mm512_mask_sub_epi8(x.0, is_negative, _mm512_setzero_si512(), x.0);
                    let products = Self(_mm512_maddubs_epi16(_mm512_abs_epi8(code.0), x));
                    total.add_integers(products.finish_partial_sum())
                };
            }
            total
        }
        fn prepare_signed(codes: &mut [Self; 8]) -> SignTerms<Self> {
            let (mut terms, mut sum) = (SignTerms::none(), Self::splat(0));
            if VNNI {
                // The multiplication takes one unsigned factor, so 128 is added to every code.
                for code in codes {
                    *code = Self(_mm512_xor_si512(code.0, _mm512_set1_epi8(-128)));
                }
                return terms;
            }
            // The activations of negative weights are inverted, as they are with AVX2.
            for j in 0..8 {
                terms.masks[j] = Self(_mm512_movm_epi8(_mm512_movepi8_mask(codes[j].0)));
                codes[j] = Self(_mm512_abs_epi8(codes[j].0));
                sum = sum.add_products(codes[j], terms.masks[j]);
            }
            SignTerms { correction: Self(_mm512_madd_epi16(sum.0, _mm512_set1_epi16(-1))), ..terms }
        }
        fn add_signed_products(self, codes: Self, mask: Self, x: Self) -> Self {
            if VNNI {
                return self.add_products(codes, x);
            }
            let products = Self(_mm512_maddubs_epi16(codes.0, _mm512_xor_si512(x.0, mask.0)));
            self.add_integers(products.finish_partial_sum())
        }
    }

    #[inline(always)]
    fn partial_sum_terms(bits: usize) -> usize {
        if VNNI { 8 } else { Avx2Words::partial_sum_terms(bits) }
    }

    #[inline(always)]
    fn signed_start(terms: &SignTerms<Self>, x: &ActivationGroup) -> Self {
        if VNNI { Self::splat(x.sign_correction.cast_unsigned()) } else { terms.correction }
    }
}
