//! The errors of requests, in the shape of the OpenAI API, and the errors of starting a server.

use serde_json::{Value, json};
use std::{fmt::Display, io};

/// The maximum length of a quotation from a request or a library in an error, in characters.
const EXCERPT_CHARS_MAX: usize = 300;

/// The reason why a server cannot start.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    #[error("an API key is required to listen on an address other than loopback")]
    KeyRequired,
    #[error("the API key must consist of visible ASCII characters, and must not be empty")]
    InvalidKey,
    #[error("every website may use a server that allows all origins, so it needs an API key")]
    KeyRequiredForOrigins,
    #[error("two models have the name {0}")]
    DuplicateModel(String),
    #[error("cannot start the server: {0}")]
    Io(#[from] io::Error),
}

/// A refused or failed request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ApiError {
    /// The HTTP status code.
    pub(crate) status: u16,
    pub(crate) code: &'static str,
    pub(crate) message: String,
    /// The path of the parameter at fault, such as `messages[0].role`.
    pub(crate) param: Option<String>,
    /// The number of seconds after which the same request may succeed, if the cause is temporary.
    pub(crate) retry_after_s: Option<u32>,
    /// The number of tokens of a prompt that is too long, and the most that it may have.
    pub(crate) prompt_size: Option<(usize, usize)>,
}

pub(crate) type ApiResult<T> = Result<T, ApiError>;

impl ApiError {
    /// Creates an error with an HTTP status and a code, which names no parameter.
    pub fn new(status: u16, code: &'static str, message: impl Into<String>) -> Self {
        let message = message.into();
        Self { status, code, message, param: None, retry_after_s: None, prompt_size: None }
    }

    /// Marks the error as temporary. The client is told when to retry, and a gateway's batches wait.
    #[must_use]
    pub fn retry_after(self, seconds: u32) -> Self {
        Self { retry_after_s: Some(seconds.max(1)), ..self }
    }

    /// Reports that something could not be saved. The cause is for the operator, because it names a path.
    pub(crate) fn not_saved(_: io::Error) -> Self {
        Self::new(
            507,
            "storage_failed",
            "The server cannot write to its disk. Its log has the reason.",
        )
    }

    /// Creates a refusal with status 400 that names a parameter.
    pub(crate) fn of_param(code: &'static str, param: &str, message: impl Into<String>) -> Self {
        Self { param: Some(param.to_owned()), ..Self::new(400, code, message) }
    }

    /// Refuses a parameter's value. `problem` continues a sentence whose subject is the parameter.
    pub(crate) fn invalid(param: &str, problem: impl Display) -> Self {
        Self::of_param("invalid_value", param, format!("`{param}` {problem}."))
    }

    pub(crate) fn context_exceeded(param: &str, context: usize, excess: impl Display) -> Self {
        let message = format!("This model's maximum context length is {context} tokens, {excess}.");
        Self::of_param("context_length_exceeded", param, message)
    }

    pub(crate) fn with_prompt_size(self, tokens: usize, tokens_max: usize) -> Self {
        Self { prompt_size: Some((tokens, tokens_max)), ..self }
    }

    /// Replaces the name of a parameter with the one that it has in another API.
    pub(crate) fn renamed(self, from: &str, to: &str) -> Self {
        let message = self.message.replace(&format!("`{from}`"), &format!("`{to}`"));
        Self {
            message,
            param: self.param.map(|param| if param == from { to.to_owned() } else { param }),
            ..self
        }
    }

    pub(crate) fn internal(cause: impl Display) -> Self {
        Self::new(500, "server_error", format!("The request failed: {}.", excerpt(cause)))
    }

    pub(crate) fn model_stopped() -> Self {
        Self::new(503, "model_unavailable", "A model's thread has ended. Restart the server.")
    }

    pub(crate) fn stream_not_read() -> Self {
        let message = "The request was cancelled because the client did not read the stream.";
        Self::new(408, "stream_not_read", message)
    }

    /// Returns the body of the error response.
    pub(crate) fn to_json(&self) -> Value {
        let kind = match self.status {
            429 => "rate_limit_error",
            500.. => "server_error",
            _ => "invalid_request_error",
        };
        let Self { message, param, code, .. } = self;
        json!({ "error": { "message": message, "type": kind, "param": param, "code": code } })
    }

    /// Returns the same in the shape of Anthropic's API, with this server's code as a further field.
    pub(crate) fn to_anthropic_json(&self) -> Value {
        let kind = match self.status {
            401 => "authentication_error",
            403 => "permission_error",
            404 => "not_found_error",
            413 => "request_too_large",
            429 => "rate_limit_error",
            500.. => "api_error",
            _ => "invalid_request_error",
        };
        let Self { message, param, code, .. } = self;
        // Claude Code recognises a full context by these words, and reads the two numbers.
        let message = match self.prompt_size {
            Some((tokens, tokens_max)) => {
                format!("prompt is too long: {tokens} tokens > {tokens_max} maximum. {message}")
            }
            None => message.clone(),
        };
        let mut error = json!({ "type": kind, "message": message, "param": param, "code": code });
        if param.as_deref() == Some("thread") {
            // With this detail, Anthropic's tool runner sends the whole conversation instead.
            error["details"] = json!({ "error_code": "thread_unsupported_request" });
        }
        json!({ "type": "error", "error": error })
    }
}

/// Shortens a text of unknown length for use in an error.
pub(crate) fn excerpt(text: impl Display) -> String {
    let text = text.to_string();
    match text.char_indices().nth(EXCERPT_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}
