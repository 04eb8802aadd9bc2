//! Runs one model of a gateway: it loads the pinned version, tries again after a failure, replaces the
//! version after an update, and reports the model's state.
//!
//! A version is loaded on a further thread, so that the previous one keeps answering meanwhile.

use crate::{
    file_watch::{FileStamp, FileWatch},
    service::GatewayService,
    settings::{MODEL_CHANGED, ModelEntry, ModelOptions, ModelVersion},
    status::{ModelState, ModelStatus, changed_files_notice},
    usage::now_ms,
};
use matrixai_client::{Error, Result, inference::ModelOrigin};
use matrixai_infer::{FleetStatus, ReplicaCounts, Router};
use matrixai_protocol::Hash;
use matrixai_server::{ApiError, RecordDirectory, ServedModel};
use std::{
    fmt,
    path::PathBuf,
    sync::{
        Arc,
        mpsc::{self, RecvTimeoutError, TryRecvError},
    },
    thread,
    time::{Duration, Instant},
};
use tokio::{runtime::Handle, time::timeout};

pub(crate) const TICK: Duration = Duration::from_millis(100);
const LOADING_TICK: Duration = Duration::from_millis(10);
/// The pause after the first failure to load a model, which doubles up to the second value.
const RETRY_FIRST: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(30);
/// The time after which files with the wrong hash are hashed again, although their metadata is the same.
const REHASH_AFTER: Duration = Duration::from_secs(600);
/// The time in which a request that has just selected the previous version reaches its router.
const HANDOVER_DELAY: Duration = Duration::from_secs(1);
/// The time for which the running requests of a retired version are awaited, and then its last checks.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);

/// Reads the files of a gateway's models. Both methods may block.
pub trait ModelLoader: Send + Sync {
    /// Loads a model, given the directory for its fleet. The previous version may still be running.
    ///
    /// # Errors
    /// Must fail if [`ModelEntry::check_hash`] does, and must upload nothing in that case.
    fn load(&self, entry: &ModelEntry, directory: RecordDirectory) -> Result<LoadedModel>;

    /// Returns the hash that loading the model would find now.
    ///
    /// # Errors
    /// Fails if the files cannot be read.
    fn hash(&self, options: &ModelOptions) -> Result<Hash>;
}

/// Starts a router, which then takes the fleet's directory over. The call blocks.
pub type StartRouter = Box<dyn FnOnce() -> Result<()> + Send>;

/// A version of a model that is ready for the server.
pub struct LoadedModel {
    pub models: Vec<ServedModel>,
    pub hash: Hash,
    /// The router of a model on other machines, which queues requests until it is started.
    pub router: Option<(Router, StartRouter)>,
}

/// The parts of the gateway that all models use.
#[derive(Clone)]
pub(crate) struct Means {
    pub(crate) service: Arc<GatewayService>,
    pub(crate) loader: Arc<dyn ModelLoader>,
    pub(crate) runtime: Handle,
}

pub(crate) struct ModelRunner {
    means: Means,
    entry: ModelEntry,
    serving: Option<ServingVersion>,
    loading: Option<mpsc::Receiver<Attempt>>,
    failure: Option<Failure>,
    /// The fleet's saved state, which is reported while no router is running.
    saved_fleet: Option<FleetStatus>,
}

struct ServingVersion {
    options: ModelOptions,
    sha256: String,
    router: Option<Router>,
    files: FileWatch,
    /// Whether the operator has been told that the files have changed.
    has_changed_files: bool,
}

/// The outcome of loading an entry.
struct Attempt {
    entry: ModelEntry,
    revision: Option<String>,
    /// The stamp of the files from before they were read.
    stamp: FileStamp,
    loaded: Result<LoadedModel>,
}

/// The latest failure to load the pinned version.
struct Failure {
    reason: String,
    at: Instant,
    pause: Duration,
    /// The stamp of the files if they had the wrong hash.
    refused: Option<FileStamp>,
}

impl fmt::Debug for LoadedModel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LoadedModel").field("models", &self.models).finish_non_exhaustive()
    }
}

impl Means {
    /// Lists a model that is not loaded, and has its requests refused.
    pub(crate) fn announce(&self, entry: &ModelEntry) {
        let message = "This model is being loaded, or could not be loaded. `matrixai gateway list` tells its operator which.";
        let error = ApiError::new(503, "model_unavailable", message).retry_after(2);
        self.service.registry.announce(&entry.options.name, entry.options.names(), &error);
    }

    fn saved_fleet(&self, entry: &ModelEntry) -> Option<FleetStatus> {
        entry.rental.as_ref()?;
        FleetStatus::saved_in(&self.service.directory.of_model(&entry.options.name), now_ms())
    }

    fn attempt(&self, entry: ModelEntry) -> Attempt {
        let options = entry.pinned_options();
        // The loader reports a model that cannot be found.
        let ModelOrigin { revision, mut paths } =
            ModelOrigin::of(&options.model, options.revision.as_deref()).unwrap_or_default();
        // The origin's paths are canonical, whereas the operator may point a link to another model.
        paths.push(PathBuf::from(&options.model));
        paths.extend(options.adapters.iter().map(|(_, directory)| directory.clone()));
        let stamp = FileStamp::of(paths);
        let loaded = self.loader.load(&entry, self.service.directory.of_model(&options.name));
        Attempt { entry, revision, stamp, loaded }
    }

    /// Waits for a router's running requests and last checks, and releases its machines.
    fn retire(&self, router: &Router) {
        let (began, is_busy) =
            (Instant::now(), |of: ReplicaCounts| of.running_sequences + of.waiting_sequences > 0);
        while is_busy(router.status().0.replicas) && began.elapsed() < DRAIN_TIMEOUT {
            thread::sleep(TICK);
        }
        self.runtime.block_on(async {
            timeout(SETTLE_TIMEOUT, router.settle()).await.ok();
            // Rentals that an unreachable cluster cannot be told to end do so by themselves.
            timeout(CLOSE_TIMEOUT, router.close()).await.ok();
        });
    }
}

impl ModelRunner {
    /// Lists the model as loading.
    pub(crate) fn new(means: Means, entry: ModelEntry) -> Self {
        means.announce(&entry);
        let saved_fleet = means.saved_fleet(&entry);
        let runner =
            Self { means, entry, serving: None, loading: None, failure: None, saved_fleet };
        runner.report();
        runner
    }

    /// Follows the changes of the model's entry, and unloads the model when their channel is closed.
    pub(crate) fn run(mut self, changes: &mpsc::Receiver<ModelEntry>) {
        loop {
            self.advance();
            self.notice_changed_files();
            self.report();
            match changes.recv_timeout(if self.loading.is_some() { LOADING_TICK } else { TICK }) {
                Ok(changed) => {
                    (self.entry, self.failure) = (changed, None);
                    self.adjust_router();
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => break,
            }
        }
        if let Some(router) = self.router() {
            self.means.retire(router);
        }
        self.means.service.registry.remove(&self.entry.options.name);
        self.means.service.report(&self.entry.options.name, None);
    }

    fn router(&self) -> Option<&Router> {
        self.serving.as_ref()?.router.as_ref()
    }

    fn adjust_router(&self) {
        if let (Some(router), Some((budget, settings))) =
            (self.router(), self.entry.router_settings())
        {
            router.adjust(budget, settings);
        }
    }

    fn serves_pinned_version(&self) -> bool {
        self.serving.as_ref().is_some_and(|serving| {
            serving.options == self.entry.options
                && self.entry.version.as_ref().is_none_or(|of| of.sha256 == serving.sha256)
        })
    }

    /// Begins an attempt to load the pinned version if one is due, or takes its outcome.
    fn advance(&mut self) {
        let Some(loading) = &self.loading else {
            if !self.serves_pinned_version() && self.failure.as_ref().is_none_or(Failure::is_due) {
                let (sender, receiver) = mpsc::channel();
                let (means, entry) = (self.means.clone(), self.entry.clone());
                let load = move || drop(sender.send(means.attempt(entry)));
                // A thread that cannot start closes the channel.
                thread::Builder::new().name("model-loader".to_owned()).spawn(load).ok();
                self.loading = Some(receiver);
            }
            return;
        };
        match loading.try_recv() {
            Ok(attempt) => self.conclude(attempt),
            Err(TryRecvError::Empty) => return,
            Err(TryRecvError::Disconnected) => {
                self.fail(&Error::local("load the model", "its thread has ended"), None);
            }
        }
        self.loading = None;
    }

    fn conclude(&mut self, attempt: Attempt) {
        let Attempt { entry, revision, stamp, loaded } = attempt;
        if entry.options != self.entry.options || entry.version != self.entry.version {
            // A further update has superseded this version.
            return;
        }
        let is_update = self.serving.is_some();
        match loaded.and_then(|loaded| self.activate(loaded, stamp.clone())) {
            Ok(hash) => {
                let version = ModelVersion::new(&hash, revision);
                if is_update {
                    let (name, short) = (&entry.options.name, version.short());
                    (self.means.service.notify)(&format!(
                        "The model {name} now has the version {short}."
                    ));
                }
                self.failure = None;
                if entry != self.entry {
                    self.adjust_router();
                }
                if entry.version.is_none() {
                    self.pin(version);
                }
            }
            Err(error) => self.fail(&error, (error.name() == MODEL_CHANGED).then_some(stamp)),
        }
    }

    /// Offers a version in place of the previous one, and returns its hash.
    fn activate(&mut self, loaded: LoadedModel, stamp: FileStamp) -> Result<Hash> {
        let LoadedModel { models, hash, router } = loaded;
        let (router, start_router) = router.unzip();
        let (service, name) = (Arc::clone(&self.means.service), self.entry.options.name.clone());
        let start = move || start_router.map_or(Ok(()), |start_router| start_router());
        let offer = move || {
            let started = service.registry.start(&name, models);
            started.map_err(|error| Error::local("start the model", error))
        };
        if let Some(previous) = self.router().cloned() {
            // Two fleets cannot share one record of spending. New requests therefore wait in the new
            // router's queue until the previous fleet has closed.
            offer()?;
            self.serving = None;
            thread::sleep(HANDOVER_DELAY);
            self.means.retire(&previous);
            start().inspect_err(|_| self.means.announce(&self.entry))?;
        } else {
            start()?;
            offer()?;
        }
        let (loader, pinned) = (Arc::clone(&self.means.loader), self.entry.pinned_options());
        let is_same_model = move || loader.hash(&pinned).is_ok_and(|found| found == hash);
        self.serving = Some(ServingVersion {
            options: self.entry.options.clone(),
            sha256: hex::encode(hash),
            router,
            files: FileWatch::start(stamp, is_same_model),
            has_changed_files: false,
        });
        Ok(hash)
    }

    /// Saves the version of a model that an earlier release has added without one.
    fn pin(&self, version: ModelVersion) {
        let pinned = self.means.service.directory.change(|settings| {
            if let Some(entry) = settings.models.iter_mut().find(|of| of.is_same_model(&self.entry))
                && entry.version.is_none()
            {
                entry.version = Some(version);
            }
            Ok(())
        });
        if let Err(error) = pinned {
            let (name, reason) = (&self.entry.options.name, error.message());
            (self.means.service.notify)(&format!(
                "The version of the model {name} cannot be pinned until the next start: {reason}."
            ));
        }
    }

    fn fail(&mut self, error: &Error, refused: Option<FileStamp>) {
        let (reason, previous) = (error.message_with_hint(), self.failure.take());
        if previous.as_ref().is_none_or(|of| of.reason != reason) {
            let subject =
                if self.serving.is_some() { "The new version of the model" } else { "The model" };
            (self.means.service.notify)(&format!(
                "{subject} {} cannot be loaded, and is tried again: {reason}",
                self.entry.options.name
            ));
        }
        let pause = previous.map_or(RETRY_FIRST, |of| RETRY_MAX.min(2 * of.pause));
        self.failure = Some(Failure { reason, at: Instant::now(), pause, refused });
        self.saved_fleet = self.means.saved_fleet(&self.entry);
    }

    fn notice_changed_files(&mut self) {
        // The files of a version that is being replaced no longer matter.
        let is_pinned = self.serves_pinned_version();
        let Some(serving) = &mut self.serving else { return };
        let has_changed = is_pinned && serving.files.has_changed();
        if has_changed && !serving.has_changed_files {
            (self.means.service.notify)(&changed_files_notice(&self.entry.options.name));
        }
        serving.has_changed_files = has_changed;
    }

    fn report(&self) {
        let failure = self.failure.as_ref().map(|of| of.reason.clone());
        let mut status = ModelStatus {
            added_ms: self.entry.added_ms,
            updated_ms: self.entry.updated_ms,
            ..ModelStatus::default()
        };
        if let Some(serving) = &self.serving {
            status.served_sha256 = Some(serving.sha256.clone());
            status.has_changed_files = serving.has_changed_files;
            status.is_updating = failure.is_none() && !self.serves_pinned_version();
            status.update_failure = failure;
            match &serving.router {
                Some(router) => add_router_state(&mut status, router),
                None => (status.state, status.replicas.ready) = (ModelState::Ready, 1),
            }
        } else {
            status.state = if failure.is_some() { ModelState::Failed } else { ModelState::Loading };
            (status.reason, status.fleet) = (failure, self.saved_fleet.clone());
        }
        self.means.service.report(&self.entry.options.name, Some(status));
    }
}

impl Failure {
    /// Returns whether the next attempt may begin.
    fn is_due(&self) -> bool {
        let elapsed = self.at.elapsed();
        let may_differ = |stamp: &FileStamp| elapsed > REHASH_AFTER || stamp.current() != *stamp;
        elapsed >= self.pause && self.refused.as_ref().is_none_or(may_differ)
    }
}

fn add_router_state(model: &mut ModelStatus, router: &Router) {
    let (status, fleet) = router.status();
    let state = match (status.replicas, &status.failure) {
        (ReplicaCounts { ready: 1.., .. }, _) => ModelState::Ready,
        _ if fleet.is_spent => ModelState::BudgetSpent,
        (_, Some(error)) if error.name() != "total_too_low" => ModelState::Unavailable,
        (ReplicaCounts { starting: 1.., .. }, _) => ModelState::Starting,
        _ => ModelState::Idle,
    };
    let failure = status.failure.filter(|_| state == ModelState::Unavailable);
    model.reason = failure.map(|error| error.message_with_hint());
    (model.state, model.replicas, model.fleet) = (state, status.replicas, Some(fleet));
}
