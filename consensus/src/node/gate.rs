//! The node's side of the [gate](crate::gate): its state, and the questions that it asks of the log.
//!
//! `admitting` and `appends` check what arrives, `sealing` signs what leaves, and `certifying` counts the
//! voters' reports.

mod admitting;
mod appends;
mod certifying;
mod sealing;

use super::Node;
use crate::{
    error::Error,
    gate::{
        Committee, Evidence, GateConfig, Position, Rule, Target,
        messages::{Chain, Election, Record, Seal, Signature, Signed},
        statements::Notary,
        suspicion::Suspicion,
        tally::Tally,
    },
    storage::{Batch, LogStore},
};
use prost::Message as _;
use raft::{GetEntriesContext, eraftpb::Entry};
use std::collections::{BTreeMap, VecDeque};

/// The gate's state. Only `record` survives a restart.
#[derive(Debug)]
pub(super) struct Gate {
    config: GateConfig,
    record: Record,
    /// Whether the record has changed in a way that must be durable before anything else is sent.
    is_dirty: bool,
    target: Target,
    /// The highest index that the voters' reports prove to be committed.
    committed: u64,
    stored: Tally,
    finals: Tally,
    /// The positions that this node has signed as final, each with the write that records it.
    syncing: VecDeque<(u64, Position)>,
    /// This node's newest share of a certificate that is durable, and so may be sent.
    finality: Option<Signed>,
    /// The position that the last report named as stored.
    reported: Option<Position>,
    is_report_due: bool,
    /// Whether the next report includes the newest certificate.
    shares_certificate: bool,
    /// The tick at which the certified index last advanced.
    certified_at: u64,
    /// The granted votes or pre-votes that are held back until they form a quorum.
    ballots: admitting::Ballots,
    /// The elections in this leader's log by term, for the terms after the index `elections_from`.
    elections: BTreeMap<u64, Election>,
    elections_from: u64,
    /// The committee of the barrier that this leader has proposed and not sealed yet.
    next_barrier: Option<(Committee, Vec<Signature>)>,
    /// Each member's signature on its newest snapshot.
    vouchers: BTreeMap<u64, Signed>,
    /// The index of the last snapshot that a leader has asked all voters for, and the tick of that.
    snapshot_request: Option<(u64, u64)>,
    /// The index of a requested snapshot that the caller has not been told of.
    snapshot_due: Option<u64>,
    /// The index of a snapshot that this node has refused since its last report.
    refused_snapshot: Option<u64>,
    suspicion: Suspicion,
}

impl Gate {
    /// Restores the gate from its record, for a node whose state ends with the entry `start`. `batch` is
    /// the write that reconciles the log with that state, and gains the record if that has changed.
    pub(super) fn open(
        config: GateConfig,
        store: &impl LogStore,
        (start, commit): (u64, u64),
        batch: &mut Batch,
    ) -> Result<Self, Error> {
        let unreadable =
            |error| Error::Start(format!("the record of signatures is unreadable: {error}"));
        let mut record = Record::decode(store.gate_record()).map_err(unreadable)?;
        let before = record.clone();
        if store.identity().node == 0 {
            record.chain =
                config.founders.clone().map(|committee| Chain { committee, ..Chain::default() });
        }
        let offered = record.offered.take().filter(|anchor| anchor.link.position.index == start);
        if let Some(anchor) = offered.filter(|_| batch.restart.is_some()) {
            record.chain = Some(Chain { committee: anchor.committee, ..Chain::default() });
            record.base = Some(anchor.link);
        }
        if record.chain.is_some() {
            record.certified = record.certified.max(start);
        }
        batch.gate_record = (record != before).then(|| record.encode_to_vec());
        Ok(Self {
            config,
            syncing: record.signed.iter().map(|position| (0, position.clone())).collect(),
            record,
            is_dirty: false,
            target: Target::default(),
            committed: commit,
            stored: Tally::default(),
            finals: Tally::default(),
            finality: None,
            reported: None,
            is_report_due: false,
            shares_certificate: false,
            certified_at: 0,
            ballots: admitting::Ballots::default(),
            elections: BTreeMap::new(),
            elections_from: u64::MAX,
            next_barrier: None,
            vouchers: BTreeMap::new(),
            snapshot_request: None,
            snapshot_due: None,
            refused_snapshot: None,
            suspicion: Suspicion::default(),
        })
    }

    fn notary(&self) -> Notary<'_> {
        Notary { scope: &self.config.scope, keyring: &*self.config.keyring }
    }

    fn skips(&self, rule: Rule) -> bool {
        cfg!(debug_assertions) && self.config.skipped == Some(rule)
    }

    /// Returns the chain if its rules apply, which they do once its first barrier is committed.
    fn enforced(&self) -> Option<&Chain> {
        self.record.chain.as_ref().filter(|chain| self.committed >= chain.start)
    }

    /// Returns the voters that can vouch for a term or a snapshot. A joining node's own committee may be
    /// long out of date.
    fn trusted(&self, me: u64) -> Option<&Committee> {
        let own = self.enforced().map(|chain| &chain.committee);
        let introducers = self.config.introducers.as_ref();
        own.filter(|own| own.voters.contains_key(&me)).or(introducers).or(own)
    }

    /// Returns whether the gate has work for the next cycle.
    pub(super) const fn has_work(&self) -> bool {
        self.is_dirty || self.is_report_due || self.snapshot_due.is_some()
    }

    pub(super) const fn has_offer(&self) -> bool {
        self.record.offered.is_some()
    }

    pub(super) fn distrusts(&self, voter: u64) -> bool {
        self.suspicion.distrusts(voter)
    }
}

impl<S: LogStore> Node<S> {
    /// Returns the committee whose certificates the log needs, or `None` for plain Raft.
    pub fn committee(&self) -> Option<&Committee> {
        Some(&self.gate.as_ref()?.enforced()?.committee)
    }

    /// Returns the proofs of equivocation that this node has, at most one for each member.
    pub fn evidence(&self) -> &[Evidence] {
        self.gate.as_ref().map_or(&[], |gate| &gate.record.evidence)
    }

    /// Tells the node which membership the caller's newest state asks for.
    pub fn set_target(&mut self, target: Target) {
        if let Some(gate) = &mut self.gate {
            gate.target = target;
        }
    }

    /// Sets the leader that the caller accuses of censorship. Once f + 1 voters accuse it, all of them
    /// ignore it and refuse it their votes.
    pub fn complain(&mut self, accused: Option<u64>) {
        if let Some(gate) = &mut self.gate {
            let is_new = std::mem::replace(&mut gate.suspicion.accused, accused) != accused;
            gate.is_report_due |= is_new && gate.enforced().is_some();
        }
    }

    /// Returns the highest index that may be delivered as far as certificates are concerned.
    pub(super) fn certified_limit(&self) -> u64 {
        let Some(Gate { record, .. }) = self.gate.as_deref() else { return u64::MAX };
        record
            .chain
            .as_ref()
            .map_or(u64::MAX, |chain| record.certified.max(chain.start.saturating_sub(1)))
    }

    /// Runs a function with the gate, which is taken out of the node meanwhile.
    fn with_gate<T>(&mut self, work: impl FnOnce(&mut Self, &mut Gate) -> T) -> Option<T> {
        let mut gate = self.gate.take()?;
        let result = work(self, &mut gate);
        self.gate = Some(gate);
        Some(result)
    }

    fn entry(&self, index: u64) -> Option<Entry> {
        let log = &self.raw.raft.raft_log;
        let is_stored = (log.first_index()..=log.last_index()).contains(&index);
        is_stored.then(|| {
            log.slice(index, index + 1, None, GetEntriesContext::empty(false)).ok()?.pop()
        })?
    }

    /// Returns the position and the seal of an entry in the log or of the one before it.
    fn link(&self, gate: &Gate, index: u64) -> Option<Signed> {
        let log = &self.raw.raft.raft_log;
        if !(log.first_index() - 1..=log.last_index()).contains(&index) {
            return None;
        }
        let sealed = match gate.record.base.as_ref().filter(|base| base.position.index == index) {
            Some(base) => Some(base.clone()),
            None if index < log.first_index() => None,
            None => self.entry(index).map(|entry| Some(Seal::of(&entry)?.link(&entry)))?,
        };
        sealed.or_else(|| Some(gate.notary().origin(log.term(index).ok()?, index)))
    }

    fn is_on_log(&self, gate: &Gate, position: &Position) -> bool {
        self.link(gate, position.index).is_some_and(|own| own.position == *position)
    }

    /// Ignores a voter as a leader and as a candidate from now on.
    fn distrust(&mut self, gate: &mut Gate, voter: u64, reason: &str) {
        let Some(committee) = gate.enforced().map(|chain| chain.committee.clone()) else { return };
        if !gate.suspicion.distrust(voter, &committee) {
            return;
        }
        tracing::warn!(node = voter, reason, "a coordinator may not lead for the next ten minutes");
        gate.is_report_due = true;
        let raft = &mut self.raw.raft;
        if raft.leader_id == voter {
            raft.become_follower(raft.term, raft::INVALID_ID);
        }
    }

    /// Keeps a proof of equivocation if it is valid and the first against its member.
    fn keep_evidence(&mut self, gate: &mut Gate, evidence: Evidence) {
        let (accused, Notary { scope, keyring }) = (evidence.accused(), gate.notary());
        let key = gate.record.chain.as_ref().and_then(|chain| chain.committee.voters.get(&accused));
        if gate.record.evidence.iter().any(|known| known.accused() == accused)
            || !key.is_some_and(|key| evidence.convicts(key, scope, keyring))
        {
            return;
        }
        let (term, index) = evidence.place();
        tracing::error!(
            node = accused,
            term,
            index,
            "a coordinator has signed two different entries for one position of the log; see \"A coordinator has lied\" in the runbook"
        );
        gate.record.evidence.push(evidence);
        gate.is_dirty = true;
        self.distrust(gate, accused, "it has equivocated");
    }
}
