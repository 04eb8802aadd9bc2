//! Retirement: the state holds only what a future command can change
//! (`docs/decisions/0070-records.md`).
//!
//! A closed job, an ended offer, a settled agreement or a deleted volume joins a queue (`queue.rs`).
//! When it is old enough, or when the queue is full, its rows leave the state (`retire.rs`) and become
//! immutable *records* (`append.rs`). So does an old block. Records are grouped into *tiles*, and the
//! state keeps only the open tile and the peaks of a Merkle tree over the others (`tree.rs`).
//! [`crate::Applied`] hands each sealed tile to the coordinator, which stores it. A machine that has
//! departed retires too, but keeps its main row (`machines.rs`).
//!
//! A record holds its rows in their stored form. A query adds them to its own copy of the state with
//! [`crate::State::restore`], and then works as it does for any other job. A command cannot read a
//! disk, so a coordinator first proposes a `Recall` with the records and their proofs (`recall.rs`).

pub(crate) mod append;
mod contents;
pub(crate) mod invariants;
pub(crate) mod machines;
pub(crate) mod queue;
pub(crate) mod recall;
pub(crate) mod retire;
pub(crate) mod tables;
pub(crate) mod tree;

pub use crate::rows::records::{RetiredTotals, RetirementPolicy};
pub use append::block_id;
pub use contents::{Content, contents, usage};
pub use machines::MACHINE_ABSENCE_MS;
pub use recall::BadRecord;
pub use tree::{Peaks, TILE_BYTES_MAX, TILE_RECORDS, Tile, leaf};
