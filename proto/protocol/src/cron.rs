//! Recurring schedules in the five-field cron syntax, evaluated in UTC.

use crate::calendar::civil;
use serde::{Deserialize, Serialize};

const MINUTE_MS: u64 = 60_000;
const DAY_MINUTES: u64 = 1_440;
/// The number of days to search for the next match. Two leap days can be eight years apart when a
/// century year is not a leap year.
const SEARCH_DAYS_MAX: u64 = 8 * 366;

/// A parsed cron schedule.
///
/// The syntax is `minute hour day month weekday`. Each field is `*` or a comma-separated list of
/// numbers, ranges and steps, such as `*/15`, `8-18/2` or `0,30`. Sunday is 0 or 7. If both the day
/// and the weekday are restricted, matching either one is enough, as in POSIX `crontab`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cron {
    /// A bit mask in which bit n is set if minute n matches. The following fields are bit masks of
    /// the same kind.
    minutes: u64,
    hours: u64,
    days: u64,
    months: u64,
    /// A bit mask of the matching weekdays, in which Sunday is bit 0.
    weekdays: u64,
    /// Whether a date matches when either its day of the month or its weekday does.
    either: bool,
}

/// The reason why a cron expression is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CronError {
    /// The expression does not have exactly five fields.
    #[error(
        "{0:?} is not a cron schedule: give the minute, hour, day, month and weekday in UTC, such \
         as \"30 3 * * 1-5\""
    )]
    Fields(String),
    /// A field is malformed or out of range.
    #[error(
        "{text:?} is not a valid {name}: use *, numbers from {min} to {max}, or ranges and steps \
         such as {min}-{max}/2"
    )]
    Field { name: &'static str, text: String, min: u32, max: u32 },
    /// The schedule matches only dates that do not exist, such as 30 February.
    #[error("the schedule never runs, because there is no such day")]
    Never,
}

impl Cron {
    /// Parses a five-field cron expression.
    ///
    /// # Errors
    /// Reports the field that is invalid and the values that it accepts.
    pub fn parse(text: &str) -> Result<Self, CronError> {
        let fields: Vec<&str> = text.split_ascii_whitespace().collect();
        let [minute, hour, day, month, weekday] = fields[..] else {
            return Err(CronError::Fields(text.to_owned()));
        };
        let weekdays = field("weekday", weekday, 0, 7)?;
        let cron = Self {
            minutes: field("minute", minute, 0, 59)?,
            hours: field("hour", hour, 0, 23)?,
            days: field("day", day, 1, 31)?,
            months: field("month", month, 1, 12)?,
            weekdays: weekdays | weekdays >> 7 & 1,
            either: !day.starts_with('*') && !weekday.starts_with('*'),
        };
        cron.next(0).map(|_| cron).ok_or(CronError::Never)
    }

    /// Returns the first matching time after `after_ms`, in milliseconds since the Unix epoch, or
    /// `None` if there is none within eight years.
    #[must_use]
    pub fn next(&self, after_ms: u64) -> Option<u64> {
        let first = after_ms / MINUTE_MS + 1;
        let today = first / DAY_MINUTES;
        (today..=today + SEARCH_DAYS_MAX).filter(|day| self.matches_day(*day)).find_map(|day| {
            let from = first.saturating_sub(day * DAY_MINUTES);
            let minute = (from..DAY_MINUTES).find(|minute| self.matches_minute(*minute))?;
            (day * DAY_MINUTES + minute).checked_mul(MINUTE_MS)
        })
    }

    /// Returns whether the schedule matches a date, given as days since 1970-01-01, which was a
    /// Thursday.
    fn matches_day(&self, days: u64) -> bool {
        let (_, month, day) = civil(days);
        let (by_day, by_weekday) =
            (has_bit(self.days, day), has_bit(self.weekdays, (days + 4) % 7));
        has_bit(self.months, month)
            && if self.either { by_day || by_weekday } else { by_day && by_weekday }
    }

    fn matches_minute(&self, minute: u64) -> bool {
        has_bit(self.hours, minute / 60) && has_bit(self.minutes, minute % 60)
    }
}

fn has_bit(bits: u64, number: u64) -> bool {
    bits >> number & 1 == 1
}

/// Parses one cron field into a bit mask of the values that it matches.
fn field(name: &'static str, text: &str, min: u32, max: u32) -> Result<u64, CronError> {
    let invalid = || CronError::Field { name, text: text.to_owned(), min, max };
    text.split(',').try_fold(0, |bits, part| {
        let (range, step) =
            part.split_once('/').map_or((part, None), |(range, step)| (range, Some(step)));
        let number =
            |text: &str| text.parse::<u32>().ok().filter(|number| (min..=max).contains(number));
        let ends = match (range, range.split_once('-')) {
            ("*", _) => Some((min, max)),
            (_, Some((first, last))) => number(first).zip(number(last)),
            // A single number with a step means "from this number to the maximum". Without a step
            // it matches only itself.
            (_, None) => {
                number(range).map(|first| (first, if step.is_some() { max } else { first }))
            }
        };
        let (first, last) = ends.filter(|(first, last)| first <= last).ok_or_else(invalid)?;
        let step = step
            .map_or(Some(1), |step| step.parse::<usize>().ok().filter(|step| *step > 0))
            .ok_or_else(invalid)?;
        Ok((first..=last).step_by(step).fold(bits, |bits, number| bits | 1 << number))
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::calendar::format_utc;

    #[test]
    fn the_next_time_is_found() {
        // The reference time is on a Sunday.
        let now_ms = 1_797_789_600_000;
        assert_eq!(format_utc(now_ms), "2026-12-20 18:00:00");
        for (cron, wanted) in [
            ("* * * * *", "2026-12-20 18:01:00"),
            ("*/15 * * * *", "2026-12-20 18:15:00"),
            ("0 18 * * *", "2026-12-21 18:00:00"),
            ("30 3 * * 1-5", "2026-12-21 03:30:00"),
            ("0,59 8-18/5 * * 7", "2026-12-20 18:59:00"),
            ("5/20 20 * * *", "2026-12-20 20:05:00"),
            ("0 0 1 1 *", "2027-01-01 00:00:00"),
            ("0 0 31 * *", "2026-12-31 00:00:00"),
            ("0 0 29 2 *", "2028-02-29 00:00:00"),
            // The first schedule matches a Tuesday or the 24th. When one of the two fields starts
            // with `*`, both must match.
            ("0 0 24 * 2", "2026-12-22 00:00:00"),
            ("0 0 */2 * 2", "2026-12-29 00:00:00"),
        ] {
            assert_eq!(
                format_utc(Cron::parse(cron).unwrap().next(now_ms).unwrap()),
                wanted,
                "{cron}"
            );
        }
        // The year 2100 is not a leap year.
        let leap = Cron::parse("0 0 29 2 *").unwrap().next(3_981_398_400_000).unwrap();
        assert_eq!(format_utc(leap), "2104-02-29 00:00:00");
        assert_eq!(Cron::parse("* * * * *").unwrap().next(u64::MAX), None);
    }

    #[test]
    fn errors_name_the_invalid_field() {
        for (cron, expected) in [
            ("", "30 3 * * 1-5"),
            ("* * * *", "minute, hour, day"),
            ("60 * * * *", "\"60\" is not a valid minute"),
            ("* 5-3 * * *", "\"5-3\" is not a valid hour"),
            ("* * 0 * *", "is not a valid day"),
            ("* * * 1,13 *", "\"1,13\" is not a valid month"),
            ("* * * * */0", "is not a valid weekday"),
            ("* * * * mon", "is not a valid weekday"),
            ("0 0 30 2 *", "there is no such day"),
        ] {
            let error = Cron::parse(cron).unwrap_err().to_string();
            assert!(error.contains(expected), "{cron}: {error}");
        }
    }
}
