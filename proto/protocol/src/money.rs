//! Amounts of money: the rent and fee formulas, and conversion between decimal MAI, which users
//! read and type, and integer minor units, which the code uses.
//!
//! Reservations round up and payments round down, so a hold always covers the payments made from
//! it.

use std::fmt;

/// The maximum number of decimal places in an amount of money.
pub const DECIMALS: usize = 9;
/// The number of minor units in one MAI, the unit of money.
pub const UNIT: u128 = 1_000_000_000;
/// The default hourly price of one core in minor units, used when the market has no prices yet.
/// `matrixai up` asks the same.
pub const CORE_PRICE: u128 = 1_200_000_000;
/// The assumed speed of one core, in operations per second.
pub const CORE_OPS_PER_S: u64 = 40_000_000_000;

const HOUR_S: u128 = 3_600;
const HOUR_MS: u128 = 3_600_000;
const BASIS_POINTS: u128 = 10_000;

/// Displays minor units as decimal MAI without trailing zeros, and without allocating.
#[derive(Debug, Clone, Copy)]
pub struct DecimalMai(pub u128);

impl fmt::Display for DecimalMai {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (whole, mut fraction, mut width) = (self.0 / UNIT, self.0 % UNIT, DECIMALS);
        if fraction == 0 {
            return write!(f, "{whole}");
        }
        while fraction.is_multiple_of(10) {
            (fraction, width) = (fraction / 10, width - 1);
        }
        write!(f, "{whole}.{fraction:0width$}")
    }
}

/// Parses decimal MAI such as `12.5` into minor units. Returns `None` for more than nine decimals,
/// for characters other than digits and one point, and on overflow.
pub fn parse(text: &str) -> Option<u128> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let digits = |part: &str| part.bytes().all(|byte| byte.is_ascii_digit());
    if whole.is_empty()
        || !digits(whole)
        || !digits(fraction)
        || fraction.len() > DECIMALS
        || text.ends_with('.')
    {
        return None;
    }
    let fraction: u128 = format!("{fraction:0<DECIMALS$}").parse().ok()?;
    whole.parse::<u128>().ok()?.checked_mul(UNIT)?.checked_add(fraction)
}

/// Formats minor units as decimal MAI without trailing zeros.
pub fn exact(units: u128) -> String {
    DecimalMai(units).to_string()
}

/// Formats minor units as MAI, rounded to the nearest two decimals, or to three significant digits
/// if that is more precise.
pub fn rounded(units: u128) -> String {
    format_rounded(units, |step| units.saturating_add(step / 2) / step * step)
}

/// Formats like [`rounded`] but rounds up, for maximum costs.
pub fn at_most(units: u128) -> String {
    format_rounded(units, |step| units.div_ceil(step).saturating_mul(step))
}

/// Formats like [`rounded`] but rounds down, for balances.
pub fn at_least(units: u128) -> String {
    format_rounded(units, |step| units / step * step)
}

fn format_rounded(units: u128, round: impl Fn(u128) -> u128) -> String {
    let step = 10_u128.pow(units.checked_ilog10().unwrap_or(0).saturating_sub(2)).min(UNIT / 100);
    let text = exact(round(step));
    match text.split_once('.') {
        None => format!("{text}.00"),
        Some((_, decimals)) if decimals.len() == 1 => format!("{text}0"),
        Some(_) => text,
    }
}

/// Parses minor units from a protobuf string. The cluster sends only well-formed values, so
/// anything else is treated as zero.
pub fn units(wire: &str) -> u128 {
    wire.parse().unwrap_or(0)
}

/// Returns the default hourly price for a machine of this speed, rounded up to 0.01 MAI, for use
/// when there are no trades yet.
pub fn default_price(ops_per_s: u64) -> u128 {
    const HUNDREDTH: u128 = UNIT / 100;
    let price = CORE_PRICE.saturating_mul(ops_per_s.into()).div_ceil(CORE_OPS_PER_S.into());
    price.div_ceil(HUNDREDTH) * HUNDREDTH
}

/// Returns the rent for `seconds` at an hourly price, rounded up, or `None` on overflow.
pub fn rent_held(price_per_hour: u128, seconds: u64) -> Option<u128> {
    Some(price_per_hour.checked_mul(seconds.into())?.div_ceil(HOUR_S))
}

/// Returns the rent for `ms` milliseconds at an hourly price, rounded down, or `None` on overflow.
pub fn rent_paid(price_per_hour: u128, ms: u64) -> Option<u128> {
    Some(price_per_hour.checked_mul(ms.into())? / HOUR_MS)
}

/// Returns the rent for `ms` milliseconds at an hourly price, rounded up, or `None` on overflow.
pub fn rent_rounded_up(price_per_hour: u128, ms: u64) -> Option<u128> {
    Some(price_per_hour.checked_mul(ms.into())?.div_ceil(HOUR_MS))
}

/// Returns a fee of `fee_bp` basis points on an amount, rounded up, or `None` on overflow.
pub fn fee_held(amount: u128, fee_bp: u32) -> Option<u128> {
    Some(amount.checked_mul(fee_bp.into())?.div_ceil(BASIS_POINTS))
}

/// Returns a fee of `fee_bp` basis points on an amount, rounded down, or `None` on overflow.
pub fn fee_paid(amount: u128, fee_bp: u32) -> Option<u128> {
    Some(amount.checked_mul(fee_bp.into())? / BASIS_POINTS)
}

/// Returns the amount that the ledger reserves for a rental: its rent plus the fee, each rounded
/// up. On overflow the result is `u128::MAX`, which no balance covers.
pub fn reserved_amount(price_per_hour: u128, seconds: u64, fee_bp: u32) -> u128 {
    rent_held(price_per_hour, seconds)
        .and_then(|rent| rent.checked_add(fee_held(rent, fee_bp)?))
        .unwrap_or(u128::MAX)
}

/// Estimates the rent plus the fee of several rentals, rounding up only once. `price_ms` is the sum
/// over the rentals of the hourly price times the duration in milliseconds.
pub fn estimated_cost(price_ms: u128, fee_bp: u32) -> u128 {
    price_ms.saturating_mul(BASIS_POINTS + u128::from(fee_bp)).div_ceil(HOUR_MS * BASIS_POINTS)
}

/// Returns the part of a budget that is left for rent once the fee on that rent is reserved.
pub fn rent_within_budget(budget: u128, fee_bp: u32) -> u128 {
    budget.saturating_mul(BASIS_POINTS) / (BASIS_POINTS + u128::from(fee_bp))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounding_hides_neither_a_cost_nor_a_small_amount() {
        let all = |units| [at_least(units), rounded(units), at_most(units)];
        assert_eq!(all(1_414_213_562), ["1.41", "1.41", "1.42"]);
        assert_eq!(all(11_765_432), ["0.0117", "0.0118", "0.0118"]);
        assert_eq!(all(999_999_999), ["0.999", "1.00", "1.00"]);
        assert_eq!(all(1), ["0.000000001"; 3]);
        assert_eq!(all(0), ["0.00"; 3]);
        assert_eq!(rounded(1_200_000_000), "1.20");
        assert!(at_most(u128::MAX).starts_with("340282366920938463463374607431"));
    }

    #[test]
    fn the_reserved_amount_covers_price_and_fee() {
        assert_eq!(reserved_amount(UNIT, 1_800, 200), 510_000_000);
        assert_eq!(reserved_amount(1, 1, 1), 2);
        assert_eq!(reserved_amount(u128::MAX, 2, 0), u128::MAX);
    }

    #[test]
    fn estimates_and_budgets_include_the_fee() {
        assert_eq!(estimated_cost(UNIT * 1_800_000, 200), 510_000_000);
        assert_eq!(estimated_cost(1, 1), 1);
        assert_eq!(rent_within_budget(510_000_000, 200), 500_000_000);
        assert_eq!(rent_within_budget(509_999_999, 200), 499_999_999);
    }
}
