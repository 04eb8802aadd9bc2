//! Downloads the shards of a training set when a computing thread first needs them.

use crate::{
    artifacts::Artifacts,
    run::{Cancel, Failure, Job},
};
use matrixai_language::tokens::{ShardEntry, ShardSource, TokenDatasetError};
use matrixai_model::WeightFile;
use matrixai_protocol::Hash;
use std::sync::{Mutex, MutexGuard, PoisonError};
use tokio::runtime::Handle;

#[derive(Debug)]
pub(super) struct ShardFetcher {
    artifacts: Artifacts,
    cancel: Cancel,
    runtime: Handle,
    failure: Mutex<Option<Failure>>,
}

impl ShardFetcher {
    pub(super) fn new(job: &Job) -> Self {
        Self {
            artifacts: job.artifacts.clone(),
            cancel: job.cancel.clone(),
            runtime: Handle::current(),
            failure: Mutex::default(),
        }
    }

    /// Returns an artifact. This call blocks, and must not be made on the runtime's threads.
    pub(super) fn download(&self, hash: &Hash, bytes_max: u32) -> Option<WeightFile> {
        let mapped =
            self.runtime.block_on(self.cancel.guard(self.artifacts.map(hash, bytes_max.into())))?;
        mapped.map_err(|error| *self.failure() = Some(Failure::from_download(error))).ok()
    }

    /// Returns the reason why a computation stopped, if that was a shard.
    pub(super) fn check(&self) -> Result<(), Failure> {
        self.failure().take().map_or(Ok(()), Err)
    }

    fn failure(&self) -> MutexGuard<'_, Option<Failure>> {
        self.failure.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ShardSource for ShardFetcher {
    fn fetch(&self, entry: &ShardEntry) -> Option<WeightFile> {
        self.download(&entry.hash, entry.bytes)
    }

    fn reject(&self, error: TokenDatasetError) {
        *self.failure() = Some(Failure::bad_data(error));
    }
}
