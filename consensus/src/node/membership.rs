//! Membership changes. The leader proposes a change, and it takes effect on each node as soon as
//! that node's disk holds both the entry and the fact that it is committed.
//!
//! For other entries, a restarted node learns the commit index from its peers. A removed member may
//! be gone permanently, however, and a node that still needs its vote can never be elected. The
//! commit of a membership change is therefore made durable before the node acts on it.
//!
//! The change takes effect at that point and not when the caller applies the entry, so that a slow
//! caller does not delay elections. After a restart, committed changes are applied before the node
//! sends any message. A node is therefore at most one change behind what it acknowledged: the next
//! change is proposed only after the previous one has committed, and the message and the write that
//! carry the new entry also carry that commit index.

use raft::{GetEntriesContext, StateRole};

use super::Node;
use crate::{
    config::{ENTRY_BYTES_MAX, MEMBERS_CONTEXT_BYTES_MAX},
    error::{Error, ProposeError},
    members::{MemberChange, Members},
    output::Progress,
    storage::LogStore,
    wire::decode_change,
};

const _: () = assert!(MEMBERS_CONTEXT_BYTES_MAX < ENTRY_BYTES_MAX);

impl<S: LogStore> Node<S> {
    /// Proposes a change of the members, if this node leads. It is in force when a cycle returns
    /// its entry with [`crate::Committed::members`] set and `context` as its data; a change of
    /// several ids at once is then joint, and ends by itself with an entry without context.
    ///
    /// In a sealed log, a change is a barrier like [`Node::propose_tolerance`]. It concerns one member, and has
    /// no context.
    ///
    /// # Errors
    /// [`ProposeError::Members`] when the change cannot be made now, and the other reasons of
    /// [`Node::propose`].
    pub fn propose_members(
        &mut self,
        change: &MemberChange,
        context: Vec<u8>,
    ) -> Result<(), ProposeError> {
        self.check_leading()?;
        if context.len() > MEMBERS_CONTEXT_BYTES_MAX {
            return Err(ProposeError::TooLarge {
                bytes: context.len(),
                limit: MEMBERS_CONTEXT_BYTES_MAX,
            });
        }
        if self.delivery.is_full() {
            return Err(ProposeError::Busy);
        }
        // A new leader must not change the members before it knows what is committed (Ongaro, "bug
        // in single-server membership changes", 2015).
        if self.raw.raft.has_pending_conf() || !self.raw.raft.commit_to_current_term() {
            return Err(ProposeError::Members(
                "an earlier change may not be committed yet".to_owned(),
            ));
        }
        // The next leader must learn that the change is committed, and at first only this node
        // knows.
        if change.removed.contains(&self.config.id) || change.learners.contains(&self.config.id) {
            return Err(ProposeError::Members(
                "the leader must transfer its leadership before it leaves or is demoted".to_owned(),
            ));
        }
        if let Some(id) = change.learners.iter().find(|id| self.removed.contains(id)) {
            return Err(ProposeError::Members(format!(
                "member {id} was removed, and ids are never used again"
            )));
        }
        let plan = self.members.plan(change)?;
        self.prepare_barrier(Some(&plan))?;
        let proposed = self.raw.propose_conf_change(context, plan);
        self.after_raft();
        proposed.map_err(|_| ProposeError::Busy)
    }

    /// Returns each member's replication progress as the leader knows it. The result is empty on
    /// other nodes.
    pub fn progress(&self) -> Vec<Progress> {
        if self.raw.raft.state != StateRole::Leader {
            return Vec::new();
        }
        let mut progress: Vec<Progress> = self
            .raw
            .raft
            .prs()
            .iter()
            .map(|(&id, peer)| Progress {
                id,
                matched: peer.matched,
                active: peer.recent_active || id == self.config.id,
                needs_snapshot: peer.state == raft::ProgressState::Snapshot,
            })
            .collect();
        progress.sort_unstable_by_key(|peer| peer.id);
        progress
    }

    /// Returns the recently active voter with the longest matching log.
    pub(super) fn best_successor(&self) -> Option<u64> {
        let fits = |peer: &Progress| {
            peer.id != self.config.id && peer.active && self.members.is_voter(peer.id)
        };
        // Among equally good successors to the leader, the one with the lowest id is chosen.
        self.progress()
            .into_iter()
            .rev()
            .filter(fits)
            .max_by_key(|peer| peer.matched)
            .map(|peer| peer.id)
    }

    /// Applies every membership change whose commit is durable locally, and advances the applied
    /// index of raft-rs accordingly.
    pub(super) fn apply_member_changes(&mut self) -> Result<(), Error> {
        // Applying a membership change can shrink the quorum and commit further entries.
        while self.effective_index() > self.members_at.min(self.raw.raft.raft_log.applied) {
            let upto = self.effective_index();
            for index in self.raw.store().changes(self.members_at + 1) {
                if index <= upto {
                    self.apply_member_change(index)?;
                }
            }
            self.after_raft();
            self.members_at = self.members_at.max(upto);
            let last = self.raw.raft.raft_log.last_index();
            self.raw.advance_apply_to(upto);
            // The end of a joint change was appended; raft-rs would send it with the next
            // heartbeats.
            if self.raw.raft.raft_log.last_index() > last {
                self.raw.raft.bcast_append();
            }
        }
        // This node completed an earlier leader's change, which removed its own vote.
        if self.raw.raft.state == StateRole::Leader && !self.members.is_voter(self.config.id) {
            self.step_down();
        }
        Ok(())
    }

    pub(super) fn note_removed(&mut self, members: &Members) {
        self.removed.extend(self.members.ids());
        self.removed.retain(|&id| !members.contains(id));
    }

    fn apply_member_change(&mut self, index: u64) -> Result<(), Error> {
        let entries =
            self.raw.store().entries(index, index + 1, None, GetEntriesContext::empty(false))?;
        let Some(entry) = entries.first() else { return Ok(()) };
        let change = decode_change(&entry.data)
            .expect("a change of members was checked on its way into the log");
        match self.raw.apply_conf_change(&change) {
            Ok(state) => {
                let members = Members::from_conf_state(&state);
                self.note_removed(&members);
                self.members = members.clone();
                if index > self.delivery.delivered {
                    self.delivery.members.insert(index, members);
                }
            }
            // Every node refuses an invalid membership change in the same way, so the entry changes
            // nothing anywhere.
            Err(error) => {
                tracing::warn!(index, %error, "a committed membership change is invalid and was \
                    ignored")
            }
        }
        Ok(())
    }
}
