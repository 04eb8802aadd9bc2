//! Maintains a simulated process's archive as the product's archiver thread does. The archive
//! trails the applier and rereads missed entries from the log.

use super::{Output, Process};
use matrixai_consensus::Committed;
use matrixai_coordinator::{
    archive::{
        Archive, ArchiveEntry, ArchiveFile, ArchiveHead, SealedFiles, archiver::Archiver,
        store::ArchiveDownload,
    },
    replica::Input,
};
use matrixai_protocol::Hash;
use std::sync::Arc;

/// The number of bytes that are reread from the log at a time.
const PAGE_BYTES: u64 = 1 << 20;
/// The number of recent archive files that are reported to the replica at start-up.
const REPORTED_AT_START: u64 = 16;

impl Process {
    /// Returns the store of sealed (completed) log archive files on this process's disk.
    pub fn archive_store(&self) -> &Arc<SealedFiles> {
        self.archiver.archive().sealed_files()
    }

    /// Returns the end of the archive and the first index that the log still contains.
    pub fn archived(&self) -> (ArchiveHead, u64) {
        (self.archiver.archive().head(), self.replica.stats().first)
    }

    pub(super) fn archive(&mut self, out: &mut Vec<Output>) {
        let Some(batch) = self.archiving.pop_front() else { return };
        // A full disk discards the partly written file, and its entries are requested again later.
        if let Err(reason) = self.append_to_archive(batch, out) {
            out.push(Output::NotArchived(reason));
        }
        // As in the product, a failure to pack loses nothing, and the next call tries again.
        let _ = self.archive_store().pack();
    }

    fn append_to_archive(
        &mut self,
        batch: Vec<Committed>,
        out: &mut Vec<Output>,
    ) -> Result<(), String> {
        let gap =
            batch.first().is_none_or(|first| first.index > self.archiver.archive().next_index());
        while gap && let Some(from) = self.archiver.next_needed(self.applier.state()) {
            let (_, first) = self.archived();
            if self.archiver.skip(self.applier.state(), first) {
                out.push(Output::Skipped(self.archiver.archive().head().index));
                continue;
            }
            let page = self
                .replica
                .entries(from, self.state().index(), PAGE_BYTES)
                .map_err(|error| error.to_string())?;
            if page.first().is_none_or(|first| first.index > from) {
                return Ok(());
            }
            self.take(page, out)?;
            if self.archiver.archive().next_index() == from {
                return Ok(());
            }
        }
        self.take(batch, out)
    }

    fn take(&mut self, entries: Vec<Committed>, out: &mut Vec<Output>) -> Result<(), String> {
        let entries = entries.into_iter().map(|entry| ArchiveEntry {
            index: entry.index,
            term: entry.term,
            data: entry.data,
        });
        let sealed = self
            .archiver
            .append(self.applier.state(), entries)
            .map_err(|error| error.to_string())?;
        out.extend(sealed.into_iter().map(Output::Sealed));
        Ok(())
    }

    /// Reports the most recent archive files to the replica, because they may not have been
    /// attested before the last shutdown.
    pub(super) fn report_recent_archives(&mut self, now: u64) {
        let newest = self.archiver.archive().head().epoch;
        for epoch in newest.saturating_sub(REPORTED_AT_START) + 1..=newest {
            if let Some(segment) = self.archive_store().get(epoch) {
                self.replica.on(sealed(&segment), now);
            }
        }
    }

    /// Returns the epoch and expected hash of the most recent archive file that is missing on this
    /// disk.
    pub fn missing_archive_file(&self) -> Option<(u64, Hash)> {
        let head = self.archiver.archive().head();
        let (epoch, named) = self.archive_store().missing(1, head.epoch)?;
        let attested = || self.view().epochs().find(|row| row.epoch == epoch)?.segment();
        Some((epoch, named.or((epoch == head.epoch).then_some(head.hash)).or_else(attested)?))
    }
}

/// Returns the input that notifies the replica of a sealed archive file.
pub fn sealed(segment: &ArchiveFile) -> Input {
    let ArchiveHead { epoch, index, hash } = segment.sealed.head;
    Input::Sealed { epoch, through: index, hash }
}

/// Creates a log archiver that never deletes archive files.
pub(super) fn archiver(archive: Archive) -> Archiver {
    Archiver::new(archive, 0)
}

/// Copies an archive file from one store to another, and returns whether the source had it.
///
/// # Errors
/// Fails if the receiving disk fails or the file is corrupt.
pub fn copy_archive_file(
    from: &SealedFiles,
    to: &Arc<SealedFiles>,
    epoch: u64,
    hash: Hash,
) -> Result<bool, String> {
    let Some(segment) = from.get(epoch) else { return Ok(false) };
    let mut incoming = ArchiveDownload::new(to.clone(), epoch, hash);
    for bytes in from.bytes(&segment) {
        let Ok(bytes) = bytes else { return Ok(false) };
        incoming.push(&bytes).map_err(|error| error.to_string())?;
    }
    incoming.finish().map(|_| true).map_err(|error| error.to_string())
}
