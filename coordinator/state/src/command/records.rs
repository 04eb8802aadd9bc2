//! The command that brings a retired job, or the envelope of a retired machine, back into the state.

use crate::ids::Hash;

/// Keeps a job in the state for another minute, and restores it from its records if it has retired. For a
/// machine, the command restores the envelope that names its owner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recall {
    /// The job that a later command names, or the machine that signs it.
    pub id: [u8; 20],
    /// The position after the last record of the tree in which the proofs end.
    pub end: u64,
    /// The records whose rows are restored, in order.
    pub records: Vec<ProvenRecord>,
}

/// A stored record with the proof that the state has committed to it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProvenRecord {
    /// The record's stored bytes.
    pub record: Vec<u8>,
    /// The record's position among all records.
    pub position: u64,
    /// The number of records in its tile.
    pub tile_records: u64,
    /// The audit path from the record to the root of its tile.
    pub record_path: Vec<Hash>,
    /// The audit path from its tile to the root of all tiles.
    pub tile_path: Vec<Hash>,
}
