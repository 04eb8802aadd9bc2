//! Checkpoints of a lease's tasks: what a program leaves in the folder that its job names is stored while it runs, and the next attempt, on
//! whatever machine, finds it there (`docs/decisions/0033-checkpoints.md`).
//!
//! A folder is looked at now and then (`listing.rs`); when its files are a whole set (`whole.rs`), that is cut into parts by its contents (`cutting.rs`), and
//! those that are new are sent (`storing.rs`). A task that begins is given the set of which the ledger has told (`restoring.rs`).

mod cutting;
mod listing;
mod restoring;
mod storing;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
mod watching;
mod whole;

use super::{
    folder::{Owner, TaskFolder},
    outcome::succeeded,
};
use crate::{
    agent::Array,
    launcher::SIGNALLED,
    run::{Failure, Job},
};
use matrixai_proto::v1::TaskRecord;
use matrixai_protocol::Hash;
use restoring::Restored;
use std::{
    collections::BTreeMap,
    io,
    path::Path,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};
use storing::Stored;
use watching::Watch;
use whole::Ended;

/// The checkpoints of the tasks of a lease. Dropped, nothing more is stored.
#[derive(Debug)]
pub(super) struct Checkpoints(Option<Arc<Lease>>);

/// A lease of an array that keeps checkpoints.
#[derive(Debug)]
struct Lease {
    job: Job,
    array: [u8; 20],
    attempt: u32,
    /// Relative to each task's folder.
    folder: String,
    /// Whether its tasks run all at once.
    gang: bool,
    /// Whether its tasks' sets count: those of a copy do not.
    stores: bool,
    /// What each task goes on from.
    newest: Mutex<BTreeMap<u64, Hash>>,
    /// The folders of those that run.
    watches: Mutex<BTreeMap<u64, Watch>>,
}

/// A task that is about to begin.
#[derive(Debug)]
pub(super) struct Begun {
    lease: Arc<Lease>,
    task: u64,
    restored: Option<Restored>,
    stored: Stored,
}

impl Checkpoints {
    pub(super) fn new(job: &Job, array: &Array) -> Self {
        let lease = array.checkpoint.as_ref().map(|checkpoint| Lease {
            job: job.clone(),
            array: array.job,
            attempt: array.attempt,
            folder: checkpoint.folder.clone(),
            gang: array.spec.gang,
            stores: !array.copy || array.replaces,
            newest: Mutex::new(checkpoint.sets.iter().copied().collect()),
            watches: Mutex::default(),
        });
        Self(lease.map(Arc::new))
    }

    /// Fetches what a task goes on from; nothing if its array keeps no checkpoints.
    pub(super) async fn begin(&self, task: u64) -> Result<Option<Begun>, Failure> {
        let Some(lease) = &self.0 else { return Ok(None) };
        let newest = lock(&lease.newest).get(&task).copied();
        let (restored, stored) = match newest {
            Some(manifest) => {
                let (restored, stored) = restoring::fetch(&lease.job, (lease.array, task), manifest).await?;
                (Some(restored), stored)
            }
            None => (None, Stored::default()),
        };
        Ok(Some(Begun { lease: Arc::clone(lease), task, restored, stored }))
    }

    /// A task has ended: stores what it has written last, if that is whole and needed.
    pub(super) async fn end(&self, task: u64, record: &TaskRecord) {
        let Some(lease) = &self.0 else { return };
        let watch = lock(&lease.watches).remove(&task);
        // One that succeeded runs again only if others of its gang fail.
        if let Some(watch) = watch.filter(|_| lease.gang || !succeeded(record)) {
            // Whoever failed may have done so while it was writing. One that had to end has no code if it did so by itself.
            let finished = record.end != SIGNALLED && record.code == 0;
            watch.end(if finished { Ended::ByItself } else { Ended::Killed }).await;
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

impl Begun {
    /// Whether the task finds the files of an earlier run.
    pub(super) const fn resumes(&self) -> bool {
        self.restored.is_some()
    }

    /// Puts the checkpoint folder into the task's folder, which no program can reach yet.
    pub(super) fn place(&self, task: &Path, owner: Owner) -> io::Result<()> {
        restoring::place(self.restored.as_ref(), task, &self.lease.folder, owner)
    }

    /// The program is about to begin in this folder, which stays until its last set is stored.
    pub(super) async fn watch(self, folder: &Arc<TaskFolder>) {
        let Self { lease, task, stored, .. } = self;
        if lease.stores {
            let watch = Watch::start(Arc::clone(&lease), task, Arc::clone(folder), stored).await;
            lock(&lease.watches).insert(task, watch);
        }
    }
}

fn lock<T>(of: &Mutex<T>) -> MutexGuard<'_, T> {
    of.lock().unwrap_or_else(PoisonError::into_inner)
}
