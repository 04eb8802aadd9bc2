//! Stored rows of volumes and of storage bills.

use crate::{
    ids::{AccountId, Hash, NodeId, VolumeId},
    money::Money,
};
use serde::{Deserialize, Serialize};

/// A named directory that outlives jobs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeRow {
    /// The volume's id.
    pub id: VolumeId,
    /// The account that owns the volume.
    pub owner: AccountId,
    /// The name, which is unique among the owner's volumes.
    pub name: String,
    /// The number of times that the contents have been replaced.
    pub version: u64,
    /// The manifest of the contents, or `None` in version 0.
    pub manifest: Option<Hash>,
    /// The total size of the files, in bytes.
    pub bytes: u64,
    /// The ledger time of the last change, in ms.
    pub updated_ms: u64,
}

/// A volume that a job mounts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeUse {
    /// The mounted volume.
    pub volume: VolumeId,
    /// Whether the job may change the volume.
    pub writable: bool,
}

/// The record that an owner has deleted a job's data or a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deletion {
    /// The owner of the job or volume.
    pub owner: AccountId,
    /// The ledger time of the deletion, in ms.
    pub at_ms: u64,
}

/// An account's use of storage, and the charges for it that have not been paid yet.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StorageBill {
    /// Each voter's newest measurement above zero, in MiB.
    pub readings: Vec<(NodeId, u64)>,
    /// The charge for one day, times 1,024, at the price and usage since `accrued_ms`.
    pub rate: Money,
    /// The ledger time up to which `owed` includes the charges, in ms.
    pub accrued_ms: u64,
    /// The charges that have accrued and are not paid.
    pub owed: Money,
    /// The ledger time at which the next payment is due, in ms.
    pub due_ms: u64,
    /// The ledger time since which the account has failed to pay in full, in ms.
    pub overdue_ms: Option<u64>,
}
