//! The handlers of Anthropic's Messages API.

use crate::{
    error::{ApiError, ApiResult},
    generation::{frontend::PreparedGeneration, messages_api::MessageWriter},
    http::{
        caller::Caller,
        generate::{Running, prepare_body, prepare_read_chat},
        registry::DecoderHandle,
        transport::nonce,
    },
    request::{fields::Fields, messages_api},
};
use actix_web::{HttpResponse, web::Payload};
use matrixai_texts::records::ASSISTANT;
use serde_json::json;

pub(super) async fn create(caller: Caller, payload: Payload) -> ApiResult<HttpResponse> {
    let (slot, prepared) = prepare_body(&caller, payload, prepare).await?;
    let writer = |summary, _, nonce, _| MessageWriter::new(summary, nonce);
    Running::start(&caller, prepared, slot, nonce()?, writer).await?.respond().await
}

pub(super) async fn count_tokens(caller: Caller, payload: Payload) -> ApiResult<HttpResponse> {
    let (_, tokens) = prepare_body(&caller, payload, |caller, fields, seed| {
        let request = messages_api::read(fields, seed)?;
        caller.decoder(&request.options.model)?.frontend.count_tokens(&request)
    })
    .await?;
    Ok(HttpResponse::Ok().json(json!({ "input_tokens": tokens })))
}

fn prepare(
    caller: &Caller,
    fields: Fields,
    seed: u64,
) -> ApiResult<(DecoderHandle, PreparedGeneration)> {
    let request = messages_api::read(fields, seed)?;
    if request.turns.last().is_some_and(|turn| turn.role == ASSISTANT) {
        let problem = "must end with a user's message, because this server cannot continue a prefilled answer";
        return Err(ApiError::invalid("messages", problem));
    }
    prepare_read_chat(caller, request)
        .map_err(|error| error.renamed("response_format", "output_config.format"))
}
