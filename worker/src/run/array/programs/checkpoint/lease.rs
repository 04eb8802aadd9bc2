//! The checkpoint state that a lease's tasks and their watchers share.

use crate::run::job::Job;
use matrixai_protocol::Hash;
use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

/// The shared checkpoint state of one lease.
#[derive(Debug)]
pub(super) struct CheckpointLease {
    pub(super) job: Job,
    pub(super) array: [u8; 20],
    pub(super) attempt: u32,
    /// The checkpoint directory, relative to each task's directory.
    pub(super) dir: String,
    /// Whether the job is a gang, whose tasks all run at the same time.
    pub(super) gang: bool,
    /// Whether the job is interactive, so that its checkpoint outlives it.
    pub(super) is_interactive: bool,
    /// Whether the job is a workspace, whose directory is saved while its files change.
    pub(super) is_workspace: bool,
    /// Whether this lease uploads checkpoints. A lease that runs a speculative copy of a task
    /// normally does not.
    pub(super) stores: bool,
    /// The manifest of each task's latest checkpoint.
    pub(super) newest: Mutex<BTreeMap<u64, Hash>>,
    /// The index that each task's program sees, if the job is encrypted.
    pub(super) indices: Mutex<BTreeMap<u64, u64>>,
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
