//! Parsing of sizes on the command line and in files: `512MiB`, `1.5GiB`, `100GB`.

use crate::quantity::{deserialize_with, scaled, split_number};
use serde::Deserializer;

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
/// The prefixes of the units, in ascending order.
const PREFIXES: [&str; 5] = ["k", "m", "g", "t", "p"];

/// Parses a size into bytes, rounded up. A plain number means bytes. `GB` is a decimal unit, and
/// `GiB`, `Gi` and `G` are binary ones, in upper or lower case.
///
/// # Errors
/// Returns a message if the text is not a number with a known unit, or if it overflows.
pub fn bytes(text: &str) -> Result<u64, String> {
    in_units(text, 1)
}

/// Parses a size into MiB, rounded up. A plain number means MiB.
///
/// # Errors
/// Fails like [`bytes`].
pub fn mebibytes(text: &str) -> Result<u64, String> {
    in_units(text, MIB)
}

/// Parses a size into GiB, rounded up. A plain number means GiB.
///
/// # Errors
/// Fails like [`bytes`].
pub fn gibibytes(text: &str) -> Result<u32, String> {
    u32::try_from(in_units(text, GIB)?)
        .map_err(|_| format!("{text} is larger than any machine's capacity"))
}

/// Deserialises a size with [`mebibytes`].
pub(crate) fn in_mebibytes<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
    deserialize_with(from, mebibytes)
}

/// Deserialises a size with [`gibibytes`].
pub(crate) fn in_gibibytes<'de, D: Deserializer<'de>>(from: D) -> Result<u32, D::Error> {
    deserialize_with(from, gibibytes)
}

fn in_units(text: &str, default_unit: u64) -> Result<u64, String> {
    let (number, name) = split_number(text.trim());
    let unit = if name.is_empty() { Some(default_unit) } else { unit_bytes(name.trim_start()) };
    // A fraction of a byte is more likely a size whose unit was forgotten.
    let unit = unit.filter(|unit| *unit > 1 || !number.contains('.'));
    let bytes = unit.and_then(|unit| scaled(number, unit)).ok_or_else(|| {
        format!(
            "{text:?} is not a size: expected a number with a unit such as MiB, GiB, MB or GB, as \
             in 2GiB or 1.5GB"
        )
    })?;
    Ok(bytes.div_ceil(default_unit))
}

/// Returns the number of bytes in the unit with this name.
fn unit_bytes(name: &str) -> Option<u64> {
    let name = name.to_ascii_lowercase();
    if name == "b" {
        return Some(1);
    }
    PREFIXES.into_iter().zip(1_u32..).find_map(|(prefix, power)| {
        match name.strip_prefix(prefix)? {
            "" | "i" | "ib" => Some(1_024_u64.pow(power)),
            "b" => Some(1_000_u64.pow(power)),
            _ => None,
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_alone_has_the_unit_of_its_option() {
        assert_eq!(["8", "16GiB", "125 MB"].map(bytes), [8, 16 << 30, 125_000_000].map(Ok));
        assert_eq!(
            ["2048", "2GiB", "2g", "512m", "2Gi", "1MB", "0"].map(mebibytes),
            [2_048, 2_048, 2_048, 512, 2_048, 1, 0].map(Ok)
        );
        assert_eq!(["20", "20GiB", "1GB"].map(gibibytes), [20, 20, 1].map(Ok));
        for text in ["", "GiB", "-1", "3 apples", "1,5GiB", "1.2.3G", ".G", "99999999999GiB"] {
            assert!(
                bytes(text).is_err() && mebibytes(text).is_err() && gibibytes(text).is_err(),
                "{text}"
            );
        }
        assert!(gibibytes("4294967296").is_err());
    }

    #[test]
    fn fractions_are_exact_and_rounded_up() {
        assert_eq!(
            ["1.5GiB", "1.5G", ".5 gib", "0.001", "0.25TiB"].map(mebibytes),
            [1_536, 1_536, 512, 1, 262_144].map(Ok)
        );
        assert_eq!(
            ["1.1GB", "2tb", "100B", "1.5k"].map(bytes),
            [1_100_000_000, 2_000_000_000_000, 100, 1_536].map(Ok)
        );
        assert_eq!(["1.5", "500MiB", "1.5T"].map(gibibytes), [2, 1, 1_536].map(Ok));
        assert!(bytes("1.5").is_err());
    }
}
