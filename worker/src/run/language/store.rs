//! Local storage for language model training jobs until they close: the current model in memory,
//! and every checkpoint and delta in one directory per job. Unlike the artifact cache it never
//! evicts, since no other machine may have the data.

use super::steps::{board::Board, files::CHECKPOINTS};
use crate::{
    artifacts::blocking,
    config::Models,
    coordinators::Coordinators,
    identity::{IdentityError, create_private_dir},
    run::checked_files::CheckedFiles,
};
use matrixai_files::{ORDINARY, Survives, replace};
use matrixai_hub::{Hub, HubError};
use matrixai_language::{tokens::TokenDataset, transformer::Transformer};
use matrixai_model::WeightFile;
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

/// The interval at which the coordinators are asked whether a stored training job has closed.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(15);
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum size of a job message with all its rounds: a thousand, each with 256 deltas and
/// keys.
const JOB_BYTES_MAX: usize = 32 << 20;

/// A training job's data and model, ready for computation.
#[derive(Debug)]
pub(super) struct LoadedModel {
    pub(super) context: Arc<Context>,
    pub(super) tokens: TokenDataset,
    /// The model's initial weights, which form checkpoint 0.
    pub(super) initial_weights: Arc<[f32]>,
    pub(super) model: Mutex<Transformer>,
    /// The files from which the model reads its weights.
    pub(super) files: Arc<CheckedFiles>,
    /// The board of the latest lease of a step-synchronous job. A paused machine has lost that lease,
    /// and still needs its steps for a dispute.
    pub(super) board: Mutex<Option<Arc<Board>>>,
}

impl LoadedModel {
    /// Whether the model's GPU has failed or its files are damaged. A GPU that is in use counts as sound.
    pub(super) fn has_failed(&self) -> bool {
        self.files.are_damaged()
            || self.model.try_lock().is_ok_and(|model| model.device_failure().is_some())
    }
}

#[derive(Debug)]
pub(crate) struct TrainingStore {
    root: PathBuf,
    hub: Hub,
    /// The size limit of the base model cache, or `None` if the cache is shared with other
    /// programs.
    hub_bytes_max: Option<u64>,
    cache_bytes_max: u64,
    loaded: Mutex<Option<Arc<LoadedModel>>>,
    /// The lock that is held while a checkpoint is being uploaded.
    pub(super) upload_lock: tokio::sync::Mutex<()>,
    /// The board of the running lease of a step-synchronous job, if there is one.
    pub(super) board: tokio::sync::watch::Sender<Option<Arc<Board>>>,
}

impl TrainingStore {
    pub(crate) fn open(data: &Path, models: &Models) -> Result<Arc<Self>, IdentityError> {
        let root = data.join("trainings");
        create_private_dir(&root)?;
        let is_own = models.folder.as_os_str().is_empty();
        let endpoint =
            if models.hub.is_empty() { matrixai_hub::user_endpoint() } else { models.hub.clone() };
        let hub =
            Hub::new(&endpoint, if is_own { data.join("models") } else { models.folder.clone() });
        let hub_bytes_max = is_own.then_some(models.bytes_max);
        Ok(Arc::new(Self {
            root,
            hub,
            hub_bytes_max,
            cache_bytes_max: models.bytes_max,
            loaded: Mutex::default(),
            upload_lock: tokio::sync::Mutex::default(),
            board: tokio::sync::watch::Sender::new(None),
        }))
    }

    /// Periodically removes the data of closed training jobs, for as long as the worker runs.
    pub(crate) async fn clean_up_periodically(self: Arc<Self>, coordinators: Arc<Coordinators>) {
        loop {
            tokio::time::sleep(CLEANUP_INTERVAL).await;
            for job in self.trainings() {
                let known = ledger_job(&coordinators, job).await;
                if known
                    .map_or_else(|status| status.code() == Code::NotFound, |job| job.closed_ms > 0)
                {
                    self.loaded().take_if(|loaded| loaded.context.job == job);
                    let dir = self.dir(job);
                    blocking(move || fs::remove_dir_all(dir)).await.ok();
                }
            }
        }
    }

    pub(in crate::run) const fn hub(&self) -> &Hub {
        &self.hub
    }

    /// Returns the worker's data directory.
    pub(in crate::run) fn data_directory(&self) -> &Path {
        self.root.parent().unwrap_or(&self.root)
    }

    /// Returns the size in bytes to which a cache of models may grow.
    pub(in crate::run) const fn model_cache_bytes(&self) -> u64 {
        self.cache_bytes_max
    }

    pub(super) fn loaded(&self) -> MutexGuard<'_, Option<Arc<LoadedModel>>> {
        self.loaded.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the board of the latest lease of a step-synchronous job, even if that has ended.
    pub(super) fn latest_board(&self) -> Option<Arc<Board>> {
        self.loaded().as_ref()?.board.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Maps a verified file of a base model, downloading it if necessary. This call blocks.
    pub(super) fn base_file(
        &self,
        model: &HubModel,
        file: &ModelFile,
        proceed: &mut dyn FnMut(u64) -> bool,
    ) -> Result<WeightFile, HubError> {
        let mapped = self.hub.pinned_with(model, file, WeightFile::map, proceed);
        if let Some(Err(error)) = self.hub_bytes_max.map(|bytes_max| self.hub.trim(bytes_max)) {
            tracing::warn!(%error, "failed to evict old base models");
        }
        mapped
    }

    /// Returns a stored artifact of a training job, if it exists and matches its hash.
    pub(super) async fn read(&self, job: [u8; 20], hash: Hash) -> Option<Arc<[u8]>> {
        let dir = self.dir(job);
        blocking(move || {
            let checkpoints = fs::read_dir(dir.join(CHECKPOINTS)).into_iter().flatten().flatten();
            let dirs = std::iter::once(dir).chain(checkpoints.map(|checkpoint| checkpoint.path()));
            let mut found = dirs.filter_map(|dir| fs::read(dir.join(hex::encode(hash))).ok());
            found.find(|bytes| sha256(&[bytes]) == hash).map(Arc::from)
        })
        .await
    }

    /// Stores bytes under their hash, and returns the hash. Nothing is synced, because data lost in
    /// a crash is recomputed.
    pub(super) async fn write(&self, job: [u8; 20], bytes: Arc<[u8]>) -> io::Result<Hash> {
        let dir = self.dir(job);
        blocking(move || {
            let hash = sha256(&[&bytes]);
            let path = dir.join(hex::encode(hash));
            fs::create_dir_all(&dir)?;
            replace(&path, &bytes, ORDINARY, Survives::Kill).map(|()| hash)
        })
        .await
    }

    /// Returns whether an assignment with this vault may use a training's files. They are plaintext and outlive the
    /// worker's memory of the job's key, so the first encrypted assignment records its vault beside them.
    pub(in crate::run) fn admits(
        &self,
        job: [u8; 20],
        vault: Option<[u8; 16]>,
    ) -> io::Result<bool> {
        let path = self.dir(job).join("vault");
        match (fs::read(&path), vault) {
            (Ok(recorded), vault) => Ok(vault.is_some_and(|vault| recorded == vault)),
            (Err(error), _) if error.kind() != io::ErrorKind::NotFound => Err(error),
            (Err(_), None) => Ok(true),
            (Err(_), Some(vault)) => {
                fs::create_dir_all(self.dir(job))?;
                replace(&path, &vault, ORDINARY, Survives::Kill).map(|()| true)
            }
        }
    }

    pub(super) fn dir(&self, job: [u8; 20]) -> PathBuf {
        self.root.join(hex::encode(job))
    }

    fn trainings(&self) -> std::collections::BTreeSet<[u8; 20]> {
        let dirs = fs::read_dir(&self.root).into_iter().flatten().flatten();
        let on_disk =
            dirs.filter_map(|dir| hex::decode(dir.file_name().to_str()?).ok()?.try_into().ok());
        on_disk.chain(self.loaded().as_ref().map(|loaded| loaded.context.job)).collect()
    }
}

/// Fetches a training job from the first coordinator that returns it.
pub(in crate::run) async fn ledger_job(
    coordinators: &Coordinators,
    job: [u8; 20],
) -> Result<v1::Job, Status> {
    let mut last = Status::unavailable("no coordinator answers");
    for coordinator in coordinators.preferred_first() {
        let mut client =
            JobsClient::new(coordinator.channel.clone()).max_decoding_message_size(JOB_BYTES_MAX);
        match tokio::time::timeout(
            CALL_TIMEOUT,
            client.get_job(v1::GetJobRequest { job: job.to_vec(), claim: None }),
        )
        .await
        {
            Ok(Ok(job)) => return Ok(job.into_inner()),
            Ok(Err(status)) => last = status,
            Err(_) => {}
        }
    }
    Err(last)
}
