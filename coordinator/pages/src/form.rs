//! The fields of a query or of a form that was sent, as what they are meant to be.

use crate::{
    money,
    problem::{Problem, Result},
};
use actix_web::web::Query;
use matrixai_protocol::{Hash, sha256};
use std::str::FromStr;

/// Names and values, in the order in which they came.
#[derive(Debug, Clone, Default)]
pub(crate) struct Form(Vec<(String, String)>);

impl Form {
    /// The fields of URL-encoded text; none of text that is not.
    pub(crate) fn parse(text: &str) -> Self {
        Self(Query::<Vec<(String, String)>>::from_query(text).map(Query::into_inner).unwrap_or_default())
    }

    /// A form with these fields.
    pub(crate) fn of<'a>(fields: impl IntoIterator<Item = (&'a str, String)>) -> Self {
        Self(fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect())
    }

    pub(crate) fn fields(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    /// A field as it was typed; empty where it is missing.
    pub(crate) fn raw(&self, name: &str) -> &str {
        self.fields().find(|(of, _)| *of == name).map_or("", |(_, value)| value)
    }

    /// The same without blanks around it.
    pub(crate) fn text(&self, name: &str) -> &str {
        self.raw(name).trim()
    }

    /// A number; none where it is missing or no number.
    pub(crate) fn number<T: FromStr>(&self, name: &str) -> Option<T> {
        self.text(name).parse().ok()
    }

    /// The page of a list that is asked for, from 1.
    pub(crate) fn page(&self) -> u32 {
        self.number("page").unwrap_or(1).max(1)
    }

    /// So many bytes in hex digits.
    ///
    /// # Errors
    /// Where they are not.
    pub(crate) fn bytes(&self, name: &str, length: usize) -> Result<Vec<u8>> {
        let bytes = hex::decode(self.text(name)).ok().filter(|bytes| bytes.len() == length);
        bytes.ok_or_else(|| Problem::wrong(format!("The {name} must be {} hexadecimal digits.", 2 * length)))
    }

    /// The id of an account, a machine, an offer, an order or a job.
    ///
    /// # Errors
    /// Where it is none.
    pub(crate) fn id(&self, name: &str) -> Result<Vec<u8>> {
        self.bytes(name, 20)
    }

    /// Minor units of an amount in MAI, above zero.
    ///
    /// # Errors
    /// Where it is none.
    pub(crate) fn amount(&self, name: &str) -> Result<u128> {
        let text = self.text(name);
        // Keyboards of phones may offer only a comma. Before three digits it could as well set off thousands.
        let thousands = text.split_once(',').is_some_and(|(whole, rest)| rest.len() == 3 && whole != "0");
        let units = money::parse(&text.replace(',', ".")).filter(|units| *units > 0 && !thousands);
        units.ok_or_else(|| Problem::wrong(format!("The {name} must be MAI above zero, such as 1.25 or 1200.")))
    }

    /// A page of this site to go on with; `usual` where none is named, or another site's.
    pub(crate) fn next(&self, usual: &str) -> String {
        let next = self.text("next");
        let plain = next.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/?=&-#".contains(&byte));
        if plain && next.starts_with('/') && !next.starts_with("//") { next } else { usual }.to_owned()
    }

    /// The query with another value of one field.
    pub(crate) fn with(&self, name: &str, value: &str) -> String {
        let kept = self.fields().filter(|(of, value)| ![name, "page", "token"].contains(of) && !value.is_empty());
        let fields = kept.chain([(name, value)]).map(|(name, value)| format!("{}={}", escaped(name), escaped(value)));
        format!("?{}", fields.collect::<Vec<_>>().join("&"))
    }

    /// What tells this sending of a form from all others: each form that is shown has a random field of its own.
    ///
    /// # Errors
    /// Where that is missing.
    pub(crate) fn identity(&self, path: &str) -> Result<Hash> {
        self.bytes("once", 16).map_err(|_| Problem::wrong("This form is incomplete: load its page again."))?;
        Ok(sha256(&[path.as_bytes(), format!("{:?}", self.0).as_bytes()]))
    }
}

/// Text as it can stand in an address.
pub(crate) fn escaped(text: &str) -> String {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    text.bytes().map(|byte| if plain(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amounts_are_read_as_people_type_them_unless_that_is_ambiguous() {
        let read = |text: &str| Form::parse(&format!("price={}", escaped(text))).amount("price").ok();
        assert_eq!([read(" 1.5 "), read("1,5"), read("0,125")], [1_500_000_000, 1_500_000_000, 125_000_000].map(Some));
        for wrong in ["1,500", "0", "-1", "1e3", "", "1.2.3", "١"] {
            assert_eq!(read(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn nobody_is_sent_on_to_another_site() {
        let next = |text: &str| Form::parse(&format!("next={}", escaped(text))).next("/");
        assert_eq!(next("/rent/ab?for=60"), "/rent/ab?for=60");
        for foreign in ["//example.org", "/\\example.org", "https://example.org", "/\t/example", "javascript:x"] {
            assert_eq!(next(foreign), "/", "{foreign}");
        }
    }

    #[test]
    fn links_keep_the_filters_and_never_the_token() {
        let form = Form::parse("model=RTX+4090&region=&page=2&token=secret");
        assert_eq!(form.with("page", "3"), "?model=RTX%204090&page=3");
    }
}
