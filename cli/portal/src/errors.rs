//! The errors of the HTTP API.

use crate::{api::ErrorBody, refusal, shared::Shared};
use actix_web::http::StatusCode;
use matrixai_client::{Error, ErrorKind, Result};
use serde::de::DeserializeOwned;

/// Returns the status and the body of an error. The details of the portal's own failures go only to its log.
pub(crate) fn public_error(shared: &Shared, error: &Error) -> (StatusCode, ErrorBody) {
    let hidden = |status, name: &str, message: &str| {
        (shared.log)(&format!("A request has failed: {error}."));
        (status, ErrorBody { error: name.into(), message: message.into() })
    };
    let status = match (error.kind(), error.name()) {
        (ErrorKind::Local | ErrorKind::Usage, _) => {
            return hidden(
                StatusCode::INTERNAL_SERVER_ERROR,
                "internal",
                "The portal has failed. Its log tells the operator why.",
            );
        }
        (ErrorKind::Unreachable | ErrorKind::Unknown, _) => {
            return hidden(
                StatusCode::SERVICE_UNAVAILABLE,
                "cluster_unavailable",
                "The portal cannot reach the cluster. Try again later.",
            );
        }
        // The cluster has refused the portal's own key, which the caller would mistake for theirs.
        (ErrorKind::Refused, "key_revoked" | "key_expired" | "key_retired" | "network_closed") => {
            return hidden(
                StatusCode::SERVICE_UNAVAILABLE,
                "cluster_unavailable",
                "The cluster does not accept the portal's own key. Tell the operator.",
            );
        }
        (ErrorKind::Refused, "bad_request" | "bad_return_url" | "bad_target") => {
            StatusCode::BAD_REQUEST
        }
        (ErrorKind::Refused, "not_found" | "sign_on_disabled" | "notifications_disabled") => {
            StatusCode::NOT_FOUND
        }
        (ErrorKind::Refused, "busy") => StatusCode::TOO_MANY_REQUESTS,
        (ErrorKind::Refused, "provider_unavailable") => StatusCode::BAD_GATEWAY,
        (ErrorKind::Refused, _) => StatusCode::FORBIDDEN,
    };
    (status, ErrorBody { error: error.name().into(), message: error.message().into() })
}

pub(crate) fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T> {
    serde_json::from_slice(body)
        .map_err(|error| refusal("bad_request", format!("The request is invalid: {error}.")))
}
