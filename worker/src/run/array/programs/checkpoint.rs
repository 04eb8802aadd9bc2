//! Checkpoints of a lease's tasks. The files that a program writes to its job's checkpoint
//! directory are uploaded while it runs, and restored for the next attempt on any machine
//! (`docs/decisions/0033-checkpoints.md`).
//!
//! The directory is polled (`listing.rs`). When its files form a complete checkpoint
//! (`completeness.rs`), they are split into content-defined parts (`chunking.rs`), and the new
//! parts are uploaded (`storing.rs`). A starting task gets the checkpoint that the ledger names for
//! it (`restoring.rs`).
//!
//! The directory that a workspace keeps is restored in the same way, but saved by its own rules
//! (`kept.rs`).

mod chunking;
mod completeness;
pub(super) mod kept;
mod lease;
mod listing;
pub(super) mod restoring;
pub(super) mod storing;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
mod watching;

use super::volumes::MountedVolume;
use super::{
    dirs::{OwnedDir, Owner},
    outcome::succeeded,
    prepared::PreparedJob,
};
use crate::artifacts::Lease;
use crate::{
    agent::Array,
    launcher::{SIGNALLED, wire::TaskNotice},
    run::{failure::Failure, job::Job},
};
use completeness::ProgramExit;
use kept::SaveHandle;
use lease::{CheckpointLease, lock};
use matrixai_proto::v1::TaskRecord;
use matrixai_protocol::checkpoint::{FILES_MAX, Origin};
use restoring::Restored;
use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};
use storing::StoredCheckpoint;
use tokio::sync::mpsc;
use watching::WatchHandle;

/// The checkpoint handling for a lease's tasks. Uploads stop when this is dropped.
#[derive(Debug)]
pub(super) struct Checkpoints {
    /// The lease's state, or `None` if the job does not use checkpoints.
    lease: Option<Arc<CheckpointLease>>,
    watches: Watches,
    /// The uploaded files that belong into a workspace's kept directory.
    kept_inputs: Option<PathBuf>,
    /// The volumes that the job's only task writes to, and their savers while that task runs.
    volumes: Vec<Arc<MountedVolume>>,
    volume_saves: Mutex<Vec<SaveHandle>>,
    under: (Job, Lease),
    is_interactive: bool,
}

/// The watchers of the running tasks' checkpoint directories, by task index.
type Watches = Arc<Mutex<BTreeMap<u64, Watch>>>;

#[derive(Debug)]
enum Watch {
    Program(WatchHandle),
    Workspace(SaveHandle),
}

/// The checkpoint state of a task that is about to start.
#[derive(Debug)]
pub(super) struct PendingCheckpoint {
    lease: Arc<CheckpointLease>,
    watches: Watches,
    task: u64,
    restored: Option<Restored>,
    /// The restored checkpoint as the coordinators store it.
    stored: Option<(Origin, StoredCheckpoint)>,
    kept_inputs: Option<PathBuf>,
    notices: mpsc::Sender<TaskNotice>,
}

impl Checkpoints {
    pub(super) fn new(job: &Job, array: &Array, prepared: &PreparedJob) -> Self {
        let lease = array.checkpoint.as_ref().map(|checkpoint| CheckpointLease {
            job: job.clone(),
            array: array.job,
            attempt: array.attempt,
            dir: checkpoint.dir.clone(),
            gang: array.spec.gang,
            is_interactive: prepared.interaction.is_some(),
            is_workspace: prepared.is_workspace(),
            stores: !array.speculative || array.replaces,
            newest: Mutex::new(checkpoint.sets.iter().copied().collect()),
            indices: Mutex::default(),
        });
        let kept_inputs = prepared.kept_inputs.clone();
        Self {
            lease: lease.map(Arc::new),
            watches: Watches::default(),
            kept_inputs,
            volumes: prepared.volumes.iter().filter(|of| of.writable).cloned().collect(),
            volume_saves: Mutex::default(),
            under: (job.clone(), (array.job, array.attempt)),
            is_interactive: prepared.interaction.is_some(),
        }
    }

    /// Downloads the checkpoint from which a task resumes, if it has one, and starts to save its volumes. Returns `None` if the job
    /// does not use checkpoints. Lines for the task's log are sent to `notices`.
    pub(super) async fn begin(
        &self,
        task: u64,
        visible_index: u64,
        notices: &mpsc::Sender<TaskNotice>,
    ) -> Result<Option<PendingCheckpoint>, Failure> {
        if lock(&self.volume_saves).is_empty() {
            let start = |volume| {
                SaveHandle::of_volume(
                    volume,
                    self.under.clone(),
                    self.is_interactive,
                    notices.clone(),
                )
            };
            *lock(&self.volume_saves) = self
                .volumes
                .iter()
                .map(start)
                .collect::<io::Result<_>>()
                .map_err(Failure::internal)?;
        }
        let Some(lease) = &self.lease else { return Ok(None) };
        let newest = lock(&lease.newest).get(&task).copied();
        let entries_max = if lease.is_workspace { kept::ENTRIES_MAX } else { FILES_MAX };
        let (restored, stored) = match newest {
            Some(manifest) => Some(restoring::fetch(&lease.job, manifest, entries_max).await?),
            None => None,
        }
        .unzip();
        if lease.job.cipher.has_key() && !lease.is_workspace {
            // A retry moves a task to another position, so the manifest names the index instead.
            if restored.as_ref().is_some_and(|of| of.task_index() != Some(visible_index)) {
                return Err(matrixai_encryption::Tampered.into());
            }
            lock(&lease.indices).insert(task, visible_index);
        }
        Ok(Some(PendingCheckpoint {
            lease: Arc::clone(lease),
            watches: Arc::clone(&self.watches),
            task,
            restored,
            stored,
            kept_inputs: self.kept_inputs.clone(),
            notices: notices.clone(),
        }))
    }

    /// Handles the end of a task. Volumes and a workspace are saved however it ended. A program's final
    /// checkpoint is uploaded if it is complete and still needed.
    pub(super) async fn end(&self, task: u64, record: &mut TaskRecord) {
        let volumes = std::mem::take(&mut *lock(&self.volume_saves));
        for saving in volumes {
            saving.end(record).await;
        }
        let Some(lease) = &self.lease else { return };
        let watch = lock(&self.watches).remove(&task);
        // A successful task is resumed only if its gang restarts, or by the next workspace.
        let is_needed = lease.gang || lease.is_interactive || !succeeded(record);
        match watch {
            Some(Watch::Workspace(saving)) => saving.end(record).await,
            Some(Watch::Program(watch)) if is_needed => {
                // A failed task may have been in the middle of a write. A stopped task that exited
                // by itself has code 0.
                let finished = record.end != SIGNALLED && record.code == 0;
                watch.end(if finished { ProgramExit::Normal } else { ProgramExit::Killed }).await;
            }
            Some(Watch::Program(_)) | None => {}
        }
    }
}

impl Drop for Checkpoints {
    fn drop(&mut self) {
        lock(&self.watches).clear();
    }
}

impl PendingCheckpoint {
    /// Whether the task resumes from the checkpoint of an earlier attempt.
    pub(super) const fn resumes(&self) -> bool {
        self.restored.is_some()
    }

    /// Installs the checkpoint directory in the task's directory, which no program can reach yet.
    pub(super) fn install(&self, task: &Path, owner: Owner) -> io::Result<()> {
        let (restored, kept_inputs) = (self.restored.as_ref(), self.kept_inputs.as_deref());
        restoring::position(restored, kept_inputs, (task, &self.lease.dir), owner)
    }

    /// Starts watching the task's directory just before its program starts. The directory is
    /// retained until the last checkpoint is uploaded.
    pub(super) async fn watch(self, dir: &Arc<OwnedDir>) -> io::Result<()> {
        let Self { lease, watches, task, stored, notices, .. } = self;
        if !lease.stores {
            return Ok(());
        }
        let watch = if lease.is_workspace {
            Watch::Workspace(SaveHandle::start(lease, (task, Arc::clone(dir)), stored, notices)?)
        } else {
            let (origin, mut stored) = stored.unwrap_or_default();
            if origin != (lease.array, task) {
                // Parts of another job or task cannot be reused for this task's uploads.
                stored.parts.clear();
            }
            Watch::Program(WatchHandle::start(lease, task, Arc::clone(dir), stored).await)
        };
        lock(&watches).insert(task, watch);
        Ok(())
    }
}
