//! Checks every query on the command line or in a job file, before a subcommand combines it with
//! other conditions.

use clap::{ArgMatches, Command};
use matrixai_client::{
    Error, Result,
    query::{check_preference, check_query},
};
use toml::{Table, Value};

/// The subcommands that always search the market before they place an order.
const SEARCHING: [&str; 5] = ["market", "infer", "serve", "train", "rent"];

/// Checks the options whose value is named `QUERY` or `EXPRESSION` in the help, so that a new
/// option needs no further code. `group` is the first word of the subcommand.
///
/// # Errors
/// Fails with the option's name and the column of the mistake.
pub(crate) fn check_options(
    group: Option<&str>,
    subcommand: &Command,
    given: &ArgMatches,
) -> Result<()> {
    // Scripts rely on the error code, which is that of the first request that carries the query.
    let searches = group.is_some_and(|name| SEARCHING.contains(&name))
        || given.try_contains_id("budget").unwrap_or(false);
    let named = |error: Error| if searches { error.named("invalid_argument") } else { error };
    for option in subcommand.get_arguments() {
        let check = match option.get_value_names() {
            Some([name]) if name == "QUERY" => check_query,
            Some([name]) if name == "EXPRESSION" => check_preference,
            _ => continue,
        };
        let (id, long) = (option.get_id().as_str(), option.get_long().unwrap_or_default());
        for text in given.get_raw(id).into_iter().flatten() {
            check(&text.to_string_lossy())
                .map_err(|error| named(error.context(format_args!("`--{long}`"))))?;
        }
    }
    Ok(())
}

/// Checks the keys `where`, `verifiers` and `prefer` in all tables of a job file.
///
/// # Errors
/// Fails with the key's name and the column of the mistake.
pub(crate) fn check_job_file(table: &Table) -> Result<()> {
    let in_key = |key: &str, error: Error| error.context(format_args!("`{key}` in the job file"));
    table.iter().try_for_each(|(key, value)| match (key.as_str(), value) {
        ("where" | "verifiers", Value::String(text)) => {
            check_query(text).map_err(|error| in_key(key, error))
        }
        ("prefer", Value::String(text)) => {
            check_preference(text).map_err(|error| in_key(key, error))
        }
        // The user chooses the names of environment variables.
        ("env", _) => Ok(()),
        (_, Value::Table(inner)) => check_job_file(inner),
        (_, Value::Array(items)) => {
            items.iter().filter_map(Value::as_table).try_for_each(check_job_file)
        }
        _ => Ok(()),
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::args::shape;
    use std::ffi::OsString;

    fn error_of(words: &str, last: &str) -> Option<Error> {
        let words = ["matrixai"].into_iter().chain(words.split(' ')).chain([last]);
        shape::read(&words.map(OsString::from).collect::<Vec<_>>()).unwrap().option_error
    }

    #[test]
    fn every_option_with_a_query_reports_the_column_in_its_own_text() {
        for (words, code) in [
            ("infer --model m --input i --out o --where", "invalid_argument"),
            ("serve --model m --where", "invalid_argument"),
            ("train --data d --where", "invalid_argument"),
            ("rent --image i --where", "invalid_argument"),
            ("market list --where", "invalid_argument"),
            ("run --image i --budget 1 --where", "invalid_argument"),
            ("run --image i --where", "bad_query"),
            ("job run --image i --where", "bad_query"),
            ("job submit job.toml --where", "bad_query"),
            ("order place --price 1 --total 1 --where", "bad_query"),
            ("offer make ab --price 1 --buyers", "bad_query"),
            ("pool create lab --price 1 --admit", "bad_query"),
        ] {
            let error = error_of(words, "core >= 2").unwrap();
            let option = words.rsplit(' ').next().unwrap();
            let text = format!("`{option}`: column 1: there is no attribute core");
            assert_eq!((error.name(), error.message_with_hint()), (code, text));
            assert_eq!(crate::error::exit_code(error.kind()), 1);
            assert!(error_of(words, "reliability > 0.5").is_none(), "{words}");
        }
        let error = error_of("run --image i --prefer", "ram / core").unwrap();
        assert_eq!(error.message(), "`--prefer`: column 7: there is no attribute core");
    }

    #[test]
    fn the_queries_of_a_job_file_are_checked() {
        let check = |text: &str| check_job_file(&text.parse().unwrap());
        for table in ["", "[order]\n", "[[job]]\n"] {
            assert_eq!(
                check(&format!("{table}where = 'pool == lab'")).unwrap_err().message_with_hint(),
                "`where` in the job file: column 9: there is no attribute lab; put text in double \
                 quotes, as in \"lab\""
            );
        }
        assert!(check("prefer = 'core'").is_err() && check("verifiers = 'core > 1'").is_err());
        assert!(check("prefer = 'cores'\n[env]\nwhere = 'at home'").is_ok());
    }
}
