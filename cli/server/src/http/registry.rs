//! The models of a running server by name, and their threads.

use crate::{
    embedding::{self, EmbeddingJob, EncoderFrontend},
    error::{ApiError, ApiResult, ServerError},
    generation::{
        driver::{Driver, GenerationJob},
        frontend::Frontend,
    },
    http::fingerprint::PendingFingerprint,
    offline::FrontendKind,
    remote::RemoteModel,
    settings::{ServedAdapter, ServedModel},
};
use matrixai_inference::AdapterId;
use serde_json::Value;
use std::{
    collections::BTreeMap,
    fmt, mem,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, mpsc},
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

/// The time for which batches wait for a model that has been removed.
const REMOVED_AWAITED_FOR: Duration = Duration::from_secs(600);

/// The models that a server offers, which may change while it runs.
pub struct ModelRegistry {
    groups: Mutex<Vec<ModelGroup>>,
    /// The name of the model for which each alias stands.
    aliases: Mutex<BTreeMap<String, String>>,
    /// The names of the models that were removed recently, each with the time.
    removed: Mutex<Vec<(String, Instant)>>,
    /// The time at which the server started, in seconds since 1970.
    pub(super) started: i64,
}

/// Models that are added and removed together, such as a base model and its adapters.
#[derive(Default)]
struct ModelGroup {
    name: String,
    models: Vec<Arc<NamedModel>>,
    /// The models that run on other machines.
    remote: Vec<Arc<dyn RemoteModel>>,
    /// The threads of the models. Each ends with its last request after the group has been dropped.
    threads: Vec<JoinHandle<()>>,
    /// The error of a model whose GPU has failed.
    device_failure: Arc<OnceLock<ApiError>>,
}

pub(super) struct NamedModel {
    pub(super) name: String,
    pub(super) backend: Backend,
}

#[derive(Clone)]
pub(super) enum Backend {
    Decoder(DecoderHandle),
    Encoder(EncoderHandle),
    /// The model is not loaded, and its requests get this error.
    Unavailable(ApiError),
}

#[derive(Clone)]
pub(super) struct DecoderHandle {
    pub(super) frontend: Arc<Frontend>,
    pub(super) adapter: Option<AdapterId>,
    pub(super) computer: Computer<GenerationJob>,
    pub(super) fingerprint: PendingFingerprint,
}

#[derive(Clone)]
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

impl<Job> Computer<Job> {
    /// Fails if the model cannot take requests for now.
    pub(super) fn check_available(&self) -> ApiResult<()> {
        match self {
            Self::Local(_) => Ok(()),
            Self::Remote(model) => model.refusal().map_or(Ok(()), Err),
        }
    }
}

impl<Job> Clone for Computer<Job> {
    fn clone(&self) -> Self {
        match self {
            Self::Local(jobs) => Self::Local(jobs.clone()),
            Self::Remote(model) => Self::Remote(Arc::clone(model)),
        }
    }
}

impl Default for ModelRegistry {
    fn default() -> Self {
        Self {
            groups: Mutex::default(),
            aliases: Mutex::default(),
            removed: Mutex::default(),
            started: chrono::Utc::now().timestamp(),
        }
    }
}

impl ModelRegistry {
    /// Starts a thread for each local model, and offers the models in place of the group with this name.
    ///
    /// # Errors
    /// Fails if two of the models have the same name, or if a thread cannot be started.
    pub fn start(&self, group: &str, models: Vec<ServedModel>) -> Result<(), ServerError> {
        let mut group = ModelGroup { name: group.to_owned(), ..ModelGroup::default() };
        models.into_iter().try_for_each(|model| group.start_model(model))?;
        self.replace(group);
        Ok(())
    }

    /// Lists these names in place of a group, and answers their requests with an error.
    pub fn announce(&self, group: &str, names: Vec<String>, error: &ApiError) {
        let named =
            |name| Arc::new(NamedModel { name, backend: Backend::Unavailable(error.clone()) });
        let models = names.into_iter().map(named).collect();
        self.replace(ModelGroup { name: group.to_owned(), models, ..ModelGroup::default() });
    }

    /// Stops offering a group. Its running requests continue.
    pub fn remove(&self, group: &str) {
        let mut removed = self.removed.lock().unwrap_or_else(PoisonError::into_inner);
        removed.retain(|(_, at)| at.elapsed() < REMOVED_AWAITED_FOR);
        for group in self.lock().extract_if(.., |of| of.name == group) {
            removed.extend(group.models.iter().map(|model| (model.name.clone(), Instant::now())));
        }
    }

    /// Replaces the aliases, each of which is mapped to a model's name. An alias is offered whenever its
    /// model is.
    pub fn set_aliases(&self, aliases: BTreeMap<String, String>) {
        let mut removed = self.removed.lock().unwrap_or_else(PoisonError::into_inner);
        removed.retain(|(_, at)| at.elapsed() < REMOVED_AWAITED_FOR);
        let mut current = self.aliases.lock().unwrap_or_else(PoisonError::into_inner);
        let earlier = mem::replace(&mut *current, aliases);
        let gone = earlier.into_keys().filter(|alias| !current.contains_key(alias));
        removed.extend(gone.map(|alias| (alias, Instant::now())));
    }

    /// Whether a model was removed so recently that it may be about to return with other options.
    pub(super) fn may_return(&self, name: &str) -> bool {
        let removed = self.removed.lock().unwrap_or_else(PoisonError::into_inner);
        removed.iter().any(|(known, at)| known == name && at.elapsed() < REMOVED_AWAITED_FOR)
    }

    fn replace(&self, group: ModelGroup) {
        let mut groups = self.lock();
        match groups.iter_mut().find(|of| of.name == group.name) {
            Some(earlier) => *earlier = group,
            None => groups.push(group),
        }
    }

    pub(super) fn models(&self) -> Vec<Arc<NamedModel>> {
        let mut models: Vec<Arc<NamedModel>> =
            self.lock().iter().flat_map(|group| &group.models).cloned().collect();
        let aliases = self.aliases.lock().unwrap_or_else(PoisonError::into_inner);
        let mut aliased = Vec::new();
        for (alias, name) in aliases.iter() {
            if let Some(model) = models.iter().find(|model| model.name == *name) {
                let backend = model.backend.clone();
                aliased.push(Arc::new(NamedModel { name: alias.clone(), backend }));
            }
        }
        models.append(&mut aliased);
        models
    }

    /// Fails if a model's thread has ended or its GPU has failed.
    pub(super) fn check_threads(&self) -> ApiResult<()> {
        let groups = self.lock();
        if let Some(error) = groups.iter().find_map(|group| group.device_failure.get()) {
            return Err(error.clone());
        }
        match groups.iter().flat_map(|group| &group.threads).any(JoinHandle::is_finished) {
            true => Err(ApiError::model_stopped()),
            false => Ok(()),
        }
    }

    /// Returns the receipts of a tenant's response with this id.
    pub(super) fn receipt(&self, id: &str, tenant: u64) -> ApiResult<Value> {
        let nonce = id.rsplit(['-', '_']).next().unwrap_or(id);
        self.lock()
            .iter()
            .flat_map(|group| &group.remote)
            .find_map(|model| model.receipt(nonce, tenant))
            .ok_or_else(|| {
                let message = "No recent response from rented machines has this id.";
                ApiError::new(404, "receipt_not_found", message)
            })
    }

    fn lock(&self) -> MutexGuard<'_, Vec<ModelGroup>> {
        self.groups.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for ModelRegistry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.models().iter().map(|model| &model.name)).finish()
    }
}

impl ModelGroup {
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
                let driver =
                    Driver::new(engine, frontend.tokenizer.clone(), self.device_failure.clone());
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
        if self.models.iter().any(|model| model.name == name) {
            return Err(ServerError::DuplicateModel(name));
        }
        self.models.push(Arc::new(NamedModel { name, backend }));
        Ok(())
    }
}
