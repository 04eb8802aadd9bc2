//! The query string of a request that lists files or batches.

use crate::{
    error::ApiResult,
    limits::{BATCHES_PER_PAGE_MAX, FILES_PER_PAGE_MAX},
    request::fields::Fields,
};
use serde_json::Value;
use std::collections::BTreeMap;

/// The default of `limit` for batches in the OpenAI API.
const BATCHES_PER_PAGE_DEFAULT: u32 = 20;

#[derive(Debug)]
pub(crate) struct ListQuery {
    /// The id of the last object of the previous page.
    pub(crate) after: Option<String>,
    pub(crate) limit: usize,
    /// Whether the oldest object comes first.
    pub(crate) is_ascending: bool,
    pub(crate) purpose: Option<String>,
}

impl ListQuery {
    pub(crate) fn for_files(query: BTreeMap<String, String>) -> ApiResult<Self> {
        let mut fields = fields_of(query);
        let order = fields.take("order").map(|order| order.one_of(&["asc", "desc"])).transpose()?;
        let purpose = fields.string("purpose")?;
        let common = Self::read(fields, FILES_PER_PAGE_MAX, FILES_PER_PAGE_MAX)?;
        Ok(Self { is_ascending: order == Some("asc"), purpose, ..common })
    }

    pub(crate) fn for_batches(query: BTreeMap<String, String>) -> ApiResult<Self> {
        Self::read(fields_of(query), BATCHES_PER_PAGE_DEFAULT, BATCHES_PER_PAGE_MAX)
    }

    fn read(mut fields: Fields, limit_default: u32, limit_max: u32) -> ApiResult<Self> {
        let after = fields.string("after")?.filter(|after| !after.is_empty());
        let limit = fields.integer("limit", 1..=limit_max)?.unwrap_or(limit_default) as usize;
        fields.finish()?;
        Ok(Self { after, limit, is_ascending: false, purpose: None })
    }
}

fn fields_of(query: BTreeMap<String, String>) -> Fields {
    let typed = |(name, text): (String, String)| match text.parse::<i64>() {
        Ok(number) if name == "limit" => (name, Value::from(number)),
        _ => (name, Value::from(text)),
    };
    Fields::new(query.into_iter().map(typed).collect())
}
