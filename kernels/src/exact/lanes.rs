//! SIMD vectors of 16 floats, which are the lanes of a row's sum (§2.9). This module holds
//! everything that differs between CPUs.
//!
//! The vector types call their intrinsics without checking for CPU support. That is sound because
//! only `vectorised!` names these types, behind an [`InstructionSet`] that only feature detection
//! can create.
#![allow(unsafe_code)]

use std::ops::{Add, Div, Mul, Sub};

/// Implements the four arithmetic operators for a type that wraps an array of SIMD registers, given
/// the intrinsics for one register.
#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
macro_rules! operators {
    ($type:ident: $($trait:ident $method:ident $instruction:ident),*) => {$(
        impl std::ops::$trait for $type {
            type Output = Self;

            #[inline(always)]
            fn $method(mut self, other: Self) -> Self {
                registers!(self, i => $instruction(self.0[i], other.0[i]))
            }
        }
    )*};
}

/// Replaces every register of a vector with the value of an expression of intrinsics that access no
/// memory.
#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
macro_rules! registers {
    ($vector:ident, $i:ident => $value:expr) => {{
        for $i in 0..$vector.0.len() {
            // SAFETY: the CPU features were detected; see the top of this file.
            $vector.0[$i] = unsafe { $value };
        }
        $vector
    }};
}

#[cfg(target_arch = "x86_64")]
mod amx_support;
#[cfg(target_arch = "aarch64")]
pub(super) mod neon;
pub(super) mod portable;
#[cfg(target_arch = "x86_64")]
pub(super) mod x86;

pub(super) const LANES: usize = 16;

/// A SIMD instruction set that this CPU supports. The row-wise operators are its methods.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InstructionSet(Detected);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Detected {
    /// AMX and VNNI change only the integer products. A CPU that has them lists the variants without
    /// them too, so that its tests cover all.
    #[cfg(target_arch = "x86_64")]
    Avx512Amx,
    #[cfg(target_arch = "x86_64")]
    Avx512Vnni,
    #[cfg(target_arch = "x86_64")]
    Avx512,
    #[cfg(target_arch = "x86_64")]
    Avx2,
    #[cfg(target_arch = "aarch64")]
    Neon,
    Portable,
}

impl InstructionSet {
    /// Lists the instruction sets that this CPU supports, fastest first. The last is portable Rust,
    /// which emulates fused multiply-add if necessary.
    pub fn available() -> impl Iterator<Item = Self> {
        #[cfg(target_arch = "x86_64")]
        let avx2 = is_x86_feature_detected!("avx2") && is_x86_feature_detected!("fma");
        #[cfg(target_arch = "x86_64")]
        let avx512 = avx2 && is_x86_feature_detected!("avx512f");
        let all = [
            #[cfg(target_arch = "x86_64")]
            (Detected::Avx512Amx, avx512 && amx_support::is_available()),
            #[cfg(target_arch = "x86_64")]
            (Detected::Avx512Vnni, avx512 && is_x86_feature_detected!("avx512vnni")),
            #[cfg(target_arch = "x86_64")]
            (Detected::Avx512, avx512),
            #[cfg(target_arch = "x86_64")]
            (Detected::Avx2, avx2),
            #[cfg(target_arch = "aarch64")]
            (Detected::Neon, std::arch::is_aarch64_feature_detected!("neon")),
            (Detected::Portable, true),
        ];
        all.into_iter().filter_map(|(set, present)| present.then_some(Self(set)))
    }

    #[must_use]
    pub fn fastest() -> Self {
        Self::available().next().unwrap_or(Self(Detected::Portable))
    }

    /// Returns the name for logs and reports, such as "avx2".
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self.0 {
            #[cfg(target_arch = "x86_64")]
            Detected::Avx512Amx => "avx512-amx",
            #[cfg(target_arch = "x86_64")]
            Detected::Avx512Vnni => "avx512-vnni",
            #[cfg(target_arch = "x86_64")]
            Detected::Avx512 => "avx512",
            #[cfg(target_arch = "x86_64")]
            Detected::Avx2 => "avx2",
            #[cfg(target_arch = "aarch64")]
            Detected::Neon => "neon",
            Detected::Portable => "portable",
        }
    }

    /// Whether fused multiply-add is a hardware instruction. Without it, a language model trains
    /// about thirty times more slowly.
    #[must_use]
    pub fn has_fma(self) -> bool {
        self.0 != Detected::Portable
    }

    #[inline]
    pub(super) const fn detected(self) -> Detected {
        self.0
    }
}

/// A SIMD vector of 16 floats. Every operation follows IEEE 754, lane by lane.
pub(super) trait Lanes:
    Copy + Add<Output = Self> + Sub<Output = Self> + Mul<Output = Self> + Div<Output = Self>
{
    /// The number of accumulator vectors that fit in registers alongside the operands of a matrix
    /// product.
    const SUMS: usize = 6;

    fn from_array(numbers: [f32; LANES]) -> Self;
    fn to_array(self) -> [f32; LANES];
    fn splat(number: f32) -> Self;
    /// Returns `self * factor + term`, rounded once.
    fn mul_add(self, factor: Self, term: Self) -> Self;
    fn sqrt(self) -> Self;
    fn abs(self) -> Self;
    /// Selects `if self < limit { then } else { otherwise }` in each lane.
    fn if_below(self, limit: Self, then: Self, otherwise: Self) -> Self;
    /// Shifts the lowest bits of each lane into the exponent field.
    fn shift_to_exponent(self) -> Self;

    #[inline(always)]
    fn from_codes(codes: [i8; LANES]) -> Self {
        Self::from_array(codes.map(f32::from))
    }

    /// Converts integers from −128 to 127.
    #[inline(always)]
    fn to_codes(self) -> [i8; LANES] {
        self.to_array().map(|number| number as i8)
    }

    /// Loads fewer than 16 floats and fills the remaining lanes with +0.
    #[inline(always)]
    fn load_partial(from: &[f32]) -> Self {
        let mut numbers = [0.0; LANES];
        numbers[..from.len()].copy_from_slice(from);
        Self::from_array(numbers)
    }

    /// Stores the first `to.len()` lanes, which are fewer than 16.
    #[inline(always)]
    fn store_partial(self, to: &mut [f32]) {
        to.copy_from_slice(&self.to_array()[..to.len()]);
    }

    /// Moves lane l + `half` to lane l for all l below `half`, which is 8, 4, 2 or 1. The other
    /// lanes are arbitrary.
    #[inline(always)]
    fn upper(self, half: usize) -> Self {
        let mut numbers = self.to_array();
        numbers.copy_within(half..2 * half, 0);
        Self::from_array(numbers)
    }

    #[inline(always)]
    fn transpose(rows: [[f32; 4]; 8]) -> [[f32; 8]; 4] {
        std::array::from_fn(|column| std::array::from_fn(|row| rows[row][column]))
    }

    /// Prefetches a cache line. The address need not be valid.
    #[inline(always)]
    fn prefetch(_address: *const f32) {}
}

/// Turns functions that are generic over the vector type into methods of [`InstructionSet`].
/// Everything that they call must be `#[inline(always)]` and not a closure, so that it is compiled
/// for the same instruction set.
macro_rules! vectorised {
    ($($(#[$meta:meta])* $vis:vis fn $name:ident<$V:ident>($($arg:ident: $type:ty),* $(,)?) $(-> $result:ty)? $body:block)*) => {
        #[allow(unsafe_code)]
        impl $crate::exact::lanes::InstructionSet {$(
            $(#[$meta])*
            $vis fn $name(self, $($arg: $type),*) $(-> $result)? {
                use $crate::exact::lanes::{self, Detected};
                #[inline(always)]
                fn generic<$V: lanes::Lanes>($($arg: $type),*) $(-> $result)? $body
                #[cfg(target_arch = "x86_64")]
                #[target_feature(enable = "avx512f,avx2,fma")]
                fn avx512($($arg: $type),*) $(-> $result)? {
                    generic::<lanes::x86::Avx512>($($arg),*)
                }
                #[cfg(target_arch = "x86_64")]
                #[target_feature(enable = "avx2,fma")]
                fn avx2($($arg: $type),*) $(-> $result)? {
                    generic::<lanes::x86::Avx2>($($arg),*)
                }
                #[inline(never)]
                fn portable($($arg: $type),*) $(-> $result)? {
                    generic::<lanes::portable::Portable>($($arg),*)
                }
                match self.detected() {
                    #[cfg(target_arch = "x86_64")]
                    // SAFETY: AVX-512 support was detected.
                    Detected::Avx512Amx | Detected::Avx512Vnni | Detected::Avx512 => unsafe { avx512($($arg),*) },
                    #[cfg(target_arch = "x86_64")]
                    // SAFETY: AVX2 support was detected.
                    Detected::Avx2 => unsafe { avx2($($arg),*) },
                    #[cfg(target_arch = "aarch64")]
                    Detected::Neon => generic::<lanes::neon::Neon>($($arg),*),
                    Detected::Portable => portable($($arg),*),
                }
            }
        )*}
    };
}
pub(super) use vectorised;

/// A range of at most 16 consecutive elements of a row, which fits in one SIMD vector.
#[derive(Clone, Copy)]
pub(super) struct Window {
    pub(super) start: usize,
    pub(super) length: usize,
}

impl Window {
    /// Loads the window's elements, with +0 in the lanes beyond the window.
    #[inline(always)]
    pub(super) fn load<V: Lanes>(self, row: &[f32]) -> V {
        let numbers = &row[self.start..][..self.length];
        match numbers.first_chunk() {
            Some(all) => V::from_array(*all),
            None => V::load_partial(numbers),
        }
    }

    #[inline(always)]
    pub(super) fn store<V: Lanes>(self, vector: V, row: &mut [f32]) {
        let numbers = &mut row[self.start..][..self.length];
        match numbers.first_chunk_mut() {
            Some(all) => *all = vector.to_array(),
            None => vector.store_partial(numbers),
        }
    }

    /// Sets the SIMD lanes beyond this range of elements to `padding`.
    #[inline(always)]
    pub(super) fn padded<V: Lanes>(self, vector: V, padding: f32) -> V {
        const LANE_INDICES: [f32; LANES] =
            [0., 1., 2., 3., 4., 5., 6., 7., 8., 9., 10., 11., 12., 13., 14., 15.];
        if self.length == LANES {
            return vector;
        }
        V::from_array(LANE_INDICES).if_below(
            V::splat(self.length as f32),
            vector,
            V::splat(padding),
        )
    }
}

/// Runs a block for every [`Window`] of a row. The block is compiled twice, so that full windows
/// need no length check.
macro_rules! sweep {
    ($length:expr, $at:ident => $body:block) => {{
        use $crate::exact::lanes::{self, LANES};
        let (whole, rest) = ($length / LANES, $length % LANES);
        for window in 0..whole {
            let $at = lanes::Window { start: window * LANES, length: LANES };
            $body
        }
        if rest > 0 {
            let $at = lanes::Window { start: whole * LANES, length: rest };
            $body
        }
    }};
}
pub(super) use sweep;
