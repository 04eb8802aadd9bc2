//! Typed access to the fields of a query string or a submitted form.

use crate::problem::{PageError, Result};
use actix_web::web::Query;
use matrixai_protocol::{Hash, access, calendar, money, sha256};
use std::str::FromStr;

/// A form's field names and values, in the order received.
#[derive(Debug, Clone, Default)]
pub(crate) struct Form(Vec<(String, String)>);

impl Form {
    /// Parses URL-encoded text. Malformed text gives an empty form.
    pub(crate) fn parse(text: &str) -> Self {
        Self(
            Query::<Vec<(String, String)>>::from_query(text)
                .map(Query::into_inner)
                .unwrap_or_default(),
        )
    }

    /// Creates a form with these fields.
    pub(crate) fn from_fields<'a>(fields: impl IntoIterator<Item = (&'a str, String)>) -> Self {
        Self(fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect())
    }

    pub(crate) fn fields(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    /// Returns a field's value as entered, or an empty string if the field is missing.
    pub(crate) fn raw(&self, name: &str) -> &str {
        self.fields().find(|(field, _)| *field == name).map_or("", |(_, value)| value)
    }

    /// Returns a field's value without surrounding whitespace.
    pub(crate) fn text(&self, name: &str) -> &str {
        self.raw(name).trim()
    }

    /// Parses a field as a number. Returns `None` if it is missing or malformed.
    pub(crate) fn number<T: FromStr>(&self, name: &str) -> Option<T> {
        self.text(name).parse().ok()
    }

    /// Returns the requested page number of a list, starting at 1.
    pub(crate) fn page(&self) -> u32 {
        self.number("page").unwrap_or(1).max(1)
    }

    /// Parses a date such as `2026-12-01`, and returns the start of that day in UTC, in ms since the
    /// Unix epoch. Returns `None` if the field is empty.
    ///
    /// # Errors
    /// Fails if the field is not a date from 1970 onwards.
    pub(crate) fn date_ms(&self, name: &str) -> Result<Option<u64>> {
        let text = self.text(name);
        if text.is_empty() {
            return Ok(None);
        }
        // The day is one of those from the earliest possible start of its year, which ignores leap
        // days, to the latest possible end.
        let year = text.get(..4).and_then(|year| year.parse::<u64>().ok()?.checked_sub(1_970));
        let days = year.into_iter().flat_map(|year| year * 365..(year + 1) * 365 + year / 4 + 1);
        let midnight = format!("{text} 00:00:00");
        let mut starts = days.map(|day| day * calendar::DAY_MS);
        starts.find(|ms| calendar::format_utc(*ms) == midnight).map(Some).ok_or_else(|| {
            PageError::bad_request("A date must have the form 2026-12-01, and be after 1969.")
        })
    }

    /// Decodes a hexadecimal field of exactly `length` bytes.
    ///
    /// # Errors
    /// Fails if the field is not hexadecimal or has another length.
    pub(crate) fn bytes(&self, name: &str, length: usize) -> Result<Vec<u8>> {
        let bytes = hex::decode(self.text(name)).ok().filter(|bytes| bytes.len() == length);
        bytes.ok_or_else(|| {
            PageError::bad_request(format!("The {name} must be {} hexadecimal digits.", 2 * length))
        })
    }

    /// Parses a field as the id of an account, machine, offer, order or job.
    ///
    /// # Errors
    /// Fails if the field is not a valid id.
    pub(crate) fn id(&self, name: &str) -> Result<Vec<u8>> {
        self.bytes(name, 20)
    }

    /// Parses a positive amount of MAI and returns it in minor units.
    ///
    /// # Errors
    /// Fails if the field is not a positive, unambiguous amount.
    pub(crate) fn amount(&self, name: &str) -> Result<u128> {
        let text = self.text(name);
        // A phone keyboard may offer only a decimal comma. A comma before exactly three digits is
        // refused, because it could be a thousands separator.
        let thousands =
            text.split_once(',').is_some_and(|(whole, rest)| rest.len() == 3 && whole != "0");
        let units = money::parse(&text.replace(',', ".")).filter(|units| *units > 0 && !thousands);
        units.ok_or_else(|| {
            PageError::bad_request(format!(
                "The {name} must be a positive amount of MAI, such as 1.25 or 1200."
            ))
        })
    }

    /// Returns the field `project`, which may be empty.
    ///
    /// # Errors
    /// Fails if the ledger would refuse the name.
    pub(crate) fn project(&self) -> Result<String> {
        match self.text("project") {
            name if name.is_empty() || access::is_label(name) => Ok(name.to_owned()),
            _ => Err(PageError::bad_request(format!(
                "A project's name has at most {} bytes and no control characters.",
                access::LABEL_BYTES_MAX
            ))),
        }
    }

    /// Returns the redirect target from the field `next`, or `fallback` if it is missing or points
    /// to another site.
    pub(crate) fn next(&self, fallback: &str) -> String {
        let next = self.text("next");
        let plain =
            next.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/?=&-#".contains(&byte));
        if plain && next.starts_with('/') && !next.starts_with("//") { next } else { fallback }
            .to_owned()
    }

    /// Returns the form as a URL query string with one field replaced.
    pub(crate) fn with(&self, name: &str, value: &str) -> String {
        let kept = self
            .fields()
            .filter(|(field, value)| ![name, "page", "token"].contains(field) && !value.is_empty());
        let fields = kept
            .chain([(name, value)])
            .map(|(name, value)| format!("{}={}", percent_encode(name), percent_encode(value)));
        format!("?{}", fields.collect::<Vec<_>>().join("&"))
    }

    /// Returns the idempotency key of this submission. Every rendered form carries its own random
    /// nonce.
    ///
    /// # Errors
    /// Fails if the nonce is missing.
    pub(crate) fn idempotency_key(&self, path: &str) -> Result<Hash> {
        self.bytes("once", 16).map_err(|_| {
            PageError::bad_request("This form is incomplete. Reload the page and try again.")
        })?;
        Ok(sha256(&[path.as_bytes(), format!("{:?}", self.0).as_bytes()]))
    }
}

/// Percent-encodes text for use in a URL.
pub(crate) fn percent_encode(text: &str) -> String {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    text.bytes()
        .map(|byte| if plain(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amounts_are_read_as_people_type_them_unless_that_is_ambiguous() {
        let read = |text: &str| {
            Form::parse(&format!("price={}", percent_encode(text))).amount("price").ok()
        };
        assert_eq!(
            [read(" 1.5 "), read("1,5"), read("0,125")],
            [1_500_000_000, 1_500_000_000, 125_000_000].map(Some)
        );
        for wrong in ["1,500", "0", "-1", "1e3", "", "1.2.3", "١"] {
            assert_eq!(read(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn redirects_to_other_sites_are_refused() {
        let next = |text: &str| Form::parse(&format!("next={}", percent_encode(text))).next("/");
        assert_eq!(next("/rent/ab?for=60"), "/rent/ab?for=60");
        for foreign in [
            "//example.org",
            "/\\example.org",
            "https://example.org",
            "/\t/example",
            "javascript:x",
        ] {
            assert_eq!(next(foreign), "/", "{foreign}");
        }
    }

    #[test]
    fn links_keep_the_filters_and_never_the_token() {
        let form = Form::parse("model=RTX+4090&region=&page=2&token=secret");
        assert_eq!(form.with("page", "3"), "?model=RTX%204090&page=3");
    }
}
