//! The steps that all handlers share: admitting a request, reading its body, leaving the event loop
//! for slow work, and sending errors.

use crate::{
    error::{ApiError, ApiResult},
    http::registry::Registry,
    limits::{BODY_BYTES_MAX, BODY_TIME_MAX},
};
use actix_web::{
    HttpResponse, ResponseError,
    http::{StatusCode, header},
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

/// Takes a slot in the queue and reads the request's body.
///
/// Only a request with a slot keeps its body, so the queue limits the memory of bodies too. The
/// body of a refused request is still read to its end, because many clients report a broken
/// connection instead of the response if they cannot finish sending.
pub(super) async fn receive(
    registry: &Registry,
    mut payload: Payload,
) -> ApiResult<(OwnedSemaphorePermit, Vec<u8>)> {
    let (mut slot, mut body, mut length) = (registry.admit(), Vec::new(), 0);
    let read = async {
        while let Some(chunk) = payload.next().await {
            let chunk = chunk.map_err(|error| {
                ApiError::new(400, "invalid_body", format!("The body cannot be read: {error}."))
            })?;
            length += chunk.len();
            if length > BODY_BYTES_MAX {
                let message = format!("The request body is larger than {BODY_BYTES_MAX} bytes.");
                (slot, body) = (Err(ApiError::new(413, "request_too_large", message)), Vec::new());
            } else if slot.is_ok() {
                body.extend_from_slice(&chunk);
            }
        }
        Ok(())
    };
    let read = timeout(BODY_TIME_MAX, read).await.unwrap_or_else(|_| {
        let seconds = BODY_TIME_MAX.as_secs();
        let message = format!("The request body did not arrive within {seconds} seconds.");
        Err(ApiError::new(408, "request_timeout", message))
    });
    let slot = slot?;
    read.map(|()| (slot, body))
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
