//! Coordinators' signed statements on individual log entries, and the proofs of equivocation that
//! two such statements can form (protocol.md §6.6).
//!
//! An entry is hashed and signed only on request, and only once, so this does not affect the log's
//! throughput.

mod contradiction;
mod decided;
mod recent;
#[cfg(test)]
mod tests;

pub use contradiction::{Equivocation, ProvenEquivocation, contradiction, verify};
pub use decided::DecidedEntry;
pub use matrixai_proto::witness::{check_acknowledgement, signed_entry};
pub(crate) use matrixai_proto::witness::{check_testimony, statement};
pub use matrixai_state::{blocks::light::coordinators, ids::cluster_id};
pub use recent::RecentEntries;
