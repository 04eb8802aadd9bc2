//! The records of everything that has retired from the state, on this coordinator's disk
//! (`docs/decisions/0070-records.md`).
//!
//! The apply thread adds each sealed tile to a queue before it publishes a view that lacks its rows. A
//! writer thread appends the queued tiles to [`tile_files`] and their [`keys`] to the [`index`]. A snapshot is saved only once
//! its tiles are durable, so a restart replays whatever a crash has lost. Tiles that this coordinator has
//! never applied, or that are damaged, come from its peers ([`repair`]). A [`Reader`] answers queries
//! from the open tile, the queue and the files together.

mod error;
mod index;
mod keys;
pub(crate) mod named_jobs;
mod proofs;
mod ranges;
mod reader;
pub(crate) mod recall;
pub(crate) mod repair;
mod run;
mod store;
#[cfg(test)]
mod tests;
mod tile_files;

pub(crate) use error::RecordError;
pub(crate) use keys::{List, Lookup, Order, Topic};
pub(crate) use reader::{Feed, Reader};
pub(crate) use store::RecordStore;
pub(crate) use tile_files::{IMPORT, missing_tiles};
