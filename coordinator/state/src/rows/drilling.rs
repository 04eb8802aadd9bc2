//! Stored rows of drilling campaigns and units.

use super::inquiries::Inquiry;
use crate::{
    ids::{AccountId, CampaignId, Hash, MachineId, UnitId},
    money::Money,
};
use matrixai_protocol::{drilling::Workload, sha256};
use serde::{Deserialize, Serialize};

/// Machines of a quorum.
pub const REDUNDANCY_MIN: u32 = 2;

/// A granted drill must be committed within this, ms.
pub const DRILL_MS_MAX: u64 = 60_000;
/// Once all have committed, everyone must reveal within this, ms.
pub const REVEAL_MS_MAX: u64 = 20_000;
/// A unit that lacks members looks for replacements this long, ms; then it goes on with those it has, if two.
pub const SHORT_MS_MAX: u64 = 30_000;
/// Members that a unit ever has, replacements included.
pub const REPLICAS_MAX: usize = 16;
/// Decided units that are kept; older ones are in the log.
pub const UNITS_KEPT_MAX: u64 = 20_000;
/// Members that must agree for a verdict.
pub const DECIDERS_MIN: usize = 2;

/// A published set of units.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CampaignRow {
    /// Its id.
    pub id: CampaignId,
    /// Kernel and parameters; difficulty and credit follow from them.
    pub workload: Workload,
    /// The artifact that a program is.
    pub program: Option<Hash>,
    /// How many units.
    pub units: u32,
    /// Machines that a unit is given to.
    pub redundancy: u32,
    /// Proven machines are given units with fewer partners than that.
    pub adaptive: bool,
    /// Least ledger time between two draws, ms.
    pub interval_ms: u64,
    /// Ledger time of its publication, ms.
    pub published_ms: u64,
    /// First beat that may draw its units: "R after" the publication.
    pub first_beat: u64,
    /// Ledger time of its newest draw, ms; 0 before.
    pub drawn_ms: u64,
    /// Units drawn so far.
    pub drawn: u32,
    /// Units decided so far, by verdict.
    pub accepted: u32,
    /// Some digests differed.
    pub rejected: u32,
    /// Too few members delivered.
    pub void: u32,
    /// Units drawn for others because the results of the first quorum differed.
    pub again: u32,
}

/// How far a unit is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum UnitState {
    /// Members compute.
    Open,
    /// All have committed.
    Revealing,
    /// All digests were equal: everyone was credited.
    Accepted,
    /// They were not: nobody was.
    Rejected,
    /// Too few members delivered.
    Void,
    /// All have revealed, and the coordinators compute it too.
    Checking,
}

impl UnitState {
    /// The wire's state.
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

    /// Whether the verdict is out.
    pub const fn decided(self) -> bool {
        matches!(self, UnitState::Accepted | UnitState::Rejected | UnitState::Void)
    }
}

/// How far a member of a quorum is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaState {
    /// Waits for its machine's slot.
    Waiting,
    /// Its machine computes.
    Leased,
    /// Its commitment is in.
    Committed,
    /// So is its digest.
    Revealed,
    /// It did not deliver.
    Forfeited,
}

impl ReplicaState {
    /// The wire's state.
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

/// One machine's attempt at a unit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    /// Who.
    pub machine: MachineId,
    /// The account behind it: one member an account.
    pub owner: AccountId,
    /// Fencing number, from 1 in each unit.
    pub attempt: u32,
    /// How far it is.
    pub state: ReplicaState,
    /// Ledger times of draw, grant and commitment, ms; 0 before.
    pub drawn_ms: u64,
    /// See `drawn_ms`.
    pub granted_ms: u64,
    /// See `drawn_ms`.
    pub committed_ms: u64,
    /// Time from grant to commitment less the round trip, microseconds, by the units of its set: what its speed is taken from. 0 as
    /// long as the set is not complete.
    pub elapsed_us: u64,
    /// Operations that its machine had committed to in its present run of drills of this kernel when it was drawn.
    pub(crate) before_ops: u128,
    /// What it committed to.
    pub commitment: Option<Hash>,
    /// What it revealed; nobody is shown it before the verdict.
    pub(crate) digest: Option<Hash>,
}

/// One drilling problem.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnitRow {
    /// Its id.
    pub id: UnitId,
    /// Its campaign, and its number there from 0 in the order in which they were made.
    pub campaign: CampaignId,
    /// See `campaign`.
    pub number: u32,
    /// Kernel and parameters.
    pub workload: Workload,
    /// What its inputs are made from.
    pub seed: Hash,
    /// The beat that drew it, and its R.
    pub beat: u64,
    /// See `beat`.
    pub beacon: Hash,
    /// Why it was drawn.
    pub source: Source,
    /// The network had fewer machines than its campaign wants: the coordinators confirm what they reveal.
    pub unconfirmed: bool,
    /// How far it is.
    pub state: UnitState,
    /// Members wanted: the campaign's redundancy, or fewer when no replacement was found in time.
    pub quorum: u32,
    /// Members, also former ones, in order of drawing.
    pub replicas: Vec<Replica>,
    /// Ledger time since which members are missing, ms.
    pub short_since_ms: Option<u64>,
    /// Ledger time by which everyone must have revealed, ms; 0 before all have committed.
    pub reveal_by_ms: u64,
    /// Ledger time of the verdict, ms; 0 before.
    pub decided_ms: u64,
    /// What the coordinators find out about its results, if they are asked.
    pub inquiry: Option<Inquiry>,
}

impl UnitRow {
    /// Members that have not forfeited.
    pub fn active(&self) -> impl Iterator<Item = &Replica> {
        self.replicas.iter().filter(|replica| replica.state != ReplicaState::Forfeited)
    }

    /// SHA-256 of a member's digest, for people and auditors: none before the verdict.
    pub fn digest_hash(&self, replica: &Replica) -> Option<Hash> {
        replica.digest.filter(|_| self.state.decided()).map(|digest| sha256(&[&digest]))
    }

    /// What each member was credited, micro-ut: nothing unless accepted.
    pub fn credit_micro_ut(&self) -> u128 {
        if self.state == UnitState::Accepted { self.workload.credit_micro_ut() } else { 0 }
    }

    /// The newest attempt of a machine.
    pub(crate) fn replica_mut(&mut self, machine: MachineId) -> Option<&mut Replica> {
        self.replicas.iter_mut().rev().find(|replica| replica.machine == machine)
    }
}

impl CampaignRow {
    /// A campaign that has no units yet.
    pub(crate) const fn new(id: CampaignId, workload: Workload, redundancy: u32, published_ms: u64) -> Self {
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
            again: 0,
        }
    }

    /// Units made so far, whatever for: the number of the next. No two have the same, also where a campaign gets more units later.
    pub(crate) const fn made(&self) -> u32 {
        self.drawn.saturating_add(self.again)
    }
}

/// Why a unit was drawn.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Source {
    /// Its campaign asked for it.
    #[default]
    Campaign,
    /// In place of this one, whose results differed.
    Again(UnitId),
    /// Likewise, with the same inputs: what comes out decides who was wrong there.
    Arbiter(UnitId),
    /// With the inputs of this one, which was accepted: the results must be the same.
    Canary(UnitId),
    /// A machine had it alone, and it was drawn to be checked as one in so many.
    Own(u32),
}

impl Source {
    /// The wire's reason; empty for a campaign's own.
    pub const fn as_str(self) -> &'static str {
        match self {
            Source::Campaign => "",
            Source::Again(_) => "again",
            Source::Arbiter(_) => "arbiter",
            Source::Canary(_) => "check",
            Source::Own(_) => "own",
        }
    }

    /// The unit that it follows on.
    pub const fn before(self) -> Option<UnitId> {
        match self {
            Source::Campaign | Source::Own(_) => None,
            Source::Again(unit) | Source::Arbiter(unit) | Source::Canary(unit) => Some(unit),
        }
    }
}

/// What a campaign's project has set aside for it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Purse {
    /// Whose money it was, and what is left of it is.
    pub sponsor: AccountId,
    /// Paid to each machine whose result was verified.
    pub each: Money,
    /// What is left.
    pub left: Money,
}
