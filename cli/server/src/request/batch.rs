//! The body and the headers of a request that creates a batch.

use crate::{
    error::{ApiError, ApiResult},
    limits::{
        IDEMPOTENCY_KEY_BYTES_MAX, METADATA_KEY_CHARS_MAX, METADATA_PAIRS_MAX,
        METADATA_VALUE_CHARS_MAX,
    },
    request::fields::{Fields, Param},
};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The routes that a request of a batch may name.
pub const CHAT_URL: &str = "/v1/chat/completions";
pub const COMPLETION_URL: &str = "/v1/completions";
pub const EMBEDDING_URL: &str = "/v1/embeddings";
pub const RERANK_URL: &str = "/v1/rerank";
pub(crate) const ROUTES: [&str; 4] = [CHAT_URL, COMPLETION_URL, EMBEDDING_URL, RERANK_URL];

/// The only value of `completion_window` that the OpenAI API defines.
pub(crate) const COMPLETION_WINDOW: &str = "24h";

/// One of [`ROUTES`].
type Route = &'static str;

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BatchRequest {
    pub(crate) input_file_id: String,
    #[serde(deserialize_with = "read_route")]
    pub(crate) endpoint: Route,
    pub(crate) metadata: Option<Value>,
}

/// The evidence in a request's headers that the request may have been sent before.
#[derive(Debug)]
pub(crate) enum Repetition {
    None,
    /// The value of the `Idempotency-Key` header.
    Key(String),
    /// The client has marked the request as a retry. OpenAI's clients do so, and send no key.
    Retry,
}

impl BatchRequest {
    pub(crate) fn read(mut fields: Fields) -> ApiResult<Self> {
        let input_file_id = fields.require("input_file_id")?.string()?;
        let endpoint = fields.require("endpoint")?;
        let endpoint = match endpoint.value.as_str().and_then(route_of) {
            Some(route) => route,
            None => endpoint.one_of(&ROUTES)?,
        };
        fields.require("completion_window")?.one_of(&[COMPLETION_WINDOW])?;
        let metadata = fields.take("metadata").map(read_metadata).transpose()?;
        fields.finish()?;
        Ok(Self { input_file_id, endpoint, metadata })
    }
}

fn read_route<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Route, D::Error> {
    route_of(&String::deserialize(from)?)
        .ok_or_else(|| serde::de::Error::custom("the endpoint is unknown"))
}

impl Repetition {
    /// Reads the values of the headers `Idempotency-Key` and `X-Stainless-Retry-Count`.
    pub(crate) fn read(key: Option<&str>, retry_count: Option<&str>) -> ApiResult<Self> {
        match (key, retry_count.and_then(|count| count.parse::<u32>().ok())) {
            (Some(key), _) if (1..=IDEMPOTENCY_KEY_BYTES_MAX).contains(&key.len()) => {
                Ok(Self::Key(key.to_owned()))
            }
            (Some(_), _) => Err(ApiError::invalid(
                "Idempotency-Key",
                format!("must have 1 to {IDEMPOTENCY_KEY_BYTES_MAX} ASCII characters"),
            )),
            (None, Some(1..)) => Ok(Self::Retry),
            (None, _) => Ok(Self::None),
        }
    }
}

/// Returns the route that a URL names. Other providers put something else than `/v1` before it:
/// Azure's batch files have `/chat/completions`.
pub(crate) fn route_of(url: &str) -> Option<&'static str> {
    let path = url.split_once('?').map_or(url, |(path, _)| path);
    let path = format!("/{}", path.trim_end_matches('/'));
    ROUTES.into_iter().find(|route| path.ends_with(route.trim_start_matches("/v1")))
}

fn read_metadata(param: Param) -> ApiResult<Value> {
    let pairs = param.value.as_object().ok_or_else(|| param.mistyped("an object"))?;
    let fits = |(key, value): (&String, &Value)| {
        key.chars().count() <= METADATA_KEY_CHARS_MAX
            && value.as_str().is_some_and(|text| text.chars().count() <= METADATA_VALUE_CHARS_MAX)
    };
    if pairs.len() > METADATA_PAIRS_MAX || !pairs.iter().all(fits) {
        return Err(param.invalid(format!(
            "may have {METADATA_PAIRS_MAX} keys of up to {METADATA_KEY_CHARS_MAX} characters, \
             whose values are strings of up to {METADATA_VALUE_CHARS_MAX} characters"
        )));
    }
    Ok(param.value)
}
