//! The speed of a machine's products in int8, which its worker measures and declares (§2.9).

/// The first rules version in which workers can declare an [`Int8Speedup`].
pub const INT8_SPEEDUP_RULES_VERSION: u32 = 7;

/// The speed of a device's products with frozen weights in int8, relative to their speed in f32.
///
/// Nobody verifies this number, so only plans and queries use it. It has no effect on pay or on
/// deadlines, and its bounds limit how far a false one can mislead a plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Int8Speedup(u8);

impl Int8Speedup {
    /// The resolution, in per cent. A measurement of a few milliseconds is not more accurate.
    const STEP_PERCENT: u32 = 5;
    /// The lower bound, a quarter. A GPU's baseline kernel executes about twice the instructions of f32.
    pub const MIN: Self = Self(5);
    /// The upper bound, eight. Every group of 32 terms also needs floating-point operations for its scales.
    pub const MAX: Self = Self(160);

    /// Returns the nearest valid speedup, or `None` for 0, which means that there is no measurement.
    #[must_use]
    pub fn from_percent(percent: u32) -> Option<Self> {
        let steps = percent.saturating_add(Self::STEP_PERCENT / 2) / Self::STEP_PERCENT;
        let nearest = Self(u8::try_from(steps).unwrap_or(u8::MAX)).clamp(Self::MIN, Self::MAX);
        (percent > 0).then_some(nearest)
    }

    /// Returns the speed in int8 as a percentage of the speed in f32.
    #[must_use]
    pub const fn percent(self) -> u32 {
        self.0 as u32 * Self::STEP_PERCENT
    }

    /// Returns the stored form, which is never 0.
    #[must_use]
    pub const fn to_byte(self) -> u8 {
        self.0
    }

    /// Reads the result of [`Self::to_byte`], or returns `None` for any other byte.
    #[must_use]
    pub fn from_byte(byte: u8) -> Option<Self> {
        (Self::MIN..=Self::MAX).contains(&Self(byte)).then_some(Self(byte))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_speedup_is_rounded_and_bounded() {
        let read = |percent| Int8Speedup::from_percent(percent).map(Int8Speedup::percent);
        assert_eq!([0, 1, 87, 88].map(read), [None, Some(25), Some(85), Some(90)]);
        assert_eq!([800, 1_285, u32::MAX].map(read), [Some(800); 3]);
    }

    #[test]
    fn only_valid_speedups_are_read_from_their_stored_form() {
        for speedup in [Int8Speedup::MIN, Int8Speedup::MAX] {
            assert_eq!(Int8Speedup::from_byte(speedup.to_byte()), Some(speedup));
        }
        assert_eq!([0, 4, 161].map(Int8Speedup::from_byte), [None; 3]);
    }
}
