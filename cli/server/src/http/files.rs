//! The handlers of `/v1/files`.

use crate::{
    batch_store::BatchStore,
    error::ApiResult,
    http::{
        registry::Registry,
        transport::{UPLOAD, header_text, nonce, now, offload, query, read_body, respond},
    },
    request::{list::ListQuery, upload},
};
use actix_web::{
    HttpRequest, HttpResponse,
    http::header::{self, ContentType},
    web::{Data, Path, Payload},
};

pub(super) async fn upload(
    registry: Data<Registry>,
    store: Data<BatchStore>,
    request: HttpRequest,
    payload: Payload,
) -> ApiResult<HttpResponse> {
    let boundary = upload::boundary(header_text(request.headers(), "content-type"))?;
    let (slot, mut body) = (registry.admit()?, store.buffer());
    read_body(payload, UPLOAD, |chunk| body.push(chunk)).await?;
    let file = offload(move || {
        let _slot = slot;
        body.reduce(|body| upload::read(body, &boundary))
    });
    Ok(HttpResponse::Ok().json(store.add_file(file.await?, &nonce()?, now())?))
}

pub(super) async fn list(store: Data<BatchStore>, request: HttpRequest) -> ApiResult<HttpResponse> {
    let query = ListQuery::for_files(query(&request)?)?;
    respond(move || Ok(store.list_files(&query))).await
}

pub(super) async fn get(store: Data<BatchStore>, id: Path<String>) -> ApiResult<HttpResponse> {
    Ok(HttpResponse::Ok().json(store.describe_file(&id)?))
}

pub(super) async fn content(store: Data<BatchStore>, id: Path<String>) -> ApiResult<HttpResponse> {
    // A browser must never treat an uploaded file as a page of this server's origin.
    Ok(HttpResponse::Ok()
        .content_type(ContentType::octet_stream())
        .insert_header((header::X_CONTENT_TYPE_OPTIONS, "nosniff"))
        .body(store.file_content(&id)?))
}

pub(super) async fn delete(store: Data<BatchStore>, id: Path<String>) -> ApiResult<HttpResponse> {
    Ok(HttpResponse::Ok().json(store.delete_file(&id)?))
}
