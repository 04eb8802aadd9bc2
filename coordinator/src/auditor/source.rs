//! Reads the log from a directory of sealed archive files. Every record is checked against its
//! stored hash, and every file against its predecessor. A careful forger can make these checks
//! pass, but not the signatures, the state roots or the attested archive hashes.

use super::{AuditError, Discrepancy, DiscrepancyKind};
use crate::archive::{
    ArchiveEntry, ArchiveFile, ArchiveHead, ArchiveReadError, SealedFiles,
    format::ArchiveCorruption, sealed_files::ArchiveEntries,
};

/// Returns the entries after the boundary `behind`, up to the end of the archive. `broken` is the
/// error, if any, at which indexing of the directory stopped.
pub fn archived_entries(
    sealed_files: &SealedFiles,
    after: ArchiveHead,
    broken: Option<ArchiveReadError>,
) -> impl Iterator<Item = Result<ArchiveEntry, AuditError>> {
    ArchivedEntries { sealed_files, after, reading: None, broken, ended: false }
}

struct ArchivedEntries<'a> {
    sealed_files: &'a SealedFiles,
    after: ArchiveHead,
    reading: Option<(ArchiveFile, ArchiveEntries)>,
    broken: Option<ArchiveReadError>,
    ended: bool,
}

impl ArchivedEntries<'_> {
    fn open(&mut self) -> Option<Result<(), AuditError>> {
        let epoch = self.after.epoch + 1;
        let next = self.after.index + 1;
        let Some(segment) = self.sealed_files.get(epoch) else {
            if let Some(error) = self.broken.take() {
                return Some(Err(to_audit_error(error, next)));
            }
            let (_, newest) = self.sealed_files.oldest_and_newest()?;
            let found = format!("no such file, although archive file {} exists", newest.epoch());
            let missing = Discrepancy::entry(
                next,
                DiscrepancyKind::Log,
                format!("archive file {epoch}"),
                found,
            );
            return (newest.epoch() > epoch).then_some(Err(missing.into()));
        };
        if segment.before != self.after {
            let describe = |head: ArchiveHead| {
                format!(
                    "archive file {epoch} following entry {} with hash {}",
                    head.index,
                    hex::encode(head.hash)
                )
            };
            let found = describe(segment.before);
            return Some(Err(Discrepancy::entry(
                next,
                DiscrepancyKind::Log,
                describe(self.after),
                found,
            )
            .into()));
        }
        self.reading = Some((segment, self.sealed_files.entries(&segment)));
        Some(Ok(()))
    }
}

impl Iterator for ArchivedEntries<'_> {
    type Item = Result<ArchiveEntry, AuditError>;

    fn next(&mut self) -> Option<Self::Item> {
        while !self.ended {
            let Some((segment, entries)) = &mut self.reading else {
                match self.open() {
                    Some(Ok(())) => continue,
                    Some(Err(error)) => {
                        self.ended = true;
                        return Some(Err(error));
                    }
                    None => break,
                }
            };
            match entries.next() {
                Some(Ok(entry)) => return Some(Ok(entry)),
                Some(Err(error)) => {
                    self.ended = true;
                    let first = segment.before.index + 1;
                    return Some(Err(to_audit_error(error, first)));
                }
                None => {
                    self.after = segment.sealed.head;
                    self.reading = None;
                }
            }
        }
        self.ended = true;
        None
    }
}

/// Converts a read error into an audit error that names the affected entries. `first` is the first
/// entry of the archive file.
fn to_audit_error(error: ArchiveReadError, first: u64) -> AuditError {
    let (path, damage) = match error {
        ArchiveReadError::Files(error) => return AuditError::Source(error.to_string()),
        ArchiveReadError::Damaged { path, damage } => (path, damage),
    };
    let range = match &damage {
        ArchiveCorruption::Magic
        | ArchiveCorruption::Cluster(_)
        | ArchiveCorruption::Misplaced { .. } => (first, first),
        ArchiveCorruption::PartHeader { next } => ((*next).max(first), (*next).max(first)),
        ArchiveCorruption::Entry { index }
        | ArchiveCorruption::Record { index }
        | ArchiveCorruption::Order { expected: index, .. } => (*index, *index),
        ArchiveCorruption::Seal { index } | ArchiveCorruption::Content { index, .. } => {
            (first, *index)
        }
        ArchiveCorruption::Truncated { after } => ((after + 1).max(first), (after + 1).max(first)),
    };
    let expected = format!("the sealed contents of {}", path.display());
    Discrepancy::entries(range, DiscrepancyKind::Log, expected, damage.to_string()).into()
}
