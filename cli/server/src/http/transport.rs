//! The steps that all handlers share: admitting a request, reading its body, leaving the event loop
//! for slow work, and sending errors.

use crate::{
    error::{ApiError, ApiResult},
    http::registry::Registry,
    limits::{BODY_BYTES_MAX, BODY_TIME_MAX},
};
use actix_web::{
    HttpResponse, ResponseError,
    http::{
        StatusCode,
        header::{self, HeaderMap},
    },
    web::{self, Payload},
};
use futures::StreamExt;
use serde_json::Value;
use tokio::{sync::OwnedSemaphorePermit, time::timeout};

/// The number of seconds after which a client should try again if the queue is full.
const RETRY_AFTER_SECONDS: u32 = 1;

impl ResponseError for ApiError {
    fn status_code(&self) -> StatusCode {
        StatusCode::from_u16(self.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
    }

    fn error_response(&self) -> HttpResponse {
        let mut response = HttpResponse::build(self.status_code());
        match self.status {
            401 => response.insert_header((header::WWW_AUTHENTICATE, "Bearer")),
            429 => response.insert_header((header::RETRY_AFTER, RETRY_AFTER_SECONDS)),
            _ => &mut response,
        };
        response.json(self.to_json())
    }
}

/// Refuses a request that announces a body above the limit, before any of the body is read.
pub(super) fn check_declared_length(headers: &HeaderMap) -> ApiResult<()> {
    let length = headers.get(header::CONTENT_LENGTH).and_then(|value| value.to_str().ok());
    check_length(length.and_then(|length| length.parse().ok()).unwrap_or(0))
}

fn check_length(bytes: usize) -> ApiResult<()> {
    if bytes > BODY_BYTES_MAX {
        let message = format!("The request body is larger than {BODY_BYTES_MAX} bytes.");
        return Err(ApiError::new(413, "request_too_large", message));
    }
    Ok(())
}

/// Takes a slot in the queue and reads the request's body. Only a request with a slot is read, so
/// the queue limits the memory of bodies too.
pub(super) async fn receive(
    registry: &Registry,
    mut payload: Payload,
) -> ApiResult<(OwnedSemaphorePermit, Vec<u8>)> {
    let slot = registry.admit()?;
    let read = async {
        let mut body = Vec::new();
        while let Some(chunk) = payload.next().await {
            let chunk = chunk.map_err(|error| {
                ApiError::new(400, "invalid_body", format!("The body cannot be read: {error}."))
            })?;
            check_length(body.len() + chunk.len())?;
            body.extend_from_slice(&chunk);
        }
        Ok((slot, body))
    };
    timeout(BODY_TIME_MAX, read).await.unwrap_or_else(|_| {
        let seconds = BODY_TIME_MAX.as_secs();
        let message = format!("The request body did not arrive within {seconds} seconds.");
        Err(ApiError::new(408, "request_timeout", message))
    })
}

/// Runs slow work on the pool of blocking threads, so that the event loop stays responsive.
pub(super) async fn offload<T: Send + 'static>(
    work: impl FnOnce() -> ApiResult<T> + Send + 'static,
) -> ApiResult<T> {
    web::block(work).await.map_err(|_| ApiError::internal("its thread panicked"))?
}

/// Builds and serialises a response that may be large, away from the event loop.
pub(super) async fn respond(
    build: impl FnOnce() -> ApiResult<Value> + Send + 'static,
) -> ApiResult<HttpResponse> {
    let body = offload(|| Ok(build()?.to_string())).await?;
    Ok(HttpResponse::Ok().content_type(header::ContentType::json()).body(body))
}
