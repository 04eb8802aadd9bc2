//! The fields of one JSON object, with a record of which ones were used. Whatever a reader does not
//! use is reported, so a field cannot be dropped by oversight.

use crate::{
    json::Json,
    report::{DataReport, Names},
};
use std::cell::Cell;

#[derive(Debug)]
pub(crate) struct Fields<'a>(Vec<Field<'a>>);

#[derive(Debug)]
pub(crate) struct Field<'a> {
    /// The JSON field's name as it was written.
    pub(crate) name: &'a str,
    pub(crate) value: &'a Json,
    /// The JSON field's normalised name, used for comparisons.
    pub(crate) key: String,
    used: Cell<bool>,
}

/// Normalises a name by removing case and separators, so that `System Prompt`, `system_prompt` and
/// `systemPrompt` are equal.
pub(crate) fn normalise_key(name: &str) -> String {
    name.chars().filter(|c| c.is_alphanumeric()).flat_map(char::to_lowercase).collect()
}

impl<'a> Fields<'a> {
    /// Returns the fields of `value`, or `None` if it is not an object.
    pub(crate) fn of(value: &'a Json) -> Option<Self> {
        let Json::Object(entries) = value else { return None };
        let field = |(name, value): &'a (String, Json)| Field {
            name,
            value,
            key: normalise_key(name),
            used: Cell::new(false),
        };
        Some(Self(entries.iter().map(field).collect()))
    }

    /// Iterates over all fields in the order of the file.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Field<'a>> {
        self.0.iter()
    }

    /// Makes readers see the field at this index under another key.
    pub(crate) fn rename(&mut self, index: usize, key: &str) {
        key.clone_into(&mut self.0[index].key);
    }

    /// Hides fields from the readers. They are still reported as unused.
    pub(crate) fn hide(&mut self, is_hidden: impl Fn(usize, &str) -> bool) {
        for (index, field) in self.0.iter_mut().enumerate() {
            if is_hidden(index, &field.key) {
                field.key.clear();
            }
        }
    }

    /// Iterates over the fields with these keys, in the order of the keys.
    pub(crate) fn all(&self, keys: &[&str]) -> impl Iterator<Item = &Field<'a>> {
        keys.iter().flat_map(|key| self.0.iter().filter(move |field| field.key == *key))
    }

    /// Returns the first non-blank field with one of these keys.
    pub(crate) fn first_non_blank(&self, keys: &[&str]) -> Option<&Field<'a>> {
        self.all(keys).find(|field| !field.value.is_blank())
    }

    pub(crate) fn has(&self, keys: &[&str]) -> bool {
        self.all(keys).next().is_some()
    }

    pub(crate) fn is_blank(&self) -> bool {
        self.0.iter().all(|field| field.value.is_blank())
    }

    pub(crate) fn names(&self) -> Names {
        let mut names = Names::default();
        self.0.iter().for_each(|field| names.add(field.name));
        names
    }

    /// Adds the fields of an example to the report's used or unread names.
    pub(crate) fn report(&self, report: &mut DataReport) {
        self.0.iter().filter(|field| field.is_used()).for_each(|field| report.used.add(field.name));
        self.report_unused(None, &mut report.unread);
    }

    /// Adds the non-blank, unused fields to `unread`. `parent` names the object, unless it is the
    /// example itself.
    pub(crate) fn report_unused(&self, parent: Option<&str>, unread: &mut Names) {
        for field in self.0.iter().filter(|field| !field.used.get() && !field.value.is_blank()) {
            let name = if field.name.is_empty() { "(no name)" } else { field.name };
            match parent {
                Some(parent) => unread.add(&format!("{parent}.{name}")),
                None => unread.add(name),
            }
        }
    }
}

impl<'a> Field<'a> {
    /// Returns the field's value, and records that the field has been used.
    pub(crate) fn take(&self) -> &'a Json {
        self.used.set(true);
        self.value
    }

    /// Records that the field's value has been discarded after all.
    pub(crate) fn discard(&self) {
        self.used.set(false);
    }

    pub(crate) fn is_used(&self) -> bool {
        self.used.get()
    }
}
