//! Parsing of points in time on the command line: `2026-12-01`, `2026-12-01 08:30`, or `2h` ago.

use crate::duration;
use chrono::{DateTime, NaiveDate, NaiveDateTime, NaiveTime};
use std::str::FromStr;

/// A point in time, which is given as a date or as an age.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Moment {
    /// The time in ms since the Unix epoch.
    At(u64),
    /// The number of seconds before the present.
    Ago(u64),
}

impl Moment {
    /// Returns the time in ms since the Unix epoch, given the present time in that unit.
    pub const fn to_ms(self, now_ms: u64) -> u64 {
        match self {
            Self::At(ms) => ms,
            Self::Ago(seconds) => now_ms.saturating_sub(seconds.saturating_mul(1_000)),
        }
    }
}

impl FromStr for Moment {
    type Err = String;

    /// Parses a date with an optional time in UTC, an RFC 3339 timestamp or a duration.
    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        // As durations, `2026` and `20261201` would mean seconds, and `2026-12` days and hours.
        let first = text.split('-').next().unwrap_or_default();
        let is_number = first.bytes().all(|byte| byte.is_ascii_digit());
        let parsed = match is_number && (first.len() == 4 || first == text) {
            true => date_ms(text).map(|ms| Self::At(ms.max(0).cast_unsigned())),
            false => duration::seconds(text).ok().map(Self::Ago),
        };
        parsed.ok_or_else(|| {
            "give a date in UTC, such as 2026-12-01 or '2026-12-01 08:30', or a time before now, \
             such as 2h or 7d"
                .to_owned()
        })
    }
}

fn date_ms(text: &str) -> Option<i64> {
    if let Ok(time) = DateTime::parse_from_rfc3339(text) {
        return Some(time.timestamp_millis());
    }
    let spaced = text.replacen('T', " ", 1);
    let time = NaiveDateTime::parse_from_str(&spaced, "%Y-%m-%d %H:%M:%S")
        .or_else(|_| NaiveDateTime::parse_from_str(&spaced, "%Y-%m-%d %H:%M"))
        .or_else(|_| {
            NaiveDate::parse_from_str(text, "%Y-%m-%d").map(|date| date.and_time(NaiveTime::MIN))
        });
    Some(time.ok()?.and_utc().timestamp_millis())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moment_is_a_date_or_an_age() {
        const MARCH_2024_MS: u64 = 1_709_251_200_000;
        let ms = |text: &str| text.parse::<Moment>().ok().map(|of| of.to_ms(MARCH_2024_MS));
        assert_eq!(ms("2024-03-01"), Some(MARCH_2024_MS));
        assert_eq!(ms("2024-03-01 00:01"), Some(MARCH_2024_MS + 60_000));
        assert_eq!(ms("2024-03-01T00:00:05"), Some(MARCH_2024_MS + 5_000));
        assert_eq!(ms("2024-03-01T02:00:00+02:00"), Some(MARCH_2024_MS));
        assert_eq!(ms("1d"), ms("2024-02-29"));
        assert_eq!([ms("1969-01-01"), ms("9000w")], [Some(0), Some(0)]);
        for invalid in
            ["2024", "20240301", "1709251200", "90", "2024-03", "2023-02-29", "yesterday", "-1", ""]
        {
            assert_eq!(ms(invalid), None, "{invalid}");
        }
    }
}
