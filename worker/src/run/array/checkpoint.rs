//! Checkpoints of a lease's tasks. The files that a program writes to its job's checkpoint
//! directory are uploaded while it runs, and restored for the next attempt on any machine
//! (`docs/decisions/0033-checkpoints.md`).
//!
//! The directory is polled (`listing.rs`). When its files form a complete checkpoint
//! (`completeness.rs`), they are split into content-defined parts (`chunking.rs`), and the new
//! parts are uploaded (`storing.rs`). A starting task gets the checkpoint that the ledger names for
//! it (`restoring.rs`).

mod chunking;
mod completeness;
mod lease;
mod listing;
mod restoring;
mod storing;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
mod watching;

use super::{
    dirs::{OwnedDir, Owner},
    outcome::succeeded,
};
use crate::{
    agent::Array,
    launcher::SIGNALLED,
    run::{failure::Failure, job::Job},
};
use completeness::ProgramExit;
use lease::{CheckpointLease, lock};
use matrixai_proto::v1::TaskRecord;
use restoring::Restored;
use std::{
    collections::BTreeMap,
    io,
    path::Path,
    sync::{Arc, Mutex},
};
use storing::StoredCheckpoint;
use watching::WatchHandle;

/// The checkpoint handling for a lease's tasks. Uploads stop when this is dropped.
#[derive(Debug)]
pub(super) struct Checkpoints {
    /// The lease's state, or `None` if the job does not use checkpoints.
    lease: Option<Arc<CheckpointLease>>,
    watches: Watches,
}

/// The watchers of the running tasks' checkpoint directories, by task index.
type Watches = Arc<Mutex<BTreeMap<u64, WatchHandle>>>;

/// The checkpoint state of a task that is about to start.
#[derive(Debug)]
pub(super) struct PendingCheckpoint {
    lease: Arc<CheckpointLease>,
    watches: Watches,
    task: u64,
    restored: Option<Restored>,
    stored: StoredCheckpoint,
}

impl Checkpoints {
    pub(super) fn new(job: &Job, array: &Array, is_interactive: bool) -> Self {
        let lease = array.checkpoint.as_ref().map(|checkpoint| CheckpointLease {
            job: job.clone(),
            array: array.job,
            attempt: array.attempt,
            dir: checkpoint.dir.clone(),
            gang: array.spec.gang,
            is_interactive,
            stores: !array.speculative || array.replaces,
            newest: Mutex::new(checkpoint.sets.iter().copied().collect()),
        });
        Self { lease: lease.map(Arc::new), watches: Watches::default() }
    }

    /// Downloads the checkpoint from which a task resumes, if it has one. Returns `None` if the job
    /// does not use checkpoints.
    pub(super) async fn begin(&self, task: u64) -> Result<Option<PendingCheckpoint>, Failure> {
        let Some(lease) = &self.lease else { return Ok(None) };
        let newest = lock(&lease.newest).get(&task).copied();
        let (restored, stored) = match newest {
            Some(manifest) => {
                let (restored, stored) =
                    restoring::fetch(&lease.job, (lease.array, task), manifest).await?;
                (Some(restored), stored)
            }
            None => (None, StoredCheckpoint::default()),
        };
        let (lease, watches) = (Arc::clone(lease), Arc::clone(&self.watches));
        Ok(Some(PendingCheckpoint { lease, watches, task, restored, stored }))
    }

    /// Handles the end of a task by uploading its final checkpoint, if that is complete and still
    /// needed.
    pub(super) async fn end(&self, task: u64, record: &TaskRecord) {
        let Some(lease) = &self.lease else { return };
        let watch = lock(&self.watches).remove(&task);
        // A successful task is resumed only if its gang restarts, or by the next workspace.
        let is_needed = lease.gang || lease.is_interactive || !succeeded(record);
        if let Some(watch) = watch.filter(|_| is_needed) {
            // A failed task may have been in the middle of a write. A stopped task that exited by
            // itself has code 0.
            let finished = record.end != SIGNALLED && record.code == 0;
            watch.end(if finished { ProgramExit::Normal } else { ProgramExit::Killed }).await;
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
        restoring::position(self.restored.as_ref(), task, &self.lease.dir, owner)
    }

    /// Starts watching the task's directory just before its program starts. The directory is
    /// retained until the last checkpoint is uploaded.
    pub(super) async fn watch(self, dir: &Arc<OwnedDir>) {
        let Self { lease, watches, task, stored, .. } = self;
        if lease.stores {
            let watch = WatchHandle::start(Arc::clone(&lease), task, Arc::clone(dir), stored).await;
            lock(&watches).insert(task, watch);
        }
    }
}
