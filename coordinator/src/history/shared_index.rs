//! The statement index state that readers and the writer share.

use super::{
    location::Meta,
    runs::Extent,
    statement::Statement,
    store::{Store, StoreError},
};
use matrixai_state::ids::AccountId;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock},
};
use tokio::sync::Notify;

/// The index's files and metadata. Readers hold the metadata lock while reading, because a merge
/// deletes files.
#[derive(Debug)]
pub(super) struct SharedIndex {
    pub(super) store: Store,
    pub(super) meta: RwLock<Meta>,
    /// The sequence numbers of the runs that have been examined, by the runs' ids.
    pub(super) extents: Mutex<BTreeMap<u64, Arc<Extent>>>,
    /// Wakes the repair.
    pub(super) gap_opened: Notify,
    /// The writer and the repair hold this lock while they change the index.
    reached: Mutex<Reached>,
}

/// The newest log entry that the writer has processed, and the total number of movements up to it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Reached {
    pub(super) index: u64,
    pub(super) movements: u64,
}

impl SharedIndex {
    pub(super) fn new(store: Store, meta: Meta, reached: Reached) -> Self {
        Self {
            store,
            meta: RwLock::new(meta),
            extents: Mutex::default(),
            gap_opened: Notify::new(),
            reached: Mutex::new(reached),
        }
    }

    /// Excludes other changes of the index, but not reads.
    pub(super) fn lock_for_writing(&self) -> MutexGuard<'_, Reached> {
        self.reached.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a copy of the metadata.
    pub(super) fn current(&self) -> Meta {
        self.meta.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Durably replaces the metadata, and then removes the files of the `replaced` runs. The caller must
    /// hold [`Self::lock_for_writing`].
    pub(super) fn commit(&self, meta: Meta, replaced: &[u64]) -> Result<(), StoreError> {
        self.store.write_metadata(
            &postcard::to_vec(&meta).map_err(|error| StoreError::Format(error.to_string()))?,
        )?;
        let complete_from = meta.complete_from;
        // Acquiring the write lock guarantees that no statement is still reading the replaced runs.
        let before = std::mem::replace(
            &mut *self.meta.write().unwrap_or_else(PoisonError::into_inner),
            meta,
        );
        if complete_from > before.complete_from {
            self.gap_opened.notify_one();
        }
        self.extents
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .retain(|id, _| !replaced.contains(id));
        if let Err(error) = self.store.remove(replaced) {
            tracing::warn!(%error, "could not remove merged statement files; the next start-up \
                will remove them");
        }
        Ok(())
    }

    /// Returns an account's newest movements before the sequence number `before` (0 for no bound).
    pub(super) fn read(
        &self,
        account: AccountId,
        before: u64,
        limit: usize,
    ) -> Result<Statement, StoreError> {
        let end = if before == 0 { u64::MAX } else { before };
        let meta = self.meta.read().unwrap_or_else(PoisonError::into_inner);
        let records = meta.runs.read(&self.store, account, end, limit)?;
        Ok(Statement { records, complete_from: meta.complete_from })
    }
}
