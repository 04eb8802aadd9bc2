//! Parsing and formatting of durations on the command line and in files: `90` or `90s`, `1.5h`,
//! `1h30m`, `01:30:00`.

use crate::quantity::{deserialize_with, scaled, split_number};
use serde::Deserializer;

const SECOND_MS: u64 = 1_000;
const MINUTE_MS: u64 = 60 * SECOND_MS;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const DAY_MS: u64 = 24 * HOUR_MS;

/// Parses a duration into seconds, rounded up. A plain number means seconds.
///
/// A duration is one or more numbers with units, as in `1.5h` and `1h30m`, or it has one of Slurm's
/// forms `MM:SS`, `HH:MM:SS`, `D-HH`, `D-HH:MM` and `D-HH:MM:SS`.
///
/// # Errors
/// Returns a message if the text has none of these forms, or if it overflows.
pub fn seconds(text: &str) -> Result<u64, String> {
    with_default_unit(text, SECOND_MS)
}

/// Parses a duration like [`seconds`], but rejects zero.
///
/// # Errors
/// Fails like [`seconds`].
pub fn some_seconds(text: &str) -> Result<u64, String> {
    match seconds(text)? {
        0 => Err("the duration must be greater than zero".to_owned()),
        some => Ok(some),
    }
}

/// Parses a duration like [`seconds`] into a `u32`, which holds up to 136 years.
///
/// # Errors
/// Fails like [`seconds`].
pub fn short_seconds(text: &str) -> Result<u32, String> {
    u32::try_from(seconds(text)?).map_err(|_| "the duration is too long".to_owned())
}

/// Parses a duration into seconds. A plain number means minutes, for the options that are named
/// after that unit.
///
/// # Errors
/// Fails like [`seconds`].
pub fn minutes(text: &str) -> Result<u64, String> {
    with_default_unit(text, MINUTE_MS)
}

/// Parses a duration into seconds. A plain number means hours.
///
/// # Errors
/// Fails like [`seconds`].
pub fn hours(text: &str) -> Result<u64, String> {
    with_default_unit(text, HOUR_MS)
}

/// Parses a duration into days, rounded up. A plain number means days.
///
/// # Errors
/// Fails like [`seconds`].
pub fn days(text: &str) -> Result<u32, String> {
    let days = with_default_unit(text, DAY_MS)?.div_ceil(86_400);
    u32::try_from(days).map_err(|_| "the duration is too long".to_owned())
}

/// Parses a duration such as `200ms` or `5s` into milliseconds. A plain number means milliseconds.
///
/// # Errors
/// Fails like [`seconds`].
pub fn milliseconds(text: &str) -> Result<u64, String> {
    parse_ms(text, 1)
}

/// Parses a duration into seconds, rounded up. A plain number has the unit `default_ms`.
fn with_default_unit(text: &str, default_ms: u64) -> Result<u64, String> {
    Ok(parse_ms(text, default_ms)?.div_ceil(SECOND_MS))
}

fn parse_ms(text: &str, default_ms: u64) -> Result<u64, String> {
    let text = text.trim();
    let ms = match split_number(text) {
        (number, "") => scaled(number, default_ms),
        _ if text.contains([':', '-']) => clock_ms(text),
        _ => terms_ms(text),
    };
    ms.ok_or_else(|| {
        "a duration is a number with the unit s, min, h or d, such as 2h, 1.5h, 1h30m or 01:30:00"
            .to_owned()
    })
}

/// Adds up numbers with units, such as `1h 30min`. The units must be in descending order.
fn terms_ms(text: &str) -> Option<u64> {
    let (mut rest, mut total, mut previous_unit) = (text, 0_u64, u64::MAX);
    while !rest.is_empty() {
        let (number, after) = split_number(rest);
        let after = after.trim_start();
        let end = after.find(|c: char| !c.is_ascii_alphabetic()).unwrap_or(after.len());
        let (name, after) = after.split_at(end);
        let unit = unit_ms(name).filter(|unit| *unit < previous_unit)?;
        total = total.checked_add(scaled(number, unit)?)?;
        (rest, previous_unit) = (after.trim_start(), unit);
    }
    Some(total)
}

fn unit_ms(name: &str) -> Option<u64> {
    Some(match name.to_ascii_lowercase().as_str() {
        // Some tools read a capital M as months.
        _ if name == "M" => return None,
        "ms" => 1,
        "s" | "sec" | "secs" | "second" | "seconds" => SECOND_MS,
        "m" | "min" | "mins" | "minute" | "minutes" => MINUTE_MS,
        "h" | "hr" | "hrs" | "hour" | "hours" => HOUR_MS,
        "d" | "day" | "days" => DAY_MS,
        "w" | "week" | "weeks" => 7 * DAY_MS,
        _ => return None,
    })
}

/// Reads Slurm's forms. Only the first field may reach the next larger unit, as in `48:00:00`.
fn clock_ms(text: &str) -> Option<u64> {
    let (days, clock) =
        text.split_once('-').map_or((None, text), |(days, clock)| (Some(days), clock));
    let fields: Vec<&str> = days.into_iter().chain(clock.split(':')).collect();
    let units = [DAY_MS, HOUR_MS, MINUTE_MS, SECOND_MS];
    let units = match (days, fields.len()) {
        (Some(_), count @ 2..=4) => &units[..count],
        (None, count @ 2..=3) => &units[units.len() - count..],
        _ => return None,
    };
    let (mut total, mut limit) = (0_u64, u64::MAX);
    for (field, unit) in fields.into_iter().zip(units) {
        total = total.checked_add(scaled(field, *unit).filter(|ms| *ms < limit)?)?;
        limit = *unit;
    }
    Some(total)
}

const UNITS: [(u64, &str); 4] = [(86_400, "d"), (3_600, "h"), (60, "min"), (1, "s")];

/// Formats seconds exactly, in the syntax that options accept: `90s`, `30min`, `2h`, `3d`.
pub fn format_exact(seconds: u64) -> String {
    let unit = UNITS.iter().find(|(unit, _)| seconds >= *unit && seconds.is_multiple_of(*unit));
    unit.map_or_else(|| "0s".to_owned(), |(unit, name)| format!("{}{name}", seconds / unit))
}

/// Formats seconds approximately, using the two largest units: `2h 5min`, `4min 31s`.
pub fn format_approx(seconds: u64) -> String {
    let mut left = seconds;
    let mut parts = Vec::new();
    for (unit, name) in UNITS {
        // The second time unit shown is always the next smaller one: days are followed by hours,
        // never by seconds.
        if left >= unit || !parts.is_empty() {
            parts.push((left / unit, name));
            left %= unit;
        }
    }
    let shown = parts
        .iter()
        .take(2)
        .filter(|(count, _)| *count > 0)
        .map(|(count, name)| format!("{count}{name}"));
    let shown = shown.collect::<Vec<_>>().join(" ");
    if shown.is_empty() { "0s".to_owned() } else { shown }
}

/// Deserialises a duration with [`seconds`].
///
/// # Errors
/// Fails like [`seconds`].
pub fn time<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
    deserialize_with(from, seconds)
}

/// Deserialises a duration with [`some_seconds`].
///
/// # Errors
/// Fails like [`seconds`].
pub fn some_time<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
    deserialize_with(from, some_seconds)
}

/// Deserialises a duration with [`short_seconds`].
///
/// # Errors
/// Fails like [`seconds`].
pub(crate) fn short_time<'de, D: Deserializer<'de>>(from: D) -> Result<u32, D::Error> {
    deserialize_with(from, short_seconds)
}

/// Deserialises an optional duration with [`short_time`].
///
/// # Errors
/// Fails like [`seconds`].
pub(crate) fn optional_short_time<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<Option<u32>, D::Error> {
    short_time(from).map(Some)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde::Deserialize;

    #[test]
    fn times_have_units_or_are_seconds() {
        let times = ["90", "90s", "30min", "5m", "2h", "3d"].map(seconds);
        assert_eq!(times, [90, 90, 1_800, 300, 7_200, 259_200].map(Ok));
        assert!(
            ["", "h", "2y", "1,5h", "-1h", "18446744073709551615h"]
                .map(seconds)
                .iter()
                .all(Result::is_err)
        );
        assert_eq!([some_seconds("0"), some_seconds("0h")].map(|time| time.is_ok()), [false; 2]);
        assert!(short_seconds("4294967295").is_ok() && short_seconds("4294967296").is_err());
    }

    #[test]
    fn a_number_alone_has_the_unit_of_its_option() {
        assert_eq!(["90", "90s", "2h"].map(minutes), [5_400, 90, 7_200].map(Ok));
        assert_eq!(["24", "30min", "3d"].map(hours), [86_400, 1_800, 259_200].map(Ok));
        assert_eq!(["365", "1d", "25h"].map(days), [365, 1, 2].map(Ok));
        assert_eq!(
            ["200", "200ms", "5s", "1min"].map(milliseconds),
            [200, 200, 5_000, 60_000].map(Ok)
        );
        assert!(
            ["", "ms", "-1ms", "1..5s", "18446744073709551615s"]
                .map(milliseconds)
                .iter()
                .all(Result::is_err)
        );
        assert!(["", "h", "99999999999999999999", "."].map(hours).iter().all(Result::is_err));
    }

    #[test]
    fn fractions_sums_and_the_forms_of_slurm_are_accepted() {
        for text in ["1.5h", "1h30m", "1h 30min", "1.5 Hours", "01:30:00", "90:00", "0-1:30"] {
            assert_eq!(seconds(text), Ok(5_400), "{text}");
        }
        assert_eq!(
            ["2-12", "1-00:00:05", "48:00:00", "2w", "0.1s", "1500ms"].map(seconds),
            [216_000, 86_405, 172_800, 1_209_600, 1, 2].map(Ok)
        );
        assert_eq!((hours("1.5"), milliseconds("1.5s")), (Ok(5_400), Ok(1_500)));
        for text in ["1h30", "30m1h", "1h1h", "1:60", "1-24", "1:2:3:4", "1:", "6M", "2027-01-04"] {
            assert!(seconds(text).is_err(), "{text}");
        }
    }

    #[test]
    fn formatted_durations_round_trip() {
        for (text, time) in [
            ("0s", 0),
            ("90s", 90),
            ("30min", 1_800),
            ("2h", 7_200),
            ("3d", 259_200),
            ("3661s", 3_661),
        ] {
            assert_eq!((format_exact(time).as_str(), seconds(text)), (text, Ok(time)));
        }
        let times = [0, 59, 60, 271, 3_600, 3_605, 7_530, 90_000, 86_400 * 40].map(format_approx);
        assert_eq!(times, ["0s", "59s", "1min", "4min 31s", "1h", "1h", "2h 5min", "1d 1h", "40d"]);
    }

    #[test]
    fn job_files_accept_the_same_syntax() {
        #[derive(Deserialize)]
        struct File {
            #[serde(deserialize_with = "short_time")]
            limit: u32,
        }
        let limit = |text: &str| {
            toml::from_str::<File>(text).map(|file| file.limit).map_err(|error| error.to_string())
        };
        assert_eq!((limit("limit = 90"), limit("limit = '1h'")), (Ok(90), Ok(3_600)));
        assert!(limit("limit = '1y'").is_err_and(|reason| reason.contains("such as 2h")));
        assert_eq!((limit("limit = 1.5"), limit("limit = 01:30:00")), (Ok(2), Ok(5_400)));
        assert!(limit("limit = true").is_err_and(|reason| reason.contains("2h")));
    }
}
