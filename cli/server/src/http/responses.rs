//! The handlers of OpenAI's Responses API.

use crate::{
    error::{ApiError, ApiResult},
    generation::responses_api::{Keeper, ResponsesWriter},
    http::{
        caller::Caller,
        generate::{Running, prepare_body, prepare_read_chat},
        transport::{nonce, now, query},
    },
    request::responses_api::{self, ResponseContext},
};
use actix_web::{
    HttpRequest, HttpResponse,
    http::header::ContentType,
    web::{Path, Payload},
};
use serde_json::json;
use std::sync::Arc;

pub(super) async fn create(caller: Caller, payload: Payload) -> ApiResult<HttpResponse> {
    let tenant = Arc::clone(&caller.tenant);
    let (slot, (prepared, ResponseContext { echoed, declared, stored_turns })) =
        prepare_body(&caller, payload, move |caller, fields, seed| {
            let (request, context) =
                responses_api::read(fields, seed, &caller.tenant.responses.at(now()))?;
            Ok((
                prepare_read_chat(caller, request).map_err(|error| {
                    error.renamed("messages", "input").renamed("response_format", "text.format")
                })?,
                context,
            ))
        })
        .await?;
    let keeper = stored_turns.map(|mut turns| -> Keeper {
        Box::new(move |response, turn| {
            turns.push(turn);
            tenant.responses.at(now()).insert(response, turns);
        })
    });
    let writer = |summary, _, nonce, created| {
        ResponsesWriter::new(&summary, (nonce, created), echoed, declared, keeper)
    };
    Running::start(&caller, prepared, slot, nonce()?, writer).await?.respond().await
}

pub(super) async fn count_tokens(caller: Caller, payload: Payload) -> ApiResult<HttpResponse> {
    let (_, tokens) = prepare_body(&caller, payload, |caller, fields, seed| {
        let (request, _) = responses_api::read(fields, seed, &caller.tenant.responses.at(now()))?;
        let counted = caller.decoder(&request.options.model)?.frontend.count_tokens(&request);
        counted.map_err(|error| error.renamed("messages", "input"))
    })
    .await?;
    Ok(HttpResponse::Ok()
        .json(json!({ "object": "response.input_tokens", "input_tokens": tokens })))
}

/// Refuses a route of the API that would otherwise be taken for the id of a response.
pub(super) async fn compact() -> ApiResult<HttpResponse> {
    let message = "This server does not compact conversations. Ask the model for a summary with \
                   /v1/responses, and continue from that.";
    Err(ApiError::new(404, "unknown_url", message))
}

pub(super) async fn get(
    caller: Caller,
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
    Ok(HttpResponse::Ok()
        .content_type(ContentType::json())
        .body(caller.tenant.responses.at(now()).response(&id)?))
}

pub(super) async fn delete(caller: Caller, id: Path<String>) -> ApiResult<HttpResponse> {
    caller.tenant.responses.at(now()).delete(&id)?;
    Ok(HttpResponse::Ok().json(json!({ "id": *id, "object": "response", "deleted": true })))
}
