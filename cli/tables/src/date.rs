//! Parses a cell as a date, in day-first or month-first order.

use crate::DateOrder;

/// The maximum length of a cell that can be a date with a time.
const BYTES_MAX: usize = 40;
const SECONDS_PER_DAY: f64 = 86_400.0;
const MONTHS: [&str; 12] =
    ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];

/// Parses a cell into days since 1970-01-01, with the time of day as the fraction. Returns `None`
/// if the cell is not a date in this order.
pub(crate) fn parse(cell: &str, order: DateOrder) -> Option<f64> {
    if cell.len() > BYTES_MAX || !cell.is_ascii() {
        return None;
    }
    let (day, time) =
        match cell.split_once('T').filter(|(day, _)| day.ends_with(|c: char| c.is_ascii_digit())) {
            Some((day, time)) => (day, time),
            None => match cell.rsplit_once(' ').filter(|(_, time)| time.contains(':')) {
                Some((day, time)) => (day.trim_end(), time),
                None => (cell, ""),
            },
        };
    Some(days(day, order)? as f64 + time_of_day(time)? / SECONDS_PER_DAY)
}

/// Returns the month (from 1) and weekday (from 0 for Monday) of a date given as days since
/// 1970-01-01.
pub(crate) fn month_and_weekday(days: f64) -> (f64, f64) {
    let days = days.floor() as i64;
    (civil_from_days(days).1 as f64, (days + 3).rem_euclid(7) as f64)
}

/// Converts days since 1970-01-01 into year, month and day.
pub(crate) fn civil_from_days(days: i64) -> (i64, i64, i64) {
    // This is the inverse of `days_from_civil`, with the same 400-year eras that start in March.
    let from_march = days + 719_468;
    let of_era = from_march.rem_euclid(146_097);
    let year = (of_era - of_era / 1_460 + of_era / 36_524 - of_era / 146_096) / 365;
    let of_year = of_era - (365 * year + year / 4 - year / 100);
    let month = (5 * of_year + 2) / 153;
    let day = of_year - (153 * month + 2) / 5 + 1;
    let month = if month < 10 { month + 3 } else { month - 9 };
    (from_march.div_euclid(146_097) * 400 + year + i64::from(month <= 2), month, day)
}

fn days(text: &str, order: DateOrder) -> Option<i64> {
    let separators = [' ', ',', '-', '/', '.'];
    let mut parts = text.split(separators).filter(|part| !part.is_empty());
    let [a, b, c] = [parts.next()?, parts.next()?, parts.next()?];
    if parts.next().is_some() {
        return None;
    }
    let named = |part: &str| {
        let part = part.to_ascii_lowercase();
        let month = MONTHS.iter().position(|month| part.starts_with(month))?;
        // Accept month names such as "march" and "mar", but not "marble".
        let full = [
            "january",
            "february",
            "march",
            "april",
            "may",
            "june",
            "july",
            "august",
            "september",
            "october",
            "november",
            "december",
        ];
        (part.len() == 3 || full[month] == part || part == "sept").then_some(month as i64 + 1)
    };
    let number = |part: &str| part.parse::<u32>().ok().filter(|_| part.len() <= 4).map(i64::from);
    let year = |part: &str| match part.len() {
        4 => number(part),
        // Two-digit years are interpreted as in spreadsheets.
        2 => number(part).map(|year| if year < 30 { 2000 + year } else { 1900 + year }),
        _ => None,
    };
    if let Some(month) = named(a) {
        return days_from_civil(year(c).filter(|_| c.len() == 4)?, month, number(b)?);
    }
    if let Some(month) = named(b) {
        return days_from_civil(year(c)?, month, number(a)?);
    }
    // Both separators of a numeric date must be the same, so that 1.5-2 is not a date.
    let signs: Vec<char> = text.chars().filter(|c| !c.is_ascii_digit()).collect();
    if !matches!(signs.as_slice(), [first, second] if first == second && "-/.".contains(*first)) {
        return None;
    }
    if a.len() == 4 {
        return days_from_civil(number(a)?, number(b)?, number(c)?);
    }
    let (day, month) = match order {
        DateOrder::DayFirst => (a, b),
        DateOrder::MonthFirst => (b, a),
    };
    days_from_civil(year(c)?, number(month)?, number(day)?)
}

/// Converts a date into days since 1970-01-01 with Howard Hinnant's algorithm. Years start in
/// March, so that leap days come last.
fn days_from_civil(year: i64, month: i64, day: i64) -> Option<i64> {
    let leap = year % 4 == 0 && (year % 100 != 0 || year % 400 == 0);
    let longest = match month {
        2 => 28 + i64::from(leap),
        4 | 6 | 9 | 11 => 30,
        _ => 31,
    };
    if !(1..=12).contains(&month) || !(1..=longest).contains(&day) || !(1..=9999).contains(&year) {
        return None;
    }
    let year = if month <= 2 { year - 1 } else { year };
    let era = year.div_euclid(400);
    let of_era = year.rem_euclid(400);
    let from_march = (month + 9) % 12;
    let of_year = (153 * from_march + 2) / 5 + day - 1;
    Some(era * 146_097 + of_era * 365 + of_era / 4 - of_era / 100 + of_year - 719_468)
}

/// Parses a time such as `13:45` or `13:45:10.5` into seconds. A trailing `Z` or UTC offset is
/// ignored, because all rows of a table share it.
fn time_of_day(text: &str) -> Option<f64> {
    if text.is_empty() {
        return Some(0.0);
    }
    let text = text.trim_end_matches('Z');
    let text = text.split(['+', '-']).next().unwrap_or_default();
    let mut parts = text.split(':');
    let part = |text: Option<&str>, below: f64| match text {
        Some(text) if text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') => {
            text.parse::<f64>().ok().filter(|value| *value < below)
        }
        _ => None,
    };
    let hours = part(parts.next(), 24.0)?;
    let minutes = part(parts.next(), 60.0)?;
    let seconds = match parts.next() {
        None => 0.0,
        some => part(some, 61.0)?,
    };
    parts.next().is_none().then_some(hours * 3_600.0 + minutes * 60.0 + seconds)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn days_are_read_in_every_form() {
        let day = |cell| parse(cell, DateOrder::DayFirst);
        for cell in [
            "2000-01-31",
            "2000/01/31",
            "Jan 31 2000",
            "31 January 2000",
            "31-Jan-00",
            "31.01.2000",
            "31/1/00",
        ] {
            assert_eq!(day(cell), Some(10_987.0), "{cell}");
        }
        assert_eq!(parse("1/31/2000", DateOrder::MonthFirst), Some(10_987.0));
        assert_eq!(day("2000-01-31T12:00:00Z"), Some(10_987.5));
        assert_eq!(day("2000-01-31 06:00"), Some(10_987.25));
        assert_eq!(day("1970-01-01"), Some(0.0));
        for cell in [
            "1/31/2000",
            "30.2.2000",
            "1.2",
            "1.2.3.4",
            "1.5-2",
            "marble 1 2000",
            "12:30",
            "2000-13-01",
            "",
            "7",
        ] {
            assert_eq!(day(cell), None, "{cell}");
        }
    }

    #[test]
    fn months_and_weekdays_follow_the_calendar() {
        for (cell, month, weekday) in
            [("2000-02-29", 2.0, 1.0), ("1969-12-31", 12.0, 2.0), ("2026-12-24", 12.0, 3.0)]
        {
            let days = parse(cell, DateOrder::DayFirst).unwrap_or_default();
            assert_eq!(month_and_weekday(days), (month, weekday), "{cell}");
        }
    }
}
