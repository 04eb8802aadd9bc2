//! The table of routes, and the handlers of those that generate no text.

use crate::{
    error::{ApiError, ApiResult, excerpt},
    http::{
        access::AccessPolicy,
        batches,
        caller::Caller,
        embed, files, generate, messages,
        registry::ModelRegistry,
        responses,
        transport::{receive, respond},
    },
    request::fields::Fields,
    tenant::TenantDirectory,
};
use actix_web::{
    HttpRequest, HttpResponse, ResponseError,
    http::{
        Method,
        header::{ALLOW, CACHE_CONTROL, CONTENT_SECURITY_POLICY, ContentType, HeaderValue},
    },
    web::{self, Data, Path, Payload, ServiceConfig},
};
use serde_json::{Value, json};

/// The only route that needs no key, so that supervisors and load balancers can use it.
pub(super) const HEALTH: &str = "/health";
/// The route of a gateway's page, for which a browser sends the key as a password.
pub(super) const PAGE: &str = "/";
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
        // These two precede the route that would take their names for ids.
        ("/v1/responses/input_tokens", vec![(&post, web::to(responses::count_tokens))]),
        ("/v1/responses/compact", vec![(&post, web::to(responses::compact))]),
        (
            "/v1/responses/{id}",
            vec![(&get, web::to(responses::get)), (&delete, web::to(responses::delete))],
        ),
        (MESSAGES, vec![(&post, web::to(messages::create))]),
        ("/v1/messages/count_tokens", vec![(&post, web::to(messages::count_tokens))]),
        ("/v1/embeddings", vec![(&post, web::to(embed::embed))]),
        ("/v1/rerank", vec![(&post, web::to(embed::rank))]),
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

async fn health(
    models: Data<ModelRegistry>,
    policy: Data<AccessPolicy>,
) -> ApiResult<HttpResponse> {
    models.check_threads()?;
    let mut health = json!({ "status": "ok" });
    // The load of a gateway is not public.
    if let Some(tenant) = policy.only_tenant() {
        health["requests"] = json!(tenant.requests());
    }
    Ok(HttpResponse::Ok().json(health))
}

/// Adds the routes that only a gateway has.
pub(super) fn configure_gateway(config: &mut ServiceConfig) {
    config.route(PAGE, web::get().to(page)).route("/metrics", web::get().to(metrics));
}

async fn page(caller: Caller, tenants: Data<dyn TenantDirectory>) -> HttpResponse {
    HttpResponse::Ok()
        .content_type(ContentType::html())
        .insert_header((CACHE_CONTROL, "no-store"))
        .insert_header((
            CONTENT_SECURITY_POLICY,
            "default-src 'none'; style-src 'unsafe-inline'; frame-ancestors 'none'",
        ))
        .body(tenants.page(&caller.tenant))
}

async fn metrics(caller: Caller, tenants: Data<dyn TenantDirectory>) -> ApiResult<HttpResponse> {
    let forbidden =
        || ApiError::new(403, "permission_denied", "Only a key with --admin may read the metrics.");
    let text = tenants.metrics(&caller.tenant).ok_or_else(forbidden)?;
    Ok(HttpResponse::Ok().content_type("text/plain; version=0.0.4").body(text))
}

async fn list_models(caller: Caller) -> HttpResponse {
    HttpResponse::Ok().json(json!({ "object": "list", "data": caller.describe_all() }))
}

async fn get_model(caller: Caller, id: Path<String>) -> ApiResult<HttpResponse> {
    Ok(HttpResponse::Ok().json(caller.describe(&id)?))
}

async fn get_receipt(caller: Caller, id: Path<String>) -> ApiResult<HttpResponse> {
    Ok(HttpResponse::Ok().json(caller.registry.receipt(&id, caller.tenant.number)?))
}

async fn tokenize(caller: Caller, payload: Payload) -> ApiResult<HttpResponse> {
    let (slot, body) = receive(&caller.tenant, payload).await?;
    respond(move || {
        let (_slot, mut fields) = (slot, Fields::parse(&body)?);
        let frontend = &caller.decoder_or_first(fields.string("model")?.as_deref())?.frontend;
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

async fn detokenize(caller: Caller, payload: Payload) -> ApiResult<HttpResponse> {
    let (slot, body) = receive(&caller.tenant, payload).await?;
    respond(move || {
        let (_slot, mut fields) = (slot, Fields::parse(&body)?);
        let frontend = &caller.decoder_or_first(fields.string("model")?.as_deref())?.frontend;
        let ids = fields.require("tokens")?.token_ids()?;
        fields.finish()?;
        Ok(json!({ "prompt": frontend.decode("tokens", &ids)? }))
    })
    .await
}

async fn tokenizer_info(caller: Caller) -> ApiResult<HttpResponse> {
    let tokenizer = &caller.decoder_or_first(None)?.frontend.tokenizer;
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
         /v1/responses, /v1/messages, /v1/completions, /v1/embeddings, /v1/rerank, \
         /v1/files and /v1/batches.",
        excerpt(request.path())
    );
    ApiError::new(404, "unknown_url", message).error_response()
}
