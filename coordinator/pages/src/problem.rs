//! Why a request gets no page, in words for the visitor.

use crate::host::VerbFailure;
use actix_web::http::StatusCode;
use tonic::{Code, Status};

/// A status of HTTP and its sentence.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Problem {
    pub(crate) status: StatusCode,
    pub(crate) sentence: String,
}

/// What pages and deeds come to.
pub(crate) type Result<T> = std::result::Result<T, Problem>;

impl Problem {
    /// What the visitor can put right.
    pub(crate) fn wrong(sentence: impl Into<String>) -> Self {
        Self { status: StatusCode::BAD_REQUEST, sentence: sentence.into() }
    }

    pub(crate) fn absent(sentence: impl Into<String>) -> Self {
        Self { status: StatusCode::NOT_FOUND, sentence: sentence.into() }
    }

    /// What failed on the machine that serves the pages.
    pub(crate) fn local(doing: &str, error: impl std::fmt::Display) -> Self {
        Self { status: StatusCode::INTERNAL_SERVER_ERROR, sentence: format!("Could not {doing}: {error}") }
    }

    /// The page's title.
    pub(crate) fn title(&self) -> &'static str {
        match self.status {
            StatusCode::NOT_FOUND => "Not found",
            StatusCode::FORBIDDEN => "Not allowed",
            StatusCode::SERVICE_UNAVAILABLE => "Not available",
            _ => "That did not work",
        }
    }
}

impl From<Status> for Problem {
    fn from(status: Status) -> Self {
        let http = match status.code() {
            Code::NotFound => StatusCode::NOT_FOUND,
            Code::InvalidArgument | Code::OutOfRange | Code::FailedPrecondition => StatusCode::BAD_REQUEST,
            Code::PermissionDenied | Code::Unauthenticated => StatusCode::FORBIDDEN,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self { status: http, sentence: sentence(status.message()) }
    }
}

impl From<VerbFailure> for Problem {
    fn from(failure: VerbFailure) -> Self {
        match failure {
            VerbFailure::Refused(why) => Self::wrong(sentence(&why)),
            VerbFailure::Unknown => Self {
                status: StatusCode::SERVICE_UNAVAILABLE,
                sentence: "No answer came, so it is not known whether this was done. If Jobs does not show it within five minutes, it was not: \
                           load this page again then."
                    .to_owned(),
            },
        }
    }
}

/// A message of the cluster with a capital letter and a full stop.
pub(crate) fn sentence(message: &str) -> String {
    let mut letters = message.trim().chars();
    let mut sentence: String = letters.next().into_iter().flat_map(char::to_uppercase).chain(letters).collect();
    if !sentence.is_empty() && !sentence.ends_with(['.', '!', '?']) {
        sentence.push('.');
    }
    sentence
}
