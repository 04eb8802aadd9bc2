//! Translates the names that `crontab` accepts in a schedule into the numeric form that
//! coordinators parse.

use crate::{Error, Result};

const NICKNAMES: [(&str, &str); 7] = [
    ("@hourly", "0 * * * *"),
    ("@daily", "0 0 * * *"),
    ("@midnight", "0 0 * * *"),
    ("@weekly", "0 0 * * 0"),
    ("@monthly", "0 0 1 * *"),
    ("@yearly", "0 0 1 1 *"),
    ("@annually", "0 0 1 1 *"),
];
/// The month names that a cron schedule accepts, numbered from 1.
const MONTHS: [&str; 12] =
    ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];
/// The weekday names that a cron schedule accepts, numbered from 0.
const DAYS: [&str; 7] = ["sun", "mon", "tue", "wed", "thu", "fri", "sat"];

/// Returns the five cron fields with names replaced by numbers. Unknown words are left for the
/// coordinator to reject.
pub(super) fn to_numeric(every: &str) -> Result<String> {
    if every.trim().is_empty() {
        return Ok(every.to_owned());
    }
    let every = every.trim().to_ascii_lowercase();
    if every.starts_with('@') {
        let known = NICKNAMES.iter().find(|(name, _)| *name == every);
        return known.map(|(_, fields)| (*fields).to_owned()).ok_or_else(|| {
            let names = NICKNAMES.map(|(name, _)| name).join(", ");
            Error::usage(format!(
                "{every} is not a valid schedule: use one of {names}, or five cron fields"
            ))
        });
    }
    let fields = every.split_ascii_whitespace().enumerate().map(|(at, field)| match at {
        3 => replace_names(field, |name| {
            MONTHS.iter().position(|month| *month == name).map(|month| month + 1)
        }),
        4 => {
            // At the end of a range of weekdays in a cron schedule, Sunday is day 7.
            let field = field.replace("-sun", "-7");
            replace_names(&field, |name| DAYS.iter().position(|day| *day == name))
        }
        _ => field.to_owned(),
    });
    Ok(fields.collect::<Vec<_>>().join(" "))
}

/// Replaces the month or weekday names in one cron field by their numbers.
fn replace_names(field: &str, number: impl Fn(&str) -> Option<usize>) -> String {
    let part = |part: &str| {
        let (range, step) = part.split_at(part.find('/').unwrap_or(part.len()));
        let ends = range
            .split('-')
            .map(|end| number(end).map_or_else(|| end.to_owned(), |number| number.to_string()));
        ends.collect::<Vec<_>>().join("-") + step
    };
    field.split(',').map(part).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use matrixai_protocol::cron::Cron;

    #[test]
    fn names_become_their_numbers() {
        for (every, numbers) in [
            ("@daily", "0 0 * * *"),
            ("30 3 * * MON", "30 3 * * 1"),
            ("30 3 * Jan,jul mon-Fri", "30 3 * 1,7 1-5"),
            ("0 0 * * sat-sun", "0 0 * * 6-7"),
            ("0 0 * 12 sun", "0 0 * 12 0"),
            ("0 0 * jan-dec/3 *", "0 0 * 1-12/3 *"),
            ("*/15  8-18/2 1 * *", "*/15 8-18/2 1 * *"),
            ("", ""),
            (" ", " "),
        ] {
            assert_eq!(to_numeric(every).unwrap(), numbers, "{every}");
        }
        for (nickname, fields) in NICKNAMES {
            assert!(Cron::parse(fields).is_ok(), "{nickname}");
        }
        assert!(to_numeric("@reboot").unwrap_err().message_with_hint().contains("@weekly"));
        // Unknown names in a cron schedule are left unchanged, and the coordinator reports them.
        assert_eq!(to_numeric("* * * * noday").unwrap(), "* * * * noday");
    }
}
