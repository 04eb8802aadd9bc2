//! The registers of NEON with the dot product extension, with 4 rows.

use super::{SignTerms, Words};
use crate::exact::stored::activations::ActivationGroup;
use std::arch::{aarch64::*, asm};

/// Defines methods whose bodies are instructions that access no memory.
macro_rules! in_registers {
    ($(fn $name:ident($($arguments:tt)*) -> $result:ty $body:block)*) => {$(
        #[inline(always)]
        fn $name($($arguments)*) -> $result {
            // SAFETY: the CPU features were detected; see the top of `words.rs`.
            unsafe { $body }
        }
    )*};
}

#[derive(Clone, Copy)]
pub(crate) struct NeonWords(uint32x4_t);

/// Adds four products of signed bytes to each of the sums. Inline assembly is used because the
/// intrinsic is not stable yet.
#[inline]
#[target_feature(enable = "neon,dotprod")]
fn add_dots(mut sums: uint32x4_t, a: uint32x4_t, b: uint32x4_t) -> uint32x4_t {
    // SAFETY: the instruction accesses only these registers.
    unsafe {
        asm!("sdot {sums:v}.4s, {a:v}.16b, {b:v}.16b", sums = inout(vreg) sums, a = in(vreg) a,
            b = in(vreg) b, options(pure, nomem, nostack, preserves_flags));
    }
    sums
}

impl NeonWords {
    in_registers! {
        fn floats(self) -> float32x4_t { vreinterpretq_f32_u32(self.0) }
        fn of_floats(floats: float32x4_t) -> Self { Self(vreinterpretq_u32_f32(floats)) }
        fn of_halves(halves: uint16x4_t) -> Self {
            let floats;
            asm!("fcvtl {floats:v}.4s, {halves:v}.4h", floats = lateout(vreg) floats,
                halves = in(vreg) halves, options(pure, nomem, nostack, preserves_flags));
            Self(floats)
        }
    }
}

#[allow(clippy::needless_range_loop)] // counted loops unroll into registers
impl Words for NeonWords {
    const ROWS: usize = 4;

    #[inline(always)]
    unsafe fn load_transposed(first: *const u8, stride: usize) -> [Self; 4] {
        // SAFETY: NEON support was detected, and the caller guarantees that the bytes are readable.
        unsafe {
            let mut rows = [vdupq_n_u32(0); 4];
            for i in 0..4 {
                rows[i] =
                    vreinterpretq_u32_u8(vld1q_u8(first.wrapping_add(i.wrapping_mul(stride))));
            }
            let [a, b, c, d] = rows;
            let (ac_low, ac_high) = (vzip1q_u32(a, c), vzip2q_u32(a, c));
            let (bd_low, bd_high) = (vzip1q_u32(b, d), vzip2q_u32(b, d));
            [
                Self(vzip1q_u32(ac_low, bd_low)),
                Self(vzip2q_u32(ac_low, bd_low)),
                Self(vzip1q_u32(ac_high, bd_high)),
                Self(vzip2q_u32(ac_high, bd_high)),
            ]
        }
    }

    #[inline(always)]
    unsafe fn load_halves(first: *const u8) -> Self {
        // SAFETY: NEON support was detected, and the caller guarantees that the bytes are readable.
        unsafe { Self(vmovl_u16(vreinterpret_u16_u8(vld1_u8(first)))) }
    }

    #[inline(always)]
    fn look_up(self, table: &[i8; 16]) -> Self {
        // SAFETY: NEON support was detected, and the table has 16 bytes.
        unsafe {
            Self(vreinterpretq_u32_s8(vqtbl1q_s8(
                vld1q_s8(table.as_ptr()),
                vreinterpretq_u8_u32(self.0),
            )))
        }
    }

    #[inline(always)]
    fn store(self, to: &mut [f32]) {
        // SAFETY: NEON support was detected, and the slice has room for 4 floats.
        unsafe { vst1q_f32(to[..Self::ROWS].as_mut_ptr(), self.floats()) }
    }

    in_registers! {
        fn prefetch(address: *const u8) -> () {
            asm!("prfm pldl1keep, [{address}]", address = in(reg) address,
                options(readonly, nostack, preserves_flags));
        }
        fn splat(word: u32) -> Self { Self(vdupq_n_u32(word)) }
        fn and(self, mask: u32) -> Self { Self(vandq_u32(self.0, vdupq_n_u32(mask))) }
        fn or(self, other: Self) -> Self { Self(vorrq_u32(self.0, other.0)) }
        fn shift_left(self, bits: usize) -> Self { Self(vshlq_u32(self.0, vdupq_n_s32(bits as i32))) }
        fn shift_right(self, bits: usize) -> Self {
            Self(vshlq_u32(self.0, vdupq_n_s32(-(bits as i32))))
        }
        fn shift_right_signed(self, bits: usize) -> Self {
            let shifted = vshlq_s32(vreinterpretq_s32_u32(self.0), vdupq_n_s32(-(bits as i32)));
            Self(vreinterpretq_u32_s32(shifted))
        }
        fn spread_nibble(self, nibble: usize) -> Self {
            // The multiplication copies the nibble to the bits 4, 11, 18 and 25.
            let copies = vmulq_n_u32(self.shift_right(4 * nibble).and(15).0, 0x0204_0810);
            Self(copies).and(0x1010_1010)
        }
        fn to_floats(self) -> Self { Self::of_floats(vcvtq_f32_s32(vreinterpretq_s32_u32(self.0))) }
        fn halves_to_floats(self) -> [Self; 2] {
            [Self::of_halves(vmovn_u32(self.0)), Self::of_halves(vshrn_n_u32::<16>(self.0))]
        }
        fn add(self, other: Self) -> Self { Self::of_floats(vaddq_f32(self.floats(), other.floats())) }
        fn mul(self, other: Self) -> Self { Self::of_floats(vmulq_f32(self.floats(), other.floats())) }
        fn mul_add(self, factor: Self, term: Self) -> Self {
            Self::of_floats(vfmaq_f32(term.floats(), self.floats(), factor.floats()))
        }
        fn add_integers(self, other: Self) -> Self { Self(vaddq_u32(self.0, other.0)) }
        fn max_integers(self, other: Self) -> Self { Self(vmaxq_u32(self.0, other.0)) }
        fn add_products(self, codes: Self, x: Self) -> Self { Self(add_dots(self.0, codes.0, x.0)) }
    }

    #[inline(always)]
    fn dot_signed(codes: &[Self; 8], x: &ActivationGroup) -> Self {
        let mut total = Self::splat(0);
        for j in 0..8 {
            total = total.add_products(codes[j], Self::splat_codes(x.codes.as_chunks().0[j]));
        }
        total
    }

    #[inline(always)]
    fn prepare_signed(_codes: &mut [Self; 8]) -> SignTerms<Self> {
        SignTerms::none()
    }

    #[inline(always)]
    fn signed_start(_terms: &SignTerms<Self>, _x: &ActivationGroup) -> Self {
        Self::splat(0)
    }

    #[inline(always)]
    fn add_signed_products(self, codes: Self, _mask: Self, x: Self) -> Self {
        self.add_products(codes, x)
    }
}
