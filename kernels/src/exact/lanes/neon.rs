//! A 16-lane SIMD vector as four NEON registers.

use std::arch::aarch64::*;
use std::mem::transmute;

use super::{LANES, Lanes};

#[derive(Clone, Copy)]
pub(crate) struct Neon([float32x4_t; 4]);

operators!(Neon: Add add vaddq_f32, Sub sub vsubq_f32, Mul mul vmulq_f32, Div div vdivq_f32);

impl Lanes for Neon {
    #[inline(always)]
    fn from_array(numbers: [f32; LANES]) -> Self {
        // SAFETY: the array and the four NEON registers both consist of 16 floats.
        Self(unsafe { transmute::<[f32; LANES], [float32x4_t; 4]>(numbers) })
    }

    #[inline(always)]
    fn to_array(self) -> [f32; LANES] {
        // SAFETY: the four NEON registers and the array both consist of 16 floats.
        unsafe { transmute::<[float32x4_t; 4], [f32; LANES]>(self.0) }
    }

    #[inline(always)]
    fn splat(number: f32) -> Self {
        // SAFETY: NEON support was detected.
        Self([unsafe { vdupq_n_f32(number) }; 4])
    }

    #[inline(always)]
    fn mul_add(mut self, factor: Self, term: Self) -> Self {
        registers!(self, i => vfmaq_f32(term.0[i], self.0[i], factor.0[i]))
    }

    #[inline(always)]
    fn sqrt(mut self) -> Self {
        registers!(self, i => vsqrtq_f32(self.0[i]))
    }

    #[inline(always)]
    fn abs(mut self) -> Self {
        registers!(self, i => vabsq_f32(self.0[i]))
    }

    #[inline(always)]
    fn if_below(mut self, limit: Self, then: Self, otherwise: Self) -> Self {
        registers!(self, i => vbslq_f32(vcltq_f32(self.0[i], limit.0[i]), then.0[i], otherwise.0[i]))
    }

    #[inline(always)]
    fn shift_to_exponent(mut self) -> Self {
        registers!(self, i => vreinterpretq_f32_u32(vshlq_n_u32::<23>(vreinterpretq_u32_f32(self.0[i]))))
    }
}
