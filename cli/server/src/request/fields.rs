//! Reads the parameters of a JSON request. Reading a field removes it, so the fields that remain at
//! the end are those that the server does not support.

use crate::error::{ApiError, ApiResult, excerpt};
use matrixai_texts::{FrontendVersion, surrogates};
use serde_json::{Map, Value};
use std::{borrow::Cow, fmt::Display, ops::RangeInclusive};

/// The unread fields of a JSON object. A field whose value is null counts as absent.
pub(crate) struct Fields {
    /// The path of the object with a trailing dot, or nothing for the whole body.
    prefix: String,
    entries: Map<String, Value>,
    pub(super) version: FrontendVersion,
}

/// A value in a request, with the path by which errors name it.
pub(crate) struct Param {
    pub(crate) path: String,
    pub(crate) value: Value,
    pub(super) version: FrontendVersion,
}

impl Fields {
    pub(crate) const fn new(entries: Map<String, Value>) -> Self {
        Self { prefix: String::new(), entries, version: FrontendVersion::CURRENT }
    }

    pub(crate) fn parse(body: &[u8]) -> ApiResult<Self> {
        Self::parse_at(body, FrontendVersion::CURRENT)
    }

    /// Parses a body whose parameters are read as a version of the front end reads them.
    pub(crate) fn parse_at(body: &[u8], version: FrontendVersion) -> ApiResult<Self> {
        let text = str::from_utf8(body).ok().filter(|_| version >= FrontendVersion::V2);
        let repaired: Option<Cow<'_, str>> = text.map(surrogates::replace_lone);
        let body = repaired.as_deref().map_or(body, str::as_bytes);
        let entries = serde_json::from_slice(body).map_err(|error| {
            let message = format!("The request body is not a JSON object: {}.", excerpt(error));
            ApiError::new(400, "invalid_json", message)
        })?;
        Ok(Self { version, ..Self::new(entries) })
    }

    /// Sets a parameter, whatever value the request has given it.
    pub(crate) fn with(self, name: &str, value: &str) -> Self {
        self.with_value(name, value.into())
    }

    pub(super) fn with_value(mut self, name: &str, value: Value) -> Self {
        self.entries.insert(name.to_owned(), value);
        self
    }

    pub(crate) fn take(&mut self, name: &str) -> Option<Param> {
        let value = self.entries.remove(name).filter(|value| !value.is_null())?;
        Some(Param { path: self.path(name), value, version: self.version })
    }

    /// Returns a field's value without reading it, which is null if the field is absent.
    pub(super) fn peek(&self, name: &str) -> &Value {
        self.entries.get(name).unwrap_or(&Value::Null)
    }

    pub(crate) fn require(&mut self, name: &str) -> ApiResult<Param> {
        self.take(name).ok_or_else(|| self.missing(name))
    }

    pub(crate) fn missing(&self, name: &str) -> ApiError {
        let path = self.path(name);
        ApiError::of_param("missing_required_parameter", &path, format!("`{path}` is required."))
    }

    pub(crate) fn string(&mut self, name: &str) -> ApiResult<Option<String>> {
        self.take(name).map(Param::string).transpose()
    }

    pub(crate) fn boolean(&mut self, name: &str) -> ApiResult<Option<bool>> {
        let read = |param: Param| param.value.as_bool().ok_or_else(|| param.mistyped("a Boolean"));
        self.take(name).map(read).transpose()
    }

    pub(crate) fn number(
        &mut self,
        name: &str,
        range: RangeInclusive<f64>,
    ) -> ApiResult<Option<f64>> {
        self.take(name).map(|param| param.number(range)).transpose()
    }

    pub(crate) fn integer(
        &mut self,
        name: &str,
        range: RangeInclusive<u32>,
    ) -> ApiResult<Option<u32>> {
        self.take(name).map(|param| param.integer(range)).transpose()
    }

    /// Reads a list, which is empty if the field is absent.
    pub(crate) fn list(&mut self, name: &str, length_max: usize) -> ApiResult<Vec<Param>> {
        self.take(name).map_or(Ok(Vec::new()), |param| param.list(length_max))
    }

    /// Accepts fields that are purely informational and cannot change the response.
    pub(crate) fn accept(&mut self, names: &[&str]) {
        for name in names {
            self.entries.remove(*name);
        }
    }

    /// Accepts a field only with a value that has the same meaning as its absence.
    pub(crate) fn accept_default(&mut self, name: &str, defaults: &[Value]) -> ApiResult<()> {
        match self.take(name) {
            Some(Param { path, value, .. }) if !defaults.contains(&value) => {
                let message = format!("`{path}` is supported only with the value {}.", defaults[0]);
                Err(ApiError::of_param("unsupported_value", &path, message))
            }
            _ => Ok(()),
        }
    }

    /// Refuses the parameters of other APIs, each given with the one that replaces it here.
    pub(super) fn redirect(&self, replacements: &[(&str, &str)]) -> ApiResult<()> {
        let is_given = |name: &str| {
            self.version >= FrontendVersion::V2
                && !self.peek(name).is_null()
                && self.peek(name) != ""
        };
        let Some((name, replacement)) = replacements.iter().find(|(name, _)| is_given(name)) else {
            return Ok(());
        };
        let path = self.path(name);
        let message =
            format!("This route does not have the parameter `{path}`. Use {replacement} instead.");
        Err(ApiError::of_param("unsupported_parameter", &path, message))
    }

    /// Refuses the first field that has not been read, unless it is an empty string or list. `false`
    /// and `{}` can have a meaning, as in `"think": false` and `"web_search_options": {}`.
    pub(crate) fn finish(self) -> ApiResult<()> {
        self.finish_unless(|value| value == "" || value.as_array().is_some_and(Vec::is_empty))
    }

    /// Works like [`Self::finish`] for a part of a message, in which every empty value is neutral.
    pub(super) fn finish_content(self) -> ApiResult<()> {
        self.finish_unless(|value| match value {
            Value::Array(items) => items.is_empty(),
            Value::Object(entries) => entries.values().all(Value::is_null),
            Value::String(text) => text.trim().is_empty(),
            value => value == false,
        })
    }

    fn finish_unless(self, is_empty: fn(&Value) -> bool) -> ApiResult<()> {
        let is_absent = |value: &Value| {
            value.is_null() || (self.version >= FrontendVersion::V2 && is_empty(value))
        };
        let Some((name, _)) = self.entries.iter().find(|(_, value)| !is_absent(value)) else {
            return Ok(());
        };
        let path = self.path(&excerpt(name));
        let message = format!("This server does not support the parameter `{path}`. Remove it.");
        Err(ApiError::of_param("unsupported_parameter", &path, message))
    }

    fn path(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }
}

impl Param {
    pub(crate) fn invalid(&self, problem: impl Display) -> ApiError {
        ApiError::invalid(&self.path, problem)
    }

    pub(crate) fn mistyped(&self, expected: &str) -> ApiError {
        ApiError { code: "invalid_type", ..self.invalid(format!("must be {expected}")) }
    }

    pub(crate) fn string(self) -> ApiResult<String> {
        match self.value {
            Value::String(text) => Ok(text),
            _ => Err(self.mistyped("a string")),
        }
    }

    /// Reads a string that must be one of `options`.
    pub(crate) fn one_of(&self, options: &[&'static str]) -> ApiResult<&'static str> {
        options.iter().copied().find(|option| self.value == *option).ok_or_else(|| {
            let (value, options) = (excerpt(&self.value), options.join(", "));
            let problem = format!("is {value}, but this server supports only: {options}");
            ApiError { code: "unsupported_value", ..self.invalid(problem) }
        })
    }

    pub(crate) fn number(&self, range: RangeInclusive<f64>) -> ApiResult<f64> {
        match self.value.as_f64() {
            Some(number) if range.contains(&number) => Ok(number),
            Some(_) => {
                Err(self.invalid(format!("must be from {} to {}", range.start(), range.end())))
            }
            None => Err(self.mistyped("a number")),
        }
    }

    pub(crate) fn integer(&self, range: RangeInclusive<u32>) -> ApiResult<u32> {
        if self.value.as_f64().is_none_or(|number| number.fract() != 0.0) {
            return Err(self.mistyped("an integer"));
        }
        Ok(self.number(f64::from(*range.start())..=f64::from(*range.end()))? as u32)
    }

    pub(crate) fn object(self) -> ApiResult<Fields> {
        match self.value {
            Value::Object(entries) => {
                Ok(Fields { prefix: format!("{}.", self.path), entries, version: self.version })
            }
            _ => Err(self.mistyped("an object")),
        }
    }

    pub(crate) fn list(self, length_max: usize) -> ApiResult<Vec<Self>> {
        match self.value {
            Value::Array(ref items) if items.len() > length_max => Err(self.invalid(format!(
                "has {} items, but at most {length_max} are allowed",
                items.len()
            ))),
            Value::Array(items) => {
                let item = |(index, value)| Self {
                    path: format!("{}[{index}]", self.path),
                    value,
                    version: self.version,
                };
                Ok(items.into_iter().enumerate().map(item).collect())
            }
            _ => Err(self.mistyped("a list")),
        }
    }

    /// Reads a list, or a single value as a list of one.
    pub(crate) fn one_or_list(self, length_max: usize) -> ApiResult<Vec<Self>> {
        if self.value.is_array() { self.list(length_max) } else { Ok(vec![self]) }
    }

    pub(crate) fn non_empty(self) -> ApiResult<Self> {
        if self.value == "" || self.value.as_array().is_some_and(Vec::is_empty) {
            return Err(self.invalid("must not be empty"));
        }
        Ok(self)
    }

    pub(crate) fn token_ids(&self) -> ApiResult<Vec<u32>> {
        let id = |item: &Value| item.as_u64()?.try_into().ok();
        let ids = self.value.as_array().and_then(|items| items.iter().map(id).collect());
        ids.ok_or_else(|| self.mistyped("a list of token ids"))
    }
}
