//! The models of a running server by name, their threads, and the queue that they share.

use crate::{
    embedding::{self, EmbeddingJob, EncoderFrontend},
    error::{ApiError, ApiResult, ServerError, excerpt},
    generation::{
        driver::{Driver, GenerationJob},
        frontend::Frontend,
    },
    http::fingerprint::PendingFingerprint,
    offline::FrontendKind,
    remote::RemoteModel,
    request::batch::EMBEDDING_URL,
    settings::{ServedAdapter, ServedModel},
};
use matrixai_inference::AdapterId;
use serde_json::{Value, json};
use std::{
    sync::{Arc, mpsc},
    thread::{self, JoinHandle},
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

pub(super) struct Registry {
    models: Vec<(String, Backend)>,
    /// The models that run on other machines.
    remote: Vec<Arc<dyn RemoteModel>>,
    /// The threads of the models. Each ends after the registry has been dropped.
    threads: Vec<JoinHandle<()>>,
    /// The free slots of the queue. Every job holds a slot, which bounds the channels of jobs.
    slots: Arc<Semaphore>,
    queue_max: usize,
    /// The time at which the server started, in seconds since 1970.
    started: i64,
}

enum Backend {
    Decoder(DecoderHandle),
    Encoder(EncoderHandle),
}

#[derive(Clone)]
pub(super) struct DecoderHandle {
    pub(super) frontend: Arc<Frontend>,
    pub(super) adapter: Option<AdapterId>,
    pub(super) computer: Computer<GenerationJob>,
    pub(super) fingerprint: PendingFingerprint,
}

pub(super) struct EncoderHandle {
    pub(super) frontend: Arc<EncoderFrontend>,
    pub(super) computer: Computer<EmbeddingJob>,
}

/// The place where a model's requests are computed.
pub(super) enum Computer<Job> {
    /// The model's thread, which takes its jobs from this channel.
    Local(mpsc::Sender<Job>),
    Remote(Arc<dyn RemoteModel>),
}

impl<Job> Clone for Computer<Job> {
    fn clone(&self) -> Self {
        match self {
            Self::Local(jobs) => Self::Local(jobs.clone()),
            Self::Remote(model) => Self::Remote(Arc::clone(model)),
        }
    }
}

impl Registry {
    pub(super) fn start(models: Vec<ServedModel>, queue_max: usize) -> Result<Self, ServerError> {
        let queue_max = queue_max.min(Semaphore::MAX_PERMITS);
        let mut registry = Self {
            models: Vec::new(),
            remote: Vec::new(),
            threads: Vec::new(),
            slots: Arc::new(Semaphore::new(queue_max)),
            queue_max,
            started: chrono::Utc::now().timestamp(),
        };
        models.into_iter().try_for_each(|model| registry.start_model(model))?;
        Ok(registry)
    }

    fn start_model(&mut self, model: ServedModel) -> Result<(), ServerError> {
        let thread = thread::Builder::new().name("model".to_owned());
        match model {
            ServedModel::Decoder {
                name,
                engine,
                tokenizer,
                default_adapter,
                adapters,
                fingerprint,
            } => {
                let vocabulary = engine.model().decoder().vocabulary;
                let frontend = Frontend::new(tokenizer, vocabulary, engine.limits().context);
                let driver = Driver::new(engine, frontend.tokenizer.clone());
                let (jobs, receiver) = mpsc::channel();
                self.threads.push(thread.spawn(move || driver.run(&receiver))?);
                let main = DecoderHandle {
                    frontend: Arc::new(frontend),
                    adapter: default_adapter,
                    computer: Computer::Local(jobs),
                    fingerprint: PendingFingerprint::start(fingerprint)?,
                };
                self.insert(name, Backend::Decoder(main.clone()))?;
                for ServedAdapter { name, id, hash } in adapters {
                    let fingerprint = main.fingerprint.with_adapter(hash);
                    let handle = DecoderHandle { adapter: id, fingerprint, ..main.clone() };
                    self.insert(name, Backend::Decoder(handle))?;
                }
                Ok(())
            }
            // The OpenAI API has no fingerprint in the response for embeddings.
            ServedModel::Encoder { name, encoder, thread_pool, tokenizer, fingerprint: _ } => {
                let frontend = Arc::new(EncoderFrontend::new(tokenizer, encoder.config()));
                let (jobs, receiver) = mpsc::channel();
                let run = move || embedding::run(encoder, thread_pool, &receiver);
                self.threads.push(thread.spawn(run)?);
                let handle = EncoderHandle { frontend, computer: Computer::Local(jobs) };
                self.insert(name, Backend::Encoder(handle))
            }
            ServedModel::Remote { name, frontend, model, fingerprint } => {
                self.remote.push(Arc::clone(&model));
                let backend = match frontend.0 {
                    FrontendKind::Decoder(frontend) => Backend::Decoder(DecoderHandle {
                        frontend,
                        adapter: None,
                        computer: Computer::Remote(model),
                        fingerprint: PendingFingerprint::start(Box::new(move || Ok(fingerprint)))?,
                    }),
                    FrontendKind::Encoder(frontend) => Backend::Encoder(EncoderHandle {
                        frontend,
                        computer: Computer::Remote(model),
                    }),
                };
                self.insert(name, backend)
            }
        }
    }

    fn insert(&mut self, name: String, backend: Backend) -> Result<(), ServerError> {
        if self.find(&name).is_ok() {
            return Err(ServerError::DuplicateModel(name));
        }
        self.models.push((name, backend));
        Ok(())
    }

    /// Takes a slot in the queue, or refuses at once if there is none.
    pub(super) fn admit(&self) -> ApiResult<OwnedSemaphorePermit> {
        self.slots.clone().try_acquire_owned().map_err(|_| {
            let limit = self.queue_max;
            let message = format!("The queue is full, with {limit} requests. Try again later.");
            ApiError::new(429, "queue_full", message)
        })
    }

    pub(super) fn health(&self) -> ApiResult<Value> {
        if self.threads.iter().any(JoinHandle::is_finished) {
            return Err(ApiError::model_stopped());
        }
        Ok(json!({ "status": "ok", "requests": self.queue_max - self.slots.available_permits() }))
    }

    /// Returns the receipts of the response with this id.
    pub(super) fn receipt(&self, id: &str) -> ApiResult<Value> {
        let nonce = id.rsplit(['-', '_']).next().unwrap_or(id);
        self.remote.iter().find_map(|model| model.receipt(nonce)).ok_or_else(|| {
            let message = "No recent response from rented machines has this id.";
            ApiError::new(404, "receipt_not_found", message)
        })
    }

    /// Returns the `model` objects of the OpenAI API.
    pub(super) fn describe_all(&self) -> Vec<Value> {
        self.models.iter().filter_map(|(name, _)| self.describe(name).ok()).collect()
    }

    pub(super) fn describe(&self, name: &str) -> ApiResult<Value> {
        let context = match self.find(name)? {
            Backend::Decoder(decoder) => decoder.frontend.context,
            Backend::Encoder(encoder) => encoder.frontend.context,
        };
        Ok(json!({
            "id": name,
            "object": "model",
            "created": self.started,
            "owned_by": "matrixai",
            "max_model_len": context,
        }))
    }

    pub(super) fn decoder(&self, name: &str) -> ApiResult<&DecoderHandle> {
        match self.find(name)? {
            Backend::Decoder(decoder) => Ok(decoder),
            Backend::Encoder(_) => Err(wrong_kind(name, "computes only embeddings")),
        }
    }

    /// Returns the decoder with this name, or else the first model that is a decoder.
    pub(super) fn decoder_or_first(&self, name: Option<&str>) -> ApiResult<&DecoderHandle> {
        let first = || self.models.iter().find_map(|(name, _)| self.decoder(name).ok());
        match name {
            Some(name) => self.decoder(name),
            None => first().ok_or_else(|| {
                ApiError::new(
                    404,
                    "model_not_found",
                    "This server has no model that generates text.",
                )
            }),
        }
    }

    /// Returns the name of the first model that can answer requests to a route.
    pub(super) fn default_model(&self, url: &str) -> ApiResult<&str> {
        let suits =
            |backend: &Backend| matches!(backend, Backend::Encoder(_)) == (url == EMBEDDING_URL);
        let first = self.models.iter().find(|(_, backend)| suits(backend));
        first.map(|(name, _)| name.as_str()).ok_or_else(|| {
            let message = format!("No model of this server can answer requests to {url}.");
            ApiError::of_param("unsupported_model", "endpoint", message)
        })
    }

    pub(super) fn encoder(&self, name: &str) -> ApiResult<&EncoderHandle> {
        match self.find(name)? {
            Backend::Encoder(encoder) => Ok(encoder),
            Backend::Decoder(_) => Err(wrong_kind(name, "generates text and has no embeddings")),
        }
    }

    fn find(&self, name: &str) -> ApiResult<&Backend> {
        let found = self.models.iter().find(|(served, _)| served == name);
        found.map(|(_, backend)| backend).ok_or_else(|| {
            let names: Vec<&str> = self.models.iter().map(|(name, _)| name.as_str()).collect();
            let (name, names) = (excerpt(name), names.join(", "));
            let message = format!("The model `{name}` does not exist. This server has: {names}.");
            ApiError { status: 404, ..ApiError::of_param("model_not_found", "model", message) }
        })
    }
}

fn wrong_kind(name: &str, ability: &str) -> ApiError {
    ApiError::of_param("unsupported_model", "model", format!("The model `{name}` {ability}."))
}
