//! The handlers of `/v1/batches`. They leave the event loop, because the store may be writing to a disk.

use crate::{
    error::{ApiError, ApiResult},
    http::{
        batch_runner,
        caller::Caller,
        transport::{header_text, nonce, now, query, receive, respond},
    },
    request::{
        batch::{BatchRequest, Repetition},
        fields::Fields,
        list::ListQuery,
    },
};
use actix_web::{
    HttpRequest, HttpResponse,
    web::{Path, Payload},
};

pub(super) async fn create(
    caller: Caller,
    request: HttpRequest,
    payload: Payload,
) -> ApiResult<HttpResponse> {
    let header = |name| header_text(request.headers(), name);
    let repetition =
        Repetition::read(header("idempotency-key"), header("x-stainless-retry-count"))?;
    let (slot, body) = receive(&caller.tenant, payload).await?;
    // The work is a task of its own, so that a client that disconnects cannot leave a batch that exists
    // but never runs.
    let created = actix_web::rt::spawn(async move {
        let created = caller.prepare(move |caller| {
            let (_slot, request) = (slot, BatchRequest::read(Fields::parse(&body)?)?);
            caller.default_model(request.endpoint)?;
            caller.tenant.batches.create_batch((request, repetition), &nonce()?, now())
        });
        let (batch, job) = created.await?;
        job.into_iter().for_each(|job| batch_runner::start(&caller, job));
        Ok::<_, ApiError>(batch)
    });
    Ok(HttpResponse::Ok().json(created.await.map_err(ApiError::internal)??))
}

pub(super) async fn list(caller: Caller, request: HttpRequest) -> ApiResult<HttpResponse> {
    let query = ListQuery::for_batches(query(&request)?)?;
    respond(move || Ok(caller.tenant.batches.list_batches(&query))).await
}

pub(super) async fn get(caller: Caller, id: Path<String>) -> ApiResult<HttpResponse> {
    respond(move || caller.tenant.batches.describe_batch(&id)).await
}

pub(super) async fn cancel(caller: Caller, id: Path<String>) -> ApiResult<HttpResponse> {
    respond(move || caller.tenant.batches.cancel_batch(&id, now())).await
}
