//! Vectors of 16 numbers, the lanes of a row's sum (§2.9): all that differs between processors.
//!
//! The vector types call their instructions unchecked. That is sound because only `vectorised!` names them, behind an [`Instructions`]
//! that detection alone can make.
#![set_memory_limit(unsafe_code)]

use std::ops::{Add, Div, Mul, Sub};

/// The four operators of a type that wraps an array of registers, from the instructions for one register.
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

/// Replaces every register of a vector by an expression of instructions that touch no memory.
#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
macro_rules! registers {
    ($vector:ident, $i:ident => $value:expr) => {{
        for $i in 0..$vector.0.len() {
            // SAFETY: the instructions were detected; see the top of this file.
            $vector.0[$i] = unsafe { $value };
        }
        $vector
    }};
}

#[cfg(target_arch = "aarch64")]
pub(super) mod neon;
pub(super) mod portable;
#[cfg(target_arch = "x86_64")]
pub(super) mod x86;

pub(super) const LANES: usize = 16;

/// A set of vector instructions that this processor has. The operators on rows are its methods.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Instructions(Detected);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Detected {
    #[cfg(target_arch = "x86_64")]
    Avx512,
    #[cfg(target_arch = "x86_64")]
    Avx2,
    #[cfg(target_arch = "aarch64")]
    Neon,
    Portable,
}

impl Instructions {
    /// All that this processor runs, the fastest first. The last is plain Rust, which fuses in software if it has to.
    pub fn available() -> impl Iterator<Item = Self> {
        #[cfg(target_arch = "x86_64")]
        let avx2 = is_x86_feature_detected!("avx2") && is_x86_feature_detected!("fma");
        let all = [
            #[cfg(target_arch = "x86_64")]
            (Detected::Avx512, avx2 && is_x86_feature_detected!("avx512f")),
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

    /// Whether a fused multiply-add is one instruction. Without it a language model trains some thirty times slower.
    #[must_use]
    pub fn fuses(self) -> bool {
        self.0 != Detected::Portable
    }

    #[inline]
    pub(super) const fn detected(self) -> Detected {
        self.0
    }
}

/// Every operation is IEEE 754's, lane by lane.
pub(super) trait Lanes:
    Copy + Add<Output = Self> + Sub<Output = Self> + Mul<Output = Self> + Div<Output = Self>
{
    /// Vectors of sums that stay in registers beside the operands of a product.
    const SUMS: usize = 6;

    fn from_array(numbers: [f32; LANES]) -> Self;
    fn to_array(self) -> [f32; LANES];
    fn splat(number: f32) -> Self;
    /// `self * factor + term`, rounded once.
    fn mul_add(self, factor: Self, term: Self) -> Self;
    fn sqrt(self) -> Self;
    fn abs(self) -> Self;
    /// `if self < limit { then } else { otherwise }`.
    fn if_below(self, limit: Self, then: Self, otherwise: Self) -> Self;
    /// Shifts the lowest bits to where the exponent is.
    fn shift_to_exponent(self) -> Self;

    /// Fewer than 16 numbers, followed by +0.
    #[inline(always)]
    fn load_few(from: &[f32]) -> Self {
        let mut numbers = [0.0; LANES];
        numbers[..from.len()].copy_from_slice(from);
        Self::from_array(numbers)
    }

    /// Writes the first lanes, fewer than 16.
    #[inline(always)]
    fn store_few(self, to: &mut [f32]) {
        to.copy_from_slice(&self.to_array()[..to.len()]);
    }

    /// Lane l gets lane l + `half`, for l below `half`, which is 8, 4, 2 or 1. The other lanes are arbitrary.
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

    /// Asks for a line of memory without waiting for it. Any address will do.
    #[inline(always)]
    fn prefetch(_address: *const f32) {}
}

/// Makes methods of [`Instructions`] from functions that are generic over the vector type. What they call must be `#[inline(always)]`,
/// and no closure, to be compiled for the same instructions.
macro_rules! vectorised {
    ($($(#[$meta:meta])* $vis:vis fn $name:ident<$V:ident>($($arg:ident: $type:ty),* $(,)?) $(-> $result:ty)? $body:block)*) => {
        #[allow(unsafe_code)]
        impl $crate::exact::lanes::Instructions {$(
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
                    // SAFETY: detected.
                    Detected::Avx512 => unsafe { avx512($($arg),*) },
                    #[cfg(target_arch = "x86_64")]
                    // SAFETY: detected.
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

/// At most 16 neighbouring places of a row.
#[derive(Clone, Copy)]
pub(super) struct Window {
    pub(super) start: usize,
    pub(super) length: usize,
}

impl Window {
    /// Lanes beyond the window are +0.
    #[inline(always)]
    pub(super) fn load<V: Lanes>(self, row: &[f32]) -> V {
        let numbers = &row[self.start..][..self.length];
        match numbers.first_chunk() {
            Some(all) => V::from_array(*all),
            None => V::load_few(numbers),
        }
    }

    #[inline(always)]
    pub(super) fn store<V: Lanes>(self, vector: V, row: &mut [f32]) {
        let numbers = &mut row[self.start..][..self.length];
        match numbers.first_chunk_mut() {
            Some(all) => *all = vector.to_array(),
            None => vector.store_few(numbers),
        }
    }

    /// Sets the lanes beyond the window.
    #[inline(always)]
    pub(super) fn padded<V: Lanes>(self, vector: V, padding: f32) -> V {
        const PLACES: [f32; LANES] = [0., 1., 2., 3., 4., 5., 6., 7., 8., 9., 10., 11., 12., 13., 14., 15.];
        if self.length == LANES {
            return vector;
        }
        V::from_array(PLACES).if_below(V::splat(self.length as f32), vector, V::splat(padding))
    }
}

/// Runs a block for every [`Window`] of a row. It is compiled twice, so that whole windows test no length.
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
