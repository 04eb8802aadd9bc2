//! Money as people write it: decimal MAI outside, whole minor units inside.

/// Decimals that an amount has at most.
pub const DECIMALS: usize = 9;
/// Minor units of one MAI.
pub const UNIT: u128 = 1_000_000_000;
/// What to begin with where nobody has a price yet, minor units an hour: as much as `matrixai up` asks for one core.
pub const CORE_PRICE: u128 = 1_200_000_000;
/// What such a core computes, operations a second.
pub const CORE_OPS_PER_S: u64 = 40_000_000_000;

const HOUR_S: u128 = 3_600;
const BASIS_POINTS: u128 = 10_000;

/// The minor units of decimal MAI such as `12.5`; none for more than nine decimals, anything but digits and one point, or an overflow.
pub fn parse(text: &str) -> Option<u128> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let digits = |part: &str| part.bytes().all(|byte| byte.is_ascii_digit());
    if whole.is_empty() || !digits(whole) || !digits(fraction) || fraction.len() > DECIMALS || text.ends_with('.') {
        return None;
    }
    let fraction: u128 = format!("{fraction:0<DECIMALS$}").parse().ok()?;
    whole.parse::<u128>().ok()?.checked_mul(UNIT)?.checked_add(fraction)
}

/// Minor units as decimal MAI without trailing zeros.
pub fn exact(units: u128) -> String {
    let fraction = format!("{:0DECIMALS$}", units % UNIT);
    let fraction = fraction.trim_end_matches('0');
    let whole = units / UNIT;
    if fraction.is_empty() { whole.to_string() } else { format!("{whole}.{fraction}") }
}

/// Minor units as MAI with two decimals, or with three significant digits where that takes more; rounded to the nearest.
pub fn rounded(units: u128) -> String {
    written(units, |step| units.saturating_add(step / 2) / step * step)
}

/// The same, rounded up: for what something costs at most.
pub fn at_most(units: u128) -> String {
    written(units, |step| units.div_ceil(step).saturating_mul(step))
}

/// The same, rounded down: for what somebody has.
pub fn at_least(units: u128) -> String {
    written(units, |step| units / step * step)
}

fn written(units: u128, round: impl Fn(u128) -> u128) -> String {
    let step = 10_u128.pow(units.checked_ilog10().unwrap_or(0).saturating_sub(2)).min(UNIT / 100);
    let text = exact(round(step));
    match text.split_once('.') {
        None => format!("{text}.00"),
        Some((_, decimals)) if decimals.len() == 1 => format!("{text}0"),
        Some(_) => text,
    }
}

/// Minor units in a wire string; the cluster only sends well-formed ones, so anything else counts as zero.
pub fn units(wire: &str) -> u128 {
    wire.parse().unwrap_or(0)
}

/// A price an hour for a speed that nobody has bought or sold yet, to the hundredth of a MAI.
pub fn first_price(ops_per_s: u64) -> u128 {
    const HUNDREDTH: u128 = UNIT / 100;
    let price = CORE_PRICE.saturating_mul(ops_per_s.into()).div_ceil(CORE_OPS_PER_S.into());
    price.div_ceil(HUNDREDTH) * HUNDREDTH
}

/// What the ledger sets aside for a rent: its price and the fee on that, each rounded up.
pub(crate) fn set_aside(price_per_hour: u128, seconds: u64, fee_bp: u32) -> u128 {
    let rent = price_per_hour.saturating_mul(seconds.into()).div_ceil(HOUR_S);
    rent.saturating_add(rent.saturating_mul(fee_bp.into()).div_ceil(BASIS_POINTS))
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
    fn what_is_set_aside_covers_rent_and_fee() {
        assert_eq!(set_aside(UNIT, 1_800, 200), 510_000_000);
        assert_eq!(set_aside(1, 1, 1), 2);
    }
}
