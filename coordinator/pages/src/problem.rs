//! The error type of request handlers, with a message for the visitor.

use crate::host::AgentError;
use actix_web::http::StatusCode;
use tonic::{Code, Status};

/// An HTTP error status and its user-facing message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PageError {
    pub(crate) status: StatusCode,
    pub(crate) message: String,
}

/// The result type of page and action handlers.
pub(crate) type Result<T> = std::result::Result<T, PageError>;

impl PageError {
    /// Creates a 400 error, for input that the visitor can correct.
    pub(crate) fn bad_request(sentence: impl Into<String>) -> Self {
        Self { status: StatusCode::BAD_REQUEST, message: sentence.into() }
    }

    pub(crate) fn not_found(sentence: impl Into<String>) -> Self {
        Self { status: StatusCode::NOT_FOUND, message: sentence.into() }
    }

    /// Creates a 500 error, for a failure on the computer that serves the pages.
    pub(crate) fn internal(action: &str, error: impl std::fmt::Display) -> Self {
        Self {
            status: StatusCode::INTERNAL_SERVER_ERROR,
            message: format!("Could not {action}: {error}"),
        }
    }

    /// Returns the title of the error page.
    pub(crate) fn title(&self) -> &'static str {
        match self.status {
            StatusCode::NOT_FOUND => "Not found",
            StatusCode::UNAUTHORIZED => "Not signed in",
            StatusCode::FORBIDDEN => "Not allowed",
            StatusCode::SERVICE_UNAVAILABLE => "Not available",
            _ => "Request failed",
        }
    }
}

impl From<Status> for PageError {
    fn from(status: Status) -> Self {
        let http = match status.code() {
            Code::NotFound => StatusCode::NOT_FOUND,
            Code::InvalidArgument | Code::OutOfRange | Code::FailedPrecondition => {
                StatusCode::BAD_REQUEST
            }
            Code::PermissionDenied | Code::Unauthenticated => StatusCode::FORBIDDEN,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self { status: http, message: sentence(status.message()) }
    }
}

impl From<AgentError> for PageError {
    fn from(failure: AgentError) -> Self {
        match failure {
            AgentError::Refused(reason) => Self::bad_request(sentence(&reason)),
            AgentError::Unknown => Self {
                status: StatusCode::SERVICE_UNAVAILABLE,
                message: "The network did not respond, so it is unknown whether the request \
                          succeeded. If the page Jobs does not show it within five minutes, it \
                          failed. In that case, reload this page and try again."
                    .to_owned(),
            },
        }
    }
}

/// Formats a cluster message as a sentence, with a capital letter and a full stop.
pub(crate) fn sentence(message: &str) -> String {
    let mut letters = message.trim().chars();
    let mut sentence: String =
        letters.next().into_iter().flat_map(char::to_uppercase).chain(letters).collect();
    if !sentence.is_empty() && !sentence.ends_with(['.', '!', '?']) {
        sentence.push('.');
    }
    sentence
}
