//! A JSON config object whose entries are consumed one by one, so that only unknown entries remain
//! at the end. A null counts as absent.

use crate::error::{Result, TextError, quoted};
use matrixai_protocol::language::E12;
use serde_json::{Map, Value};
use std::collections::BTreeMap;

#[derive(Debug)]
pub(crate) struct Entries(BTreeMap<String, Value>);

impl From<Map<String, Value>> for Entries {
    fn from(entries: Map<String, Value>) -> Self {
        Self(entries.into_iter().collect())
    }
}

impl Entries {
    pub(crate) fn parse(json: &str) -> Result<Self> {
        object(json).map(Self::from)
    }

    pub(crate) fn take(&mut self, name: &str) -> Option<Value> {
        self.0.remove(name).filter(|value| !value.is_null())
    }

    pub(crate) fn integer(&mut self, name: &str) -> Result<Option<u32>> {
        self.typed(name, "a whole number", |value| value.as_u64()?.try_into().ok())
    }

    pub(crate) fn required_integer(&mut self, name: &str) -> Result<u32> {
        self.integer(name)?.ok_or_else(|| TextError::new(format!("`{name}` is missing")))
    }

    /// Consumes an entry for which null has a meaning of its own. `default` applies only if the
    /// entry is absent.
    pub(crate) fn nullable_integer(
        &mut self,
        name: &str,
        default: Option<u32>,
    ) -> Result<Option<u32>> {
        if self.0.contains_key(name) { self.integer(name) } else { Ok(default) }
    }

    pub(crate) fn positive(&mut self, name: &str) -> Result<Option<f64>> {
        self.typed(name, "a positive number", |value| value.as_f64().filter(|number| *number > 0.0))
    }

    pub(crate) fn required_positive(&mut self, name: &str) -> Result<f64> {
        self.positive(name)?.ok_or_else(|| TextError::new(format!("`{name}` is missing")))
    }

    /// Consumes a nested object, which is empty if the entry is absent.
    pub(crate) fn group(&mut self, name: &str) -> Result<Map<String, Value>> {
        Ok(self.typed(name, "an object", |value| value.as_object().cloned())?.unwrap_or_default())
    }

    /// Consumes a numeric entry of the JSON config and returns it in units of 10⁻¹².
    pub(crate) fn e12(&mut self, name: &str) -> Result<Option<u64>> {
        self.typed(name, "a number from 0 to 65536", |value| {
            value
                .as_f64()
                .filter(|number| (0.0..=65_536.0).contains(number))
                .map(|number| (number * E12 as f64).round() as u64)
        })
    }

    pub(crate) fn flag(&mut self, name: &str) -> Result<Option<bool>> {
        self.typed(name, "true or false", Value::as_bool)
    }

    pub(crate) fn text(&mut self, name: &str) -> Result<Option<String>> {
        self.typed(name, "a string", |value| value.as_str().map(str::to_owned))
    }

    /// Consumes an entry and fails unless it is absent or one of `supported`.
    pub(crate) fn require_one_of(&mut self, name: &str, supported: &[Value]) -> Result<()> {
        match self.take(name) {
            Some(value) if !supported.iter().any(|known| same(known, &value)) => {
                Err(unsupported(name, &value))
            }
            _ => Ok(()),
        }
    }

    /// Consumes these entries of the JSON config and returns whether any of them is positive.
    pub(crate) fn any_positive(&mut self, names: &[&str]) -> Result<bool> {
        names.iter().try_fold(false, |any, name| {
            Ok(self.e12(name)?.is_some_and(|number| number > 0) || any)
        })
    }

    /// Fails on the first unconsumed entry of the JSON config that cannot be ignored.
    pub(crate) fn finish(self, is_ignorable: fn(&str, &Value) -> bool) -> Result<()> {
        let Some((name, value)) =
            self.0.iter().find(|(name, value)| !value.is_null() && !is_ignorable(name, value))
        else {
            return Ok(());
        };
        let (name, value) = (quoted(name), quoted(&value.to_string()));
        Err(TextError::new(format!(
            "`{name}` is {value}, which is not known and may change the computation; if it does \
             not, remove it"
        )))
    }

    fn typed<T>(
        &mut self,
        name: &str,
        kind: &str,
        read: fn(&Value) -> Option<T>,
    ) -> Result<Option<T>> {
        let wrong = |value: &Value| {
            TextError::new(format!(
                "`{name}` is {}, and must be {kind}",
                quoted(&value.to_string())
            ))
        };
        self.take(name).map(|value| read(&value).ok_or_else(|| wrong(&value))).transpose()
    }
}

/// Parses a JSON object and sorts its keys, so that their order in the file has no effect.
pub(crate) fn object(json: &str) -> Result<Map<String, Value>> {
    let mut entries: Map<String, Value> = serde_json::from_str(json).map_err(|error| {
        TextError::new(format!("not a JSON object: {}", quoted(&error.to_string())))
    })?;
    entries.sort_keys();
    entries.values_mut().for_each(Value::sort_all_objects);
    Ok(entries)
}

/// Returns the text of a model's JSON file. The keys are sorted, because the file's hash becomes
/// part of a training job and its proof.
pub(crate) fn file_text(mut value: Value) -> String {
    value.sort_all_objects();
    format!("{value:#}\n")
}

pub(crate) fn unsupported(name: &str, value: &Value) -> TextError {
    TextError::new(format!(
        "`{name}` is {}, which changes the computation and is not supported",
        quoted(&value.to_string())
    ))
}

/// Compares two values, treating 1 and 1.0 as equal because Python writes both for the same
/// setting.
pub(crate) fn same(a: &Value, b: &Value) -> bool {
    a == b || (a.is_number() && a.as_f64() == b.as_f64())
}
