//! The statement index state that readers and the writer share.

use super::{
    location::Meta,
    statement::Statement,
    store::{Store, StoreError},
};
use matrixai_state::ids::AccountId;
use std::sync::{PoisonError, RwLock};

/// The index's files and metadata. Readers hold the metadata lock while reading, because a merge
/// deletes files.
#[derive(Debug)]
pub(super) struct SharedIndex {
    pub(super) store: Store,
    pub(super) meta: RwLock<Meta>,
}

impl SharedIndex {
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
