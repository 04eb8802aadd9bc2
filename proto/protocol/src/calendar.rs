//! Formats ledger timestamps in UTC, so that every component displays the same date.

/// The length of a day, in milliseconds.
pub const DAY_MS: u64 = 86_400_000;

/// Returns the UTC day of a time in ms since the Unix epoch, counted from 1970-01-01.
pub fn day_of(ms: u64) -> u32 {
    u32::try_from(ms / DAY_MS).unwrap_or(u32::MAX)
}

/// The skew between ledger time and a wall clock, in milliseconds, above which the operator is
/// warned.
pub const SKEW_MS_MAX: u64 = 60_000;

/// Formats milliseconds since the Unix epoch as a UTC time such as `2026-11-22 10:41:26`.
#[must_use]
pub fn format_utc(ms: u64) -> String {
    let (year, month, day) = civil(ms / DAY_MS);
    let second = ms % DAY_MS / 1_000;
    format!(
        "{year:04}-{month:02}-{day:02} {:02}:{:02}:{:02}",
        second / 3_600,
        second / 60 % 60,
        second % 60
    )
}

/// Converts days since 1970-01-01 to a Gregorian year, month and day. The algorithm starts each
/// year in March, so that a leap day comes last, and works in 400-year cycles, which all have the
/// same length.
pub(crate) fn civil(days: u64) -> (u64, u64, u64) {
    let shifted = days + 719_468;
    let (era, of_era) = (shifted / 146_097, shifted % 146_097);
    let year_of_era = (of_era - of_era / 1_460 + of_era / 36_524 - of_era / 146_096) / 365;
    let of_year = of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let march_month = (5 * of_year + 2) / 153;
    let day = of_year - (153 * march_month + 2) / 5 + 1;
    let month = if march_month < 10 { march_month + 3 } else { march_month - 9 };
    (era * 400 + year_of_era + u64::from(month <= 2), month, day)
}

/// The former name of [`format_utc`].
#[deprecated(note = "renamed to `format_utc`")]
#[must_use]
pub fn moment(ms: u64) -> String {
    format_utc(ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formatting_handles_leap_years() {
        for (ms, wanted) in [
            (0, "1970-01-01 00:00:00"),
            (951_782_400_000, "2000-02-29 00:00:00"),
            (1_709_251_199_000, "2024-02-29 23:59:59"),
            (1_709_251_200_000, "2024-03-01 00:00:00"),
            (4_107_542_399_000, "2100-02-28 23:59:59"),
            (4_107_542_400_000, "2100-03-01 00:00:00"),
        ] {
            assert_eq!(format_utc(ms), wanted);
        }
    }
}
