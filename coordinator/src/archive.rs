//! The archive: the complete log, stored as one sealed file per epoch, which survives compaction of
//! the Raft log.
//!
//! The archive file of epoch e holds the entries after the one that closed epoch e − 1, up to the
//! one that closed epoch e. Its hash covers every entry's index, term and bytes, and the hash of
//! the previous file. A majority attests that hash in the log (`AttestRoot.segment`), so one
//! attested hash authenticates the whole log up to that point, wherever a copy is stored.
//!
//! | module | responsibility |
//! |---|---|
//! | [`hasher`] | defines the hash of an archive file |
//! | [`format`](mod@format) | encodes and decodes archive files with bounded memory, and reports the first corruption |
//! | [`writer`] | writes one archive file to disk, in parts of bounded size |
//! | [`sealed_files`] | indexes, reads, quarantines and counts the sealed files on this disk |
//! | `packs` | stores many small archive files in one compressed pack |
//! | [`store`] | turns a stream of entries into sealed files |
//! | `fetch` | downloads missing files from other coordinators |
//! | [`archiver`] | selects the entries to archive and catches up after falling behind |
//!
//! The Raft log is never compacted beyond the last sealed file, so an unfinished file is always
//! discarded and rewritten from the log.
//!
//! A cluster restored from a snapshot has no earlier entries. Its archive starts after the
//! snapshot, in the middle of an epoch ([`ArchiveHead::restored`]), and its first file holds the
//! rest of that epoch.

pub mod archiver;
mod entry;
pub(crate) mod fetch;
mod file;
pub mod format;
pub mod hasher;
mod packs;
pub mod sealed_files;
mod spans;
pub mod store;
#[cfg(test)]
mod tests;
pub mod writer;

pub use entry::{ArchiveEntry, ArchiveHead};
pub use file::ArchiveFile;
pub use hasher::{ArchiveHasher, ArchiveSeal};
pub use sealed_files::{ArchiveReadError, SealedFiles};
pub use store::{Archive, ArchiveError};
