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
mod listing;
mod restoring;
mod storing;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
mod watching;

use super::{
    outcome::succeeded,
    workspace::{OwnedDir, Owner},
};
use crate::{
    agent::Array,
    launcher::SIGNALLED,
    run::{Failure, Job},
};
use completeness::ProgramExit;
use matrixai_proto::v1::TaskRecord;
use matrixai_protocol::Hash;
use restoring::Restored;
use std::{
    collections::BTreeMap,
    io,
    path::Path,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};
use storing::StoredCheckpoint;
use watching::WatchHandle;

/// The checkpoint handling for a lease's tasks. Uploads stop when this is dropped.
#[derive(Debug)]
pub(super) struct Checkpoints(Option<Arc<CheckpointLease>>);

/// The shared checkpoint state of one lease.
#[derive(Debug)]
struct CheckpointLease {
    job: Job,
    array: [u8; 20],
    attempt: u32,
    /// The checkpoint directory, relative to each task's directory.
    dir: String,
    /// Whether the job is a gang, whose tasks all run at the same time.
    gang: bool,
    /// Whether this lease uploads checkpoints. A speculative copy normally does not.
    stores: bool,
    /// The manifest of each task's latest checkpoint.
    newest: Mutex<BTreeMap<u64, Hash>>,
    /// The watchers of the running tasks' checkpoint directories.
    watches: Mutex<BTreeMap<u64, WatchHandle>>,
}

/// The checkpoint state of a task that is about to start.
#[derive(Debug)]
pub(super) struct PendingCheckpoint {
    lease: Arc<CheckpointLease>,
    task: u64,
    restored: Option<Restored>,
    stored: StoredCheckpoint,
}

impl Checkpoints {
    pub(super) fn new(job: &Job, array: &Array) -> Self {
        let lease = array.checkpoint.as_ref().map(|checkpoint| CheckpointLease {
            job: job.clone(),
            array: array.job,
            attempt: array.attempt,
            dir: checkpoint.dir.clone(),
            gang: array.spec.gang,
            stores: !array.speculative || array.replaces,
            newest: Mutex::new(checkpoint.sets.iter().copied().collect()),
            watches: Mutex::default(),
        });
        Self(lease.map(Arc::new))
    }

    /// Downloads the checkpoint from which a task resumes, if it has one. Returns `None` if the job
    /// does not use checkpoints.
    pub(super) async fn begin(&self, task: u64) -> Result<Option<PendingCheckpoint>, Failure> {
        let Some(lease) = &self.0 else { return Ok(None) };
        let newest = lock(&lease.newest).get(&task).copied();
        let (restored, stored) = match newest {
            Some(manifest) => {
                let (restored, stored) =
                    restoring::fetch(&lease.job, (lease.array, task), manifest).await?;
                (Some(restored), stored)
            }
            None => (None, StoredCheckpoint::default()),
        };
        Ok(Some(PendingCheckpoint { lease: Arc::clone(lease), task, restored, stored }))
    }

    /// Handles the end of a task by uploading its final checkpoint, if that is complete and still
    /// needed.
    pub(super) async fn end(&self, task: u64, record: &TaskRecord) {
        let Some(lease) = &self.0 else { return };
        let watch = lock(&lease.watches).remove(&task);
        // A successful task runs again only if another task of its gang fails.
        if let Some(watch) = watch.filter(|_| lease.gang || !succeeded(record)) {
            // A failed task may have been in the middle of a write. A stopped task that exited by
            // itself has code 0.
            let finished = record.end != SIGNALLED && record.code == 0;
            watch.end(if finished { ProgramExit::Normal } else { ProgramExit::Killed }).await;
        }
    }
}

impl Drop for Checkpoints {
    fn drop(&mut self) {
        if let Some(lease) = &self.0 {
            lock(&lease.watches).clear();
        }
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
        let Self { lease, task, stored, .. } = self;
        if lease.stores {
            let watch = WatchHandle::start(Arc::clone(&lease), task, Arc::clone(dir), stored).await;
            lock(&lease.watches).insert(task, watch);
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
