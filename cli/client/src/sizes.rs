//! Parsing of sizes on the command line and in files: `512MiB`, `2GiB`, `100GB`.

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

/// Parses a size into bytes. A plain number means bytes.
///
/// # Errors
/// Returns a message if the text is not a whole number with a known unit, or if it overflows.
pub fn bytes(text: &str) -> Result<u64, String> {
    let (digits, unit) =
        text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()));
    let multiplier = match unit.trim() {
        "" => Some(1),
        "kB" | "KB" => Some(1_000),
        "MB" => Some(1_000_000),
        "GB" => Some(1_000_000_000),
        "KiB" | "Ki" | "k" | "K" => Some(1 << 10),
        "MiB" | "Mi" | "m" | "M" => Some(MIB),
        "GiB" | "Gi" | "g" | "G" => Some(GIB),
        "TiB" | "Ti" | "t" | "T" => Some(1 << 40),
        _ => None,
    };
    multiplier
        .and_then(|multiplier| digits.parse::<u64>().ok()?.checked_mul(multiplier))
        .ok_or_else(|| {
            format!(
                "{text:?} is not a size: expected a whole number with KiB, MiB, GiB, MB or GB, such as \
                 2GiB"
            )
        })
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

fn in_units(text: &str, unit: u64) -> Result<u64, String> {
    match text.parse::<u64>() {
        Ok(units) => Ok(units),
        Err(_) => bytes(text).map(|bytes| bytes.div_ceil(unit)),
    }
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
        for text in ["", "GiB", "-1", "3 apples", "1.5GiB", "99999999999GiB"] {
            assert!(
                bytes(text).is_err() && mebibytes(text).is_err() && gibibytes(text).is_err(),
                "{text}"
            );
        }
        assert!(gibibytes("4294967296").is_err());
    }
}
