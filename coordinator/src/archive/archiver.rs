//! Decides which entries the archive accepts and how it catches up after falling behind. This
//! module has no threads.
//!
//! Entries arrive after they are applied. Entries lost to a full queue, a full disk or a restart
//! are read again from the Raft log, which is not compacted until they are sealed. Epoch closings
//! arrive on a separate, lossless path, because the state keeps only its newest epochs and the
//! archive may lag further behind. A member that installed a snapshot has no earlier log to read,
//! so it resumes after the first epoch that a majority has attested and fetches the earlier files
//! from its peers.

use super::{Archive, ArchiveEntry, ArchiveFile, ArchiveHead};
use crate::files::FilesError;
use matrixai_state::State;

/// Feeds applied log entries into the archive and enforces its retention limit.
#[derive(Debug)]
pub struct Archiver {
    archive: Archive,
    segments_kept: u64,
}

impl Archiver {
    /// Creates an archiver that keeps the newest `segments_kept` archive files, or all of them if
    /// that is 0.
    pub fn new(archive: Archive, segments_kept: u64) -> Self {
        Self { archive, segments_kept }
    }

    /// Returns the log archive that this archiver writes to.
    pub fn archive(&self) -> &Archive {
        &self.archive
    }

    /// Records that `epoch` closed at the entry `index`. This must be called before a view
    /// containing that entry is passed in.
    pub fn record_closing(&mut self, epoch: u64, index: u64) {
        self.archive.record_closing(epoch, index);
    }

    /// Returns the index of the next entry to read from the log, if the view is ahead of the
    /// archive.
    pub fn next_needed(&self, view: &State) -> Option<u64> {
        let next = self.archive.next_index();
        (next <= view.index()).then_some(next)
    }

    /// Appends the consecutive entries that come next, stopping at the first gap, and returns the
    /// files that were sealed. The view must contain the entries. Blocks on disk I/O.
    ///
    /// # Errors
    /// On a [`FilesError`], the unfinished file is discarded and its entries must be supplied
    /// again.
    pub fn append(
        &mut self,
        view: &State,
        entries: impl IntoIterator<Item = ArchiveEntry>,
    ) -> Result<Vec<ArchiveFile>, FilesError> {
        self.record_closings(view);
        let mut sealed = Vec::new();
        for entry in entries {
            if entry.index > self.archive.next_index() || self.archive.next_closing_unknown() {
                break;
            }
            if entry.index == self.archive.next_index() {
                sealed.extend(self.archive.append(&entry)?);
            }
        }
        if !sealed.is_empty() && self.segments_kept > 0 {
            self.archive.sealed_files().keep_newest(self.segments_kept)?;
        }
        Ok(sealed)
    }

    /// Skips ahead to an attested epoch if the next file cannot be built, either because the log
    /// now starts at `log_first` or because the end of the next epoch is no longer known. Returns
    /// whether it skipped.
    pub fn skip(&mut self, view: &State, log_first: u64) -> bool {
        self.record_closings(view);
        if self.archive.head().index + 1 >= log_first && !self.archive.next_closing_unknown() {
            return false;
        }
        let boundary = view.epochs().find_map(|row| {
            let usable = row.epoch > self.archive.head().epoch && row.index + 1 >= log_first;
            let hash = row.segment().filter(|_| usable)?;
            Some(ArchiveHead { epoch: row.epoch, index: row.index, hash })
        });
        let Some(boundary) = boundary else { return false };
        tracing::info!(
            epoch = boundary.epoch,
            index = boundary.index,
            "the archive skipped ahead to an attested epoch; earlier files will be fetched from \
             peers"
        );
        self.archive.skip_to(boundary);
        true
    }

    fn record_closings(&mut self, view: &State) {
        for row in view.epochs() {
            self.archive.record_closing(row.epoch, row.index);
        }
    }
}
