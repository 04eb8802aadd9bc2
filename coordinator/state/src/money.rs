//! Money: integer minor units, checked arithmetic, and the two rounding directions that rentals
//! need.

use matrixai_protocol::money::{self as formulas, DecimalMai};
use serde::{Deserialize, Serialize};
use std::{cmp::Reverse, fmt};

/// The number of minor units in one MAI, the cluster's unit of money.
pub const MAI: u128 = formulas::UNIT;

/// An amount in minor units; 10^9 of them are one MAI.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Money(u128);

impl Money {
    /// The zero amount.
    pub const ZERO: Money = Money(0);
    /// The maximum of any amount and of the total money supply: 10^18 MAI. This price times a
    /// rental of 2^36 ms still fits into 128 bits, so no product below can overflow.
    pub const MAX: Money = Money(1_000_000_000_000_000_000_000_000_000);

    /// Creates an amount from minor units. Returns `None` above [`Money::MAX`].
    pub const fn minor(units: u128) -> Option<Money> {
        if units <= Self::MAX.0 { Some(Money(units)) } else { None }
    }

    /// Parses the wire form: decimal digits of minor units, without sign or leading zeros, and at
    /// most [`Money::MAX`].
    pub fn parse(text: &str) -> Option<Money> {
        // The integer parsers refuse everything else except a leading plus sign or zero.
        if !matches!(text.as_bytes(), [b'0'] | [b'1'..=b'9', ..]) {
            return None;
        }
        // Nearly all amounts fit into 64 bits, which are much faster to parse.
        text.parse::<u64>().map(u128::from).or_else(|_| text.parse()).ok().and_then(Money::minor)
    }

    /// Returns the amount in minor units.
    pub const fn units(self) -> u128 {
        self.0
    }

    /// Returns whether the amount is zero.
    pub const fn is_zero(self) -> bool {
        self.0 == 0
    }

    /// Returns the sum, or `None` if it exceeds [`Money::MAX`].
    pub fn checked_add(self, other: Money) -> Option<Money> {
        self.0.checked_add(other.0).and_then(Money::minor)
    }

    /// Returns the difference, or `None` if it would be negative.
    pub fn checked_sub(self, other: Money) -> Option<Money> {
        self.0.checked_sub(other.0).map(Money)
    }

    /// Returns the difference, or zero if it would be negative.
    pub const fn saturating_sub(self, other: Money) -> Money {
        Money(self.0.saturating_sub(other.0))
    }

    /// Returns the smaller of two amounts.
    pub fn at_most(self, limit: Money) -> Money {
        self.min(limit)
    }

    /// Returns the cost of `seconds` at this hourly price, rounded up, which is what a hold must
    /// cover. Returns `None` on overflow.
    pub fn rent_held(self, seconds: u64) -> Option<Money> {
        formulas::rent_held(self.0, seconds).and_then(Money::minor)
    }

    /// Returns the pay for `ms` milliseconds at this hourly price, rounded down. Returns `None` on
    /// overflow.
    pub fn rent_paid(self, ms: u64) -> Option<Money> {
        formulas::rent_paid(self.0, ms).and_then(Money::minor)
    }

    /// Returns the pay for `ms` milliseconds at this hourly price, rounded up. This is what part of
    /// a rental is paid once more than that part has been earned. Returns `None` on overflow.
    pub(crate) fn rent_rounded_up(self, ms: u64) -> Option<Money> {
        formulas::rent_rounded_up(self.0, ms).and_then(Money::minor)
    }

    /// Returns a fee of `basis_points` on this amount, rounded up, which is what a hold must cover.
    /// Returns `None` on overflow.
    pub fn fee_held(self, basis_points: u32) -> Option<Money> {
        formulas::fee_held(self.0, basis_points).and_then(Money::minor)
    }

    /// Returns a fee of `basis_points` on this amount, rounded down, which is what is charged.
    /// Returns `None` on overflow.
    pub fn fee_paid(self, basis_points: u32) -> Option<Money> {
        formulas::fee_paid(self.0, basis_points).and_then(Money::minor)
    }

    /// Multiplies the amount by `count`. Returns `None` on overflow.
    pub(crate) fn times(self, count: u64) -> Option<Money> {
        self.0.checked_mul(count.into()).and_then(Money::minor)
    }

    /// Returns the fraction `of / whole` of the amount, rounded down, or zero if `whole` is 0. This
    /// is exact without wider arithmetic, because both `of` and the amount's remainder modulo
    /// `whole` are below 2^64.
    pub(crate) fn part(self, of: u64, whole: u64) -> Money {
        let (of, whole) = (u128::from(of.min(whole)), u128::from(whole));
        let (times, rest) =
            (self.0.checked_div(whole).unwrap_or(0), self.0.checked_rem(whole).unwrap_or(0));
        let rest = rest.saturating_mul(of).checked_div(whole).unwrap_or(0);
        Money(times.saturating_mul(of).saturating_add(rest))
    }

    /// Halves the amount `times` times, rounding down.
    pub(crate) fn halved(self, times: u64) -> Money {
        Money(u32::try_from(times).ok().and_then(|times| self.0.checked_shr(times)).unwrap_or(0))
    }

    /// Splits the amount by weights with the largest remainder method. Each part is rounded down,
    /// and the leftover units go to the parts with the largest remainders, the first ones winning
    /// ties. The parts add up to the amount exactly. If all weights are zero, the first part gets
    /// everything.
    pub fn split<const PARTS: usize>(self, weights: [u32; PARTS]) -> [Money; PARTS] {
        let whole = weights.iter().fold(0_u128, |sum, weight| sum.saturating_add((*weight).into()));
        let mut parts = [Money::ZERO; PARTS];
        if whole == 0 {
            parts.iter_mut().take(1).for_each(|first| *first = self);
            return parts;
        }
        // The product is at most 10^27 times 2^32, which is far below 2^128.
        let product = |weight: u32| self.0.saturating_mul(weight.into());
        let mut order: Vec<(Reverse<u128>, usize)> = Vec::with_capacity(PARTS);
        let mut left = self.0;
        for (place, (part, weight)) in parts.iter_mut().zip(weights).enumerate() {
            part.0 = product(weight).checked_div(whole).unwrap_or(0);
            left = left.saturating_sub(part.0);
            order.push((Reverse(product(weight).checked_rem(whole).unwrap_or(0)), place));
        }
        order.sort_unstable();
        for (_, place) in order {
            if let Some(part) = parts.get_mut(place).filter(|_| left > 0) {
                part.0 = part.0.saturating_add(1);
                left = left.saturating_sub(1);
            }
        }
        parts
    }

    /// Returns this amount as a positive change. This is lossless, because [`Money::MAX`] is far
    /// below 2^127.
    pub(crate) fn gain(self) -> i128 {
        i128::try_from(self.0).expect("no amount exceeds Money::MAX")
    }

    /// Returns this amount as a negative change to a balance.
    pub(crate) fn loss(self) -> i128 {
        self.gain().saturating_neg()
    }
}

/// Formats the amount as in API messages: as a decimal number of minor units.
impl fmt::Display for Money {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Formats an amount for users, as decimal MAI without trailing zeros.
#[derive(Debug, Clone, Copy)]
pub struct InMai(pub Money);

impl fmt::Display for InMai {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        DecimalMai(self.0.units()).fmt(f)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn money(units: u128) -> Money {
        Money::minor(units).unwrap()
    }

    #[test]
    fn only_canonical_digits_parse() {
        for (text, wanted) in [
            ("0", Some(0)),
            ("1", Some(1)),
            ("1000000000000000000000000000", Some(Money::MAX.units())),
            ("1000000000000000000000000001", None),
            ("340282366920938463463374607431768211456", None),
            ("", None),
            ("01", None),
            ("+1", None),
            ("-1", None),
            ("1.5", None),
            (" 1", None),
            ("١", None),
        ] {
            assert_eq!(Money::parse(text).map(Money::units), wanted, "{text:?}");
        }
    }

    #[test]
    fn holds_round_up_and_payments_round_down() {
        assert_eq!(money(3_601).rent_held(1), Some(money(2)));
        assert_eq!(money(3_600).rent_held(1), Some(money(1)));
        assert_eq!(money(7_199).rent_paid(1_000), Some(money(1)));
        assert_eq!(money(101).fee_held(100), Some(money(2)));
        assert_eq!(money(199).fee_paid(100), Some(money(1)));
        assert_eq!(Money::MAX.rent_held(u64::MAX), None);
    }

    #[test]
    fn a_split_sums_exactly_and_favours_the_largest_remainder() {
        for (amount, weights, parts) in [
            (10, [1, 1, 1], [4, 3, 3]),
            (10, [5_000, 3_000, 2_000], [5, 3, 2]),
            (1, [1, 2, 2], [0, 1, 0]),
            (99, [5_000, 2_501, 2_499], [49, 25, 25]),
            (7, [0, 0, 0], [7, 0, 0]),
            (0, [1, 2, 3], [0, 0, 0]),
        ] {
            let split = money(amount).split(weights);
            assert_eq!(split.map(Money::units), parts, "{amount} by {weights:?}");
            assert_eq!(split.iter().map(|part| part.units()).sum::<u128>(), amount);
        }
        let split = Money::MAX.split([u32::MAX, 1, 7]);
        assert_eq!(split.iter().map(|part| part.units()).sum::<u128>(), Money::MAX.units());
    }

    #[test]
    fn parts_are_exact_however_large_the_amount() {
        for (amount, of, whole, part) in [
            (100, 1, 8, 12),
            (7, 2, 3, 4),
            (5, 9, 3, 5),
            (5, 0, 0, 0),
            (Money::MAX.units(), u64::MAX - 1, u64::MAX, 999_999_999_999_999_999_945_789_891),
            (Money::MAX.units(), u64::MAX, u64::MAX, Money::MAX.units()),
        ] {
            assert_eq!(money(amount).part(of, whole), money(part), "{of}/{whole} of {amount}");
        }
    }

    #[test]
    fn sums_stop_at_the_limit() {
        assert_eq!(Money::MAX.checked_add(money(1)), None);
        assert_eq!(money(1).checked_sub(money(2)), None);
    }

    #[test]
    fn amounts_are_displayed_in_mai() {
        for (units, text) in
            [(0, "0"), (1, "0.000000001"), (1_500_000_000, "1.5"), (100 * MAI, "100")]
        {
            assert_eq!(InMai(money(units)).to_string(), text);
        }
    }
}
