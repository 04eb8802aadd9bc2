//! Reads the log and the snapshots from the data directory of a stopped coordinator.

use super::AuditError;
use crate::{
    archive::{ArchiveEntry, ArchiveHead},
    data_dir,
    files::OsFiles,
    snapshots,
    state_machine::StateMachine,
};
use matrixai_consensus::EngineStore;
use std::path::Path;

/// The number of bytes of entries read from the Raft log at a time.
const PAGE_BYTES: u64 = 4 << 20;

/// Returns the archived entries followed by the committed entries of the Raft log in `raft`. The
/// log is opened as its coordinator would open it, so a torn, unacknowledged tail is truncated.
///
/// # Errors
/// Fails if the log is corrupt or is locked by a running coordinator, which should then be audited
/// over the network.
pub fn chain_raft_log<'a>(
    sealed: impl Iterator<Item = Result<ArchiveEntry, AuditError>> + 'a,
    after: u64,
    raft: &Path,
) -> Result<impl Iterator<Item = Result<ArchiveEntry, AuditError>> + 'a, AuditError> {
    if !raft.exists() {
        return Err(AuditError::Source(format!("{} is missing", raft.display())));
    }
    let store = EngineStore::open(raft).map_err(|error| AuditError::Source(error.to_string()))?;
    let mut rest =
        RaftLogTail { store, next: after + 1, page: Vec::new().into_iter(), ended: false };
    let mut sealed = Some(sealed);
    Ok(std::iter::from_fn(move || {
        if let Some(entries) = &mut sealed {
            match entries.next() {
                Some(Ok(entry)) => {
                    rest.next = entry.index + 1;
                    return Some(Ok(entry));
                }
                Some(Err(error)) => {
                    rest.ended = true;
                    return Some(Err(error));
                }
                None => sealed = None,
            }
        }
        rest.next()
    }))
}

#[derive(Debug)]
struct RaftLogTail {
    store: EngineStore,
    next: u64,
    page: std::vec::IntoIter<ArchiveEntry>,
    ended: bool,
}

impl RaftLogTail {
    fn next(&mut self) -> Option<Result<ArchiveEntry, AuditError>> {
        if self.ended {
            return None;
        }
        if let Some(entry) = self.page.next() {
            return Some(Ok(entry));
        }
        let page = match self.store.committed(self.next, PAGE_BYTES) {
            Ok(page) => page,
            Err(error) => {
                self.ended = true;
                return Some(Err(AuditError::Source(error.to_string())));
            }
        };
        self.next = page.last().map_or(self.next, |entry| entry.index + 1);
        let page = page.into_iter().map(|entry| ArchiveEntry {
            index: entry.index,
            term: entry.term,
            data: entry.data,
        });
        self.page = page.collect::<Vec<_>>().into_iter();
        self.page.next().map(Ok)
    }
}

/// Returns the boundary at which a data directory's log starts, if its cluster was restored from a
/// snapshot.
///
/// # Errors
/// Fails if the directory's record of the restore is invalid.
pub fn restored(data: &Path) -> Result<Option<ArchiveHead>, AuditError> {
    data_dir::restored(data).map_err(|error| AuditError::Source(error.to_string()))
}

/// Loads the state from a snapshot file.
///
/// # Errors
/// Returns a message that describes the problem with the file.
pub fn snapshot(path: &Path) -> Result<StateMachine, String> {
    snapshots::load(&OsFiles, path).map(|loaded| loaded.state).map_err(|error| error.to_string())
}
