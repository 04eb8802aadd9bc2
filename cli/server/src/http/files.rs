//! The handlers of `/v1/files`. They leave the event loop, because the store may be writing to a disk.

use crate::{
    error::ApiResult,
    http::{
        caller::Caller,
        transport::{UPLOAD, header_text, nonce, now, offload, query, read_body, respond},
    },
    request::{list::ListQuery, upload},
};
use actix_web::{
    HttpRequest, HttpResponse,
    http::header::{self, ContentType},
    web::{Path, Payload},
};

pub(super) async fn upload(
    caller: Caller,
    request: HttpRequest,
    payload: Payload,
) -> ApiResult<HttpResponse> {
    let boundary = upload::boundary(header_text(request.headers(), "content-type"))?;
    let (slot, mut body) = (caller.tenant.admit()?, caller.tenant.batches.buffer());
    read_body(payload, UPLOAD, |chunk| body.push(chunk)).await?;
    let file = caller.prepare(move |caller| {
        let _slot = slot;
        let file = body.reduce(|body| upload::read(body, &boundary))?;
        caller.tenant.batches.add_file(file, &nonce()?, now())
    });
    Ok(HttpResponse::Ok().json(file.await?))
}

pub(super) async fn list(caller: Caller, request: HttpRequest) -> ApiResult<HttpResponse> {
    let query = ListQuery::for_files(query(&request)?)?;
    respond(move || Ok(caller.tenant.batches.list_files(&query))).await
}

pub(super) async fn get(caller: Caller, id: Path<String>) -> ApiResult<HttpResponse> {
    respond(move || caller.tenant.batches.describe_file(&id)).await
}

pub(super) async fn content(caller: Caller, id: Path<String>) -> ApiResult<HttpResponse> {
    let content = offload(move || caller.tenant.batches.file_content(&id)).await?;
    // A browser must never treat an uploaded file as a page of this server's origin.
    Ok(HttpResponse::Ok()
        .content_type(ContentType::octet_stream())
        .insert_header((header::X_CONTENT_TYPE_OPTIONS, "nosniff"))
        .body(content))
}

pub(super) async fn delete(caller: Caller, id: Path<String>) -> ApiResult<HttpResponse> {
    respond(move || caller.tenant.batches.delete_file(&id)).await
}
