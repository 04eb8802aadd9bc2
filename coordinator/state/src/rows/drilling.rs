//! Stored rows of drilling (verified benchmarking) campaigns and work units.

use super::inquiries::Inquiry;
use crate::{
    ids::{AccountId, CampaignId, Hash, MachineId, UnitId},
    money::Money,
};
use matrixai_protocol::{drilling::Workload, sha256};
use serde::{Deserialize, Serialize};

/// The minimum number of machines that compute each work unit.
pub const REDUNDANCY_MIN: u32 = 2;

/// The time within which an assigned work unit must be committed, in ms.
pub const DRILL_MS_MAX: u64 = 60_000;
/// The time within which all machines must reveal once all have committed, in ms.
pub const REVEAL_MS_MAX: u64 = 20_000;
/// The time for which a work unit that lacks machines looks for replacements, in ms. It then
/// continues with those that it has, if there are at least two.
pub const SHORT_MS_MAX: u64 = 30_000;
/// The maximum number of replicas of one work unit, including replacements.
pub const REPLICAS_MAX: usize = 16;
/// The number of decided work units that are retained. Older ones remain only in the log.
pub const UNITS_RETAINED_MAX: u64 = 20_000;
/// The minimum number of replicas that must agree for a verdict.
pub const DECIDERS_MIN: usize = 2;

/// A drilling campaign: a published set of work units.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CampaignRow {
    /// The campaign's id.
    pub id: CampaignId,
    /// The kernel and its parameters, which determine the difficulty and the credit.
    pub workload: Workload,
    /// The artifact that contains the program, if the campaign runs one.
    pub program: Option<Hash>,
    /// The number of work units in the campaign.
    pub units: u32,
    /// The number of machines that compute each work unit.
    pub redundancy: u32,
    /// Whether machines with a proven record get work units with less redundancy.
    pub adaptive: bool,
    /// The minimum ledger time between the assignments of two work units, in ms.
    pub interval_ms: u64,
    /// The ledger time of the campaign's publication, in ms.
    pub published_ms: u64,
    /// The first beacon round that may assign its work units, which is "R after" the publication.
    pub first_beat: u64,
    /// The ledger time at which a work unit was last assigned, in ms, or 0 if none has been.
    pub drawn_ms: u64,
    /// The number of work units assigned so far.
    pub drawn: u32,
    /// The number of work units that were accepted.
    pub accepted: u32,
    /// The number of work units that were rejected because their digests differed.
    pub rejected: u32,
    /// The number of work units that were void because too few machines delivered.
    pub void: u32,
    /// The number of work units that were reissued to other machines because the first quorum's
    /// results differed.
    pub reissued: u32,
}

/// The state of a drilling work unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum UnitState {
    /// The machines are computing the work unit.
    Open,
    /// All machines have committed and are revealing their digests.
    Revealing,
    /// All digests were equal, and every machine was credited.
    Accepted,
    /// The digests differed, so the work unit was rejected.
    Rejected,
    /// Too few machines delivered a result.
    Void,
    /// All machines have revealed, and the coordinators are recomputing the work unit.
    Checking,
}

impl UnitState {
    /// Returns the name used on the wire.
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

    /// Returns whether the work unit has a verdict.
    pub const fn decided(self) -> bool {
        matches!(self, UnitState::Accepted | UnitState::Rejected | UnitState::Void)
    }
}

/// The state of one machine's replica of a work unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaState {
    /// The replica is waiting for its machine's slot.
    Waiting,
    /// The machine is computing the replica.
    Leased,
    /// The machine has committed to its digest.
    Committed,
    /// The machine has revealed its digest.
    Revealed,
    /// The machine did not deliver a result.
    Forfeited,
}

impl ReplicaState {
    /// Returns the name used on the wire.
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

/// One machine's attempt at a drilling work unit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    /// The machine that computes the replica.
    pub machine: MachineId,
    /// The machine's owner. A work unit has at most one machine per account.
    pub owner: AccountId,
    /// The fencing token, counted from 1 within each work unit.
    pub attempt: u32,
    /// The replica's current state.
    pub state: ReplicaState,
    /// The ledger time at which the machine was sampled, in ms.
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
    /// The machine's commitment to its digest.
    pub commitment: Option<Hash>,
    /// The revealed digest, which is not shown to anyone before the verdict.
    pub(crate) digest: Option<Hash>,
}

/// A drilling work unit: one test computation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnitRow {
    /// The work unit's id.
    pub id: UnitId,
    /// The campaign to which the work unit belongs.
    pub campaign: CampaignId,
    /// The work unit's number within its campaign, counted from 0 in order of creation.
    pub number: u32,
    /// The kernel and its parameters.
    pub workload: Workload,
    /// The seed from which the inputs are generated.
    pub seed: Hash,
    /// The number of the beacon round that assigned the work unit.
    pub beat: u64,
    /// The random value of the beacon round that assigned the work unit.
    pub beacon: Hash,
    /// The reason that the work unit was created.
    pub source: UnitOrigin,
    /// Whether the network had fewer machines than the campaign requires, so that the coordinators
    /// must confirm the revealed result.
    pub unconfirmed: bool,
    /// The work unit's current state.
    pub state: UnitState,
    /// The number of replicas wanted: the campaign's redundancy, or fewer if no replacement was
    /// found in time.
    pub quorum: u32,
    /// All replicas, including forfeited ones, in the order in which they were sampled.
    pub replicas: Vec<Replica>,
    /// The ledger time since which the work unit has been short of replicas, in ms.
    pub short_since_ms: Option<u64>,
    /// The ledger time by which all machines must reveal, in ms, or 0 until all have committed.
    pub reveal_by_ms: u64,
    /// The ledger time of the verdict, in ms, or 0 before it.
    pub decided_ms: u64,
    /// The coordinators' inquiry into the results, if there is one.
    pub inquiry: Option<Inquiry>,
}

impl UnitRow {
    /// Returns the replicas that have not been forfeited.
    pub fn active(&self) -> impl Iterator<Item = &Replica> {
        self.replicas.iter().filter(|replica| replica.state != ReplicaState::Forfeited)
    }

    /// Returns the SHA-256 of a replica's digest for users and auditors, or `None` before the
    /// verdict.
    pub fn digest_hash(&self, replica: &Replica) -> Option<Hash> {
        replica.digest.filter(|_| self.state.decided()).map(|digest| sha256(&[&digest]))
    }

    /// Returns the credit of each replica in micro-ut, which is zero unless the work unit was
    /// accepted.
    pub fn credit_micro_ut(&self) -> u128 {
        if self.state == UnitState::Accepted { self.workload.credit_micro_ut() } else { 0 }
    }

    /// Returns a machine's newest replica of this work unit.
    pub(crate) fn replica_mut(&mut self, machine: MachineId) -> Option<&mut Replica> {
        self.replicas.iter_mut().rev().find(|replica| replica.machine == machine)
    }
}

impl CampaignRow {
    /// Creates a campaign that has no work units yet.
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

/// The reason that a drilling work unit was created.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum UnitOrigin {
    /// The work unit is a regular part of its campaign.
    #[default]
    Campaign,
    /// The work unit replaces the given one, whose results differed.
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
    /// Returns the reason's name on the wire, which is empty for a regular work unit.
    pub const fn as_str(self) -> &'static str {
        match self {
            UnitOrigin::Campaign => "",
            UnitOrigin::Again(_) => "again",
            UnitOrigin::Arbiter(_) => "arbiter",
            UnitOrigin::Canary(_) => "check",
            UnitOrigin::Own(_) => "own",
        }
    }

    /// Returns the earlier work unit that this one replaces or repeats.
    pub const fn predecessor(self) -> Option<UnitId> {
        match self {
            UnitOrigin::Campaign | UnitOrigin::Own(_) => None,
            UnitOrigin::Again(unit) | UnitOrigin::Arbiter(unit) | UnitOrigin::Canary(unit) => {
                Some(unit)
            }
        }
    }
}

/// The money that a sponsor has reserved for a drilling campaign.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CampaignFund {
    /// The account that provided the money, and to which the remainder is refunded.
    pub sponsor: AccountId,
    /// The amount paid to each machine whose result is verified.
    pub each: Money,
    /// The amount that remains.
    pub left: Money,
}
