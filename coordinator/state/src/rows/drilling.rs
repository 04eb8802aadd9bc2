//! Stored rows of drilling (verified benchmarking) campaigns and work units.

use super::inquiries::Inquiry;
use crate::{
    ids::{AccountId, CampaignId, Hash, MachineId, UnitId},
    money::Money,
};
use matrixai_protocol::{drilling::Workload, sha256};
use serde::{Deserialize, Serialize};

/// The minimum number of machines that compute each benchmark work unit, so that their results can
/// be compared.
pub const REDUNDANCY_MIN: u32 = 2;

/// The time within which a machine must commit to its result for an assigned benchmark work unit,
/// in ms.
pub const DRILL_MS_MAX: u64 = 60_000;
/// The time within which all machines must reveal once all have committed, in ms.
pub const REVEAL_MS_MAX: u64 = 20_000;
/// The time for which a work unit that lacks machines looks for replacements, in ms. It then
/// continues with those that it has, if there are at least two.
pub const SHORT_MS_MAX: u64 = 30_000;
/// The maximum number of machines' attempts (replicas) at one benchmark work unit, including
/// replacements.
pub const REPLICAS_MAX: usize = 16;
/// The number of decided benchmark work units that the state retains. Older ones remain only in the
/// log.
pub const UNITS_RETAINED_MAX: u64 = 20_000;
/// The minimum number of machines whose results must agree for a verdict on a benchmark work unit.
pub const DECIDERS_MIN: usize = 2;

/// A benchmark (drilling) campaign: a published series of work units that machines compute to have
/// their speed measured.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CampaignRow {
    /// The campaign's id.
    pub id: CampaignId,
    /// The kernel and its parameters, which determine the difficulty and the credit.
    pub workload: Workload,
    /// The artifact that contains the program, if the benchmark campaign runs one.
    pub program: Option<Hash>,
    /// The number of work units in the benchmark campaign.
    pub units: u32,
    /// The number of machines that compute each benchmark work unit, so that their results can be
    /// compared.
    pub redundancy: u32,
    /// Whether a benchmark work unit is computed by fewer machines when those machines have a
    /// record of correct results.
    pub adaptive: bool,
    /// The minimum ledger time between the assignments of two benchmark work units of the campaign,
    /// in ms.
    pub interval_ms: u64,
    /// The ledger time of the campaign's publication, in ms.
    pub published_ms: u64,
    /// The first round of the randomness beacon that may assign the campaign's benchmark work
    /// units. The protocol calls its value "R after" the publication.
    pub first_beat: u64,
    /// The ledger time at which a work unit was last assigned, in ms, or 0 if none has been.
    pub drawn_ms: u64,
    /// The number of the campaign's benchmark work units that have been assigned to machines so
    /// far.
    pub drawn: u32,
    /// The number of the campaign's benchmark work units whose results were accepted.
    pub accepted: u32,
    /// The number of benchmark work units that were rejected because the machines' result digests
    /// differed.
    pub rejected: u32,
    /// The number of benchmark work units that were void because too few machines delivered a
    /// result.
    pub void: u32,
    /// The number of benchmark work units that were reissued to other machines because the first
    /// machines' results differed.
    pub reissued: u32,
}

/// The state of a benchmark (drilling) work unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum UnitState {
    /// The assigned machines are computing the benchmark work unit.
    Open,
    /// All machines have committed to their benchmark results and are now revealing the results'
    /// digests.
    Revealing,
    /// All machines reported the same digest of the benchmark result, and every machine was
    /// credited.
    Accepted,
    /// The machines' result digests differed, so the benchmark work unit was rejected.
    Rejected,
    /// Too few machines delivered a result for the benchmark work unit to be decided.
    Void,
    /// All machines have revealed their results, and the coordinators are recomputing the benchmark
    /// work unit to check them.
    Checking,
}

impl UnitState {
    /// Returns the name of this state of a machine's benchmark attempt as it appears in API
    /// messages.
    pub const fn as_str(self) -> &'static str {
        match self {
            UnitState::Open => "open",
            UnitState::Revealing => "revealing",
            UnitState::Accepted => "accepted",
            UnitState::Rejected => "rejected",
            UnitState::Void => "void",
            UnitState::Checking => "checking",
        }
    }

    /// Returns whether the benchmark work unit has a final verdict.
    pub const fn decided(self) -> bool {
        matches!(self, UnitState::Accepted | UnitState::Rejected | UnitState::Void)
    }
}

/// The state of one machine's attempt (replica) at a benchmark work unit that several machines
/// compute.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaState {
    /// The benchmark work unit is queued until this machine has finished its current work.
    Waiting,
    /// The machine is computing its copy of the benchmark work unit.
    Leased,
    /// The machine has committed to the digest of its benchmark result, but has not revealed it
    /// yet.
    Committed,
    /// The machine has revealed the digest of its benchmark result.
    Revealed,
    /// The machine did not deliver a result for the benchmark work unit.
    Forfeited,
}

impl ReplicaState {
    /// Returns the name of this state of a machine's benchmark attempt as it appears in API
    /// messages.
    pub const fn as_str(self) -> &'static str {
        match self {
            ReplicaState::Waiting => "waiting",
            ReplicaState::Leased => "leased",
            ReplicaState::Committed => "committed",
            ReplicaState::Revealed => "revealed",
            ReplicaState::Forfeited => "forfeited",
        }
    }
}

/// One machine's attempt at a benchmark (drilling) work unit, which several machines compute
/// independently.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    /// The machine that makes this attempt at the benchmark work unit.
    pub machine: MachineId,
    /// The machine's owner. A benchmark work unit is assigned to at most one machine per account.
    pub owner: AccountId,
    /// The fencing token of the machine's lease, counted from 1 within each benchmark work unit.
    pub attempt: u32,
    /// The current state of this machine's attempt at the benchmark work unit.
    pub state: ReplicaState,
    /// The ledger time at which the machine was randomly chosen for the benchmark work unit, in ms.
    pub drawn_ms: u64,
    /// The ledger time at which the replica got the machine's slot, in ms, or 0 before that.
    pub granted_ms: u64,
    /// The ledger time of the commitment, in ms, or 0 before it.
    pub committed_ms: u64,
    /// The time from assignment to commitment, minus the round trip and divided among the work
    /// units of its set, in microseconds. The machine's speed is derived from it. It is 0 until the
    /// set is complete.
    pub elapsed_us: u64,
    /// The number of operations that the machine had committed in its current run of this kernel
    /// when it was sampled.
    pub(crate) before_ops: u128,
    /// The salted hash by which the machine has committed to the digest of its benchmark result.
    pub commitment: Option<Hash>,
    /// The revealed digest, which is not shown to anyone before the verdict.
    pub(crate) digest: Option<Hash>,
}

/// A benchmark (drilling) work unit: one test computation that several machines repeat so that
/// their results can be compared.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnitRow {
    /// The id of the benchmark work unit.
    pub id: UnitId,
    /// The benchmark campaign to which the work unit belongs.
    pub campaign: CampaignId,
    /// The work unit's number within its benchmark campaign, counted from 0 in order of creation.
    pub number: u32,
    /// The benchmark kernel that the work unit runs, and its parameters.
    pub workload: Workload,
    /// The seed from which the benchmark's inputs are generated.
    pub seed: Hash,
    /// The number of the round of the randomness beacon that assigned the benchmark work unit to
    /// machines.
    pub beat: u64,
    /// The randomness beacon's value in the round that assigned the benchmark work unit to
    /// machines.
    pub beacon: Hash,
    /// The reason that the benchmark work unit was created.
    pub source: UnitOrigin,
    /// Whether the network had fewer machines than the campaign requires, so that the coordinators
    /// must confirm the revealed result.
    pub unconfirmed: bool,
    /// The current state of the benchmark work unit.
    pub state: UnitState,
    /// The number of replicas wanted: the campaign's redundancy, or fewer if no replacement was
    /// found in time.
    pub quorum: u32,
    /// All replicas, including forfeited ones, in the order in which they were sampled.
    pub replicas: Vec<Replica>,
    /// The ledger time since which the benchmark work unit has had fewer machines than it needs, in
    /// ms.
    pub short_since_ms: Option<u64>,
    /// The ledger time by which all machines must reveal, in ms, or 0 until all have committed.
    pub reveal_by_ms: u64,
    /// The ledger time of the verdict, in ms, or 0 before it.
    pub decided_ms: u64,
    /// The inquiry in which coordinators check the machines' benchmark results, if there is one.
    pub inquiry: Option<Inquiry>,
}

impl UnitRow {
    /// Returns the machines' attempts at this benchmark work unit that have not been forfeited.
    pub fn active(&self) -> impl Iterator<Item = &Replica> {
        self.replicas.iter().filter(|replica| replica.state != ReplicaState::Forfeited)
    }

    /// Returns the SHA-256 of a replica's digest for users and auditors, or `None` before the
    /// verdict.
    pub fn digest_hash(&self, replica: &Replica) -> Option<Hash> {
        replica.digest.filter(|_| self.state.decided()).map(|digest| sha256(&[&digest]))
    }

    /// Returns the credit that each machine gets for this benchmark work unit, in millionths of a
    /// unit of computing power (micro-ut). It is zero unless the unit was accepted.
    pub fn credit_micro_ut(&self) -> u128 {
        if self.state == UnitState::Accepted { self.workload.credit_micro_ut() } else { 0 }
    }

    /// Returns a machine's newest attempt at this benchmark work unit, for modification.
    pub(crate) fn replica_mut(&mut self, machine: MachineId) -> Option<&mut Replica> {
        self.replicas.iter_mut().rev().find(|replica| replica.machine == machine)
    }
}

impl CampaignRow {
    /// Creates a benchmark campaign that has no work units yet.
    pub(crate) const fn new(
        id: CampaignId,
        workload: Workload,
        redundancy: u32,
        published_ms: u64,
    ) -> Self {
        Self {
            id,
            workload,
            program: None,
            units: 0,
            redundancy,
            adaptive: false,
            interval_ms: 0,
            published_ms,
            first_beat: 0,
            drawn_ms: 0,
            drawn: 0,
            accepted: 0,
            rejected: 0,
            void: 0,
            reissued: 0,
        }
    }

    /// Returns the number of work units created so far for any reason, which is also the next
    /// unit's number. Numbers stay unique even if the campaign gets more units later.
    pub(crate) const fn created(&self) -> u32 {
        self.drawn.saturating_add(self.reissued)
    }
}

/// The reason that a benchmark (drilling) work unit was created.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum UnitOrigin {
    /// The work unit is a regular part of its benchmark campaign.
    #[default]
    Campaign,
    /// The benchmark work unit replaces the given one, on which the machines' results differed.
    Again(UnitId),
    /// The work unit repeats the inputs of the given one, whose results differed, to decide which
    /// machines were wrong.
    Arbiter(UnitId),
    /// The work unit repeats the inputs of the given accepted one as a spot check, and must have
    /// the same result.
    Canary(UnitId),
    /// The work unit is a solo unit that was sampled for checking, at a rate of one in this many.
    Own(u32),
}

impl UnitOrigin {
    /// Returns the API name of the reason that a benchmark work unit was created, which is empty
    /// for a regular work unit.
    pub const fn as_str(self) -> &'static str {
        match self {
            UnitOrigin::Campaign => "",
            UnitOrigin::Again(_) => "again",
            UnitOrigin::Arbiter(_) => "arbiter",
            UnitOrigin::Canary(_) => "check",
            UnitOrigin::Own(_) => "own",
        }
    }

    /// Returns the earlier benchmark work unit that this one replaces or repeats.
    pub const fn predecessor(self) -> Option<UnitId> {
        match self {
            UnitOrigin::Campaign | UnitOrigin::Own(_) => None,
            UnitOrigin::Again(unit) | UnitOrigin::Arbiter(unit) | UnitOrigin::Canary(unit) => {
                Some(unit)
            }
        }
    }
}

/// The money that a sponsor has reserved for a benchmark (drilling) campaign.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CampaignFund {
    /// The account that provided the money, and to which the remainder is refunded.
    pub sponsor: AccountId,
    /// The amount paid to each machine whose benchmark result is verified.
    pub each: Money,
    /// The amount of the sponsor's money that has not been paid out to machines yet.
    pub left: Money,
}
