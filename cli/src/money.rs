//! Money for people: decimal MAI outside, integer minor units (10^9 to the MAI) inside.

use crate::error::{CliError, Result};
use matrixai_pages::money::{DECIMALS, parse};
pub(crate) use matrixai_pages::money::{exact as mai, units};

/// Parses decimal MAI such as `12.5` into minor units.
///
/// # Errors
/// More than nine decimals, anything but digits and one point, or an overflow.
pub(crate) fn parse_mai(text: &str) -> Result<u128> {
    parse(text).ok_or_else(|| {
        CliError::usage(format!(
            "`{text}` is no amount: write MAI as digits with at most {DECIMALS} decimals, like 12.5"
        ))
    })
}

/// A wire string (possibly signed) as decimal MAI.
pub(crate) fn wire_mai(wire: &str) -> String {
    match wire.strip_prefix('-') {
        Some(rest) => format!("-{}", mai(units(rest))),
        None => mai(units(wire)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use matrixai_pages::money::UNIT;

    #[test]
    fn decimal_mai_survives_both_ways() {
        for (text, units) in [("0", 0), ("1", UNIT), ("12.5", 12_500_000_000), ("0.000000001", 1)] {
            assert_eq!(parse_mai(text).ok(), Some(units));
            assert_eq!(mai(units), text);
        }
        assert_eq!(wire_mai("-1500000000"), "-1.5");
    }

    #[test]
    fn what_is_no_amount_is_refused() {
        for text in ["", ".", "1.", ".5", "-1", "1e3", "1.0000000001", "99999999999999999999999999999999999999999"] {
            assert!(parse_mai(text).is_err(), "{text}");
        }
    }
}
