//! JSON-RPC over HTTP, with limits on the size and the duration of a reply.

use crate::error::{ChainError, Result, malformed};
use alloy_sol_types::{Revert, SolError as _};
use serde_json::{Value, json};
use std::{
    fmt, thread,
    time::{Duration, Instant},
};
use ureq::{Agent, http::Uri};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// The largest reply is a block with its transactions, which is read once to verify a deployment.
const REPLY_BYTES_MAX: u64 = 16 << 20;
const URL_BYTES_MAX: usize = 2048;
/// The maximum number of characters of a node's message that an error quotes.
const QUOTED_CHARS_MAX: usize = 300;
/// Shorter parts of a URL, such as `v2` or `eth`, are not keys, and hiding them would garble messages.
const SECRET_BYTES_MIN: usize = 8;
/// The code with which nodes report that a call has reverted.
const REVERT_CODE: i64 = 3;
/// The HTTP status of a rate limit, which some providers also use as an error code of JSON-RPC.
const TOO_MANY_REQUESTS: u16 = 429;
/// Providers use the same error codes for a rate limit and for a limit on logs, so only these phrases
/// tell the two apart.
const RATE_LIMIT_PHRASES: [&str; 4] =
    ["rate limit", "rate exceeded", "request limit", "too many requests"];
/// The pauses before a rate-limited request is repeated. Together they outlast a limit per second.
const RETRY_PAUSES_MS: [u64; 3] = [200, 400, 800];

/// Carries one request of JSON-RPC to a node, and returns its result.
pub trait Transport: fmt::Debug + Send + Sync {
    /// # Errors
    /// Fails if the node cannot be reached or answers with an error.
    fn request(&self, method: &str, params: Value) -> Result<Value>;
}

pub(crate) struct HttpTransport {
    agent: Agent,
    url: Uri,
    /// The host and the port, which errors may name.
    endpoint: String,
    /// The parts of the URL that may be credentials, longest first.
    secrets: Vec<String>,
    timeout: Duration,
}

impl HttpTransport {
    pub(crate) fn new(url: &str) -> Result<Self> {
        Self::with_timeout(url, REQUEST_TIMEOUT)
    }

    pub(crate) fn with_timeout(text: &str, timeout: Duration) -> Result<Self> {
        let is_http = |url: &Uri| {
            matches!(url.scheme_str(), Some("http" | "https"))
                && url.host().is_some_and(|host| !host.is_empty())
        };
        let url = text.parse().ok().filter(|url| is_http(url) && text.len() <= URL_BYTES_MAX);
        let url: Uri = url.ok_or_else(|| {
            ChainError::InvalidUrl(format!(
                "it must start with http:// or https://, name a host, and have at most \
                 {URL_BYTES_MAX} bytes"
            ))
        })?;
        let agent = matrixai_http::user_agent(&url)
            .map_err(|error| ChainError::InvalidUrl(error.to_string()))?;
        let (host, port) = matrixai_http::endpoint(&url);
        let endpoint = format!("{host}:{port}");
        Ok(Self { agent, endpoint, secrets: secrets_of(&url), url, timeout })
    }

    /// Repeats a request while the node limits its rate, and returns the last status and reply. A caller
    /// that needs many requests in a row would otherwise fail at the same point in every attempt. A
    /// repetition is harmless, because a chain includes a signed transaction at most once.
    fn exchange_with_retries(&self, body: &str) -> Result<(u16, Value), ureq::Error> {
        let started = Instant::now();
        let remaining = || self.timeout.saturating_sub(started.elapsed());
        let mut pauses = RETRY_PAUSES_MS.into_iter().map(Duration::from_millis);
        loop {
            let (status, bytes) = self.exchange(body, remaining())?;
            let reply: Value = serde_json::from_slice(&bytes).unwrap_or_default();
            if status != TOO_MANY_REQUESTS && !is_rate_limit(&reply["error"]) {
                return Ok((status, reply));
            }
            match pauses.next() {
                Some(pause) if pause < remaining() => thread::sleep(pause),
                _ => return Ok((TOO_MANY_REQUESTS, reply)),
            }
        }
    }

    fn exchange(&self, body: &str, timeout: Duration) -> Result<(u16, Vec<u8>), ureq::Error> {
        let request = self.agent.post(&self.url).header("content-type", "application/json");
        let mut response = request.config().timeout_global(Some(timeout)).build().send(body)?;
        let bytes = response.body_mut().with_config().limit(REPLY_BYTES_MAX).read_to_vec()?;
        Ok((response.status().as_u16(), bytes))
    }

    /// Makes a foreign text safe for logs and replies. Nodes quote an invalid key in their errors.
    fn quote(&self, text: &str) -> String {
        let hide = |text: String, secret: &String| text.replace(secret, "***");
        let text = self.secrets.iter().fold(text.to_owned(), hide);
        let printable = |letter: char| if letter.is_control() { ' ' } else { letter };
        text.chars().take(QUOTED_CHARS_MAX).map(printable).collect()
    }

    fn refusal(&self, error: &Value) -> ChainError {
        let code = error["code"].as_i64().unwrap_or_default();
        let message = error["message"].as_str().or(error.as_str()).unwrap_or_default();
        if code != REVERT_CODE && !message.to_ascii_lowercase().contains("revert") {
            return ChainError::Refused { code, message: self.quote(message) };
        }
        let data =
            error["data"].as_str().and_then(|data| hex::decode(data.strip_prefix("0x")?).ok());
        let reason = data.and_then(|data| Revert::abi_decode(&data).ok());
        ChainError::Reverted(self.quote(reason.as_ref().map_or(message, |it| it.reason.as_str())))
    }
}

impl Transport for HttpTransport {
    fn request(&self, method: &str, params: Value) -> Result<Value> {
        let body = json!({"jsonrpc": "2.0", "id": 1, "method": method, "params": params});
        let unreachable = |reason: &str| {
            ChainError::Unreachable(format!("{}: {}", self.endpoint, self.quote(reason)))
        };
        let exchanged = self.exchange_with_retries(&body.to_string());
        let (status, mut reply) = exchanged.map_err(|error| match error {
            ureq::Error::BodyExceedsLimit(_) => ChainError::TooLarge,
            ureq::Error::Timeout(_) => unreachable("it did not answer before the timeout"),
            error => unreachable(&error.to_string()),
        })?;
        match status {
            413 => Err(ChainError::TooLarge),
            // Callers take a refusal for a verdict on the request, which a rate limit is not.
            TOO_MANY_REQUESTS => Err(unreachable(
                "it limits the rate of requests, so poll it less often or raise its quota",
            )),
            // Some providers announce a limit on logs with the status 400 and an error of JSON-RPC.
            200 | 400 if !reply["error"].is_null() => Err(self.refusal(&reply["error"])),
            200 => reply.get_mut("result").map(Value::take).ok_or_else(|| malformed("JSON-RPC")),
            _ => Err(unreachable(&format!("it answered with the HTTP status {status}"))),
        }
    }
}

impl fmt::Debug for HttpTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HttpTransport").field("endpoint", &self.endpoint).finish_non_exhaustive()
    }
}

fn is_rate_limit(error: &Value) -> bool {
    let message = error["message"].as_str().or(error.as_str()).unwrap_or_default();
    let message = message.to_ascii_lowercase();
    // A token's reason for a revert may contain any phrase.
    let has_reverted = error["code"].as_i64() == Some(REVERT_CODE) || message.contains("revert");
    error["code"].as_u64() == Some(u64::from(TOO_MANY_REQUESTS))
        || (!has_reverted && RATE_LIMIT_PHRASES.iter().any(|phrase| message.contains(phrase)))
}

fn secrets_of(url: &Uri) -> Vec<String> {
    let credentials = url.authority().and_then(|authority| authority.as_str().rsplit_once('@'));
    let credentials = credentials.into_iter().flat_map(|(credentials, _)| credentials.split(':'));
    let rest = url.path_and_query().map_or("", |rest| rest.as_str());
    let rest = rest.split(['/', '?', '&', '=']).filter(|part| part.len() >= SECRET_BYTES_MIN);
    let mut secrets: Vec<String> =
        credentials.filter(|part| !part.is_empty()).chain(rest).map(str::to_owned).collect();
    secrets.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
    secrets
}
