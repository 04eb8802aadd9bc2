//! Stored rows that depend on time: timers, beacon rounds, epochs and their rewards.

use super::records::Retiree;
use crate::{
    ids::{
        AccountId, AgreementId, DisputeId, Hash, JobId, MachineId, NodeId, OfferId, OrderId,
        ProposalId, UnitId,
    },
    money::Money,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The number of beacon rounds to wait for randomness that was unpredictable when an event
/// happened.
pub(crate) const BEATS_AFTER: u64 = 2;

/// The latest round of the random beacon.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Beacon {
    /// The number of the randomness beacon's round, or 0 before the first round.
    pub number: u64,
    /// The round's random value R, or the genesis value R_0 before the first round.
    pub r: Hash,
}

impl Beacon {
    /// Returns the state of the randomness beacon before its first round.
    pub(crate) const fn genesis(r0: Hash) -> Self {
        Self { number: 0, r: r0 }
    }

    /// Returns the beacon round that provides "R after" an event that happens now.
    pub(crate) const fn after_now(&self) -> u64 {
        self.number.saturating_add(BEATS_AFTER)
    }
}

/// A timer of the state machine. Variants are stored by position, so add new ones only at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) enum Timer {
    /// This timer fires when a machine's rental offer expires.
    Offer(OfferId),
    /// This timer fires when an order for machines expires.
    Order(OrderId),
    /// A machine's lease of a benchmark (drilling) work unit has timed out, or the machine has not
    /// revealed its result.
    Drill { unit: UnitId, machine: MachineId, attempt: u32 },
    /// The deadline for revealing the results of a benchmark work unit has passed.
    Reveal(UnitId),
    /// A job's lease has timed out.
    Lease { job: JobId, attempt: u32 },
    /// The deadline for a prover to open a segment's trace has passed.
    Open { job: JobId, segment: u64 },
    /// A job needs attention: its rental has ended, or it requested a recheck.
    Job(JobId),
    /// This timer fires when an administrator's proposal expires.
    Proposal(ProposalId),
    /// A rental has ended, or its machine has not started or has been offline for too long.
    Agreement(AgreementId),
    /// An hour in which a machine may have earned power has ended.
    Power(MachineId),
    /// The deadline for submitting a benchmark work unit's row digests, or for confirming an
    /// unconfirmed work unit, has passed.
    Inquiry(UnitId),
    /// This timer fires when a machine's security deposit is due to be refunded.
    Stake(MachineId),
    /// This timer fires when an account may use its borrowed machines again.
    Loan(AccountId),
    /// A machine's scheduling was deferred from the previous log entry, or its rental ends soon.
    Machine(MachineId),
    /// A machine's weight in the election of block writers is due for its hourly update.
    Weight(MachineId),
    /// The open checks of an inference job are reconsidered.
    Checks(JobId),
    /// The offers of this operator's pool need its new price or reliability.
    Pool(AccountId),
    /// The cooling-off period of an account that has left a pool is over.
    Affiliation(AccountId),
    /// The clocks of a dispute are charged.
    Dispute(DisputeId),
    /// The notice of a learner's promotion has ended.
    Promotion(NodeId),
    /// The final deadline of a game that was lost by silence, or its window for new challenges, has
    /// passed.
    Escrow(DisputeId),
    /// Something that had to stay in the state is examined again. It ended at this ledger time, in ms.
    Retire(Retiree, u64),
    /// A key of this member expires.
    KeyExpiry(u32),
    /// The dispute window of a job's locked payments has ended.
    LockedPay(JobId),
    /// A withdrawal or a signature of the reserve contract is due. The timer only makes an idle cluster
    /// add a log entry, so that the ledger time advances.
    Reserve,
}

impl Timer {
    /// Returns the approximate cost of handling the timer, relative to expiring one offer.
    pub(crate) const fn cost(self) -> u32 {
        match self {
            Timer::Offer(_)
            | Timer::Proposal(_)
            | Timer::Stake(_)
            | Timer::Loan(_)
            | Timer::KeyExpiry(_)
            | Timer::Reserve
            | Timer::Promotion(_) => 1,
            Timer::Order(_) | Timer::Agreement(_) | Timer::Retire(..) => 4,
            Timer::Power(_) | Timer::Weight(_) | Timer::Affiliation(_) => 16,
            Timer::Drill { .. }
            | Timer::Reveal(_)
            | Timer::Lease { .. }
            | Timer::Open { .. }
            | Timer::Job(_)
            | Timer::Inquiry(_)
            | Timer::Dispute(_)
            | Timer::Escrow(_)
            | Timer::Machine(_) => 32,
            Timer::Checks(_) | Timer::LockedPay(_) => 128,
            Timer::Pool(_) => 1_024,
        }
    }
}

/// The reward totals of the current epoch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rewards {
    /// The subsidies that remain for the epoch.
    pub subsidy_left: Money,
    /// The credit for the benchmark (drilling) work units that were verified in the epoch, in
    /// micro-ut.
    pub drilled_micro_ut: u64,
}

/// The rewards for benchmark work (drilling) in a closed epoch that have not been paid yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UnpaidRewards {
    pub(crate) left: Money,
    /// The credit of the machines that have not been paid yet, in micro-ut.
    pub(crate) micro_ut: u64,
}

/// One coordinator's attestation of the state root of a closed epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct EpochAttestation {
    /// The coordinator that attests the epoch's state root.
    pub node: NodeId,
    /// The node's state root after the log entry that closed the epoch.
    pub root: Hash,
    /// The hash of the node's archive file for the epoch, once the node has sealed it.
    pub segment: Option<Hash>,
}

/// The record of a closed epoch, which is a fixed number of rounds of the randomness beacon.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EpochRow {
    /// The epoch's number, counted from 1.
    pub epoch: u64,
    /// The index of the log entry that closed the epoch. The roots cover the state after this
    /// entry, and the epoch's archive file ends with it.
    pub index: u64,
    /// The voters at the epoch's close, in order of id. Only their attestations are awaited and
    /// counted.
    pub voters: Vec<NodeId>,
    /// The coordinators' attestations of the epoch's state root, in order of node id.
    pub attested: Vec<EpochAttestation>,
}

impl EpochRow {
    /// Returns the state root that more than half of the voters attested.
    pub fn root(&self) -> Option<Hash> {
        self.majority(|attestation| Some(attestation.root))
    }

    /// Returns the archive file hash that more than half of the voters attested.
    pub fn segment(&self) -> Option<Hash> {
        self.majority(|attestation| attestation.segment)
    }

    pub(crate) fn majority(&self, of: impl Fn(&EpochAttestation) -> Option<Hash>) -> Option<Hash> {
        let mut votes: BTreeMap<Hash, usize> = BTreeMap::new();
        for hash in self
            .attested
            .iter()
            .filter(|attestation| self.voters.contains(&attestation.node))
            .filter_map(of)
        {
            let count = votes.entry(hash).or_default();
            *count = count.saturating_add(1);
        }
        let half = self.voters.len().checked_div(2).unwrap_or(0);
        votes.into_iter().find(|(_, votes)| *votes > half).map(|(hash, _)| hash)
    }
}
