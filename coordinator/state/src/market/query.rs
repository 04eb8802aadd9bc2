//! The query language with which an order selects machines: a typed condition over their
//! attributes, such as `cores >= 8 && region in ["asia", "europe"] && speed.fgemm > 40e9`.
//!
//! Numbers are fixed-point (`query/number.rs`), so every replica gets the same result. An attribute
//! that has not been measured is undefined. A comparison with an undefined attribute is neither
//! true nor false, `&&` and `||` propagate that by Kleene's three-valued logic, and an order
//! matches only if its query is *true*. A query is limited in bytes, terms and depth. Every query
//! has a canonical text: different spellings of one condition print the same, and parsing that text
//! gives the same condition.
//!
//! | syntax | meaning |
//! |---|---|
//! | `a < b`, `<=`, `>`, `>=`, `==`, `!=` | compares numbers, which may use `+ - * /`; texts allow only `==` and `!=` |
//! | `a in [x, y]` | equals one of the values |
//! | `!a`, `a && b`, `a \|\| b`, `(a)`, `true`, `false` | Boolean logic, in this order of precedence |
//! | `defined(a)` | whether the attribute has a value; never undefined itself |
//! | `provenance(a) == "measured"` | the source of the value: `ledger`, `measured`, `attested`, `claimed` |
//! | `40e9`, `0.98`, `98%`, `40G`, `512MiB`, `2h` | at most nine decimals; sizes are in GiB, times in seconds |

pub(crate) mod attributes;
pub(crate) mod condition;
pub(crate) mod eval;
mod lexer;
pub(crate) mod number;
mod parser;
pub(crate) mod preference;
#[cfg(test)]
mod tests;

pub use attributes::{Attribute, Attributes, NumberAttribute, Provenance, TextAttribute};
pub use condition::{Comparison, Condition, Numeric, Operator, Values};
pub use eval::{AttributeSource, Truth};
pub use number::Number;
pub use parser::QueryError;
pub use preference::Preference;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};
use std::{
    fmt,
    sync::{Arc, LazyLock},
};

/// The maximum length of a query, in bytes.
pub const QUERY_BYTES_MAX: usize = 1_024;
/// The maximum length in bytes of an order's preference or an offer's buyer condition, which
/// matching evaluates repeatedly.
pub const EXPRESSION_BYTES_MAX: usize = 256;
/// The maximum nesting depth of operators in a query.
pub const QUERY_DEPTH_MAX: usize = 16;
/// The maximum length of a string literal in a query, in bytes.
pub const TEXT_BYTES_MAX: usize = 128;

/// A parsed query with its canonical text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Query {
    text: Arc<str>,
    condition: Arc<Condition>,
}

impl Query {
    /// Parses a query. The empty string is the query that every machine satisfies.
    ///
    /// # Errors
    /// Reports the column of the error and what was expected there.
    pub fn parse(text: &str) -> Result<Self, QueryError> {
        if text.is_empty() {
            return Ok(Self::default());
        }
        let condition = parser::parse(text)?;
        let text =
            if condition == Condition::Const(true) { String::new() } else { condition.to_string() };
        // The canonical text is what gets stored, so it must also fit the limit in order to parse
        // again.
        if text.len() > QUERY_BYTES_MAX {
            return Err(QueryError::too_long(text.len()));
        }
        Ok(Self { text: text.into(), condition: Arc::new(condition) })
    }

    /// Returns the query with one more condition, or `None` if it would become too large.
    pub(crate) fn and(&self, condition: &str) -> Option<Self> {
        if self.accepts_all() {
            Self::parse(condition)
        } else {
            Self::parse(&format!("({self}) && {condition}"))
        }
        .ok()
    }

    /// Returns the canonical text, which is empty for the query that every machine satisfies.
    pub fn text(&self) -> &Arc<str> {
        &self.text
    }

    /// Whether every machine satisfies the query.
    pub fn accepts_all(&self) -> bool {
        self.text.is_empty()
    }

    /// Returns the parsed condition.
    pub fn condition(&self) -> &Condition {
        &self.condition
    }

    /// Whether the query is true, rather than false or undefined, for these attributes.
    pub fn accepts<D: AttributeSource>(&self, attributes: &D) -> bool {
        self.condition.truth(attributes) == Truth::True
    }
}

/// A shared instance of the empty query, which most orders use.
static EVERYTHING: LazyLock<Query> =
    LazyLock::new(|| Query { text: "".into(), condition: Arc::new(Condition::Const(true)) });

/// The query that every machine satisfies.
impl Default for Query {
    fn default() -> Self {
        EVERYTHING.clone()
    }
}

/// A query is serialised as its canonical text.
impl Serialize for Query {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.text.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Query {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let query = Self::parse(&text).map_err(D::Error::custom)?;
        if *query.text == *text {
            Ok(query)
        } else {
            Err(D::Error::custom("a query is not in its canonical form"))
        }
    }
}

impl fmt::Display for Query {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}
