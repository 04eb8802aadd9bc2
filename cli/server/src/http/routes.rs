//! The table of routes, and the handlers of those that generate no text.

use crate::{
    error::{ApiError, ApiResult, excerpt},
    http::{
        batches, embed, files, generate, messages,
        registry::Registry,
        responses,
        transport::{receive, respond},
    },
    request::fields::Fields,
};
use actix_web::{
    HttpRequest, HttpResponse, ResponseError,
    http::{
        Method,
        header::{ALLOW, HeaderValue},
    },
    web::{self, Data, Path, Payload, ServiceConfig},
};
use serde_json::{Value, json};

/// The only route that needs no key, so that supervisors and load balancers can use it.
pub(super) const HEALTH: &str = "/health";
/// The only route whose body may exceed the usual limit.
pub(super) const FILES: &str = "/v1/files";
/// The routes that begin like this have the errors of Anthropic's API.
pub(super) const MESSAGES: &str = "/v1/messages";

pub(super) fn configure(config: &mut ServiceConfig) {
    let [get, post, delete] = [Method::GET, Method::POST, Method::DELETE];
    for (path, routes) in [
        (HEALTH, vec![(&get, web::to(health))]),
        ("/v1/models", vec![(&get, web::to(list_models))]),
        ("/v1/models/{id:.+}", vec![(&get, web::to(get_model))]),
        ("/v1/chat/completions", vec![(&post, web::to(generate::chat))]),
        ("/v1/completions", vec![(&post, web::to(generate::complete))]),
        ("/v1/responses", vec![(&post, web::to(responses::create))]),
        (
            "/v1/responses/{id}",
            vec![(&get, web::to(responses::get)), (&delete, web::to(responses::delete))],
        ),
        (MESSAGES, vec![(&post, web::to(messages::create))]),
        ("/v1/messages/count_tokens", vec![(&post, web::to(messages::count_tokens))]),
        ("/v1/embeddings", vec![(&post, web::to(embed::embed))]),
        (FILES, vec![(&get, web::to(files::list)), (&post, web::to(files::upload))]),
        ("/v1/files/{id}", vec![(&get, web::to(files::get)), (&delete, web::to(files::delete))]),
        ("/v1/files/{id}/content", vec![(&get, web::to(files::content))]),
        ("/v1/batches", vec![(&get, web::to(batches::list)), (&post, web::to(batches::create))]),
        ("/v1/batches/{id}", vec![(&get, web::to(batches::get))]),
        ("/v1/batches/{id}/cancel", vec![(&post, web::to(batches::cancel))]),
        ("/v1/receipts/{id}", vec![(&get, web::to(get_receipt))]),
        ("/tokenize", vec![(&post, web::to(tokenize))]),
        ("/detokenize", vec![(&post, web::to(detokenize))]),
        ("/tokenizer_info", vec![(&get, web::to(tokenizer_info))]),
    ] {
        let allowed: Vec<&str> = routes.iter().map(|(method, _)| method.as_str()).collect();
        let allowed = allowed.join(", ");
        let mut resource = web::resource(path);
        for (method, route) in routes {
            resource = resource.route(route.method(method.clone()));
        }
        config.service(resource.default_service(web::to(move || wrong_method(allowed.clone()))));
    }
    config.default_service(web::to(unknown_route));
}

async fn health(registry: Data<Registry>) -> ApiResult<HttpResponse> {
    Ok(HttpResponse::Ok().json(registry.health()?))
}

async fn list_models(registry: Data<Registry>) -> HttpResponse {
    HttpResponse::Ok().json(json!({ "object": "list", "data": registry.describe_all() }))
}

async fn get_model(registry: Data<Registry>, id: Path<String>) -> ApiResult<HttpResponse> {
    Ok(HttpResponse::Ok().json(registry.describe(&id)?))
}

async fn get_receipt(registry: Data<Registry>, id: Path<String>) -> ApiResult<HttpResponse> {
    Ok(HttpResponse::Ok().json(registry.receipt(&id)?))
}

async fn tokenize(registry: Data<Registry>, payload: Payload) -> ApiResult<HttpResponse> {
    let (slot, body) = receive(&registry, payload).await?;
    respond(move || {
        let (_slot, mut fields) = (slot, Fields::parse(&body)?);
        let frontend = &registry.decoder_or_first(fields.string("model")?.as_deref())?.frontend;
        let text = fields.require("prompt")?.string()?;
        let adds_prefix = fields.boolean("add_special_tokens")?.unwrap_or(true);
        fields.finish()?;
        let mut ids = frontend.tokenizer.encode_verbatim(&text).map_err(ApiError::internal)?;
        if adds_prefix {
            ids.splice(..0, frontend.tokenizer.missing_prefix(&ids));
        }
        Ok(json!({ "count": ids.len(), "max_model_len": frontend.context, "tokens": ids }))
    })
    .await
}

async fn detokenize(registry: Data<Registry>, payload: Payload) -> ApiResult<HttpResponse> {
    let (slot, body) = receive(&registry, payload).await?;
    respond(move || {
        let (_slot, mut fields) = (slot, Fields::parse(&body)?);
        let frontend = &registry.decoder_or_first(fields.string("model")?.as_deref())?.frontend;
        let ids = fields.require("tokens")?.token_ids()?;
        fields.finish()?;
        Ok(json!({ "prompt": frontend.decode("tokens", &ids)? }))
    })
    .await
}

async fn tokenizer_info(registry: Data<Registry>) -> ApiResult<HttpResponse> {
    let tokenizer = &registry.decoder_or_first(None)?.frontend.tokenizer;
    let roles = ["bos_token", "eos_token", "pad_token", "unk_token"];
    let info = Value::from_iter(roles.map(|role| (role, tokenizer.named_token(role))));
    Ok(HttpResponse::Ok().json(info))
}

async fn wrong_method(allowed: String) -> HttpResponse {
    let methods = allowed.replace(", ", " or ");
    let message = format!("This route accepts only the method {methods}.");
    let mut response = ApiError::new(405, "method_not_allowed", message).error_response();
    if let Ok(value) = HeaderValue::from_str(&allowed) {
        response.headers_mut().insert(ALLOW, value);
    }
    response
}

async fn unknown_route(request: HttpRequest) -> HttpResponse {
    let message = format!(
        "This server has no route {}. It offers /v1/models, /v1/chat/completions, \
         /v1/responses, /v1/messages, /v1/completions, /v1/embeddings, /v1/files and /v1/batches.",
        excerpt(request.path())
    );
    ApiError::new(404, "unknown_url", message).error_response()
}
