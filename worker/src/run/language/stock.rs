//! What a machine holds of language models' trainings until they are closed: the model that it works on, in memory, and every checkpoint and
//! delta, in a folder for each training. Unlike the cache of artifacts this makes no room, since nobody else may have them.

use crate::{
    artifacts::blocking,
    config::Models,
    coordinators::Coordinators,
    identity::{IdentityError, private_folder},
};
use matrixai_hub::{Hub, HubError};
use matrixai_language::{tokens::TokenSet, transformer::Transformer};
use matrixai_proto::v1::{self, jobs_client::JobsClient};
use matrixai_protocol::{
    Hash,
    language::{HubModel, ModelFile},
    sha256,
};
use matrixai_training::Context;
use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tonic::{Code, Status};

/// How often coordinators are asked whether a training is closed of which something is held.
const LOOK_EVERY: Duration = Duration::from_secs(15);
const ANSWER_WAIT: Duration = Duration::from_secs(10);
/// A job with all its rounds: a thousand of them, each with 256 deltas and keys.
const JOB_BYTES_MAX: usize = 32 << 20;

/// A training's data and model, ready to compute.
#[derive(Debug)]
pub(super) struct Loaded {
    pub(super) context: Arc<Context>,
    pub(super) tokens: TokenSet,
    /// The weights of checkpoint 0.
    pub(super) first: Vec<f32>,
    pub(super) model: Mutex<Transformer>,
}

#[derive(Debug)]
pub(crate) struct TrainingStock {
    root: PathBuf,
    hub: Hub,
    /// Of base models; none in a folder that others use, too.
    hub_bytes_max: Option<u64>,
    loaded: Mutex<Option<Arc<Loaded>>>,
    /// Held by whoever shows a checkpoint.
    pub(super) link: tokio::sync::Mutex<()>,
}

impl TrainingStock {
    pub(crate) fn open(data: &Path, models: &Models) -> Result<Arc<Self>, IdentityError> {
        let root = data.join("trainings");
        private_folder(&root)?;
        let is_own = models.folder.as_os_str().is_empty();
        let endpoint = if models.hub.is_empty() { matrixai_hub::user_endpoint() } else { models.hub.clone() };
        let hub = Hub::new(&endpoint, if is_own { data.join("models") } else { models.folder.clone() });
        let hub_bytes_max = is_own.then_some(models.bytes_max);
        Ok(Arc::new(Self { root, hub, hub_bytes_max, loaded: Mutex::default(), link: tokio::sync::Mutex::default() }))
    }

    /// Gives up what closed trainings left, for as long as the worker runs.
    pub(crate) async fn tidy(self: Arc<Self>, coordinators: Arc<Coordinators>) {
        loop {
            tokio::time::sleep(LOOK_EVERY).await;
            for job in self.trainings() {
                let known = ledger_job(&coordinators, job).await;
                if known.map_or_else(|status| status.code() == Code::NotFound, |job| job.closed_ms > 0) {
                    self.loaded().take_if(|loaded| loaded.context.job == job);
                    let folder = self.folder(job);
                    blocking(move || fs::remove_dir_all(folder)).await.ok();
                }
            }
        }
    }

    pub(super) fn loaded(&self) -> MutexGuard<'_, Option<Arc<Loaded>>> {
        self.loaded.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A file of a base model (blocking).
    pub(super) fn base_file(
        &self,
        model: &HubModel,
        file: &ModelFile,
        go_on: &mut dyn FnMut(u64) -> bool,
    ) -> Result<Vec<u8>, HubError> {
        let bytes = self.hub.pinned(model, file, go_on);
        if let Some(Err(error)) = self.hub_bytes_max.map(|bytes_max| self.hub.trim(bytes_max)) {
            tracing::warn!(%error, "old base models could not be removed");
        }
        bytes
    }

    /// An artifact of a training, if it is here and whole.
    pub(super) async fn read(&self, job: [u8; 20], hash: Hash) -> Option<Arc<[u8]>> {
        let path = self.folder(job).join(hex::encode(hash));
        blocking(move || fs::read(path).ok().filter(|bytes| sha256(&[bytes]) == hash).map(Arc::from)).await
    }

    /// Keeps bytes under their hash, and answers that. Nothing is synced: what a crash tears is made again.
    pub(super) async fn write(&self, job: [u8; 20], bytes: Arc<[u8]>) -> io::Result<Hash> {
        let folder = self.folder(job);
        blocking(move || {
            let hash = sha256(&[&bytes]);
            let path = folder.join(hex::encode(hash));
            let new = path.with_extension("new");
            fs::create_dir_all(&folder)?;
            let written = fs::write(&new, &bytes).and_then(|()| fs::rename(&new, &path));
            written.map(|()| hash).inspect_err(|_| drop(fs::remove_file(&new)))
        })
        .await
    }

    fn folder(&self, job: [u8; 20]) -> PathBuf {
        self.root.join(hex::encode(job))
    }

    fn trainings(&self) -> std::collections::BTreeSet<[u8; 20]> {
        let folders = fs::read_dir(&self.root).into_iter().flatten().flatten();
        let on_disk = folders.filter_map(|folder| hex::decode(folder.file_name().to_str()?).ok()?.try_into().ok());
        on_disk.chain(self.loaded().as_ref().map(|loaded| loaded.context.job)).collect()
    }
}

/// A training as the first coordinator has it that answers.
pub(in crate::run) async fn ledger_job(coordinators: &Coordinators, job: [u8; 20]) -> Result<v1::Job, Status> {
    let mut last = Status::unavailable("no coordinator answers");
    for coordinator in coordinators.around() {
        let mut client = JobsClient::new(coordinator.channel.clone()).max_decoding_message_size(JOB_BYTES_MAX);
        match tokio::time::timeout(ANSWER_WAIT, client.get_job(v1::GetJobRequest { job: job.to_vec() })).await {
            Ok(Ok(job)) => return Ok(job.into_inner()),
            Ok(Err(status)) => last = status,
            Err(_) => {}
        }
    }
    Err(last)
}
