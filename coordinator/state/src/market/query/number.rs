//! Fixed-point numbers for queries: integer multiples of 10^-9, which is also the minor unit of
//! money.

use crate::money::Money;
use std::fmt;

/// The raw integer that represents 1 in the query language's fixed-point numbers.
const SCALE: i128 = 1_000_000_000;
/// The maximum number of decimals in a number.
const DECIMALS: i32 = 9;
/// The maximum absolute value of a literal (10^18), as a raw value.
const LITERAL_MAX: i128 = 1_000_000_000_000_000_000_000_000_000;
/// The maximum number of digits in a literal and its maximum exponent, which suffice for every
/// value in range.
const DIGITS_MAX: usize = 36;
const EXPONENT_MAX: i32 = 40;

/// A fixed-point number with nine decimals. Arithmetic returns `None` on 128-bit overflow or
/// division by zero.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Number(i128);

impl Number {
    /// The number zero.
    pub const ZERO: Number = Number(0);

    /// Creates a number from a raw count of billionths.
    pub const fn parts(parts: i128) -> Self {
        Self(parts)
    }

    /// Creates a number from an integer.
    pub fn whole(value: u64) -> Self {
        // The product is below 2^94 and cannot wrap. A saturating multiplication would compile to a
        // slow division.
        Self(i128::from(value).wrapping_mul(SCALE))
    }

    /// Returns `numerator / denominator` rounded down to nine decimals, or `None` if the
    /// denominator is zero.
    pub fn ratio(numerator: u128, denominator: u128) -> Option<Self> {
        // This is a fast path for sizes in GiB, where a 128-bit division would dominate the cost of
        // evaluating an offer.
        if let (Ok(numerator), true) = (u64::try_from(numerator), denominator.is_power_of_two()) {
            return Number::whole(numerator).0.checked_shr(denominator.trailing_zeros()).map(Self);
        }
        Number(i128::try_from(numerator).ok()?).over(Number(i128::try_from(denominator).ok()?))
    }

    /// Converts an amount of money to a number in units of the currency (MAI), without rounding.
    pub fn money(amount: Money) -> Self {
        Self(amount.gain())
    }

    /// Returns the sum, or `None` on overflow.
    pub fn plus(self, other: Self) -> Option<Self> {
        self.0.checked_add(other.0).map(Self)
    }

    /// Returns the difference, or `None` on overflow.
    pub fn minus(self, other: Self) -> Option<Self> {
        self.0.checked_sub(other.0).map(Self)
    }

    /// Returns the product rounded towards minus infinity, or `None` on overflow.
    pub fn times(self, other: Self) -> Option<Self> {
        self.0.checked_mul(other.0)?.checked_div_euclid(SCALE).map(Self)
    }

    /// Returns the quotient rounded towards zero, or `None` on overflow or division by zero.
    pub fn over(self, other: Self) -> Option<Self> {
        self.0.checked_mul(SCALE)?.checked_div(other.0).map(Self)
    }

    /// Returns the negated number, or `None` on overflow.
    pub fn negated(self) -> Option<Self> {
        self.0.checked_neg().map(Self)
    }

    /// Parses a decimal literal with an optional fraction and exponent, and scales it by a unit's
    /// numerator and denominator.
    ///
    /// # Errors
    /// Describes why the literal is malformed, too precise or out of range.
    pub(super) fn read(digits: &str, (times, by): (i128, i128)) -> Result<Self, &'static str> {
        let (mantissa, exponent) = digits.split_once(['e', 'E']).unwrap_or((digits, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        if whole.is_empty() || mantissa.ends_with('.') {
            return Err("a number needs digits before and after its decimal point");
        }
        if whole.len().saturating_add(fraction.len()) > DIGITS_MAX {
            return Err("the number has too many digits");
        }
        let exponent: i32 = exponent.parse().map_err(|_| "the exponent is not a valid number")?;
        if exponent.saturating_abs() > EXPONENT_MAX {
            return Err("the number is out of range");
        }
        let value: i128 =
            format!("{whole}{fraction}").parse().map_err(|_| "the number is out of range")?;
        let decimals = i32::try_from(fraction.len()).unwrap_or(i32::MAX);
        let shift = DECIMALS.saturating_sub(decimals).saturating_add(exponent);
        let power = 10i128.checked_pow(shift.unsigned_abs()).ok_or("the number is out of range")?;
        let out_of_range = "the number is out of range";
        let (value, divisor) = match shift < 0 {
            true => (value, power),
            false => (value.checked_mul(power).ok_or(out_of_range)?, 1),
        };
        let (value, divisor) = (
            value.checked_mul(times).ok_or(out_of_range)?,
            divisor.checked_mul(by).ok_or(out_of_range)?,
        );
        if value.checked_rem(divisor) != Some(0) {
            return Err("a number may have at most nine decimals");
        }
        let value = value.checked_div(divisor).ok_or(out_of_range)?;
        if value > LITERAL_MAX { Err(out_of_range) } else { Ok(Self(value)) }
    }
}

/// Formats the number in its shortest decimal form.
impl fmt::Display for Number {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scale = SCALE.unsigned_abs();
        let units = self.0.unsigned_abs();
        let (whole, rest) =
            (units.checked_div(scale).unwrap_or(0), units.checked_rem(scale).unwrap_or(0));
        let sign = if self.0 < 0 { "-" } else { "" };
        if rest == 0 {
            return write!(f, "{sign}{whole}");
        }
        let digits = format!("{rest:09}");
        write!(f, "{sign}{whole}.{}", digits.trim_end_matches('0'))
    }
}
