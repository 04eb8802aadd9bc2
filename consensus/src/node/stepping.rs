//! Validation of incoming peer messages. raft-rs trusts its input and would panic on some of the
//! messages that are rejected here.

use raft::{
    StateRole,
    eraftpb::{self, MessageType},
};

use super::Node;
use crate::{
    config::UNWRITTEN_BYTES_MAX,
    error::Error,
    gate::EntryVerdict,
    reads::READS_PENDING_MAX,
    storage::LogStore,
    wire::{self, WireError},
};

impl<S: LogStore> Node<S> {
    /// Processes a message from a peer. The message is ignored, as if lost, when it is addressed to
    /// another node, comes from a removed member, or would exceed the limit of unwritten bytes.
    ///
    /// Messages from unknown senders are accepted, because they may carry the very entries that
    /// make the sender a member. The transport must verify that the sender is a coordinator of this
    /// cluster.
    ///
    /// # Errors
    /// [`Error::Wire`] for an invalid message, which is harmless. [`Error::LogLost`] when the
    /// message proves that this disk lost entries, and [`Error::Forked`] when it proves that two
    /// different logs were committed.
    pub fn step(&mut self, bytes: &[u8]) -> Result<(), Error> {
        self.step_validated(bytes, &|_| EntryVerdict::Valid)
    }

    /// Processes a message like [`Node::step`]. In a sealed log, `validate` judges the data of each entry
    /// before it is stored, and no message is a fatal error.
    ///
    /// # Errors
    /// Fails like [`Node::step`].
    pub fn step_validated(
        &mut self,
        bytes: &[u8],
        validate: &dyn Fn(&[u8]) -> EntryVerdict,
    ) -> Result<(), Error> {
        self.check_running()?;
        let mut justification = wire::justification(bytes)?;
        if let Some(report) = justification.as_mut().and_then(|of| of.report.take()) {
            let (to, from) = wire::route(bytes)?;
            if to == self.config.id && from != to {
                self.step_report(from, report);
            }
            return Ok(());
        }
        let message = wire::decode(bytes)?;
        if message.to != self.config.id || self.removed.contains(&message.from) {
            tracing::debug!(
                from = message.from,
                to = message.to,
                "ignoring a message that is not for this node"
            );
            return Ok(());
        }
        self.step_gated(message, justification, bytes.len(), validate)
    }

    /// Passes a message of this many bytes to raft-rs like [`Node::step_raft`]. With `is_distrusted`, a
    /// contradiction of the committed log is the sender's fault instead of this node's.
    pub(super) fn step_raft_softly(
        &mut self,
        message: eraftpb::Message,
        bytes: usize,
        is_distrusted: bool,
    ) -> Result<(), Error> {
        if is_distrusted
            && message.get_msg_type() == MessageType::MsgAppend
            && self.conflicting_index(&message).is_some()
        {
            tracing::warn!(
                from = message.from,
                "ignoring an append that contradicts committed entries"
            );
            return Ok(());
        }
        self.step_raft(message, bytes)
    }

    /// Passes a message of this many bytes to raft-rs, if that is safe.
    pub(super) fn step_raft(
        &mut self,
        message: eraftpb::Message,
        bytes: usize,
    ) -> Result<(), Error> {
        if !self.admits(&message, bytes)? {
            return Ok(());
        }
        let message = match message.get_msg_type() {
            MessageType::MsgSnapshot => self.park(message),
            _ => Some(message),
        };
        let Some(message) = message else { return Ok(()) };
        let asked = (message.get_msg_type() == MessageType::MsgRequestPreVote)
            .then_some((message.from, message.term));
        match self.raw.step(message) {
            // Both of these errors mean that the peer's message came too late to matter.
            Ok(()) | Err(raft::Error::StepPeerNotFound | raft::Error::ProposalDropped) => {}
            Err(error) => return Err(self.stop(error.into())),
        }
        if let Some((candidate, term)) = asked {
            self.raise_rejection_term(candidate, term);
        }
        self.reset_election_timeout();
        Ok(())
    }

    /// Raises the term of a pre-vote rejection to the candidate's term. A rejection tells the
    /// candidate the commit index, but raft-rs stamps it with this node's term, and the candidate
    /// ignores it if that term is older. If two voters were reduced to one and only the removed
    /// node knows, the other would ask for its vote for ever. A rejection in the candidate's own
    /// term is processed and promises nothing.
    fn raise_rejection_term(&mut self, candidate: u64, asked_term: u64) {
        let refusal = |message: &&mut eraftpb::Message| {
            message.to == candidate
                && message.reject
                && message.get_msg_type() == MessageType::MsgRequestPreVoteResponse
                && message.term + 1 < asked_term
        };
        if let Some(message) = self.raw.raft.msgs.iter_mut().rev().find(refusal) {
            message.term = asked_term - 1;
        }
    }

    /// Returns the index of a committed local entry that conflicts with the leader's message. Raft
    /// rules this out unless a disk loses data, and raft-rs would simply acknowledge the entry.
    fn conflicting_index(&self, message: &eraftpb::Message) -> Option<u64> {
        let raft = &self.raw.raft;
        if message.term < raft.term {
            return None;
        }
        let entries = message.entries.iter().map(|entry| (entry.index, entry.term));
        let claimed = std::iter::once((message.index, message.log_term)).chain(entries);
        let agreed = claimed.take_while(|(index, _)| *index <= raft.raft_log.committed);
        // The log reports term 0 for an entry that has been compacted.
        let differs = |(index, term): &(u64, u64)| {
            raft.raft_log.term(*index).is_ok_and(|own| own != 0 && own != *term)
        };
        agreed.into_iter().find(differs).map(|(index, _)| index)
    }

    /// Whether a peer's message is safe to pass to raft-rs, given this node's log.
    fn admits(&mut self, message: &eraftpb::Message, bytes: usize) -> Result<bool, Error> {
        let raft = &self.raw.raft;
        let last = raft.raft_log.last_index();
        match message.get_msg_type() {
            MessageType::MsgAppend => {
                if let Some(index) = self.conflicting_index(message) {
                    return Err(self.stop(Error::Forked { index }));
                }
                if self.durability.unwritten() + bytes > UNWRITTEN_BYTES_MAX {
                    tracing::debug!(
                        from = message.from,
                        "ignoring an append: the write backlog is too large"
                    );
                    return Ok(false);
                }
                self.durability.received_bytes += bytes;
            }
            // A leader never tells a follower of a commit beyond what the follower acknowledged.
            MessageType::MsgHeartbeat if message.term >= raft.term && message.commit > last => {
                return Err(self.stop(Error::LogLost { commit: message.commit, last }));
            }
            // A follower cannot have matched what its leader never had. (A leader that crashed
            // before its own sync can be told of what it sent, but then it no longer leads in that
            // term.)
            MessageType::MsgAppendResponse
                if !message.reject
                    && message.term == raft.term
                    && raft.state == StateRole::Leader
                    && message.index > last =>
            {
                return Err(WireError::Refused(
                    "an append response acknowledges an index beyond the end of the log",
                )
                .into());
            }
            // Only a leader can answer. A raft-rs follower would forward the request under the
            // original sender's id.
            MessageType::MsgReadIndex => {
                return Ok(raft.state == StateRole::Leader
                    && raft.pending_read_count() < READS_PENDING_MAX);
            }
            // Only the current leader may name a successor.
            MessageType::MsgTimeoutNow => {
                let leader = message.from == raft.leader_id && message.term == raft.term;
                return Ok(leader && !self.is_ineligible());
            }
            _ => {}
        }
        Ok(true)
    }
}
