//! The commands of drilling (verified benchmarking): publishing campaigns and reporting work units.

use crate::{
    ids::{AccountId, Hash, UnitId},
    money::Money,
};
use matrixai_protocol::drilling::Kernel;
use serde::{Deserialize, Serialize};

/// Publishes a campaign of drilling work units. Only administrators may send this command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishCampaign {
    /// The kernel that the work units run.
    pub kernel: Kernel,
    /// The kernel's parameters, not yet checked against its ranges.
    pub params: [u32; 8],
    /// The artifact that contains the program, if the campaign runs one.
    pub program: Option<Hash>,
    /// The number of work units.
    pub units: u32,
    /// The number of machines that compute each work unit.
    pub redundancy: u32,
    /// The minimum ledger time between the assignments of two work units, in ms.
    pub interval_ms: u64,
    /// Whether a work unit goes to fewer machines if the sampled machines have been correct often
    /// enough.
    pub adaptive: bool,
    /// The amount that the sponsor pays each machine for a verified work unit.
    pub reward: Money,
    /// The account that publishes or proposes the campaign and pays its rewards. It is filled in
    /// from the signer.
    pub sponsor: Option<AccountId>,
}

/// A machine's commitment to the digest of a drilling work unit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommitUnit {
    /// The work unit.
    pub unit: UnitId,
    /// The lease's fencing token.
    pub attempt: u32,
    /// The hash that commits to the digest and the salt.
    pub commitment: Hash,
}

/// Reveals the digest and salt of an earlier commitment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RevealUnit {
    /// The work unit.
    pub unit: UnitId,
    /// The digest of the work unit's result.
    pub digest: Hash,
    /// The salt that was used in the commitment.
    pub salt: Hash,
}

/// Answers a row challenge with the rows from which a machine's digest was computed, when digests
/// differ.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShowRows {
    /// The challenged work unit.
    pub unit: UnitId,
    /// The SHA-256 of the artifact that holds the rows.
    pub rows: Hash,
}

/// A coordinator's finding in the inquiry into a drilling work unit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReportFinding {
    /// The work unit under inquiry.
    pub unit: UnitId,
    /// The number of parties whose rows the coordinator had.
    pub shown: u32,
    /// The positions of the parties whose results are wrong, in ascending order.
    pub wrong: Vec<u32>,
    /// The first wrong row, if any.
    pub row: Option<u64>,
}
