//! Parses the amounts and queries that many commands contain.

use crate::{
    market::{buyer, query::Query},
    money::Money,
    outcome::{Detail, Refusal},
};

pub(super) fn money(name: &str, text: &str) -> Result<Money, Refusal> {
    Money::parse(text).ok_or_else(|| Refusal::BadAmount(Detail::new(name)))
}

pub(super) fn optional_money(name: &str, text: &str) -> Result<Option<Money>, Refusal> {
    if text.is_empty() { Ok(None) } else { money(name, text).map(Some) }
}

/// Parses a query that machines must satisfy.
pub(super) fn query(text: &str) -> Result<Query, Refusal> {
    let query = Query::parse(text).map_err(|error| Refusal::BadQuery(Detail::new(error)))?;
    buyer::check_machine(&query).map_err(Refusal::BadQuery)?;
    Ok(query)
}

/// Parses a query that may be absent. The text `true` is present, although it accepts everything.
pub(super) fn optional_query(text: &str) -> Result<Option<Query>, Refusal> {
    (!text.is_empty()).then(|| query(text)).transpose()
}
