//! The lines of OpenAI's batch files: requests in, responses and errors out.

use crate::{
    error::{ApiError, ApiResult, excerpt},
    limits::BODY_BYTES_MAX,
    request::batch::{CHAT_URL, COMPLETION_URL, EMBEDDING_URL, RERANK_URL, ROUTES, route_of},
};
use matrixai_texts::{FrontendVersion, surrogates};
use serde::{Deserialize, de::IgnoredAny};
use serde_json::{Value, json, value::RawValue};
use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
};

/// The maximum number of requests in a batch, and the maximum size of its file in bytes.
pub const BATCH_REQUESTS_MAX: usize = 50_000;
pub const BATCH_BYTES_MAX: usize = 200 << 20;
const CUSTOM_ID_BYTES_MAX: usize = 512;

/// One line of a batch's input.
#[derive(Debug, Clone)]
pub struct BatchLine {
    /// The line's number in the file, from 1.
    pub number: usize,
    pub custom_id: Option<String>,
    /// The request's route and body, or the reason why the line is not a request.
    pub request: ApiResult<(String, String)>,
}

#[derive(Deserialize)]
struct LineFields<'a> {
    custom_id: Option<Value>,
    method: Option<Value>,
    url: Option<Value>,
    #[serde(borrow)]
    body: Option<&'a RawValue>,
}

/// Reads the lines of a batch file that are not blank. A line that is not a request fails alone.
///
/// # Errors
/// Fails with a message for the user if the file has no lines, or too many.
pub fn read_lines(text: &str) -> Result<Vec<BatchLine>, String> {
    read_lines_at(text, FrontendVersion::CURRENT)
}

/// Reads the lines of a batch file as a version of the front end does.
///
/// # Errors
/// Fails like [`read_lines`].
pub fn read_lines_at(text: &str, version: FrontendVersion) -> Result<Vec<BatchLine>, String> {
    let is_tolerant = version >= FrontendVersion::V2;
    // Version 3 has added the last route, and earlier versions must keep their errors.
    let routes = &ROUTES[..ROUTES.len() - usize::from(version < FrontendVersion::V3)];
    let filled = || (1..).zip(text.lines()).filter(|(_, line)| !line.trim().is_empty());
    let count = filled().count();
    if !(1..=BATCH_REQUESTS_MAX).contains(&count) {
        return Err(format!("it has {count} requests, and must have 1 to {BATCH_REQUESTS_MAX}"));
    }
    let mut seen = BTreeSet::new();
    let read = |(number, line): (usize, &str)| {
        // Parsed JSON takes many times the memory of its text, so a line has the limit of a body.
        if line.len() > BODY_BYTES_MAX {
            let message = format!("The line is larger than {BODY_BYTES_MAX} bytes.");
            let request = Err(ApiError::new(413, "request_too_large", message));
            return BatchLine { number, custom_id: None, request };
        }
        let line = if is_tolerant { surrogates::replace_lone(line) } else { Cow::Borrowed(line) };
        let (custom_id, request) = match serde_json::from_str::<LineFields<'_>>(&line) {
            Ok(fields) if is_tolerant => {
                let (custom_id, request) = read_fields(fields.normalised(routes), &mut seen);
                (custom_id, request.and_then(|request| check_route(request, routes)))
            }
            Ok(fields) => read_fields(fields, &mut seen),
            Err(error) => {
                let message = format!("The line is not a JSON object: {}.", excerpt(error));
                (None, Err(ApiError::new(400, "invalid_json_line", message)))
            }
        };
        BatchLine { number, custom_id, request }
    };
    Ok(filled().map(read).collect())
}

impl LineFields<'_> {
    /// Converts the forms of other providers into OpenAI's. Mistral's lines, for example, have no
    /// `url`, so the route follows from the body.
    fn normalised(self, routes: &[&str]) -> Self {
        let implied = || {
            let body: BTreeMap<String, IgnoredAny> = serde_json::from_str(self.body?.get()).ok()?;
            [("messages", CHAT_URL), ("prompt", COMPLETION_URL), ("input", EMBEDDING_URL)]
                .into_iter()
                .chain([("documents", RERANK_URL)])
                .find_map(|(field, route)| body.contains_key(field).then_some(route))
        };
        let route = self.url.as_ref().map_or_else(implied, |url| url.as_str().and_then(route_of));
        let route = route.filter(|route| routes.contains(route));
        let is_post =
            |method: &Value| method.as_str().is_some_and(|of| of.eq_ignore_ascii_case("POST"));
        let as_text =
            |id: Value| if id.is_i64() || id.is_u64() { id.to_string().into() } else { id };
        Self {
            custom_id: self.custom_id.map(as_text),
            method: self.method.filter(|method| !is_post(method)),
            url: route.map(Value::from).or(self.url),
            body: self.body,
        }
    }
}

fn check_route((url, body): (String, String), routes: &[&str]) -> ApiResult<(String, String)> {
    if routes.contains(&url.as_str()) {
        return Ok((url, body));
    }
    let (url, routes) = (excerpt(url), routes.join(", "));
    let message = format!("`url` is {url}, but a batch supports only these routes: {routes}.");
    Err(ApiError::of_param("invalid_url", "url", message))
}

fn read_fields(
    LineFields { custom_id, method, url, body }: LineFields<'_>,
    seen: &mut BTreeSet<String>,
) -> (Option<String>, ApiResult<(String, String)>) {
    let custom_id = custom_id.as_ref().and_then(Value::as_str);
    let Some(id) = custom_id.filter(|id| (1..=CUSTOM_ID_BYTES_MAX).contains(&id.len())) else {
        let problem = format!("must be a string of 1 to {CUSTOM_ID_BYTES_MAX} bytes");
        return (None, Err(ApiError::invalid("custom_id", problem)));
    };
    let request = match (url.as_ref().and_then(Value::as_str), body) {
        _ if !seen.insert(id.to_owned()) => {
            let message = "An earlier line has the same `custom_id`.";
            Err(ApiError::of_param("duplicate_custom_id", "custom_id", message))
        }
        _ if method.is_some_and(|method| method != "POST") => {
            Err(ApiError::invalid("method", "must be POST"))
        }
        (None, _) => Err(ApiError::invalid("url", "must be a route such as /v1/chat/completions")),
        (_, None) => Err(ApiError::invalid("body", "must be the request's JSON object")),
        (Some(url), Some(body)) => Ok((url.to_owned(), body.get().to_owned())),
    };
    (Some(id.to_owned()), request)
}

impl BatchLine {
    /// Returns the line of the output file, or of the error file, without its line ending. `nonce`
    /// is unique to the request.
    #[must_use]
    pub fn result(&self, nonce: &str, response: ApiResult<Value>) -> String {
        let mut line = json!({ "id": format!("batch_req_{nonce}"), "custom_id": self.custom_id });
        (line["response"], line["error"]) = match response {
            Ok(body) => {
                (json!({ "status_code": 200, "request_id": nonce, "body": body }), Value::Null)
            }
            Err(ApiError { code, message, param, .. }) => (
                Value::Null,
                json!({ "code": code, "message": message, "param": param, "line": self.number }),
            ),
        };
        line.sort_all_objects();
        line.to_string()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_bad_line_fails_alone_and_keeps_its_number() {
        let good = r#"{"custom_id": "a", "method": "POST", "url": "/v1/completions", "body": {"z": 1, "a": 2}}"#;
        let text =
            format!("{good}\r\n\n[1\n{good}\n{{\"custom_id\": \"b\", \"url\": \"/u\"}}\n{{}}");
        let lines = read_lines(&text).unwrap();
        assert_eq!(
            lines[0].request,
            Ok((COMPLETION_URL.to_owned(), r#"{"z": 1, "a": 2}"#.to_owned()))
        );
        let errors =
            lines[1..].iter().map(|line| (line.number, line.request.clone().unwrap_err().code));
        let expected = [
            (3, "invalid_json_line"),
            (4, "duplicate_custom_id"),
            (5, "invalid_value"),
            (6, "invalid_value"),
        ];
        assert_eq!(errors.collect::<Vec<_>>(), expected);
        let long = read_lines(&format!("{good}{}", " ".repeat(BODY_BYTES_MAX))).unwrap();
        assert_eq!(long[0].request.clone().unwrap_err().code, "request_too_large");
        assert!(read_lines(" \n").is_err() && read_lines(&"{}\n".repeat(50_001)).is_err());
    }

    #[test]
    fn the_lines_of_other_providers_are_read() {
        let read = |line: Value| read_lines(&line.to_string()).unwrap().remove(0);
        for (url, route) in [
            ("/chat/completions", CHAT_URL),
            ("chat/completions/", CHAT_URL),
            ("https://example.org/openai/deployments/m/chat/completions?api-version=1", CHAT_URL),
            ("/completions", COMPLETION_URL),
            ("/embeddings", EMBEDDING_URL),
        ] {
            let line = read(json!({ "custom_id": "a", "method": "post", "url": url, "body": {} }));
            assert_eq!(line.request.unwrap().0, route, "{url}");
        }
        let line = read(json!({ "custom_id": 7, "body": { "input": "a" } }));
        assert_eq!(
            (line.custom_id.unwrap(), line.request.unwrap().0),
            ("7".into(), EMBEDDING_URL.into())
        );
        let line =
            read(json!({ "custom_id": "a", "url": "/v1/responses", "body": { "input": "a" } }));
        assert!(line.request.unwrap_err().message.contains("supports only these routes"));
        let cut = read_lines(r#"{"custom_id": "a\ud83d", "body": {"prompt": ""}}"#).unwrap();
        assert_eq!(cut[0].custom_id.as_deref(), Some("a\u{fffd}"));
    }
}
