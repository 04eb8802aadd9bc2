//! JSON values that keep the order of keys and the digits of numbers. Both end up in the text that
//! a model is trained on, and `serde_json::Value` may sort the keys and rounds long numbers.

use crate::error::{Result, TextError};
use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;
use std::fmt::{self, Write as _};

/// The maximum nesting depth of lists and objects.
pub(crate) const DEPTH_MAX: usize = 32;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Json {
    Null,
    Bool(bool),
    /// The number as it was written.
    Number(String),
    String(String),
    List(Vec<Self>),
    Object(Vec<(String, Self)>),
}

/// The options of Python's `json.dumps`. The defaults are those of the `tojson` filter of
/// `transformers`.
#[derive(Debug, Clone, Default)]
pub(crate) struct Style {
    pub(crate) ensure_ascii: bool,
    pub(crate) indent: Option<String>,
    /// The text between two items, and the text between a key and its value.
    pub(crate) separators: Option<(String, String)>,
    pub(crate) sort_keys: bool,
}

impl Json {
    pub(crate) fn parse(text: &str) -> Result<Self> {
        Self::of_raw(serde_json::from_str(text).map_err(|error| syntax_error(&error))?, 0)
    }

    pub(crate) fn of_raw(raw: &RawValue, depth: usize) -> Result<Self> {
        if depth > DEPTH_MAX {
            return Err(TextError::new(format!(
                "lists and objects are nested more than {DEPTH_MAX} levels deep"
            )));
        }
        let (text, wrong) = (raw.get(), |error| syntax_error(&error));
        Ok(match text.as_bytes().first() {
            Some(b'{') => {
                let Entries(entries) = serde_json::from_str(text).map_err(wrong)?;
                let entries = entries
                    .into_iter()
                    .map(|(key, value)| Ok((key, Self::of_raw(value, depth + 1)?)));
                Self::Object(entries.collect::<Result<_>>()?)
            }
            Some(b'[') => {
                let items: Vec<&RawValue> = serde_json::from_str(text).map_err(wrong)?;
                Self::List(
                    items
                        .into_iter()
                        .map(|item| Self::of_raw(item, depth + 1))
                        .collect::<Result<_>>()?,
                )
            }
            Some(b'"') => Self::String(serde_json::from_str(text).map_err(wrong)?),
            Some(b't' | b'f') => Self::Bool(text == "true"),
            Some(b'n') | None => Self::Null,
            Some(_) => Self::Number(text.to_owned()),
        })
    }

    pub(crate) fn object<const N: usize>(entries: [(&str, Self); N]) -> Self {
        Self::Object(entries.into_iter().map(|(key, value)| (key.to_owned(), value)).collect())
    }

    pub(crate) fn get(&self, key: &str) -> Option<&Self> {
        let Self::Object(entries) = self else { return None };
        entries.iter().find(|(name, _)| name == key).map(|(_, value)| value)
    }

    pub(crate) fn as_str(&self) -> Option<&str> {
        if let Self::String(text) = self { Some(text) } else { None }
    }

    /// Whether the value carries no information: null, a blank string, or an empty list or object.
    pub(crate) fn is_blank(&self) -> bool {
        match self {
            Self::Null => true,
            Self::Bool(_) | Self::Number(_) => false,
            Self::String(text) => text.trim().is_empty(),
            Self::List(items) => items.is_empty(),
            Self::Object(entries) => entries.is_empty(),
        }
    }

    /// Whether an object at any depth of this JSON value has this key.
    pub(crate) fn contains_key(&self, key: &str) -> bool {
        match self {
            Self::List(items) => items.iter().any(|item| item.contains_key(key)),
            Self::Object(entries) => {
                entries.iter().any(|(name, value)| name == key || value.contains_key(key))
            }
            _ => false,
        }
    }

    pub(crate) fn to_text(&self, style: &Style) -> String {
        let mut text = String::new();
        self.write(style, 0, &mut text);
        text
    }

    fn write(&self, style: &Style, depth: usize, out: &mut String) {
        let (brackets, mut members): (_, Vec<(Option<&str>, &Self)>) = match self {
            Self::Null => return out.push_str("null"),
            Self::Bool(value) => return out.push_str(if *value { "true" } else { "false" }),
            Self::Number(digits) => return out.push_str(digits),
            Self::String(text) => return write_string(text, style, out),
            Self::List(items) => (['[', ']'], items.iter().map(|item| (None, item)).collect()),
            Self::Object(entries) => {
                (['{', '}'], entries.iter().map(|(key, value)| (Some(&**key), value)).collect())
            }
        };
        if style.sort_keys {
            members.sort_by_key(|(key, _)| *key);
        }
        let (comma, colon) = match (&style.separators, &style.indent) {
            (Some((comma, colon)), _) => (comma.as_str(), colon.as_str()),
            (None, Some(_)) => (",", ": "),
            (None, None) => (", ", ": "),
        };
        let new_line = |depth: usize, out: &mut String| {
            if let Some(indent) = &style.indent {
                out.extend(["\n", &indent.repeat(depth)]);
            }
        };
        out.push(brackets[0]);
        for (position, (key, value)) in members.iter().enumerate() {
            out.push_str(if position == 0 { "" } else { comma });
            new_line(depth + 1, out);
            if let Some(key) = key {
                write_string(key, style, out);
                out.push_str(colon);
            }
            value.write(style, depth + 1, out);
        }
        if !members.is_empty() {
            new_line(depth, out);
        }
        out.push(brackets[1]);
    }
}

fn write_string(text: &str, style: &Style, out: &mut String) {
    let quoted = serde_json::Value::from(text).to_string();
    if !style.ensure_ascii {
        return out.push_str(&quoted);
    }
    for unit in quoted.encode_utf16() {
        match u8::try_from(unit) {
            Ok(byte @ ..0x7f) => out.push(byte.into()),
            _ => write!(out, "\\u{unit:04x}").expect("writing to a string does not fail"),
        }
    }
}

/// Converts a JSON syntax error, dropping the parser's position because it counts from the start of
/// the value rather than of the file.
pub(crate) fn syntax_error(error: &serde_json::Error) -> TextError {
    TextError::new(format!(
        "invalid JSON: {}",
        error.to_string().split(" at line ").next().unwrap_or_default()
    ))
}

/// The entries of a JSON object in their order, including repeated keys.
struct Entries<'a>(Vec<(String, &'a RawValue)>);

impl<'de> Deserialize<'de> for Entries<'de> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> std::result::Result<Self, D::Error> {
        from.deserialize_map(Self(Vec::new()))
    }
}

impl<'de> Visitor<'de> for Entries<'de> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> std::result::Result<Self, A::Error> {
        while let Some(entry) = map.next_entry()? {
            self.0.push(entry);
        }
        Ok(self)
    }
}
