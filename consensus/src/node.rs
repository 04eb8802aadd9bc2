//! One Raft node: a wrapper around raft-rs whose calls never block and never write to the disk,
//! except for one write when the store is opened.

pub(crate) mod delivery;
mod durability;
mod gate;
mod membership;
mod opening;
mod snapshots;
mod stepping;

use std::collections::{BTreeMap, BTreeSet};

use raft::{
    GetEntriesContext, RawNode, StateRole,
    eraftpb::{self, HardState},
};

use crate::{
    config::{ENTRY_BYTES_MAX, NodeConfig, election_timeout},
    error::{Error, ProposeError, ReadError},
    members::Members,
    output::{Committed, Message, Output, Status},
    reads::{READS_PENDING_MAX, Reader},
    storage::{Batch, LogStore, Write},
};
use delivery::Delivery;
use durability::Durability;
use gate::Gate;
pub use opening::Start;
use snapshots::Parked;

/// The number of bytes of the log that are read at a time while searching for the oldest non-empty
/// entry.
const OLDEST_PAGE_BYTES: u64 = 64 << 10;

/// A raft node over a log store. Not `Sync`: one thread owns it; it may be sent to that thread.
pub struct Node<S: LogStore> {
    config: NodeConfig,
    raw: RawNode<S>,
    reader: Reader,
    /// The membership after all committed and locally durable changes, and the log index up to
    /// which changes were applied.
    members: Members,
    members_at: u64,
    /// The ids of removed members. Ids are never reused, and messages from these are ignored.
    removed: BTreeSet<u64>,
    /// The hard state in the last staged write. A change of only the commit index waits for the
    /// next write.
    staged: HardState,
    durability: Durability,
    delivery: Delivery,
    /// A snapshot or log compaction point to include in the next write to disk.
    pending: Batch,
    /// A leader's snapshot message, held until the caller has fetched the snapshot's data.
    parked: Option<Parked>,
    /// On a leader, the index of the snapshot offered to each follower and the ticks since that
    /// offer.
    offered: BTreeMap<u64, (u64, usize)>,
    gate: Option<Box<Gate>>,
    /// Whether this node may become leader.
    electable: bool,
    stopped: bool,
}

impl<S: LogStore> Node<S> {
    /// Returns the writer for the writes that [`Node::ready`] produces. Use only one writer per
    /// node.
    pub fn writer(&self) -> S::Writer {
        self.raw.store().writer()
    }

    /// Sets whether this node may become leader. An ineligible node still votes.
    pub fn set_electable(&mut self, electable: bool) {
        self.electable = electable;
    }

    /// Advances the logical clock by one tick, which drives elections and heartbeats.
    pub fn tick(&mut self) {
        if self.stopped {
            return;
        }
        self.tick_gate();
        if self.is_ineligible() {
            // An ineligible node still tracks the leader's silence, so that it can vote for others.
            self.raw.raft.election_elapsed += 1;
            return;
        }
        if matches!(self.raw.raft.state, StateRole::Candidate | StateRole::PreCandidate) {
            // After a split vote, the election is repeated in half the time: there is no leader to
            // disturb, and the cluster has already waited one timeout.
            self.raw.raft.election_elapsed += 1;
        }
        self.raw.tick();
        self.expire_offers();
        self.reset_election_timeout();
    }

    /// Puts an entry into the log, if this node leads. Whether it commits is known when a cycle
    /// returns it.
    ///
    /// # Errors
    /// [`ProposeError`]; nothing was written.
    pub fn propose(&mut self, data: Vec<u8>) -> Result<(), ProposeError> {
        self.check_leading()?;
        if data.is_empty() {
            return Err(ProposeError::Empty);
        }
        if data.len() > ENTRY_BYTES_MAX {
            return Err(ProposeError::TooLarge { bytes: data.len(), limit: ENTRY_BYTES_MAX });
        }
        if self.delivery.is_full() {
            return Err(ProposeError::Busy);
        }
        // As leader raft-rs drops proposals only over the limit of uncommitted bytes, and while it
        // gives its leadership away.
        let proposed = self.raw.propose(Vec::new(), data);
        self.after_raft();
        proposed.map_err(|_| ProposeError::Busy)
    }

    /// Transfers leadership to a voter as soon as that voter has the whole log. Until then, and for
    /// at most one election timeout, proposals fail with [`ProposeError::Busy`].
    ///
    /// # Errors
    /// [`ProposeError::NotLeader`], or [`ProposeError::Members`] when `to` cannot lead.
    pub fn transfer_leader(&mut self, to: u64) -> Result<(), ProposeError> {
        self.check_leading()?;
        if to == self.config.id || !self.members.is_voter(to) {
            return Err(ProposeError::Members(format!(
                "node {to} cannot take over: it must be a voting member other than the current \
                 leader"
            )));
        }
        self.raw.transfer_leader(to);
        Ok(())
    }

    /// Gives up leadership immediately and names the most up-to-date voter as successor. This is
    /// meant for a leader that cannot write, and has no effect on other nodes.
    pub fn step_down(&mut self) {
        if self.stopped || self.raw.raft.state != StateRole::Leader {
            return;
        }
        if let Some(successor) = self.best_successor() {
            self.raw.raft.send_timeout_now(successor);
        }
        let term = self.raw.raft.term;
        self.raw.raft.become_follower(term, raft::INVALID_ID);
        self.reset_election_timeout();
    }

    /// Starts a linearizable read, on the leader or a follower. `context` must not be in use by
    /// another read of this node. One read can serve every caller that waits when it starts: it
    /// costs the leader a round of heartbeats.
    ///
    /// The answer comes in [`Output::reads`], or never if a message is lost: give up after a while,
    /// and ask anew with another context.
    ///
    /// # Errors
    /// [`ReadError`]; no answer will come.
    pub fn read_index(&mut self, context: u64) -> Result<(), ReadError> {
        if self.stopped {
            return Err(ReadError::Stopped);
        }
        if self.raw.raft.leader_id == 0 {
            return Err(ReadError::NoLeader);
        }
        if self.raw.raft.state == StateRole::Leader {
            if !self.raw.raft.commit_to_current_term() {
                return Err(ReadError::NotReady);
            }
            if self.raw.raft.pending_read_count() >= READS_PENDING_MAX {
                return Err(ReadError::Busy);
            }
        }
        self.raw.read_index(self.reader.encode(context));
        Ok(())
    }

    /// Whether [`Node::ready`] has work to do.
    pub fn has_ready(&self) -> bool {
        !self.stopped
            && (self.raw.has_ready()
                || self.pending != Batch::default()
                || self.effective_index() > self.raw.raft.raft_log.applied
                || self.delivery.can_deliver(self.delivery_limit())
                || self.gate.as_ref().is_some_and(|gate| gate.has_work())
                || self.has_unrecorded_change()
                || self.has_offer())
    }

    /// Runs one cycle: stages what is to be written, hands over what may be sent before it is
    /// written, and returns what is committed. `send` must not block; it may drop messages.
    ///
    /// # Errors
    /// [`Error::Store`] when the log refuses an entry that raft gave it; the node stops.
    pub fn ready(&mut self, send: &mut dyn FnMut(Vec<Message>)) -> Result<Output, Error> {
        self.check_running()?;
        let mut output = Output::default();
        self.cycle(send, &mut output).map_err(|error| self.stop(error))?;
        output.snapshot_offer = self.take_offer();
        output.snapshot_wanted = self.raw.store().take_snapshot_wanted();
        self.finish_gate_cycle(&mut output, send);
        output.role = self.raw.raft.state.into();
        output.leader = self.raw.raft.leader_id;
        output.term = self.raw.raft.term;
        output.commit = self.raw.raft.raft_log.committed;
        Ok(output)
    }

    fn cycle(
        &mut self,
        send: &mut dyn FnMut(Vec<Message>),
        output: &mut Output,
    ) -> Result<(), Error> {
        self.apply_member_changes()?;
        let mut ready = self.raw.ready();
        let number = ready.number();
        for read in ready.take_read_states() {
            output
                .reads
                .extend(self.reader.decode(&read.request_ctx).map(|context| (context, read.index)));
        }
        let mut batch = std::mem::take(&mut self.pending);
        if !ready.snapshot().is_empty() {
            output.restore = Some(self.restore(ready.snapshot(), &mut batch));
        }
        batch.entries = ready.take_entries();
        self.stage_gate(number, &mut batch);
        // A change of only the commit index is not worth a sync, because the leader will repeat it.
        // The index is still included in every write, since a log must not be compacted beyond its
        // stored commit index. A committed membership change forces a write, because after a
        // restart no peer may be left to report it.
        if ready.must_sync() || batch != Batch::default() || self.has_unrecorded_change() {
            let hard_state = self.raw.raft.hard_state();
            if hard_state != self.staged {
                batch.hard_state = Some(hard_state.clone());
                self.staged = hard_state;
            }
        }
        if batch != Batch::default() {
            let write = Write { number, batch };
            self.raw.mut_store().stage(&write)?;
            self.durability.staged(&write, &self.staged);
            output.write = Some(write);
        }
        let mut messages = ready.take_messages();
        messages.extend(ready.take_persisted_messages());
        let messages = self.justify(messages);
        self.durability.received_bytes = 0;
        self.durability.dispatch(messages, &self.raw.raft, send);
        let yielded = ready.take_committed_entries();
        self.raw.advance_append_async(ready);
        if self.durability.is_idle() {
            self.raw.on_persist_ready(number);
            self.after_raft();
        }
        self.deliver(yielded, &mut output.committed)?;
        self.reset_election_timeout();
        Ok(())
    }

    /// Reports that the write with this number and all earlier writes are durable. Votes and
    /// acknowledgements that waited for them are sent, and entries that became committed are
    /// returned by the next cycle.
    ///
    /// # Errors
    /// [`Error::Stopped`].
    pub fn written(
        &mut self,
        number: u64,
        send: &mut dyn FnMut(Vec<Message>),
    ) -> Result<(), Error> {
        self.check_running()?;
        self.durability.written(number, send);
        self.raw.mut_store().mark_durable(number);
        self.raw.on_persist_ready(number);
        self.gate_written(number);
        Ok(())
    }

    /// Tells the node that the caller applied every entry up to `index`. Without it the node stops
    /// delivering once 64 MiB wait to be applied.
    pub fn applied(&mut self, index: u64) {
        self.delivery.applied(index);
    }

    /// Returns the committed entries in `from..to`, limited to `max_bytes` but at least one entry.
    /// The result is empty if `from` is not committed or was compacted away.
    ///
    /// # Errors
    /// [`Error::Raft`] with the store's message when the log cannot be read. The node then stops.
    pub fn entries(&mut self, from: u64, to: u64, max_bytes: u64) -> Result<Vec<Committed>, Error> {
        self.check_running()?;
        let from = from.max(1);
        let to = to.min(self.deliverable().min(self.certified_limit()).saturating_add(1));
        if from >= to || from < self.raw.raft.raft_log.first_index() {
            return Ok(Vec::new());
        }
        let read = self.raw.store().entries(from, to, max_bytes, GetEntriesContext::empty(false));
        let read = read.map_err(|error| self.stop(error.into()))?;
        Ok(read.into_iter().map(|entry| delivery::to_committed(entry, None)).collect())
    }

    /// Returns the data of the oldest non-empty entry, committed or not. A caller with an empty
    /// state uses it to detect the log's format.
    ///
    /// # Errors
    /// [`Error::Raft`] with the store's message when the log cannot be read.
    pub fn oldest_data(&self) -> Result<Option<Vec<u8>>, Error> {
        let store = self.raw.store();
        let (mut from, end) = (store.first_index()?, store.last_index()? + 1);
        while from < end {
            let page =
                store.entries(from, end, OLDEST_PAGE_BYTES, GetEntriesContext::empty(false))?;
            from += (page.len() as u64).max(1);
            let with_data = |entry: &eraftpb::Entry| {
                entry.get_entry_type() == eraftpb::EntryType::EntryNormal && !entry.data.is_empty()
            };
            if let Some(entry) = page.into_iter().find(with_data) {
                return Ok(Some(entry.data.to_vec()));
            }
        }
        Ok(None)
    }

    /// Tells raft that messages to a peer are being lost, so that it probes instead of streaming.
    pub fn report_unreachable(&mut self, id: u64) {
        if !self.stopped {
            self.raw.report_unreachable(id);
        }
    }

    /// Stands for election now instead of after the timeout: for a cluster of one, and for tests.
    ///
    /// # Errors
    /// [`Error::Raft`] when raft refuses.
    pub fn campaign(&mut self) -> Result<(), Error> {
        self.check_running()?;
        if self.is_ineligible() || !self.raw.raft.promotable() {
            return Ok(());
        }
        self.raw.campaign()?;
        self.reset_election_timeout();
        Ok(())
    }

    /// Returns the node's current status.
    pub fn status(&self) -> Status {
        let raft = &self.raw.raft;
        Status {
            id: self.config.id,
            role: raft.state.into(),
            leader: raft.leader_id,
            term: raft.term,
            commit: raft.raft_log.committed,
            applied: self.delivery.applied,
            first: raft.raft_log.first_index(),
            last: raft.raft_log.last_index(),
            snapshot: self.latest_snapshot_index(),
            unwritten: self.durability.unwritten(),
            members: self.members.clone(),
        }
    }

    /// Returns the cluster's members, as far as this node knows.
    pub fn members(&self) -> &Members {
        &self.members
    }

    /// Returns the highest log index that this node knows to be committed.
    pub fn committed_index(&self) -> u64 {
        self.raw.raft.raft_log.committed
    }

    /// Returns the bytes of entries that a leader would accept now. Further proposals fail with
    /// [`ProposeError::Busy`].
    pub fn proposal_capacity(&self) -> usize {
        let limit = usize::try_from(self.config.max_uncommitted_bytes).unwrap_or(usize::MAX);
        match self.raw.raft.uncommitted_size() {
            _ if self.delivery.is_full() => 0,
            // raft-rs always accepts a proposal when no other entry is uncommitted.
            0 => limit.max(ENTRY_BYTES_MAX),
            uncommitted => limit.saturating_sub(uncommitted),
        }
    }

    /// Returns the index of the newest log entry, whether or not it has been written to disk.
    pub fn last_index(&self) -> u64 {
        self.raw.raft.raft_log.last_index()
    }

    /// Returns the index of the highest log entry that is both committed and on this node's disk.
    fn deliverable(&self) -> u64 {
        let log = &self.raw.raft.raft_log;
        log.committed.min(log.persisted)
    }

    /// Returns the highest index that may take effect. This is [`Node::deliverable`], except that a
    /// membership change takes effect only once its commit is recorded on the local disk.
    fn effective_index(&self) -> u64 {
        let deliverable = self.deliverable();
        self.first_change_after(self.durability.commit)
            .map_or(deliverable, |change| deliverable.min(change - 1))
    }

    /// Returns the highest index that the caller may get.
    pub fn delivery_limit(&self) -> u64 {
        self.effective_index().min(self.certified_limit())
    }

    /// Whether a membership change is committed but no write records that yet.
    fn has_unrecorded_change(&self) -> bool {
        self.first_change_after(self.staged.commit)
            .is_some_and(|change| change <= self.deliverable())
    }

    /// Returns the index of the first unapplied membership change after `index`.
    fn first_change_after(&self, index: u64) -> Option<u64> {
        self.raw.store().changes(self.members_at.max(index) + 1).first().copied()
    }

    /// Whether this node must not start an election, either because the caller forbade it or
    /// because raft-rs would violate one of its invariants.
    fn is_ineligible(&self) -> bool {
        let raft = &self.raw.raft;
        let log = &raft.raft_log;
        if raft.state == StateRole::Leader {
            return false;
        }
        // Before an election, raft-rs scans the entries after the applied index for membership
        // changes. That range is unavailable while a snapshot is being installed.
        let installing = log.applied + 1 < log.first_index();
        // A sole voter becomes leader immediately, without a message that could be held back for
        // the disk, so its whole log must already be durable.
        let settled = self.durability.is_idle() && log.persisted == log.last_index();
        let is_deposed = self.gate.as_ref().is_some_and(|gate| gate.distrusts(self.config.id));
        !self.electable
            || is_deposed
            || installing
            || (!settled && self.members.is_sole_voter(self.config.id))
    }

    fn check_leading(&self) -> Result<(), ProposeError> {
        if self.stopped {
            return Err(ProposeError::Stopped);
        }
        let leader = self.raw.raft.leader_id;
        // raft-rs would forward a follower's proposal, which could then commit twice or after its
        // caller gave up.
        if self.raw.raft.state != StateRole::Leader {
            return Err(ProposeError::NotLeader { leader: (leader != 0).then_some(leader) });
        }
        Ok(())
    }

    fn reset_election_timeout(&mut self) {
        let raft = &mut self.raw.raft;
        let timeout = election_timeout(&self.config, raft.term, raft.state as u64);
        raft.set_randomized_election_timeout(timeout);
    }

    fn check_running(&self) -> Result<(), Error> {
        if self.stopped { Err(Error::Stopped) } else { Ok(()) }
    }

    fn stop(&mut self, error: Error) -> Error {
        self.stopped |= error.is_fatal();
        error
    }
}

impl<S: LogStore> std::fmt::Debug for Node<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node")
            .field("status", &self.status())
            .field("stopped", &self.stopped)
            .finish_non_exhaustive()
    }
}
