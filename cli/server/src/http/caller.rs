//! The sender of a request, and the models as that sender sees them.

use crate::{
    error::{ApiError, ApiResult, excerpt},
    http::registry::{Backend, DecoderHandle, EncoderHandle, ModelRegistry, NamedModel},
    metering::{Charge, TokenDemand},
    request::batch::{EMBEDDING_URL, RERANK_URL},
    tenant::Tenant,
};
use actix_web::{FromRequest, HttpMessage as _, HttpRequest, dev::Payload, web};
use serde_json::{Value, json};
use std::{
    future::{Ready, ready},
    sync::Arc,
};

#[derive(Clone)]
pub(super) struct Caller {
    pub(super) registry: Arc<ModelRegistry>,
    pub(super) tenant: Arc<Tenant>,
    /// Whether the request is a line of a batch.
    pub(super) is_batch: bool,
}

/// The access check has attached the caller to the request.
impl FromRequest for Caller {
    type Error = ApiError;
    type Future = Ready<ApiResult<Self>>;

    fn from_request(request: &HttpRequest, _: &mut Payload) -> Self::Future {
        ready(
            request
                .extensions()
                .get::<Self>()
                .cloned()
                .ok_or_else(|| ApiError::internal("it has no caller")),
        )
    }
}

impl Caller {
    /// Runs the slow preparation of a request away from the event loop, without taking all threads from
    /// the other tenants.
    pub(super) async fn prepare<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> ApiResult<T> + Send + 'static,
    ) -> ApiResult<T> {
        let (turn, caller) =
            (Arc::clone(&self.tenant.preparing).acquire_owned().await, self.clone());
        let run = move || {
            let _turn = turn;
            work(&caller)
        };
        web::block(run).await.map_err(|_| ApiError::internal("its thread panicked"))?
    }

    /// Checks a request against the tenant's limits, given the token limit of each of its answers.
    pub(super) fn charge(
        &self,
        model: &str,
        prompt_tokens: usize,
        answers: impl Iterator<Item = u32> + Clone,
    ) -> ApiResult<Charge> {
        let answers = answers.map(u64::from);
        let demand = TokenDemand {
            model,
            prompt_tokens: prompt_tokens as u64,
            longest_answer: answers.clone().max().unwrap_or(0),
            answer_tokens_max: answers.sum(),
            is_batch: self.is_batch,
        };
        Charge::new(self.tenant.meter.as_deref(), &demand)
    }

    /// Returns the `model` objects of the OpenAI API.
    pub(super) fn describe_all(&self) -> Vec<Value> {
        self.models().iter().map(|model| self.description(model)).collect()
    }

    pub(super) fn describe(&self, name: &str) -> ApiResult<Value> {
        Ok(self.description(&*self.find(name)?))
    }

    fn description(&self, model: &NamedModel) -> Value {
        let context = match &model.backend {
            Backend::Decoder(decoder) => Some(decoder.frontend.context),
            Backend::Encoder(encoder) => Some(encoder.frontend.context),
            Backend::Unavailable(_) => None,
        };
        json!({
            "id": model.name,
            "object": "model",
            "created": self.registry.started,
            "owned_by": "matrixai",
            "max_model_len": context,
        })
    }

    pub(super) fn decoder(&self, name: &str) -> ApiResult<DecoderHandle> {
        match &self.find(name)?.backend {
            Backend::Decoder(decoder) => Ok(decoder.clone()),
            Backend::Encoder(encoder) => Err(only_serves(name, encoder)),
            Backend::Unavailable(error) => Err(error.clone()),
        }
    }

    /// Returns the encoder with this name, if it serves the route `url`.
    pub(super) fn encoder(&self, name: &str, url: &str) -> ApiResult<EncoderHandle> {
        match &self.find(name)?.backend {
            Backend::Encoder(encoder) if encoder.frontend.url() == url => Ok(encoder.clone()),
            Backend::Encoder(_) | Backend::Decoder(_) if url == RERANK_URL => Err(wrong_kind(
                name,
                "is not a reranker. This route needs a cross-encoder, such as \
                 cross-encoder/ms-marco-MiniLM-L6-v2",
            )),
            Backend::Encoder(encoder) => Err(only_serves(name, encoder)),
            Backend::Decoder(_) => Err(wrong_kind(name, "generates text and has no embeddings")),
            Backend::Unavailable(error) => Err(error.clone()),
        }
    }

    /// Returns the decoder with this name, or else the first model that is a decoder.
    pub(super) fn decoder_or_first(&self, name: Option<&str>) -> ApiResult<DecoderHandle> {
        let none = |_| {
            ApiError::new(404, "model_not_found", "This server has no model that generates text.")
        };
        match name {
            Some(name) => self.decoder(name),
            None => self.decoder(&self.default_model("").map_err(none)?),
        }
    }

    /// Returns the name of the first model that can answer requests to a route. A model that is not loaded
    /// counts too, so that a restart does not change the choice.
    pub(super) fn default_model(&self, url: &str) -> ApiResult<String> {
        let suits = |model: &Arc<NamedModel>| match &model.backend {
            Backend::Decoder(_) => ![EMBEDDING_URL, RERANK_URL].contains(&url),
            Backend::Encoder(encoder) => url == encoder.frontend.url(),
            Backend::Unavailable(_) => true,
        };
        self.models().into_iter().find(suits).map(|model| model.name.clone()).ok_or_else(|| {
            let message = format!("No model of this server can answer requests to {url}.");
            ApiError::of_param("unsupported_model", "endpoint", message)
        })
    }

    fn models(&self) -> Vec<Arc<NamedModel>> {
        let mut models = self.registry.models();
        models.retain(|model| self.tenant.permits(&model.name));
        models
    }

    fn find(&self, name: &str) -> ApiResult<Arc<NamedModel>> {
        let models = self.models();
        let may_return = self.is_batch && self.registry.may_return(name);
        models.iter().find(|model| model.name == name).cloned().ok_or_else(|| {
            let names: Vec<&str> = models.iter().map(|model| model.name.as_str()).collect();
            let (name, names) = (
                excerpt(name),
                if names.is_empty() { "none".to_owned() } else { names.join(", ") },
            );
            let message = format!("The model `{name}` does not exist. This server has: {names}.");
            let error =
                ApiError { status: 404, ..ApiError::of_param("model_not_found", "model", message) };
            if may_return { error.retry_after(1) } else { error }
        })
    }
}

fn only_serves(name: &str, encoder: &EncoderHandle) -> ApiError {
    match encoder.frontend.url() {
        RERANK_URL => wrong_kind(name, "is a reranker, and answers only requests to /v1/rerank"),
        _ => wrong_kind(name, "computes only embeddings"),
    }
}

fn wrong_kind(name: &str, ability: &str) -> ApiError {
    ApiError::of_param("unsupported_model", "model", format!("The model `{name}` {ability}."))
}
