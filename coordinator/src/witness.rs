//! What coordinators sign of single entries of the log, and what follows from two such statements (protocol.md §6.6).
//!
//! Nothing is hashed or signed until somebody asks, and then once for an entry however many ask: the log's rate does not depend on it.

mod contradiction;
mod decided;
mod recent;
mod statement;
#[cfg(test)]
mod tests;

pub use contradiction::{Lie, ProvenLie, contradiction, verify};
pub use decided::DecidedEntry;
pub use matrixai_state::{blocks::light::coordinators, ids::cluster_id};
pub use recent::RecentEntries;
pub use statement::{check_acknowledgement, signed_entry};
pub(crate) use statement::{check_testimony, statement};
