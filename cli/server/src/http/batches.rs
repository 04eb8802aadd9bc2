//! The handlers of `/v1/batches`.

use crate::{
    batch_store::BatchStore,
    error::ApiResult,
    http::{
        batch_runner::BatchRunner,
        registry::Registry,
        transport::{header_text, nonce, now, offload, query, receive},
    },
    request::{
        batch::{BatchRequest, Repetition},
        fields::Fields,
        list::ListQuery,
    },
};
use actix_web::{
    HttpRequest, HttpResponse,
    web::{Data, Path, Payload},
};

pub(super) async fn create(
    registry: Data<Registry>,
    store: Data<BatchStore>,
    runner: Data<BatchRunner>,
    request: HttpRequest,
    payload: Payload,
) -> ApiResult<HttpResponse> {
    let header = |name| header_text(request.headers(), name);
    let repetition =
        Repetition::read(header("idempotency-key"), header("x-stainless-retry-count"))?;
    let (slot, body) = receive(&registry, payload).await?;
    let request = offload(move || {
        let _slot = slot;
        BatchRequest::read(Fields::parse(&body)?)
    });
    let request = request.await?;
    registry.default_model(request.endpoint)?;
    // Nothing is awaited from here on, so a client that disconnects cannot leave a batch that
    // exists but never runs.
    let (batch, job) = store.create_batch((request, repetition), &nonce()?, now())?;
    if let Some(job) = job {
        actix_web::rt::spawn(async move { runner.run(job).await });
    }
    Ok(HttpResponse::Ok().json(batch))
}

pub(super) async fn list(store: Data<BatchStore>, request: HttpRequest) -> ApiResult<HttpResponse> {
    Ok(HttpResponse::Ok().json(store.list_batches(&ListQuery::for_batches(query(&request)?)?)))
}

pub(super) async fn get(store: Data<BatchStore>, id: Path<String>) -> ApiResult<HttpResponse> {
    Ok(HttpResponse::Ok().json(store.describe_batch(&id)?))
}

pub(super) async fn cancel(store: Data<BatchStore>, id: Path<String>) -> ApiResult<HttpResponse> {
    Ok(HttpResponse::Ok().json(store.cancel_batch(&id, now())?))
}
