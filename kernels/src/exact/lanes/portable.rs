//! A 16-lane vector in portable Rust, for any CPU.

use std::array::from_fn;

use super::{LANES, Lanes};

#[derive(Clone, Copy)]
pub(crate) struct Portable([f32; LANES]);

macro_rules! plain_operators {
    ($($trait:ident $method:ident),*) => {$(
        impl std::ops::$trait for Portable {
            type Output = Self;

            #[inline]
            fn $method(self, other: Self) -> Self {
                Self(from_fn(|i| self.0[i].$method(other.0[i])))
            }
        }
    )*};
}
plain_operators!(Add add, Sub sub, Mul mul, Div div);

impl Lanes for Portable {
    #[inline]
    fn from_array(numbers: [f32; LANES]) -> Self {
        Self(numbers)
    }

    #[inline]
    fn to_array(self) -> [f32; LANES] {
        self.0
    }

    #[inline]
    fn splat(number: f32) -> Self {
        Self([number; LANES])
    }

    // This makes sixteen function calls, so inlining it would only enlarge the binary.
    #[inline(never)]
    fn mul_add(self, factor: Self, term: Self) -> Self {
        Self(from_fn(|i| self.0[i].mul_add(factor.0[i], term.0[i])))
    }

    fn sqrt(self) -> Self {
        Self(self.0.map(f32::sqrt))
    }

    fn abs(self) -> Self {
        Self(self.0.map(f32::abs))
    }

    #[inline(never)]
    fn if_below(self, limit: Self, then: Self, otherwise: Self) -> Self {
        Self(from_fn(|i| if self.0[i] < limit.0[i] { then.0[i] } else { otherwise.0[i] }))
    }

    fn shift_to_exponent(self) -> Self {
        Self(self.0.map(|number| f32::from_bits(number.to_bits() << 23)))
    }
}
