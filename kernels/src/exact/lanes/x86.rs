//! A 16-lane SIMD vector as two AVX2 registers or one AVX-512 register.

use std::arch::x86_64::*;
use std::mem::transmute;

use super::{LANES, Lanes};

#[derive(Clone, Copy)]
pub(crate) struct Avx2([__m256; 2]);

operators!(Avx2: Add add _mm256_add_ps, Sub sub _mm256_sub_ps, Mul mul _mm256_mul_ps, Div div _mm256_div_ps);

impl Lanes for Avx2 {
    #[inline(always)]
    fn from_array(numbers: [f32; LANES]) -> Self {
        // SAFETY: the array and the two AVX2 registers both consist of 16 floats.
        Self(unsafe { transmute::<[f32; LANES], [__m256; 2]>(numbers) })
    }

    #[inline(always)]
    fn to_array(self) -> [f32; LANES] {
        // SAFETY: the two AVX2 registers and the array both consist of 16 floats.
        unsafe { transmute::<[__m256; 2], [f32; LANES]>(self.0) }
    }

    #[inline(always)]
    fn splat(number: f32) -> Self {
        // SAFETY: AVX2 support was detected.
        Self([unsafe { _mm256_set1_ps(number) }; 2])
    }

    #[inline(always)]
    fn from_codes(codes: [i8; LANES]) -> Self {
        // SAFETY: AVX2 support was detected, and both types consist of 16 bytes.
        unsafe {
            let low = transmute::<[i8; LANES], __m128i>(codes);
            let (low, high) =
                (_mm256_cvtepi8_epi32(low), _mm256_cvtepi8_epi32(_mm_srli_si128::<8>(low)));
            Self([_mm256_cvtepi32_ps(low), _mm256_cvtepi32_ps(high)])
        }
    }

    #[inline(always)]
    fn to_codes(self) -> [i8; LANES] {
        // SAFETY: AVX2 support was detected, and both types consist of 16 bytes.
        unsafe {
            let mixed =
                _mm256_packs_epi32(_mm256_cvtps_epi32(self.0[0]), _mm256_cvtps_epi32(self.0[1]));
            let words = _mm256_permute4x64_epi64::<0b11_01_10_00>(mixed);
            let (low, high) = (_mm256_castsi256_si128(words), _mm256_extracti128_si256::<1>(words));
            transmute::<__m128i, [i8; LANES]>(_mm_packs_epi16(low, high))
        }
    }

    #[inline(always)]
    fn mul_add(mut self, factor: Self, term: Self) -> Self {
        registers!(self, i => _mm256_fmadd_ps(self.0[i], factor.0[i], term.0[i]))
    }

    #[inline(always)]
    fn sqrt(mut self) -> Self {
        registers!(self, i => _mm256_sqrt_ps(self.0[i]))
    }

    #[inline(always)]
    fn abs(mut self) -> Self {
        registers!(self, i => _mm256_andnot_ps(_mm256_set1_ps(-0.0), self.0[i]))
    }

    #[inline(always)]
    fn if_below(mut self, limit: Self, then: Self, otherwise: Self) -> Self {
        registers!(self, i => _mm256_blendv_ps(otherwise.0[i], then.0[i], _mm256_cmp_ps::<_CMP_LT_OQ>(self.0[i], limit.0[i])))
    }

    #[inline(always)]
    fn shift_to_exponent(mut self) -> Self {
        registers!(self, i => _mm256_castsi256_ps(_mm256_slli_epi32::<23>(_mm256_castps_si256(self.0[i]))))
    }

    #[inline(always)]
    fn load_partial(from: &[f32]) -> Self {
        let first = from.as_ptr();
        // SAFETY: AVX2 support was detected, and the mask excludes the lanes beyond the slice.
        unsafe {
            match from.len() {
                0..8 => Self([_mm256_maskload_ps(first, mask(from.len())), _mm256_setzero_ps()]),
                8 => Self([_mm256_loadu_ps(first), _mm256_setzero_ps()]),
                length => Self([
                    _mm256_loadu_ps(first),
                    _mm256_maskload_ps(first.add(8), mask(length - 8)),
                ]),
            }
        }
    }

    #[inline(always)]
    fn store_partial(self, to: &mut [f32]) {
        let first = to.as_mut_ptr();
        // SAFETY: AVX2 support was detected, and the mask excludes the lanes beyond the slice.
        unsafe {
            if to.len() < 8 {
                return _mm256_maskstore_ps(first, mask(to.len()), self.0[0]);
            }
            _mm256_storeu_ps(first, self.0[0]);
            if to.len() > 8 {
                _mm256_maskstore_ps(first.add(8), mask(to.len() - 8), self.0[1]);
            }
        }
    }

    #[inline(always)]
    fn upper(self, half: usize) -> Self {
        let [low, high] = self.0;
        // SAFETY: AVX2 support was detected.
        let moved = unsafe {
            match half {
                8 => high,
                4 => _mm256_castps128_ps256(_mm256_extractf128_ps::<1>(low)),
                2 => _mm256_permute_ps::<0b1110>(low),
                _ => _mm256_permute_ps::<1>(low),
            }
        };
        Self([moved, high])
    }

    #[inline(always)]
    fn transpose(rows: [[f32; 4]; 8]) -> [[f32; 8]; 4] {
        // SAFETY: AVX2 support was detected, and all four types consist of 32 floats.
        unsafe {
            let rows = transmute::<[[f32; 4]; 8], [__m128; 8]>(rows);
            let (a, b) = (_mm256_set_m128(rows[4], rows[0]), _mm256_set_m128(rows[5], rows[1]));
            let (c, d) = (_mm256_set_m128(rows[6], rows[2]), _mm256_set_m128(rows[7], rows[3]));
            let (ab_low, ab_high) = (_mm256_unpacklo_ps(a, b), _mm256_unpackhi_ps(a, b));
            let (cd_low, cd_high) = (_mm256_unpacklo_ps(c, d), _mm256_unpackhi_ps(c, d));
            transmute::<[__m256; 4], [[f32; 8]; 4]>([
                _mm256_shuffle_ps::<0x44>(ab_low, cd_low),
                _mm256_shuffle_ps::<0xee>(ab_low, cd_low),
                _mm256_shuffle_ps::<0x44>(ab_high, cd_high),
                _mm256_shuffle_ps::<0xee>(ab_high, cd_high),
            ])
        }
    }

    #[inline(always)]
    fn prefetch(address: *const f32) {
        // SAFETY: a prefetch is only a hint and never faults.
        unsafe { _mm_prefetch::<_MM_HINT_T0>(address.cast()) }
    }
}

/// Returns a mask that selects the first `lanes` of eight lanes.
#[inline(always)]
fn mask(lanes: usize) -> __m256i {
    // SAFETY: AVX2 support was detected.
    unsafe {
        _mm256_cmpgt_epi32(
            _mm256_set1_epi32(lanes as i32),
            _mm256_setr_epi32(0, 1, 2, 3, 4, 5, 6, 7),
        )
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Avx512([__m512; 1]);

operators!(Avx512: Add add _mm512_add_ps, Sub sub _mm512_sub_ps, Mul mul _mm512_mul_ps, Div div _mm512_div_ps);

impl Lanes for Avx512 {
    const SUMS: usize = 24;

    #[inline(always)]
    fn from_array(numbers: [f32; LANES]) -> Self {
        // SAFETY: the array and the AVX-512 register both consist of 16 floats.
        Self(unsafe { transmute::<[f32; LANES], [__m512; 1]>(numbers) })
    }

    #[inline(always)]
    fn to_array(self) -> [f32; LANES] {
        // SAFETY: the AVX-512 register and the array both consist of 16 floats.
        unsafe { transmute::<[__m512; 1], [f32; LANES]>(self.0) }
    }

    #[inline(always)]
    fn splat(number: f32) -> Self {
        // SAFETY: AVX-512 support was detected.
        Self([unsafe { _mm512_set1_ps(number) }; 1])
    }

    #[inline(always)]
    fn from_codes(codes: [i8; LANES]) -> Self {
        // SAFETY: AVX-512 support was detected, and both types consist of 16 bytes.
        Self([unsafe {
            _mm512_cvtepi32_ps(_mm512_cvtepi8_epi32(transmute::<[i8; LANES], __m128i>(codes)))
        }])
    }

    #[inline(always)]
    fn to_codes(self) -> [i8; LANES] {
        // SAFETY: AVX-512 support was detected, and both types consist of 16 bytes.
        unsafe {
            transmute::<__m128i, [i8; LANES]>(_mm512_cvtepi32_epi8(_mm512_cvtps_epi32(self.0[0])))
        }
    }

    #[inline(always)]
    fn mul_add(mut self, factor: Self, term: Self) -> Self {
        registers!(self, i => _mm512_fmadd_ps(self.0[i], factor.0[i], term.0[i]))
    }

    #[inline(always)]
    fn sqrt(mut self) -> Self {
        registers!(self, i => _mm512_sqrt_ps(self.0[i]))
    }

    #[inline(always)]
    fn abs(mut self) -> Self {
        registers!(self, i => _mm512_abs_ps(self.0[i]))
    }

    #[inline(always)]
    fn if_below(mut self, limit: Self, then: Self, otherwise: Self) -> Self {
        registers!(self, i => _mm512_mask_blend_ps(_mm512_cmp_ps_mask::<_CMP_LT_OQ>(self.0[i], limit.0[i]), otherwise.0[i], then.0[i]))
    }

    #[inline(always)]
    fn shift_to_exponent(mut self) -> Self {
        registers!(self, i => _mm512_castsi512_ps(_mm512_slli_epi32::<23>(_mm512_castps_si512(self.0[i]))))
    }

    #[inline(always)]
    fn load_partial(from: &[f32]) -> Self {
        // SAFETY: AVX-512 support was detected, and the mask excludes the lanes beyond the slice.
        Self([unsafe { _mm512_maskz_loadu_ps((1 << from.len()) - 1, from.as_ptr()) }])
    }

    #[inline(always)]
    fn store_partial(self, to: &mut [f32]) {
        // SAFETY: AVX-512 support was detected, and the mask excludes the lanes beyond the slice.
        unsafe { _mm512_mask_storeu_ps(to.as_mut_ptr(), (1 << to.len()) - 1, self.0[0]) }
    }

    #[inline(always)]
    fn upper(self, half: usize) -> Self {
        Self::from_array(Avx2::from_array(self.to_array()).upper(half).to_array())
    }

    #[inline(always)]
    fn transpose(rows: [[f32; 4]; 8]) -> [[f32; 8]; 4] {
        Avx2::transpose(rows)
    }

    #[inline(always)]
    fn prefetch(address: *const f32) {
        Avx2::prefetch(address);
    }
}
