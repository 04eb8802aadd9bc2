//! Loads the models that the settings name, tries again after a failure, and unloads those that are removed.
//! Each model has a thread, so that a long download delays no other model.

use crate::{
    service::GatewayService,
    settings::ModelEntry,
    status::{GatewayStatus, ModelState, ModelStatus},
    usage::now_ms,
};
use matrixai_client::{Error, Result};
use matrixai_infer::{FleetStatus, ReplicaCounts, Router};
use matrixai_server::{ApiError, RecordDirectory, ServedModel};
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        mpsc::{self, RecvTimeoutError},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};
use tokio::{runtime::Handle, time::timeout};

const TICK: Duration = Duration::from_millis(100);
/// The pause after the first failure to load a model, which doubles up to the second value.
const RETRY_FIRST: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(30);
/// The time for which the running requests of a removed model are awaited, and then its last checks.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);

/// A model that is ready for the server, with its router if it runs on other machines.
#[derive(Debug)]
pub struct LoadedModel {
    pub models: Vec<ServedModel>,
    pub router: Option<Router>,
}

/// Loads a model, given the directory for its fleet. The call may block.
pub type ModelLoader =
    Arc<dyn Fn(&ModelEntry, RecordDirectory) -> Result<LoadedModel> + Send + Sync>;

/// The thread that keeps the models in step with the settings.
#[derive(Debug)]
pub struct ModelSupervisor {
    stop: mpsc::Sender<()>,
    thread: JoinHandle<()>,
}

struct ModelThread {
    entry: ModelEntry,
    /// The channel for changes of the entry. Closing it unloads the model.
    changes: Option<mpsc::Sender<ModelEntry>>,
    thread: JoinHandle<()>,
}

#[derive(Clone)]
struct Means {
    service: Arc<GatewayService>,
    loader: ModelLoader,
    runtime: Handle,
}

impl ModelSupervisor {
    /// Starts to load the models, whose routers run on `runtime`. All of them are listed when this returns.
    ///
    /// # Errors
    /// Fails if no thread can be started.
    pub fn start(
        service: Arc<GatewayService>,
        loader: ModelLoader,
        runtime: Handle,
    ) -> Result<Self> {
        let (means, mut models, (stop, stopped)) =
            (Means { service, loader, runtime }, BTreeMap::new(), mpsc::channel());
        means.follow_settings(&mut models);
        let run = move || {
            let mut written = GatewayStatus::default();
            while stopped.recv_timeout(TICK) == Err(RecvTimeoutError::Timeout) {
                means.follow_settings(&mut models);
                means.service.maintain(&mut written);
            }
            models.values_mut().for_each(|model| model.changes = None);
            // A download cannot be interrupted, and has nothing to release.
            let is_loading = |name: &String| {
                means
                    .service
                    .status()
                    .models
                    .get(name)
                    .is_some_and(|of| of.state == ModelState::Loading)
            };
            models
                .into_iter()
                .filter(|(name, _)| !is_loading(name))
                .for_each(|(_, model)| drop(model.thread.join()));
            means.service.maintain(&mut written);
        };
        let thread = thread::Builder::new().name("supervisor".to_owned()).spawn(run);
        thread
            .map(|thread| Self { stop, thread })
            .map_err(|error| Error::local("start a thread", error))
    }

    /// Waits for the last checks, and releases all machines. The call blocks.
    pub fn stop(self) {
        drop(self.stop);
        self.thread.join().ok();
    }
}

impl Means {
    fn follow_settings(&self, models: &mut BTreeMap<String, ModelThread>) {
        let settings = self.service.settings();
        models.retain(|name, model| {
            let wanted = settings.models.iter().find(|of| {
                of.options == model.entry.options && of.added_ms == model.entry.added_ms
            });
            match (wanted, &model.changes) {
                (Some(entry), Some(changes)) if *entry != model.entry => {
                    model.entry = entry.clone();
                    changes.send(entry.clone()).ok();
                }
                (None, Some(_)) => {
                    model.changes = None;
                    self.service.registry.remove(name);
                }
                _ => {}
            }
            !model.thread.is_finished()
        });
        for entry in &settings.models {
            let name = &entry.options.name;
            match models.get(name) {
                Some(ModelThread { changes: Some(_), .. }) => {}
                // An earlier model of this name still has the fleet's directory.
                Some(_) => self.announce(entry),
                None => {
                    self.announce(entry);
                    self.report(entry, ModelState::Loading, None);
                    let (means, own, (changes, inbox)) =
                        (self.clone(), entry.clone(), mpsc::channel());
                    let thread = thread::Builder::new()
                        .name("model".to_owned())
                        .spawn(move || means.run(own, &inbox));
                    models.extend(thread.map(|thread| {
                        (
                            name.clone(),
                            ModelThread { entry: entry.clone(), changes: Some(changes), thread },
                        )
                    }));
                }
            }
        }
    }

    fn announce(&self, entry: &ModelEntry) {
        let message = "This model is being loaded, or could not be loaded. `matrixai gateway list` tells its operator which.";
        let error = ApiError::new(503, "model_unavailable", message).retry_after(2);
        self.service.registry.announce(&entry.options.name, entry.options.names(), &error);
    }

    /// Reports the state of a model that has no router.
    fn report(&self, entry: &ModelEntry, state: ModelState, reason: Option<String>) {
        let name = &entry.options.name;
        let fleet = entry
            .rental
            .as_ref()
            .and_then(|_| FleetStatus::saved_in(&self.service.directory.of_model(name), now_ms()));
        let replicas = ReplicaCounts {
            ready: (state == ModelState::Ready).into(),
            ..ReplicaCounts::default()
        };
        self.service.report(
            name,
            Some(ModelStatus { added_ms: entry.added_ms, state, reason, replicas, fleet }),
        );
    }

    fn run(&self, mut entry: ModelEntry, changes: &mpsc::Receiver<ModelEntry>) {
        let name = entry.options.name.clone();
        match self.load(&mut entry, changes) {
            Some(Some(router)) => self.watch(&router, entry, changes),
            Some(None) => {
                self.report(&entry, ModelState::Ready, None);
                changes.iter().for_each(drop);
            }
            None => {}
        }
        self.service.registry.remove(&name);
        self.service.report(&name, None);
    }

    /// Loads a model and offers it, unless it is removed first. Returns its router if it has one.
    fn load(
        &self,
        entry: &mut ModelEntry,
        changes: &mpsc::Receiver<ModelEntry>,
    ) -> Option<Option<Router>> {
        let (name, mut pause, mut reported) =
            (entry.options.name.clone(), RETRY_FIRST, String::new());
        loop {
            let loaded = (self.loader)(entry, self.service.directory.of_model(&name)).and_then(
                |LoadedModel { models, router }| {
                    self.service
                        .registry
                        .start(&name, models)
                        .map(|()| router)
                        .map_err(|error| Error::local("start the model", error))
                },
            );
            let reason = match loaded {
                Ok(router) => return Some(router),
                Err(error) => error.message_with_hint(),
            };
            if reported != reason {
                (self.service.notify)(&format!(
                    "The model {name} cannot be loaded, and is tried again: {reason}"
                ));
            }
            self.report(entry, ModelState::Failed, Some(reason.clone()));
            match changes.recv_timeout(pause) {
                Ok(changed) => *entry = changed,
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return None,
            }
            (pause, reported) = (RETRY_MAX.min(2 * pause), reason);
        }
    }

    /// Passes changes to a model's router and reports its state, and closes it when the model is removed.
    fn watch(&self, router: &Router, entry: ModelEntry, changes: &mpsc::Receiver<ModelEntry>) {
        loop {
            let (status, fleet) = router.status();
            let state = match (status.replicas, &status.failure) {
                (ReplicaCounts { ready: 1.., .. }, _) => ModelState::Ready,
                _ if fleet.is_spent => ModelState::BudgetSpent,
                (_, Some(error)) if error.name() != "total_too_low" => ModelState::Unavailable,
                (ReplicaCounts { starting: 1.., .. }, _) => ModelState::Starting,
                _ => ModelState::Idle,
            };
            let reason = status
                .failure
                .filter(|_| state == ModelState::Unavailable)
                .map(|error| error.message_with_hint());
            let status = ModelStatus {
                added_ms: entry.added_ms,
                state,
                reason,
                replicas: status.replicas,
                fleet: Some(fleet),
            };
            self.service.report(&entry.options.name, Some(status));
            match changes.recv_timeout(TICK) {
                Ok(changed) => changed
                    .router_settings()
                    .into_iter()
                    .for_each(|(budget, settings)| router.adjust(budget, settings)),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => break,
            }
        }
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
