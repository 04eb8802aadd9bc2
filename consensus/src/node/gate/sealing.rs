//! Seals a leader's entries, and adds to each outgoing message what the receiver's gate asks for.

use super::{Gate, Node, appends::with_barrier};
use crate::{
    error::ProposeError,
    gate::{
        Rule,
        messages::{Anchor, Election, Justification, Seal, Signed},
        statements::{Statement, extend},
    },
    storage::{LogStore, SnapshotMeta, image::from_snapshot},
    wire::Outgoing,
};
use prost::Message as _;
use raft::{
    StateRole,
    eraftpb::{ConfChangeV2, Message, MessageType},
};

/// The maximum number of elections in one append. A follower needs one for each term of which it has
/// uncommitted entries, and they are among the oldest that it lacks.
const ELECTIONS_MAX: usize = 256;
/// The ticks after which a leader asks again for a snapshot that too few voters have taken.
const SNAPSHOT_REQUEST_TICKS: u64 = 200;
/// The ticks without a certificate after which the log counts as stalled.
const STALL_TICKS: u64 = 20;

impl<S: LogStore> Node<S> {
    /// Returns whether the caller's state tolerates more dishonest voters than the log does, and the
    /// members allow [`Node::propose_tolerance`].
    pub fn may_raise_tolerance(&self) -> bool {
        let gate = self.gate.as_deref().filter(|gate| gate.target.committee.tolerates > 0);
        gate.is_some_and(|gate| {
            self.next_committee(gate, gate.record.chain.as_ref(), None).is_some()
        })
    }

    /// Proposes the barrier after which the log tolerates as many dishonest voters as the caller's state.
    ///
    /// # Errors
    /// Fails with [`ProposeError::Busy`] until every entry has been applied and [`Node::set_target`] has been
    /// told so. The caller must hold its other proposals back meanwhile.
    pub fn propose_tolerance(&mut self) -> Result<(), ProposeError> {
        self.check_leading()?;
        self.prepare_barrier(None)?;
        let proposed = self.raw.propose(Vec::new(), Vec::new());
        self.after_raft();
        proposed.map_err(|_| ProposeError::Busy)
    }

    /// Makes the next entry a barrier, if the log is sealed or the entry starts its chain.
    pub(in crate::node) fn prepare_barrier(
        &mut self,
        change: Option<&ConfChangeV2>,
    ) -> Result<(), ProposeError> {
        let prepare = |node: &mut Self, gate: &mut Gate| {
            let (chain, last) = (gate.record.chain.as_ref(), node.last_index());
            if change.is_some() && (chain.is_none() || gate.skips(Rule::Barriers)) {
                return Ok(());
            }
            let reports = gate.finals.reached().filter(|of| of.position.index == last);
            let certificate: Vec<_> = reports.map(|of| of.by.clone()).collect();
            if gate.target.index != last || chain.is_some() && node.certified_by(gate) < last {
                return Err(ProposeError::Busy);
            }
            let refusal = || {
                ProposeError::Members(
                    "the state does not ask for this change, or too few voters would remain"
                        .to_owned(),
                )
            };
            gate.next_barrier =
                Some((node.next_committee(gate, chain, change).ok_or_else(refusal)?, certificate));
            Ok(())
        };
        self.with_gate(prepare).unwrap_or(Ok(()))
    }

    /// Seals the entries that raft-rs has just appended to a leader's log.
    pub(super) fn seal_entries(&mut self, gate: &mut Gate) {
        let (mut barrier, me) = (gate.next_barrier.take(), self.config.id);
        if self.raw.raft.state != StateRole::Leader
            || gate.record.chain.is_none() && barrier.is_none()
        {
            return;
        }
        let entries = &self.raw.raft.raft_log.unstable.entries;
        // Without a chain, only the last entry is sealed, because it is the first barrier.
        let limit = if gate.record.chain.is_some() { usize::MAX } else { 1 };
        let start = gate.record.chain.as_ref().map_or(0, |chain| chain.start);
        let unsealed =
            entries.iter().rev().take_while(|of| of.index > start && !Seal::is_in(&of.context));
        for at in entries.len() - unsealed.take(limit).count()..entries.len() {
            let entry = &self.raw.raft.raft_log.unstable.entries[at];
            let Some(Signed { position: parent, .. }) = self.link(gate, entry.index - 1) else {
                return;
            };
            let (committee, certificate) = barrier.take().unzip();
            let position = extend(&parent, entry, committee.is_some());
            let election = gate.record.term.as_ref().filter(|_| parent.term != entry.term);
            let seal = Seal {
                by: gate.notary().sign(me, Statement::Sealed(&position)),
                hash: position.hash,
                election: election.and_then(|proof| proof.election.clone()),
                is_barrier: committee.is_some(),
                certificate: certificate.unwrap_or_default(),
            };
            if let Some(election) = &seal.election {
                gate.elections.insert(entry.term, election.clone());
            }
            if let Some(committee) = committee {
                gate.record.chain =
                    Some(with_barrier(gate.record.chain.take(), entry.index, committee));
                gate.is_dirty = true;
            }
            self.raw.raft.raft_log.unstable.entries[at].context = seal.to_context().into();
            let log = &mut self.raw.raft.raft_log.unstable;
            log.entries_size += log.entries[at].context.len();
        }
    }

    /// Makes a leader send a snapshot to each member that lacks the unsealed entries before the chain.
    pub(super) fn withhold_unsealed_entries(&mut self, gate: &Gate) {
        let start = gate.record.chain.as_ref().map_or(0, |chain| chain.start);
        if start > 0 && gate.record.certified >= start && self.raw.raft.state == StateRole::Leader {
            for (_, member) in self.raw.raft.mut_prs().iter_mut() {
                member.pending_request_snapshot =
                    if member.next_idx <= start { start } else { raft::INVALID_INDEX };
            }
        }
    }

    /// Adds the justifications to raft-rs's messages, and drops those that cannot be justified yet.
    pub(in crate::node) fn justify(&mut self, mut messages: Vec<Message>) -> Vec<Outgoing> {
        let Some(mut gate) = self.gate.take() else {
            return messages.into_iter().map(Outgoing::from).collect();
        };
        // A voter whose promotion is not committed yet already counts towards the quorum, but raft-rs does not ask it.
        let voters = gate.record.chain.iter().flat_map(|chain| chain.committee.voters.keys());
        for to in voters
            .copied()
            .filter(|voter| *voter != self.config.id && !self.members.is_voter(*voter))
        {
            let is_request = |of: &&Message| {
                matches!(
                    of.get_msg_type(),
                    MessageType::MsgRequestVote | MessageType::MsgRequestPreVote
                )
            };
            messages.extend(
                messages
                    .iter()
                    .rev()
                    .find(is_request)
                    .map(|request| Message { to, ..request.clone() }),
            );
        }
        let justify = |mut message: Message| {
            let justification = self.justification(&mut gate, &mut message)?;
            Some(Outgoing { message, justification: justification.encode_to_vec() })
        };
        let outgoing = messages.into_iter().filter_map(justify).collect();
        self.gate = Some(gate);
        outgoing
    }

    fn justification(&self, gate: &mut Gate, message: &mut Message) -> Option<Justification> {
        let (mut justification, me, term) =
            (Justification::default(), self.config.id, message.term);
        let has_chain = gate.record.chain.is_some();
        let sign = |gate: &Gate, statement| gate.notary().sign(me, statement).bytes;
        match message.get_msg_type() {
            // Voters sign without a chain too, because the candidate may already have the first barrier.
            MessageType::MsgRequestVoteResponse if !message.reject => {
                let vote = gate
                    .record
                    .vote
                    .as_ref()
                    .filter(|of| (of.term, of.leader) == (term, message.to));
                justification.vote =
                    vote.map(|vote| sign(gate, Statement::Vote(vote))).unwrap_or_default();
            }
            MessageType::MsgRequestPreVoteResponse if !message.reject => {
                justification.vote = sign(gate, Statement::PreVote { term, candidate: message.to });
            }
            _ if !has_chain => {}
            // These answer a leader of the same term.
            MessageType::MsgHeartbeatResponse | MessageType::MsgReadIndex => {
                return Some(justification);
            }
            MessageType::MsgAppendResponse if message.index > 0 => return Some(justification),
            MessageType::MsgTimeoutNow => {
                justification.vote =
                    sign(gate, Statement::PreVote { term: term + 1, candidate: message.to });
            }
            MessageType::MsgRequestVote => {
                justification.link = Some(self.link(gate, message.index)?)
            }
            MessageType::MsgAppend => {
                // raft-rs has copied its new entries into the message before they were sealed.
                for entry in message
                    .entries
                    .iter_mut()
                    .filter(|entry| entry.context.is_empty() && entry.term == term)
                {
                    entry.context = self.entry(entry.index).filter(|own| own.term == term)?.context;
                }
                justification.link = self
                    .link(gate, message.index)
                    .filter(|of| of.position.term == message.log_term);
                if message.log_term < term && !message.entries.is_empty() {
                    justification.elections =
                        self.elections_after(gate, message.index, message.log_term);
                }
            }
            MessageType::MsgSnapshot => {
                let snapshot = from_snapshot(message.get_snapshot());
                if gate.enforced().is_some() {
                    justification.anchor = Some(self.vouched_anchor(gate, &snapshot)?);
                }
            }
            _ => {}
        }
        justification.term = gate.record.term.clone().filter(|_| has_chain);
        Some(justification)
    }

    /// Returns the oldest elections in the log after an entry.
    fn elections_after(&self, gate: &mut Gate, index: u64, term: u64) -> Vec<Election> {
        let log = &self.raw.raft.raft_log;
        if gate.elections_from == u64::MAX {
            gate.elections.clear();
        }
        let (mut from, end) =
            (index.max(log.first_index() - 1), gate.elections_from.min(log.last_index()));
        gate.elections_from = gate.elections_from.min(from);
        while from < end {
            // Terms only grow along the log, so a binary search finds the first entry of the next one.
            let (current, mut next) = (log.term(from).ok(), end + 1);
            while from + 1 < next {
                let middle = from.midpoint(next);
                if log.term(middle).ok() == current { from = middle } else { next = middle }
            }
            let election = self.entry(next).and_then(|entry| Seal::of(&entry)?.election);
            gate.elections.extend(election.map(|election| (election.term, election)));
            from = next;
        }
        gate.elections
            .range(term + 1..)
            .take(ELECTIONS_MAX)
            .map(|(_, election)| election.clone())
            .collect()
    }

    /// Returns the anchor of one of this node's snapshots, without vouchers.
    pub(super) fn anchor(&self, gate: &Gate, snapshot: &SnapshotMeta) -> Option<Anchor> {
        let committee = gate.record.chain.as_ref()?.through(snapshot.index)?.committee;
        Some(Anchor { link: self.link(gate, snapshot.index)?, committee, vouchers: Vec::new() })
    }

    /// Returns the anchor of a snapshot that f + 1 voters have taken, or asks the voters for a new one.
    fn vouched_anchor(&self, gate: &mut Gate, snapshot: &SnapshotMeta) -> Option<Anchor> {
        let vouched = self.anchor(gate, snapshot).and_then(|anchor| {
            let statement = Statement::Snapshot(&anchor, snapshot);
            let signatures = gate
                .vouchers
                .values()
                .filter(|of| of.position.index == snapshot.index)
                .map(|of| &of.by);
            let vouchers: Vec<_> = signatures
                .filter(|by| gate.notary().verify(&anchor.committee, statement, by))
                .cloned()
                .collect();
            let suffice =
                vouchers.len() >= anchor.committee.one_honest() || gate.skips(Rule::Snapshots);
            suffice.then_some(Anchor { vouchers, ..anchor })
        });
        if vouched.is_none() {
            self.request_snapshots(gate);
        }
        vouched
    }

    /// Asks for the snapshot at the certified index instead, if the log does not reach the requested one. Its
    /// quorum may need the very voter that waits for the snapshot.
    pub(super) fn lower_snapshot_request(&self, gate: &mut Gate) {
        let (now, certified) = (gate.suspicion.now, gate.record.certified);
        let is_stalled = |(index, at): (u64, u64)| {
            index > certified && now - at.max(gate.certified_at) >= STALL_TICKS
        };
        if self.raw.raft.state == StateRole::Leader && gate.snapshot_request.is_some_and(is_stalled)
        {
            (gate.snapshot_request, gate.snapshot_due, gate.is_report_due) =
                (Some((certified, now)), Some(certified), true);
        }
    }

    /// Asks all voters for a snapshot at the last entry, which none of them can have passed.
    pub(super) fn request_snapshots(&self, gate: &mut Gate) {
        let now = gate.suspicion.now;
        if gate.snapshot_request.is_none_or(|(_, at)| now - at >= SNAPSHOT_REQUEST_TICKS) {
            (gate.snapshot_request, gate.snapshot_due) =
                (Some((self.last_index(), now)), Some(self.last_index()));
            gate.is_report_due = true;
        }
    }
}
