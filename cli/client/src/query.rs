//! Checks a query as the user wrote it. Planners combine it with further conditions, after which
//! the column in a coordinator's error no longer refers to the user's text.

use crate::{Error, Result};
use matrixai_state::market::query::{Attribute, Preference, Query, QueryError};

/// Checks the syntax, the attributes and the types of a query.
///
/// # Errors
/// Fails with the name `bad_query` and the column of the mistake.
pub fn check_query(text: &str) -> Result<()> {
    Query::parse(text).map(drop).map_err(|error| explain(text, &error))
}

/// Checks an expression that ranks machines. An empty text stands for the default ranking.
///
/// # Errors
/// Fails like [`check_query`].
pub fn check_preference(text: &str) -> Result<()> {
    if text.is_empty() {
        return Ok(());
    }
    Preference::parse(text).map(drop).map_err(|error| explain(text, &error))
}

fn explain(text: &str, error: &QueryError) -> Error {
    let refusal = Error::refused(error.to_string()).named("bad_query");
    match unquoted_value(text, error.column) {
        Some(value) => refusal.with_hint(format!("; put text in double quotes, as in {value:?}")),
        None => refusal,
    }
}

/// Returns the value at a 1-based column, if it has no quotes and is compared with a text.
fn unquoted_value(text: &str, column: usize) -> Option<&str> {
    let offset = text.char_indices().nth(column.checked_sub(1)?)?.0;
    let (before, rest) = text.split_at(text[..offset].rfind(['=', '[', ','])? + 1);
    let length = rest.find(['&', '|', ')', ']', ',']).unwrap_or(rest.len());
    let value = rest[..length].trim();
    let subject = match before.strip_suffix("==").or_else(|| before.strip_suffix("!=")) {
        Some(subject) => subject,
        None if before.ends_with('=') => return None,
        None => before.rsplit_once('[')?.0.trim_end().strip_suffix("in")?,
    };
    let subject = subject.trim_end();
    let name = subject.rsplit([' ', '(', '!', '&', '|']).next()?;
    let is_text = matches!(Attribute::named(name), Some(Attribute::Text(_)))
        || subject
            .strip_suffix(')')
            .and_then(|call| call.rsplit_once('('))
            .is_some_and(|(function, _)| function.trim_end().ends_with("provenance"));
    let is_at_column = offset < before.len() + length;
    (is_text && is_at_column && !value.is_empty() && !value.contains(['"', '\''])).then_some(value)
}

/// Joins queries into one that holds if all of them do. Empty queries are ignored.
pub fn all_of(queries: &[impl AsRef<str>]) -> String {
    let given = queries.iter().map(AsRef::as_ref).filter(|query| !query.trim().is_empty());
    match &given.collect::<Vec<&str>>()[..] {
        [only] => (*only).to_owned(),
        all => all.iter().map(|query| format!("({query})")).collect::<Vec<_>>().join(" && "),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_text_without_quotes_gets_a_hint() {
        for (query, column, value) in [
            ("pool == lab", 9, "lab"),
            ("cores > 1 && !(region!=us-east) && ram > 2", 24, "us-east"),
            ("owner == 90a36f6150", 10, "90a36f6150"),
            ("gpu_model == RTX 4090", 14, "RTX 4090"),
            ("region in [\"é\", asia]", 17, "asia"),
            ("region == zürich", 12, "zürich"),
            ("pool == 7", 9, "7"),
            ("provenance(ram) == claimed", 20, "claimed"),
        ] {
            let error = check_query(query).unwrap_err();
            assert!(error.message().starts_with(&format!("column {column}: ")), "{query}: {error}");
            let hint = format!("put text in double quotes, as in \"{value}\"");
            assert_eq!(error.hint(), Some(hint.as_str()), "{query}");
        }
    }

    #[test]
    fn other_mistakes_have_a_column_and_no_hint_about_quotes() {
        for (query, column) in [
            ("core >= 2", 1),
            ("cores == many", 10),
            ("cores >=", 9),
            ("pool == \"lab\" && core > 1", 18),
            ("os in [\"linux\"] && cores >= many", 29),
            // Inside the parentheses that planners add, this text would be a valid query.
            ("true) || (true", 5),
        ] {
            let error = check_query(query).unwrap_err();
            assert!(error.message().starts_with(&format!("column {column}: ")), "{query}: {error}");
            assert_eq!((error.name(), error.hint()), ("bad_query", None), "{query}");
        }
        assert!(check_preference("speed / price").unwrap_err().message().starts_with("column 1"));
    }

    #[test]
    fn valid_and_empty_texts_pass() {
        assert!(["", " ", "pool == \"lab\""].iter().all(|query| check_query(query).is_ok()));
        assert!(["", "-price"].iter().all(|text| check_preference(text).is_ok()));
    }
}
