//! The steps that all handlers share: admitting a request, reading its body, leaving the event loop
//! for slow work, sending errors, and getting the time and random ids.

use crate::{
    batch_lines::BATCH_BYTES_MAX,
    error::{ApiError, ApiResult, excerpt},
    limits::{BODY_BYTES_MAX, BODY_TIME_MAX, FORM_BYTES_MAX, UPLOAD_TIME_MAX},
    tenant::Tenant,
};
use actix_web::{
    HttpRequest, HttpResponse, ResponseError,
    http::{
        StatusCode,
        header::{self, HeaderMap},
    },
    web::{self, Payload},
};
use futures::StreamExt;
use ring::rand::{SecureRandom, SystemRandom};
use serde_json::Value;
use std::{collections::BTreeMap, time::Duration};
use tokio::{sync::OwnedSemaphorePermit, time::timeout};

/// The number of seconds after which a client should try again if the queue is full.
const RETRY_AFTER_SECONDS: u32 = 1;
/// The longest wait that OpenAI's and Anthropic's clients honour. Beyond it, they would retry at once.
const RETRY_AFTER_SECONDS_MAX: u32 = 60;

/// The limits on the body of an ordinary request, and on that of a file's upload.
pub(super) const JSON: BodyLimit = BodyLimit { bytes: BODY_BYTES_MAX, time: BODY_TIME_MAX };
pub(super) const UPLOAD: BodyLimit =
    BodyLimit { bytes: BATCH_BYTES_MAX + FORM_BYTES_MAX, time: UPLOAD_TIME_MAX };

#[derive(Clone, Copy)]
pub(super) struct BodyLimit {
    bytes: usize,
    time: Duration,
}

impl ResponseError for ApiError {
    fn status_code(&self) -> StatusCode {
        StatusCode::from_u16(self.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
    }

    fn error_response(&self) -> HttpResponse {
        let mut response = HttpResponse::build(self.status_code());
        match self.status {
            401 => response.insert_header((header::WWW_AUTHENTICATE, "Bearer")),
            // OpenAI's clients would otherwise retry a conflict, although its cause is permanent.
            409 => response.insert_header(("x-should-retry", "false")),
            _ => &mut response,
        };
        if let Some(seconds) =
            self.retry_after_s.or((self.status == 429).then_some(RETRY_AFTER_SECONDS))
        {
            response.insert_header((header::RETRY_AFTER, seconds));
            if seconds > RETRY_AFTER_SECONDS_MAX {
                response.insert_header(("x-should-retry", "false"));
            }
        }
        response.json(self.to_json())
    }
}

impl BodyLimit {
    /// Refuses a request that announces a body above the limit, before any of the body is read.
    pub(super) fn check_declared_length(self, headers: &HeaderMap) -> ApiResult<()> {
        let length = header_text(headers, "content-length");
        self.check_length(length.and_then(|length| length.parse().ok()).unwrap_or(0))
    }

    fn check_length(self, bytes: usize) -> ApiResult<()> {
        if bytes > self.bytes {
            let message = format!("The request body is larger than {} bytes.", self.bytes);
            return Err(ApiError::new(413, "request_too_large", message));
        }
        Ok(())
    }
}

/// Takes a slot in the queue and reads the request's body. Only a request with a slot is read, so
/// the queue limits the memory of bodies too.
pub(super) async fn receive(
    tenant: &Tenant,
    payload: Payload,
) -> ApiResult<(OwnedSemaphorePermit, Vec<u8>)> {
    let (slot, mut body) = (tenant.admit()?, Vec::new());
    let append = |chunk: &[u8]| {
        body.extend_from_slice(chunk);
        Ok(())
    };
    read_body(payload, JSON, append).await?;
    Ok((slot, body))
}

/// Passes the chunks of a request's body to `append`.
pub(super) async fn read_body(
    mut payload: Payload,
    limit: BodyLimit,
    mut append: impl FnMut(&[u8]) -> ApiResult<()>,
) -> ApiResult<()> {
    let read = async {
        let mut length = 0;
        while let Some(chunk) = payload.next().await {
            let chunk = chunk.map_err(|error| {
                ApiError::new(400, "invalid_body", format!("The body cannot be read: {error}."))
            })?;
            length += chunk.len();
            limit.check_length(length)?;
            append(&chunk)?;
        }
        Ok(())
    };
    timeout(limit.time, read).await.unwrap_or_else(|_| {
        let seconds = limit.time.as_secs();
        let message = format!("The request body did not arrive within {seconds} seconds.");
        Err(ApiError::new(408, "request_timeout", message))
    })
}

/// Returns the value of a header, which is empty if it is not ASCII text.
pub(super) fn header_text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name).map(|value| value.to_str().unwrap_or_default())
}

/// Returns the parameters in a request's query string.
pub(super) fn query(request: &HttpRequest) -> ApiResult<BTreeMap<String, String>> {
    web::Query::from_query(request.query_string()).map(web::Query::into_inner).map_err(|error| {
        let message = format!("The query string cannot be read: {}.", excerpt(error));
        ApiError::new(400, "invalid_value", message)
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

/// Returns the time in seconds since 1970.
pub(super) fn now() -> i64 {
    chrono::Utc::now().timestamp()
}

/// Returns a unique text, from which ids are made.
pub(super) fn nonce() -> ApiResult<String> {
    random::<12>().map(hex::encode)
}

pub(super) fn random<const N: usize>() -> ApiResult<[u8; N]> {
    let mut bytes = [0; N];
    let filled = SystemRandom::new().fill(&mut bytes);
    filled.map(|()| bytes).map_err(|_| ApiError::internal("the system gave no random numbers"))
}
