//! The table of routes, and the handlers of those that generate no text.

use crate::{
    embedding::{self, EmbeddingJob},
    error::{ApiError, ApiResult, excerpt},
    http::{
        generate,
        registry::{Computer, Registry},
        transport::{offload, receive, respond},
    },
    remote,
    request::{embedding::EmbeddingRequest, fields::Fields},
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
use tokio::sync::oneshot;

/// The only route that needs no key, so that supervisors and load balancers can use it.
pub(super) const HEALTH: &str = "/health";

pub(super) fn configure(config: &mut ServiceConfig) {
    for (path, method, route) in [
        (HEALTH, Method::GET, web::to(health)),
        ("/v1/models", Method::GET, web::to(list_models)),
        ("/v1/models/{id:.+}", Method::GET, web::to(get_model)),
        ("/v1/chat/completions", Method::POST, web::to(generate::chat)),
        ("/v1/completions", Method::POST, web::to(generate::complete)),
        ("/v1/embeddings", Method::POST, web::to(embed)),
        ("/v1/receipts/{id}", Method::GET, web::to(get_receipt)),
        ("/tokenize", Method::POST, web::to(tokenize)),
        ("/detokenize", Method::POST, web::to(detokenize)),
        ("/tokenizer_info", Method::GET, web::to(tokenizer_info)),
    ] {
        let resource = web::resource(path).route(route.method(method.clone()));
        config.service(resource.default_service(web::to(move || wrong_method(method.clone()))));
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

async fn embed(registry: Data<Registry>, payload: Payload) -> ApiResult<HttpResponse> {
    let (slot, body) = receive(&registry, payload).await?;
    let prepare = move || {
        let request = EmbeddingRequest::read(Fields::parse(&body)?)?;
        let model = registry.encoder(&request.model)?;
        Ok((model.frontend.prepare(&request)?, request, model.computer.clone(), slot))
    };
    let (texts, request, computer, slot) = offload(prepare).await?;
    let (tokens, mut id) = (texts.iter().map(Vec::len).sum(), None);
    let vectors = match computer {
        Computer::Local(jobs) => {
            let (reply, vectors) = oneshot::channel();
            jobs.send(EmbeddingJob { texts, reply, slot })
                .map_err(|_| ApiError::model_stopped())?;
            vectors.await.map_err(|_| ApiError::model_stopped())??
        }
        Computer::Remote(model) => {
            let nonce = id.insert(hex::encode(generate::random::<12>()?));
            remote::embed(&*model, nonce, texts).await?
        }
    };
    respond(move || {
        let mut response = embedding::response(&request, tokens, &vectors);
        if let Some(nonce) = id {
            response["id"] = json!(format!("embd-{nonce}"));
        }
        Ok(response)
    })
    .await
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

async fn wrong_method(allowed: Method) -> HttpResponse {
    let message = format!("This route accepts only the method {allowed}.");
    let mut response = ApiError::new(405, "method_not_allowed", message).error_response();
    if let Ok(value) = HeaderValue::from_str(allowed.as_str()) {
        response.headers_mut().insert(ALLOW, value);
    }
    response
}

async fn unknown_route(request: HttpRequest) -> HttpResponse {
    let message = format!(
        "This server has no route {}. It offers /v1/models, /v1/chat/completions, /v1/completions \
         and /v1/embeddings.",
        excerpt(request.path())
    );
    ApiError::new(404, "unknown_url", message).error_response()
}
