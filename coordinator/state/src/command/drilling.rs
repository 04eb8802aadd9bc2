//! The commands of drilling (verified benchmarking): publishing campaigns and reporting work units.

use crate::{
    ids::{AccountId, Hash, UnitId},
    money::Money,
};
use matrixai_protocol::drilling::Kernel;
use serde::{Deserialize, Serialize};

/// Publishes a campaign, which is a series of benchmark (drilling) work units. Only administrators
/// may send this command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishCampaign {
    /// The benchmark kernel that the campaign's work units run.
    pub kernel: Kernel,
    /// The benchmark kernel's parameters, not yet checked against their permitted ranges.
    pub params: [u32; 8],
    /// The artifact that contains the program, if the benchmark campaign runs one.
    pub program: Option<Hash>,
    /// The number of benchmark work units in the campaign.
    pub units: u32,
    /// The number of machines that compute each benchmark work unit, so that their results can be
    /// compared.
    pub redundancy: u32,
    /// The minimum ledger time between the assignments of two benchmark work units of the campaign,
    /// in ms.
    pub interval_ms: u64,
    /// Whether a benchmark work unit goes to fewer machines if the sampled machines have been
    /// correct often enough.
    pub adaptive: bool,
    /// The amount that the campaign's sponsor pays each machine for a verified benchmark work unit.
    pub reward: Money,
    /// The account that publishes or proposes the campaign and pays its rewards. It is filled in
    /// from the signer.
    pub sponsor: Option<AccountId>,
}

/// A machine's commitment to the digest of its result for a benchmark (drilling) work unit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommitUnit {
    /// The benchmark work unit whose result is revealed.
    pub unit: UnitId,
    /// The lease's fencing token.
    pub attempt: u32,
    /// The hash of the result's digest and a salt, which commits the machine to its result without
    /// revealing it.
    pub commitment: Hash,
}

/// Reveals the result digest and the salt behind a machine's earlier commitment to a benchmark
/// result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RevealUnit {
    /// The benchmark work unit whose result is revealed.
    pub unit: UnitId,
    /// The digest of the benchmark work unit's result.
    pub digest: Hash,
    /// The salt that was used in the commitment.
    pub salt: Hash,
}

/// Answers a row challenge with the rows from which a machine's digest was computed, when digests
/// differ.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShowRows {
    /// The benchmark work unit whose result was challenged.
    pub unit: UnitId,
    /// The SHA-256 of the artifact that holds the per-row digests of the benchmark result.
    pub rows: Hash,
}

/// A coordinator's result from recomputing part of a benchmark (drilling) work unit in order to
/// check the machines' results.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReportFinding {
    /// The benchmark work unit that the coordinator recomputed.
    pub unit: UnitId,
    /// The number of machines whose per-row result digests were available to the coordinator.
    pub shown: u32,
    /// The positions of the parties whose results are wrong, in ascending order.
    pub wrong: Vec<u32>,
    /// The first row of the benchmark result that the coordinator found to be wrong, if any.
    pub row: Option<u64>,
}
