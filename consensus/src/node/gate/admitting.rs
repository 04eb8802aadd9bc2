//! Checks a peer's message before raft-rs sees it: its term, its sender's right to lead, its votes and
//! its snapshot.

use super::{Gate, Node};
use crate::{
    error::Error,
    gate::{
        Committee, EntryVerdict, Rule,
        messages::{Election, Justification, Signature, TermProof},
        statements::Statement,
    },
    storage::{LogStore, image::from_snapshot},
    wire::WireError,
};
use raft::{
    StateRole,
    eraftpb::{Message, MessageType},
};
use std::collections::BTreeMap;

/// The result of a check. An error names what no honest peer would have sent.
pub(super) type Checked<T> = Result<T, &'static str>;

/// The granted responses to this node's candidacy, and what it knows of other candidacies.
#[derive(Debug, Default)]
pub(super) struct Ballots {
    /// The term that the responses are for, and whether they are pre-votes.
    round: (u64, bool),
    granted: BTreeMap<u64, (Signature, Message)>,
    /// The term that each voter last claimed to be in when it asked for a pre-vote.
    claimed_terms: BTreeMap<u64, u64>,
}

impl<S: LogStore> Node<S> {
    /// Passes a message through the gate, and on to raft-rs as far as it is justified.
    pub(in crate::node) fn step_gated(
        &mut self,
        message: Message,
        justification: Option<Justification>,
        bytes: usize,
        validate: &dyn Fn(&[u8]) -> EntryVerdict,
    ) -> Result<(), Error> {
        let Some(mut gate) = self.gate.take() else { return self.step_raft(message, bytes) };
        let from = message.from;
        let admitted = self.admit(&mut gate, message, justification, bytes, validate);
        if let Err(reason) = admitted {
            self.distrust(&mut gate, from, reason);
        }
        self.gate = Some(gate);
        self.after_raft();
        admitted.map_err(WireError::Refused)?
    }

    fn admit(
        &mut self,
        gate: &mut Gate,
        mut message: Message,
        justification: Option<Justification>,
        bytes: usize,
        validate: &dyn Fn(&[u8]) -> EntryVerdict,
    ) -> Checked<Result<(), Error>> {
        // A joining node cannot verify the entries from before the chain, so it waits for a snapshot instead.
        let awaits_snapshot = gate.config.introducers.is_some() && gate.record.chain.is_none();
        let is_enforced = gate.enforced().is_some() || awaits_snapshot;
        if awaits_snapshot
            && message.get_msg_type() == MessageType::MsgAppend
            && message.index <= self.last_index()
        {
            return Ok(Ok(()));
        }
        if !is_enforced && justification.is_none() && gate.record.chain.is_none() {
            return Ok(self.step_raft(message, bytes));
        }
        let justification = justification.unwrap_or_default();
        let (kind, from, term) = (message.get_msg_type(), message.from, message.term);
        let is_voter = |of: &Committee| of.voters.contains_key(&from);
        if kind == MessageType::MsgRequestPreVote
            && gate.trusted(self.config.id).is_some_and(is_voter)
        {
            gate.ballots.claimed_terms.insert(from, term.saturating_sub(1));
        }
        if is_enforced && !self.is_justified(gate, &mut message, &justification)? {
            return Ok(Ok(()));
        }
        let is_current = term >= self.raw.raft.term;
        let mut change = None;
        match kind {
            MessageType::MsgAppend if is_current => {
                change = self.check_append(gate, &mut message, &justification, validate)?;
                if change.is_none() {
                    return Ok(Ok(()));
                }
            }
            MessageType::MsgSnapshot
                if is_current && !self.check_snapshot(gate, &message, &justification)? =>
            {
                return Ok(Ok(()));
            }
            MessageType::MsgRequestVoteResponse | MessageType::MsgRequestPreVoteResponse
                if !message.reject && gate.record.chain.is_some() =>
            {
                return Ok(self.collect_ballot(gate, message, justification.vote));
            }
            _ => {}
        }
        let head = justification
            .link
            .map(|link| link.position)
            .filter(|_| kind == MessageType::MsgRequestVote);
        let vote = head.map(|head| Election { term, leader: from, head, votes: Vec::new() });
        if let Some(vote) = &vote {
            if vote.head.recency() != (message.log_term, message.index) {
                return Err("a candidate's head differs from its request");
            }
            if gate.record.vote.as_ref().is_some_and(|own| own.term == term && own != vote) {
                return Ok(Ok(()));
            }
        }
        let sent = self.raw.raft.msgs.len();
        let stepped = match self.step_raft_softly(message, bytes, is_enforced) {
            Err(Error::Wire(WireError::Refused(reason))) if is_enforced => return Err(reason),
            stepped => stepped,
        };

        let raft = &self.raw.raft;
        let is_granted = raft.msgs.get(sent).is_some_and(|response| !response.reject);
        if vote.is_some() && is_granted {
            (gate.record.vote, gate.is_dirty) = (vote, true);
        }
        if kind == MessageType::MsgTimeoutNow && raft.term == term + 1 {
            let pre_votes = vec![Signature { voter: from, bytes: justification.vote }];
            let election = justification.term.and_then(|proof| proof.election);
            gate.set_term(TermProof { term: term + 1, candidate: raft.id, pre_votes, election });
        } else if let Some(proof) =
            justification.term.filter(|proof| proof.term == raft.term && proof.term == term)
        {
            let is_better = |own: &TermProof| {
                own.term < term
                    || is_from_leader(kind)
                        && own.leader().is_none()
                        && proof.leader() == Some(from)
            };
            if gate.record.term.as_ref().is_none_or(is_better) && self.proves_term(gate, &proof) {
                gate.set_term(proof);
            }
        }
        if let Some(change) = change {
            self.note_append(gate, change);
        }
        if kind == MessageType::MsgRequestPreVote
            && is_granted
            && gate.suspicion.record_pre_vote(from, term)
        {
            self.distrust(
                gate,
                from,
                "it stands for election again and again, and certifies nothing",
            );
        }
        Ok(stepped)
    }

    /// Returns whether a message's term and sender are justified. It also removes the claims that this node
    /// does not take from a single peer, and refuses the values on which raft-rs would panic.
    fn is_justified(
        &self,
        gate: &Gate,
        message: &mut Message,
        justification: &Justification,
    ) -> Checked<bool> {
        let (kind, from, term) = (message.get_msg_type(), message.from, message.term);
        let (raft, proof) = (&self.raw.raft, justification.term.as_ref());
        let is_request =
            matches!(kind, MessageType::MsgRequestVote | MessageType::MsgRequestPreVote);
        if (is_request || is_from_leader(kind)) && gate.suspicion.distrusts(from) {
            return Ok(false);
        }
        if !gate.skips(Rule::Commits) {
            (message.commit, message.commit_term) = (0, 0);
        }
        let is_response = kind == MessageType::MsgAppendResponse && term == raft.term;
        let is_beyond = message.index.max(message.reject_hint) > raft.raft_log.last_index();
        if message.request_snapshot != 0
            || is_response && raft.state == StateRole::Leader && is_beyond
        {
            return Err("a response refers to entries that were never sent");
        }
        if kind == MessageType::MsgAppend && message.log_term == 0 && message.index > 0 {
            return Err("an append follows an entry without a term");
        }
        if kind == MessageType::MsgRequestPreVote {
            // A context would make raft-rs ignore that it has a leader.
            message.context.clear();
        }
        if kind == MessageType::MsgRequestVote && justification.link.is_none() {
            return Ok(false);
        }
        if gate.skips(Rule::Terms) {
            return Ok(true);
        }
        let is_proven = |term: u64| {
            term <= raft.term
                || proof.is_some_and(|proof| proof.term == term && self.proves_term(gate, proof))
        };
        Ok(match kind {
            MessageType::MsgRequestPreVote => {
                is_proven(term - 1) || gate.is_claimed(raft.id, term - 1)
            }
            // A granted pre-vote names a future term, and raft-rs does not enter it.
            MessageType::MsgRequestPreVoteResponse if !message.reject => true,
            _ if is_from_leader(kind) && term >= raft.term => {
                let leads = match self.known_leader(gate, term) {
                    Some(leader) => leader == from,
                    None => proof.is_some_and(|of| {
                        of.term == term && of.leader() == Some(from) && self.proves_term(gate, of)
                    }),
                };
                let handover =
                    Statement::PreVote { term: term.saturating_add(1), candidate: raft.id };
                let by = Signature { voter: from, bytes: justification.vote.clone() };
                let hands_over = |of: &Committee| gate.notary().verify(of, handover, &by);
                leads
                    && (kind != MessageType::MsgTimeoutNow
                        || gate.trusted(raft.id).is_some_and(hands_over))
            }
            _ => is_proven(term),
        })
    }

    /// Returns the leader of a term, if the last entry or a verified election names it.
    fn known_leader(&self, gate: &Gate, term: u64) -> Option<u64> {
        let log = &self.raw.raft.raft_log;
        let last = (log.last_term() == term).then(|| self.link(gate, log.last_index())).flatten();
        let elected = || gate.record.term.as_ref().filter(|proof| proof.term == term)?.leader();
        last.map(|link| link.by.voter).filter(|leader| *leader != 0).or_else(elected)
    }

    /// Returns whether an honest voter has agreed to the proof's term.
    ///
    /// An election needs only f + 1 votes here, because a lagging node may know only some of the voters.
    /// That suffices to follow a leader, but storing its entries takes a quorum's votes.
    fn proves_term(&self, gate: &Gate, proof: &TermProof) -> bool {
        let (Some(committee), notary) = (gate.trusted(self.config.id), gate.notary()) else {
            return false;
        };
        let is_vouched = |of: &&Election| {
            notary.has(committee.one_honest(), committee, Statement::Vote(of), &of.votes)
        };
        let elected =
            |term: u64| proof.election.as_ref().filter(|of| of.term == term).filter(is_vouched);
        if proof.leader().is_some() {
            return elected(proof.term).is_some();
        }
        let (pre_vote, before) = (
            Statement::PreVote { term: proof.term, candidate: proof.candidate },
            proof.term.saturating_sub(1),
        );
        let has_handed_over = |leader: u64| {
            proof
                .pre_votes
                .iter()
                .find(|by| by.voter == leader)
                .is_some_and(|by| notary.verify(committee, pre_vote, by))
        };
        // A node without a leader loses nothing by following, and may not know the voters that formed the quorum.
        let needed = if self.raw.raft.leader_id == raft::INVALID_ID {
            committee.one_honest()
        } else {
            committee.quorum()
        };
        notary.has(needed, committee, pre_vote, &proof.pre_votes)
            || self.known_leader(gate, before).is_some_and(has_handed_over)
            || elected(before).is_some_and(|election| has_handed_over(election.leader))
    }

    /// Holds a granted vote or pre-vote back until a quorum has signed. raft-rs would be content with a
    /// majority, and the other nodes would then not believe the result.
    fn collect_ballot(
        &mut self,
        gate: &mut Gate,
        message: Message,
        bytes: Vec<u8>,
    ) -> Result<(), Error> {
        let (raft, me) = (&self.raw.raft, self.config.id);
        let is_pre_vote = message.get_msg_type() == MessageType::MsgRequestPreVoteResponse;
        let (state, term) = if is_pre_vote {
            (StateRole::PreCandidate, raft.term + 1)
        } else {
            (StateRole::Candidate, raft.term)
        };
        let (Some(chain), Some(head)) = (&gate.record.chain, self.link(gate, self.last_index()))
        else {
            return Ok(());
        };
        let mut election = Election { term, leader: me, head: head.position, votes: Vec::new() };
        let statement = if is_pre_vote {
            Statement::PreVote { term, candidate: me }
        } else {
            Statement::Vote(&election)
        };
        let (by, committee) = (Signature { voter: message.from, bytes }, &chain.committee);
        if (raft.state, message.term) != (state, term)
            || !gate.notary().verify(committee, statement, &by)
        {
            return Ok(());
        }
        if std::mem::replace(&mut gate.ballots.round, (term, is_pre_vote)) != (term, is_pre_vote) {
            gate.ballots.granted.clear();
        }
        gate.ballots.granted.insert(message.from, (by, message));
        if gate.ballots.granted.len() + usize::from(committee.voters.contains_key(&me))
            < committee.quorum()
        {
            return Ok(());
        }
        let (mut signatures, responses): (Vec<_>, Vec<_>) =
            gate.ballots.granted.values().cloned().unzip();
        signatures.push(gate.notary().sign(me, statement));
        responses.into_iter().try_for_each(|response| self.step_raft(response, 0))?;
        if self.raw.raft.state != state {
            let mut proof = TermProof { term, candidate: me, ..TermProof::default() };
            if is_pre_vote {
                proof.pre_votes = signatures;
            } else {
                election.votes = signatures;
                proof.election = Some(election);
            }
            gate.set_term(proof);
        }
        Ok(())
    }

    /// Returns whether an offered snapshot may be fetched, and records where the log will then continue.
    fn check_snapshot(
        &mut self,
        gate: &mut Gate,
        message: &Message,
        justification: &Justification,
    ) -> Checked<bool> {
        let snapshot = from_snapshot(message.get_snapshot());
        let trusted = gate.trusted(self.config.id).filter(|_| !gate.skips(Rule::Snapshots));
        let Some(anchor) = justification.anchor.clone() else {
            if trusted.is_some() {
                return Err("a snapshot has no vouchers");
            }
            gate.record.offered = None;
            return Ok(true);
        };
        if anchor.link.position.recency() != (snapshot.term, snapshot.index) {
            return Err("a snapshot differs from its vouchers");
        }
        let statement = Statement::Snapshot(&anchor, &snapshot);
        if trusted
            .is_some_and(|of| !gate.notary().has(of.one_honest(), of, statement, &anchor.vouchers))
        {
            // The vouchers may have joined after this node's last entry, so the leader must find others.
            gate.refused_snapshot = Some(snapshot.index);
            return Ok(false);
        }
        if self.clashes(gate, &anchor.link) {
            return Ok(false);
        }
        if self.is_on_log(gate, &anchor.link.position) && gate.record.chain.is_some() {
            // An honest voter takes snapshots only of certified states.
            gate.committed = gate.committed.max(snapshot.index);
            gate.record.certified = gate.record.certified.max(snapshot.index);
        } else if self.fetching().is_none_or(|index| index == snapshot.index) {
            (gate.record.offered, gate.is_dirty) = (Some(anchor), true);
        }
        Ok(true)
    }
}

impl Gate {
    /// Returns whether an honest voter claims to have reached a term. A lagging node cannot verify a
    /// handover by a leader that it has never heard of, and the others may need its pre-vote.
    fn is_claimed(&self, me: u64, term: u64) -> bool {
        self.trusted(me).is_some_and(|committee| {
            let claims =
                committee.voters.keys().filter_map(|id| self.ballots.claimed_terms.get(id));
            claims.filter(|claimed| **claimed >= term).count() >= committee.one_honest()
        })
    }

    fn set_term(&mut self, proof: TermProof) {
        (self.record.term, self.is_dirty) = (Some(proof), true);
    }
}

impl TermProof {
    /// Returns the leader of the term, if the proof is its election.
    pub(super) fn leader(&self) -> Option<u64> {
        self.election.as_ref().filter(|of| of.term == self.term).map(|of| of.leader)
    }
}

const fn is_from_leader(kind: MessageType) -> bool {
    use MessageType::{MsgAppend, MsgHeartbeat, MsgReadIndexResp, MsgSnapshot, MsgTimeoutNow};
    matches!(kind, MsgAppend | MsgHeartbeat | MsgSnapshot | MsgTimeoutNow | MsgReadIndexResp)
}
