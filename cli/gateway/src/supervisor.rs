//! Starts a runner for each model that the settings name, passes changes on to it, and stops it when the
//! model is removed. Each runner has a thread, so that a long download delays no other model.

use crate::{
    model_runner::{Means, ModelLoader, ModelRunner, TICK},
    service::GatewayService,
    settings::ModelEntry,
    status::{GatewayStatus, ModelState},
};
use matrixai_client::{Error, Result};
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        mpsc::{self, RecvTimeoutError},
    },
    thread::{self, JoinHandle},
};
use tokio::runtime::Handle;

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

impl ModelSupervisor {
    /// Starts to load the models, whose routers run on `runtime`. All of them are listed when this returns.
    ///
    /// # Errors
    /// Fails if no thread can be started.
    pub fn start(
        service: Arc<GatewayService>,
        loader: Arc<dyn ModelLoader>,
        runtime: Handle,
    ) -> Result<Self> {
        let (means, mut models, (stop, stopped)) =
            (Means { service, loader, runtime }, BTreeMap::new(), mpsc::channel());
        follow_settings(&means, &mut models);
        let run = move || {
            let mut written = GatewayStatus::default();
            while stopped.recv_timeout(TICK) == Err(RecvTimeoutError::Timeout) {
                follow_settings(&means, &mut models);
                means.service.maintain(&mut written);
            }
            models.values_mut().for_each(|model| model.changes = None);
            // A model that is loading may be waiting for the cluster, and has nothing to release.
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

fn follow_settings(means: &Means, models: &mut BTreeMap<String, ModelThread>) {
    let settings = means.service.settings();
    models.retain(|name, model| {
        let wanted = settings.models.iter().find(|of| of.is_same_model(&model.entry));
        match (wanted, &model.changes) {
            (Some(entry), Some(changes)) if *entry != model.entry => {
                model.entry = entry.clone();
                changes.send(entry.clone()).ok();
            }
            (None, Some(_)) => {
                model.changes = None;
                means.service.registry.remove(name);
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
            Some(_) => means.announce(entry),
            None => {
                let runner = ModelRunner::new(means.clone(), entry.clone());
                let (changes, inbox) = mpsc::channel();
                let thread = thread::Builder::new()
                    .name("model".to_owned())
                    .spawn(move || runner.run(&inbox));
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
