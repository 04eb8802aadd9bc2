//! Stored rows of what time does: timers, beats, epochs and their rewards.

use crate::{
    ids::{AccountId, AgreementId, Hash, JobId, MachineId, NodeId, OfferId, OrderId, ProposalId, UnitId},
    money::Money,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Beats to wait for R after something.
pub(crate) const BEATS_AFTER: u64 = 2;

/// The newest beat.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Beacon {
    /// Its number; 0 before the first.
    pub number: u64,
    /// Its R; genesis' R_0 before the first.
    pub r: Hash,
}

impl Beacon {
    /// Before the first beat.
    pub(crate) const fn genesis(r0: Hash) -> Self {
        Self { number: 0, r: r0 }
    }

    /// The beat whose R is "R after" something that happens now.
    pub(crate) const fn after_now(&self) -> u64 {
        self.number.saturating_add(BEATS_AFTER)
    }
}

/// What can be due. Closed; append at the end (stored by position).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) enum Timer {
    /// An offer lapses.
    Offer(OfferId),
    /// An order has waited long enough.
    Order(OrderId),
    /// The lease of a drilling replica is over, or it has not revealed.
    Drill { unit: UnitId, machine: MachineId, attempt: u32 },
    /// A unit's reveals have taken long enough.
    Reveal(UnitId),
    /// A lease of a job (training or replay) is over.
    Lease { job: JobId, attempt: u32 },
    /// A prover has not opened a segment.
    Open { job: JobId, segment: u64 },
    /// Something else of a job is due: its rent is over, or it asked to be looked at.
    Job(JobId),
    /// A proposal lapses.
    Proposal(ProposalId),
    /// A rent is over, or its machine has not begun, or has stayed away for too long.
    Agreement(AgreementId),
    /// An hour in which a machine may have earned something is over.
    Power(MachineId),
    /// Rows are to be shown, or an unconfirmed unit to be confirmed.
    Inquiry(UnitId),
    /// A machine's deposit goes back.
    Stake(MachineId),
    /// An account may use machines again that it is lent.
    Loan(AccountId),
    /// A machine may be free for what waits, since the entry before had too many of them; or its rent ends soon.
    Machine(MachineId),
    /// An hour of a machine's weight is over.
    Weight(MachineId),
}

impl Timer {
    /// What handling it costs, roughly, in lapsed offers.
    pub(crate) const fn cost(self) -> u32 {
        match self {
            Timer::Offer(_) | Timer::Proposal(_) | Timer::Stake(_) | Timer::Loan(_) => 1,
            Timer::Order(_) | Timer::Agreement(_) => 4,
            Timer::Power(_) | Timer::Weight(_) => 16,
            Timer::Drill { .. }
            | Timer::Reveal(_)
            | Timer::Lease { .. }
            | Timer::Open { .. }
            | Timer::Job(_)
            | Timer::Inquiry(_)
            | Timer::Machine(_) => 32,
        }
    }
}

/// What the open epoch has come to.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rewards {
    /// What is left of its subsidies.
    pub subsidy_left: Money,
    /// Credit of the units that were verified in it, micro-ut.
    pub drilled_micro_ut: u64,
}

/// What a closed epoch still has to pay for drilling.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Owing {
    pub(crate) left: Money,
    /// Credit of the machines that are not paid yet.
    pub(crate) micro_ut: u64,
}

/// What one node says of a closed epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attestation {
    /// Who says it.
    pub node: NodeId,
    /// Root of its state after the entry that closed the epoch.
    pub root: Hash,
    /// Hash of its segment of the log, once it has sealed it.
    pub segment: Option<Hash>,
}

/// A closed epoch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EpochRow {
    /// Its number, from 1.
    pub epoch: u64,
    /// Index of the entry that closed it; the roots are over the state after that entry, and its segment ends with it.
    pub index: u64,
    /// The voters at its close, in order: those that are waited for and count.
    pub voters: Vec<NodeId>,
    /// In order of node.
    pub attested: Vec<Attestation>,
}

impl EpochRow {
    /// The root that more than half of the voters attested.
    pub fn root(&self) -> Option<Hash> {
        self.majority(|said| Some(said.root))
    }

    /// The segment's hash that more than half of the voters attested.
    pub fn segment(&self) -> Option<Hash> {
        self.majority(|said| said.segment)
    }

    pub(crate) fn majority(&self, of: impl Fn(&Attestation) -> Option<Hash>) -> Option<Hash> {
        let mut votes: BTreeMap<Hash, usize> = BTreeMap::new();
        for hash in self.attested.iter().filter(|said| self.voters.contains(&said.node)).filter_map(of) {
            let count = votes.entry(hash).or_default();
            *count = count.saturating_add(1);
        }
        let half = self.voters.len().checked_div(2).unwrap_or(0);
        votes.into_iter().find(|(_, votes)| *votes > half).map(|(hash, _)| hash)
    }
}
