//! The handlers of OpenAI's Responses API.

use crate::{
    error::{ApiError, ApiResult},
    generation::responses_api::{Keeper, ResponsesWriter},
    http::{
        generate::{Running, prepare_body, prepare_read_chat},
        registry::Registry,
        transport::{nonce, now, query},
    },
    request::responses_api::{self, ResponseContext},
    response_store::ResponseStore,
};
use actix_web::{
    HttpRequest, HttpResponse,
    http::header::ContentType,
    web::{Data, Path, Payload},
};
use serde_json::json;

pub(super) async fn create(
    registry: Data<Registry>,
    store: Data<ResponseStore>,
    payload: Payload,
) -> ApiResult<HttpResponse> {
    let earlier = store.clone();
    let (slot, (prepared, ResponseContext { echoed, stored_turns })) =
        prepare_body(registry, payload, move |registry, fields, seed| {
            let (request, context) = responses_api::read(fields, seed, &earlier.at(now()))?;
            Ok((
                prepare_read_chat(registry, request).map_err(|error| {
                    error.renamed("messages", "input").renamed("response_format", "text.format")
                })?,
                context,
            ))
        })
        .await?;
    let keeper = stored_turns.map(|mut turns| -> Keeper {
        Box::new(move |response, turn| {
            turns.push(turn);
            store.at(now()).insert(response, turns);
        })
    });
    let writer = |summary, _, nonce, created| {
        ResponsesWriter::new(&summary, (nonce, created), echoed, keeper)
    };
    Running::start(prepared, slot, nonce()?, writer).await?.respond().await
}

pub(super) async fn get(
    store: Data<ResponseStore>,
    id: Path<String>,
    request: HttpRequest,
) -> ApiResult<HttpResponse> {
    if query(&request)?.get("stream").is_some_and(|value| value == "true") {
        return Err(ApiError::of_param(
            "unsupported_value",
            "stream",
            "A stored response cannot be streamed.",
        ));
    }
    Ok(HttpResponse::Ok().content_type(ContentType::json()).body(store.at(now()).response(&id)?))
}

pub(super) async fn delete(
    store: Data<ResponseStore>,
    id: Path<String>,
) -> ApiResult<HttpResponse> {
    store.at(now()).delete(&id)?;
    Ok(HttpResponse::Ok().json(json!({ "id": *id, "object": "response", "deleted": true })))
}
