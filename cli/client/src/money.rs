//! Conversion between the decimal MAI that users see and integer minor units (10^9 per MAI).

use crate::{Error, Result};
use matrixai_protocol::money::{DECIMALS, parse};
pub use matrixai_protocol::money::{exact as mai, units};

/// Parses decimal MAI such as `12.5` into minor units.
///
/// # Errors
/// Fails on more than nine decimals, on any character other than digits and one point, and on
/// overflow.
pub fn parse_mai(text: &str) -> Result<u128> {
    parse(text).ok_or_else(|| {
        Error::usage(format!(
            "`{text}` is not an amount: expected MAI as a number with at most {DECIMALS} \
             decimals, such as 12.5"
        ))
    })
}

/// Formats a wire amount (minor units as a possibly signed string) as decimal MAI.
pub fn wire_mai(wire: &str) -> String {
    match wire.strip_prefix('-') {
        Some(rest) => format!("-{}", mai(units(rest))),
        None => mai(units(wire)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use matrixai_protocol::money::UNIT;

    #[test]
    fn decimal_mai_round_trips() {
        for (text, units) in [("0", 0), ("1", UNIT), ("12.5", 12_500_000_000), ("0.000000001", 1)] {
            assert_eq!(parse_mai(text).ok(), Some(units));
            assert_eq!(mai(units), text);
        }
        assert_eq!(wire_mai("-1500000000"), "-1.5");
    }

    #[test]
    fn invalid_amounts_are_refused() {
        for text in [
            "",
            ".",
            "1.",
            ".5",
            "-1",
            "1e3",
            "1.0000000001",
            "99999999999999999999999999999999999999999",
        ] {
            assert!(parse_mai(text).is_err(), "{text}");
        }
    }
}
