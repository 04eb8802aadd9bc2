//! Checks the entries of an append: their seals, their contents, the entries that they replace, and the
//! changes of the committee that they make.

use super::{Gate, Node, admitting::Checked};
use crate::{
    gate::{
        Committee, EntryVerdict, Evidence, Position, Rule,
        messages::{Chain, Election, Justification, Seal, Signed},
        statements::{Statement, extend},
    },
    storage::LogStore,
    wire::decode_change,
};
use raft::eraftpb::{ConfChangeType, ConfChangeV2, Entry, EntryType, Message};

/// The changes that the gate must record if raft-rs stores an append.
#[derive(Debug, Default)]
pub(super) struct Appended {
    /// The term and the index of the first new entry, if there is one.
    first: Option<(u64, u64)>,
    /// The chain after the new entries.
    chain: Option<Chain>,
}

impl<S: LogStore> Node<S> {
    /// Shortens an append to the entries that may be stored now. Returns `None` if it is to be dropped.
    pub(super) fn check_append(
        &mut self,
        gate: &mut Gate,
        message: &mut Message,
        justification: &Justification,
        validate: &dyn Fn(&[u8]) -> EntryVerdict,
    ) -> Checked<Option<Appended>> {
        let log = &self.raw.raft.raft_log;
        // raft-rs answers these without looking at their entries.
        if message.index < log.committed || !log.match_term(message.index, message.log_term) {
            return Ok(Some(Appended::default()));
        }
        let known = message
            .entries
            .iter()
            .take_while(|entry| log.match_term(entry.index, entry.term))
            .count();
        let last_known = known.checked_sub(1).map(|at| &message.entries[at]);
        let theirs = match last_known {
            Some(entry) => Seal::of(entry).map(|seal| seal.link(entry)),
            None => justification.link.clone(),
        };
        if theirs.is_some_and(|theirs| self.clashes(gate, &theirs)) {
            return Ok(None);
        }
        let Some(first) = message.entries.get(known).map(|entry| (entry.term, entry.index)) else {
            return Ok(Some(Appended::default()));
        };
        let Some(mut parent) = self.link(gate, first.1 - 1) else { return Ok(None) };
        let mut chain =
            gate.record.chain.as_ref().and_then(|chain| chain.through(parent.position.index));
        if let Some(chain) =
            chain.as_ref().filter(|_| gate.enforced().is_some() && !gate.skips(Rule::Truncation))
        {
            let own = justification.term.iter().filter_map(|proof| proof.election.as_ref());
            let elections: Vec<&Election> = justification.elections.iter().chain(own).collect();
            if !self.may_truncate(gate, &chain.committee, first.1, &elections) {
                return Ok(None);
            }
        }

        let mut accepted = known;
        for entry in message.entries.iter().skip(known) {
            let Some(seal) = Seal::of(entry) else {
                if chain.is_some() {
                    return Err("an entry has no seal");
                }
                accepted += 1;
                continue;
            };
            // A barrier waits until everything before it has been applied, so it must come first.
            if seal.is_barrier && accepted > known {
                break;
            }
            if seal.is_barrier {
                self.count_certificate(gate, &parent.position, &seal);
                let change = (entry.get_entry_type() != EntryType::EntryNormal)
                    .then(|| decode_change(&entry.data));
                let change = change.transpose().map_err(|_| "a membership change is malformed")?;
                if gate.target.index != parent.position.index {
                    break;
                }
                let committee = self.next_committee(gate, chain.as_ref(), change.as_ref());
                let committee = committee
                    .ok_or("the administrators have not decided this change of the members")?;
                let before = chain.as_ref().map_or(&committee, |chain| &chain.committee);
                check_seal(gate, before, &parent, entry, &seal, chain.is_some())?;
                if change.is_none() && !entry.data.is_empty() {
                    return Err("a barrier has commands");
                }
                if chain
                    .as_ref()
                    .is_some_and(|chain| !is_certificate(gate, chain, &parent.position, &seal))
                {
                    return Err("a barrier has no certificate");
                }
                chain = Some(with_barrier(chain, entry.index, committee));
                accepted += 1;
                break;
            }
            let committee =
                &chain.as_ref().ok_or("a chain does not start with a barrier")?.committee;
            check_seal(gate, committee, &parent, entry, &seal, true)?;
            if entry.get_entry_type() != EntryType::EntryNormal && !gate.skips(Rule::Barriers) {
                return Err("a membership change is not a barrier");
            }
            let is_checked =
                entry.get_entry_type() == EntryType::EntryNormal && !gate.skips(Rule::Entries);
            match if is_checked && !entry.data.is_empty() {
                validate(&entry.data)
            } else {
                EntryVerdict::Valid
            } {
                EntryVerdict::Valid => (parent, accepted) = (seal.link(entry), accepted + 1),
                EntryVerdict::Early => break,
                EntryVerdict::Invalid(reason) => return Err(reason),
            }
        }
        message.entries.truncate(accepted);
        if accepted > known {
            return Ok(Some(Appended { first: Some(first), chain }));
        }
        // A leader would answer an acknowledgement with the same entries at once. Only a log without a
        // chain needs the message, for its commit index.
        let committed = self.committed_index();
        Ok((message.commit > committed && first.1 > committed + 1).then(Appended::default))
    }

    /// Records the effects of an append, if raft-rs has stored it.
    pub(super) fn note_append(&self, gate: &mut Gate, Appended { first, chain }: Appended) {
        let Some((_, index)) =
            first.filter(|(term, index)| self.raw.raft.raft_log.match_term(*index, *term))
        else {
            return;
        };
        gate.stored.truncate(index);
        gate.finals.truncate(index);
        gate.elections_from = u64::MAX;
        gate.is_dirty |= gate.record.chain != chain;
        gate.record.chain = chain;
    }

    /// Returns whether the log has another entry with the same term and index, which raft-rs would take
    /// for the same one. The two seals are then evidence against the leader of that term.
    pub(super) fn clashes(&mut self, gate: &mut Gate, theirs: &Signed) -> bool {
        let own = self.link(gate, theirs.position.index).filter(|own| {
            own.position.term == theirs.position.term && own.position.hash != theirs.position.hash
        });
        own.map(|first| self.keep_evidence(gate, Evidence { first, second: theirs.clone() }))
            .is_some()
    }

    /// Returns whether none of the entries from `from` on can be committed.
    ///
    /// A committed entry is on the disks of a quorum. One honest voter of every later election therefore
    /// has it, and votes only for a head that is at least as recent.
    fn may_truncate(
        &self,
        gate: &Gate,
        committee: &Committee,
        from: u64,
        elections: &[&Election],
    ) -> bool {
        let mut previous = 0;
        (from..=self.last_index()).all(|index| {
            let term = self.raw.raft.raft_log.term(index).unwrap_or(0);
            let excludes = |of: &&&Election| of.term > term && of.head.recency() < (term, index);
            // An election that excludes one entry also excludes the later ones of its term.
            std::mem::replace(&mut previous, term) == term
                || elections
                    .iter()
                    .find(excludes)
                    .is_some_and(|of| gate.notary().is_won(committee, of))
        })
    }

    /// Returns the committee after a barrier, if the caller's state asks for its change. A barrier without
    /// a change of the members adopts the number of dishonest voters that the state tolerates.
    pub(super) fn next_committee(
        &self,
        gate: &Gate,
        chain: Option<&Chain>,
        change: Option<&ConfChangeV2>,
    ) -> Option<Committee> {
        let target = &gate.target;
        let key = |voter: u64| Some((voter, target.committee.voters.get(&voter)?.clone()));
        let mut next = match chain {
            Some(chain) => chain.committee.clone(),
            None if change.is_some() || self.members.is_joint() => return None,
            None => Committee {
                voters: self.members.voters().map(key).collect::<Option<_>>()?,
                tolerates: 0,
            },
        };
        let Some(change) = change else {
            let is_raised =
                std::mem::replace(&mut next.tolerates, target.committee.tolerates) < next.tolerates;
            return Some(next).filter(|next| is_raised && next.is_tolerant());
        };
        // The quorums before and after a change share an honest voter only if it concerns one member.
        let [single] = change.get_changes() else { return None };
        let (id, is_member) = (single.node_id, target.members.contains(&single.node_id));
        match single.get_change_type() {
            ConfChangeType::AddLearnerNode if is_member && !next.voters.contains_key(&id) => {}
            ConfChangeType::AddNode => next.voters.extend([key(id)?]),
            ConfChangeType::RemoveNode if !is_member => drop(next.voters.remove(&id)),
            ConfChangeType::AddLearnerNode | ConfChangeType::RemoveNode => return None,
        }
        Some(next).filter(Committee::is_tolerant)
    }

    /// Counts the signatures with which a barrier certifies the entry before it.
    fn count_certificate(&mut self, gate: &mut Gate, parent: &Position, seal: &Seal) {
        let Some(chain) = gate.record.chain.clone() else { return };
        for voter in chain
            .committee
            .voters
            .keys()
            .chain(chain.previous.iter().flat_map(|of| of.voters.keys()))
        {
            if let Some(by) = seal.certificate.iter().find(|by| by.voter == *voter) {
                self.count_final(gate, Signed { position: parent.clone(), by: by.clone() });
            }
        }
    }
}

/// Returns the chain after a barrier at this index.
pub(super) fn with_barrier(chain: Option<Chain>, index: u64, committee: Committee) -> Chain {
    let start = chain.as_ref().map_or(index, |chain| chain.start);
    Chain { start, committee, barrier: index, previous: chain.map(|chain| chain.committee) }
}

/// Returns whether a barrier's own signatures certify the entry before it, so that a node that catches up
/// later does not depend on any others.
fn is_certificate(gate: &Gate, chain: &Chain, parent: &Position, seal: &Seal) -> bool {
    let is_quorum = |of: &Committee| {
        gate.notary().has(of.quorum(), of, Statement::Final(parent), &seal.certificate)
    };
    match chain.previous.as_ref().filter(|_| chain.barrier == parent.index) {
        Some(previous) => is_quorum(previous) || chain.has_shrunk() && is_quorum(&chain.committee),
        None => is_quorum(&chain.committee),
    }
}

/// Checks that the leader of an entry's term has sealed it as the successor of `parent`.
fn check_seal(
    gate: &Gate,
    committee: &Committee,
    parent: &Signed,
    entry: &Entry,
    seal: &Seal,
    needs_election: bool,
) -> Checked<()> {
    let position = extend(&parent.position, entry, seal.is_barrier);
    if position.hash != seal.hash
        || !gate.notary().verify(committee, Statement::Sealed(&position), &seal.by)
    {
        return Err("an entry's seal is invalid");
    }
    let is_elected = |election: &Election| {
        (election.term, election.leader, &election.head)
            == (entry.term, seal.by.voter, &parent.position)
            && gate.notary().is_won(committee, election)
    };
    let is_leader = match parent.position.term == entry.term {
        true => parent.by.voter == seal.by.voter,
        false => seal.election.as_ref().is_some_and(is_elected),
    };
    if is_leader || !needs_election {
        Ok(())
    } else {
        Err("an entry is not from the leader of its term")
    }
}
