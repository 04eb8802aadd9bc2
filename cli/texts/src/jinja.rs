//! The functions that `transformers` adds to Jinja for chat templates, and the conversion between
//! JSON and Jinja values.

use crate::json::{DEPTH_MAX, Json, Style};
use chrono::NaiveDateTime;
use minijinja::{
    Error, ErrorKind, State, Value,
    value::{Kwargs, ValueKind},
};
use std::fmt::Write as _;

/// The maximum length of a `strftime` format, in bytes.
const FORMAT_BYTES_MAX: usize = 256;
/// The maximum length of an indentation or separator in `tojson`, in bytes.
const SPACING_BYTES_MAX: usize = 16;
/// The number of bytes of text that cost one unit of the template's execution budget (fuel).
const BYTES_PER_FUEL: usize = 64;

pub(crate) fn value_of(json: &Json) -> Value {
    match json {
        Json::Null => Value::from(()),
        Json::Bool(value) => Value::from(*value),
        Json::Number(digits) => match (digits.parse::<i64>(), digits.parse::<i128>()) {
            (Ok(small), _) => Value::from(small),
            (_, Ok(large)) => Value::from(large),
            _ => Value::from(digits.parse().unwrap_or(f64::NAN)),
        },
        Json::String(text) => Value::from(text.as_str()),
        Json::List(items) => items.iter().map(value_of).collect(),
        Json::Object(entries) => {
            Value::from_pairs(entries.iter().map(|(key, value)| (key.as_str(), value_of(value))))
        }
    }
}

/// Formats a time without a time zone like Python's `strftime`.
pub(crate) fn strftime(now: NaiveDateTime, format: &str) -> Result<String, Error> {
    if format.len() > FORMAT_BYTES_MAX {
        return Err(invalid(format!(
            "the format of strftime_now is longer than {FORMAT_BYTES_MAX} bytes"
        )));
    }
    // In Python `%f` means microseconds, and the zone of such a time is empty.
    let translated = format
        .split("%%")
        .map(|part| part.replace("%f", "%6f").replace("%z", "").replace("%Z", ""));
    let mut text = String::new();
    write!(text, "{}", now.format(&translated.collect::<Vec<_>>().join("%%")))
        .map_err(|_| invalid(format!("strftime_now does not know the format {format:?}")))?;
    Ok(text)
}

/// Serialises a value like Python's `json.dumps`. Unlike Jinja's own filter, it keeps the order of
/// keys and does not escape HTML.
pub(crate) fn tojson(
    state: &State<'_, '_>,
    value: &Value,
    ensure_ascii: Option<Value>,
    indent: Option<Value>,
    options: Kwargs,
) -> Result<String, Error> {
    let named = |name: &'static str| options.get::<Option<Value>>(name);
    let spacing = |value: Value| match (value.as_str(), value.as_usize()) {
        (Some(text), _) if text.len() <= SPACING_BYTES_MAX => Ok(text.to_owned()),
        (_, Some(spaces @ ..=SPACING_BYTES_MAX)) => Ok(" ".repeat(spaces)),
        _ => Err(invalid(format!(
            "tojson takes an indent and separators of at most {SPACING_BYTES_MAX} bytes"
        ))),
    };
    let separators = |pair: Value| {
        Ok::<_, Error>((spacing(pair.get_item_by_index(0)?)?, spacing(pair.get_item_by_index(1)?)?))
    };
    let style = Style {
        ensure_ascii: named("ensure_ascii")?.or(ensure_ascii).is_some_and(|value| value.is_true()),
        indent: named("indent")?.or(indent).map(spacing).transpose()?,
        separators: named("separators")?.map(separators).transpose()?,
        sort_keys: named("sort_keys")?.is_some_and(|value| value.is_true()),
    };
    options.assert_all_used()?;
    let text = json_of(state, value, 0)?.to_text(&style);
    state.consume_fuel((text.len() / BYTES_PER_FUEL) as u64)?;
    Ok(text)
}

/// Converts a Jinja value to JSON. Every value costs fuel, because a template can build a list that
/// contains another one many times over.
fn json_of(state: &State<'_, '_>, value: &Value, depth: usize) -> Result<Json, Error> {
    state.consume_fuel(1 + (value.as_str().map_or(0, str::len) / BYTES_PER_FUEL) as u64)?;
    if depth > 2 * DEPTH_MAX {
        return Err(invalid("the value of tojson is nested too deeply".to_owned()));
    }
    let inner = |value: &Value| json_of(state, value, depth + 1);
    Ok(match value.kind() {
        ValueKind::None => Json::Null,
        ValueKind::Bool => Json::Bool(value.is_true()),
        ValueKind::Number if value.is_integer() => Json::Number(value.to_string()),
        ValueKind::Number => Json::Number(python_float(f64::try_from(value.clone())?)),
        ValueKind::String => Json::String(value.as_str().unwrap_or_default().to_owned()),
        ValueKind::Seq | ValueKind::Iterable => {
            Json::List(value.try_iter()?.map(|item| inner(&item)).collect::<Result<_, _>>()?)
        }
        ValueKind::Map => {
            let entry = |key: Value| {
                let name = match inner(&key)? {
                    Json::String(name) => name,
                    other => other.to_text(&Style::default()),
                };
                Ok((name, inner(&value.get_item(&key)?)?))
            };
            Json::Object(value.try_iter()?.map(entry).collect::<Result<_, Error>>()?)
        }
        kind => return Err(invalid(format!("tojson cannot write a value of the type {kind}"))),
    })
}

/// Formats a float like Python, which prints the same digits as Rust but gives the exponent a sign
/// and at least two digits.
fn python_float(number: f64) -> String {
    let text = format!("{number:?}").replace("inf", "Infinity");
    match text
        .split_once('e')
        .and_then(|(digits, exponent)| Some((digits, exponent.parse::<i32>().ok()?)))
    {
        Some((digits, exponent)) => format!("{digits}e{exponent:+03}"),
        None => text,
    }
}

fn invalid(reason: String) -> Error {
    Error::new(ErrorKind::InvalidOperation, reason)
}
