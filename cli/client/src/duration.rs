//! Parsing and formatting of durations on the command line and in files: `90` or `90s`, `30min`,
//! `2h`, `3d`.

use serde::{Deserialize, Deserializer, de::Error as _};

/// Parses a duration into seconds. A plain number means seconds.
///
/// # Errors
/// Returns a message if the text is not a whole number with a known unit, or if it overflows.
pub fn seconds(text: &str) -> Result<u64, String> {
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let (number, unit) = text.split_at(digits);
    let factor = match unit {
        "" | "s" => 1,
        "min" | "m" => 60,
        "h" => 3_600,
        "d" => 86_400,
        _ => {
            return Err(
                "a duration is a whole number with the unit s, min, h or d, such as 2h".to_owned()
            );
        }
    };
    let seconds = number.parse::<u64>().ok().and_then(|number| number.checked_mul(factor));
    seconds.ok_or_else(|| "the duration is not a number or is too long".to_owned())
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
    with_default_unit(text, "min")
}

/// Parses a duration into seconds. A plain number means hours.
///
/// # Errors
/// Fails like [`seconds`].
pub fn hours(text: &str) -> Result<u64, String> {
    with_default_unit(text, "h")
}

/// Parses a duration into days, rounded up. A plain number means days.
///
/// # Errors
/// Fails like [`seconds`].
pub fn days(text: &str) -> Result<u32, String> {
    let days = with_default_unit(text, "d")?.div_ceil(86_400);
    u32::try_from(days).map_err(|_| "the duration is too long".to_owned())
}

/// Parses a duration such as `200ms` or `5s` into milliseconds. A plain number means milliseconds.
///
/// # Errors
/// Fails like [`seconds`].
pub fn milliseconds(text: &str) -> Result<u64, String> {
    match text.strip_suffix("ms").unwrap_or(text).parse() {
        Ok(milliseconds) => Ok(milliseconds),
        Err(_) => {
            seconds(text)?.checked_mul(1_000).ok_or_else(|| "the duration is too long".to_owned())
        }
    }
}

fn with_default_unit(text: &str, unit: &str) -> Result<u64, String> {
    if text.bytes().all(|byte| byte.is_ascii_digit()) {
        seconds(&format!("{text}{unit}"))
    } else {
        seconds(text)
    }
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

/// A duration in a job file: a number of seconds, or text with a unit.
#[derive(Deserialize)]
#[serde(untagged)]
enum RawDuration {
    Number(u64),
    Text(String),
}

fn deserialize_duration<'de, D: Deserializer<'de>, T>(
    from: D,
    read: fn(&str) -> Result<T, String>,
) -> Result<T, D::Error> {
    let text = match RawDuration::deserialize(from)
        .map_err(|_| D::Error::custom("expected a duration such as 90 or \"2h\""))?
    {
        RawDuration::Number(number) => number.to_string(),
        RawDuration::Text(text) => text,
    };
    read(&text).map_err(D::Error::custom)
}

/// Deserialises a duration with [`seconds`].
///
/// # Errors
/// Fails like [`seconds`].
pub fn time<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
    deserialize_duration(from, seconds)
}

/// Deserialises a duration with [`some_seconds`].
///
/// # Errors
/// Fails like [`seconds`].
pub fn some_time<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
    deserialize_duration(from, some_seconds)
}

/// Deserialises a duration with [`short_seconds`].
///
/// # Errors
/// Fails like [`seconds`].
pub(crate) fn short_time<'de, D: Deserializer<'de>>(from: D) -> Result<u32, D::Error> {
    deserialize_duration(from, short_seconds)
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

    #[test]
    fn times_have_units_or_are_seconds() {
        let times = ["90", "90s", "30min", "5m", "2h", "3d"].map(seconds);
        assert_eq!(times, [90, 90, 1_800, 300, 7_200, 259_200].map(Ok));
        assert!(
            ["", "h", "2w", "1.5h", "-1h", "18446744073709551615h"]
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
            ["", "ms", "-1ms", "1.5s", "18446744073709551615s"]
                .map(milliseconds)
                .iter()
                .all(Result::is_err)
        );
        assert!(["", "h", "99999999999999999999", "1.5"].map(hours).iter().all(Result::is_err));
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
        assert!(limit("limit = '1w'").is_err_and(|reason| reason.contains("such as 2h")));
        assert!(limit("limit = 1.5").is_err_and(|reason| reason.contains("2h")));
    }
}
