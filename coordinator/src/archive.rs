//! The archive: the whole log, epoch by epoch, in sealed files that outlive the truncation of raft's own log.
//!
//! Segment e holds the entries after the one that closed epoch e − 1, up to the one that closed epoch e. Its hash covers
//! every entry's index, term and bytes and the hash of the segment before, and a majority attests it in the log
//! (`AttestRoot.segment`). So one attested hash vouches for the whole log up to there, on whatever disk a copy lies.
//!
//! | part | does |
//! |---|---|
//! | [`hasher`] | what a segment's hash is |
//! | [`format`](mod@format) | a segment as bytes, and back with bounded memory; names the first damage |
//! | [`writer`] | one segment onto a disk, in parts of bounded size |
//! | [`shelf`] | the sealed segments on this disk: found, read, set aside, counted |
//! | `packs` | many small segments in one compressed file |
//! | [`store`] | entries in, sealed segments out |
//! | `fetch` | what is missing, from the other coordinators |
//! | [`keeper`] | which entries it takes, and what it does when it has fallen behind |
//!
//! The log is not truncated past what is sealed, so an unfinished segment is never worth saving: whatever stopped it, it
//! is dropped and written again from the log.
//!
//! A cluster that began again from a snapshot has no entries from before it. Its archive begins behind the snapshot, in the middle
//! of an epoch ([`Head::restored`]), and its first segment holds the rest of that epoch.

mod entry;
pub(crate) mod fetch;
pub mod format;
pub mod hasher;
pub mod keeper;
mod packs;
mod segment;
pub mod shelf;
pub mod store;
#[cfg(test)]
mod tests;
pub mod writer;

pub use entry::{Entry, Head};
pub use hasher::{Sealed, SegmentHasher};
pub use segment::Segment;
pub use shelf::{ReadError, Shelf};
pub use store::{Archive, ArchiveError};
