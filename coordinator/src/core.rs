//! All of a coordinator's decisions outside the ledger: what to propose and when, which callers to
//! answer, which machines are online, and what to send to each worker. The core is pure. It takes
//! events and a monotonic time and returns actions, and `actors/` performs the I/O.
//!
//! The core's state is soft: it is lost on restart and never affects correctness, because the
//! replicated state is authoritative. After a restart, `Dispatch` is rebuilt from the machines'
//! pending assignments, `BeaconRounds` from the beacon, and `Liveness` by waiting for one timeout.
//!
//! | module | decides |
//! |---|---|
//! | [`crate::pending`] | which envelopes form the next entry, and which callers are answered |
//! | `beacon_rounds` | when the next beacon round is due, which shares it includes, and what this node contributes to the beacon's key |
//! | `idle` | whether the cluster is idle, so that beacon rounds can be less frequent |
//! | `blocks` | which block writer elections and blocks this node signs |
//! | `inclusion` | which envelopes the leader has omitted, and whether to complain about it |
//! | `liveness` | which machines are online and which are lost |
//! | `dispatch` | which assignments are sent to or withdrawn from each session |
//! | `membership` | the next Raft membership change, and whether this node has been removed |
//! | `roots` | which epoch's root this node attests, and whether it has diverged |
//! | `inquiries` | which disputed work units this node recomputes, and which findings it still has to report |
//! | `reports` | what this node reports to the log about itself and its findings |
//! | `own` | how this node's own commands are batched and signed |
//! | `upgrade` | whether the cluster may move on from an earlier version's rules |

mod beacon_rounds;
mod blocks;
mod dispatch;
mod idle;
mod inclusion;
mod inquiries;
mod liveness;
mod membership;
mod own;
mod reports;
mod roots;
#[cfg(test)]
mod tests;
mod types;
mod upgrade;

pub use crate::quorum::Role;
pub use blocks::PresentedTicket;
pub(crate) use idle::IDLE_BEACON_INTERVAL_MS;
pub use types::{
    Action, CoreConfig, DriverAction, Event, PeerAddress, PeerRefusal, Reply, SessionId, ToWorker,
};

use crate::{
    certification::{self, EntryRules},
    clock::LedgerClock,
    pending::{Caller, EnqueueError, PendingEnvelope, PendingQueue},
};
use beacon_rounds::BeaconRounds;
use blocks::BlockDuties;
use dispatch::Dispatch;
use inclusion::Inclusion;
use inquiries::Inquiries;
use liveness::Liveness;
use matrixai_proto::{
    envelope::KnownKeys,
    v1::{self, LogEntry, PeerStatus, command::Kind},
};
use matrixai_state::{Applied, Effect, State, beacon::EraReport, ids::MachineId, rules};
use membership::{Membership, MembershipStep};
use own::{OwnCommands, Subject};
use prost::Message as _;
use roots::EpochAttestations;
use std::sync::Arc;
use upgrade::Upgrade;

/// The maximum number of envelopes in one log entry.
const ENTRY_ENVELOPES_MAX: usize = 8_192;
/// The same limit if followers verify the signatures. They answer no heartbeat meanwhile.
const VERIFIED_ENVELOPES_MAX: usize = 512;
/// The maximum size of the envelopes in one log entry. One envelope is far smaller, so the entry
/// stays below the consensus limit.
const ENTRY_BYTES_MAX: usize = 1 << 20;
/// The time after which a waiting caller is told to retry, because the quorum is unavailable or far
/// behind.
const CALLER_TIMEOUT_MS: u64 = 10_000;
/// The interval between status messages to the other coordinators, which carry this node's clock
/// and sessions.
const STATUS_INTERVAL_MS: u64 = 250;
/// The minimum interval between two log warnings of the same kind.
const WARN_INTERVAL_MS: u64 = 60_000;
/// The interval between reviews of machine liveness and timeouts.
const REVIEW_INTERVAL_MS: u64 = 200;
/// A gap this long between two ticks means that this process stalled. It could not receive messages
/// in that time, so the gap does not count as anyone's silence.
const STALL_MS: u64 = 500;
/// The interval at which this release's rules version is announced until the state records it.
const ANNOUNCE_INTERVAL_MS: u64 = 2_000;

/// The pure decision logic of one coordinator.
#[derive(Debug)]
pub struct Core {
    me: u64,
    rules: u32,
    clock: LedgerClock,
    wall_ms: u64,
    role: Role,
    leader: u64,
    /// The monotonic time at which this coordinator became leader.
    leader_since: Option<u64>,
    /// The monotonic time since which this process has run without stalling.
    responsive_since: u64,
    ticked_at: u64,
    state: Arc<State>,
    pending: PendingQueue,
    inclusion: Inclusion,
    known_keys: KnownKeys,
    proposals: u64,
    own: OwnCommands,
    beacon_rounds: BeaconRounds,
    blocks: BlockDuties,
    liveness: Liveness,
    dispatch: Dispatch,
    roots: EpochAttestations,
    inquiries: Inquiries,
    membership: Membership,
    upgrade: Upgrade,
    /// The most recently requested list of other coordinators to keep connections to.
    links: Vec<PeerAddress>,
    /// The times of the last status broadcast, the last clock warning and the last review.
    status_sent_at: Option<u64>,
    warned_at: Option<u64>,
    reviewed_at: Option<u64>,
    /// The time at which this coordinator last announced the version of the state machine's rules
    /// that it supports.
    announced_at: Option<u64>,
}

impl Core {
    /// Creates the coordinator's decision logic, which initially knows only the replicated state.
    pub fn new(config: CoreConfig, state: Arc<State>) -> Self {
        let CoreConfig {
            me,
            cluster_id,
            introduced,
            signer,
            boot,
            beat_ms,
            machine_timeout_ms,
            rules,
        } = config;
        let mut clock = LedgerClock::new(me, state.voters().map(|node| node.id.0).collect());
        let found_ms = state.now_ms();
        clock.applied(found_ms);
        Self {
            me,
            rules,
            clock,
            wall_ms: 0,
            role: Role::Follower,
            leader: 0,
            leader_since: None,
            responsive_since: 0,
            ticked_at: 0,
            state,
            pending: PendingQueue::default(),
            inclusion: Inclusion::default(),
            known_keys: KnownKeys::default(),
            proposals: 0,
            roots: EpochAttestations::new(me),
            blocks: BlockDuties::new(me),
            inquiries: Inquiries::new(me),
            membership: Membership::new(me, introduced),
            upgrade: Upgrade::default(),
            links: Vec::new(),
            beacon_rounds: BeaconRounds::new(me, *signer.seed(), beat_ms),
            own: OwnCommands::new(signer, cluster_id, boot),
            liveness: Liveness::new(machine_timeout_ms, found_ms),
            dispatch: Dispatch::default(),
            status_sent_at: None,
            warned_at: None,
            reviewed_at: None,
            announced_at: None,
        }
    }

    /// Makes this coordinator take part in generating the beacon's keys, as every real one does. `era`
    /// is that of its data directory, which is empty until a restore. A harness that supplies the beacon's
    /// rounds itself does not call this.
    #[must_use]
    pub fn maintaining_beacon(mut self, era: &[u8]) -> Self {
        let era = era.try_into().unwrap_or_default();
        self.beacon_rounds.era = Some(EraReport { era, nonce: self.own.boot() });
        self
    }

    /// Returns the ledger time that a new entry would get, in milliseconds since the Unix epoch, or
    /// `None` until a majority's clocks have been heard.
    pub fn ledger_ms(&self) -> Option<u64> {
        self.clock.stamp()
    }

    /// Returns the rules by which this coordinator judges a leader's entries now.
    pub(crate) fn entry_rules(&self) -> EntryRules<'_> {
        let (cluster_id, latest_ms) = (self.state.cluster_id(), self.clock.latest_acceptable_ms());
        EntryRules {
            cluster_id,
            latest_ms,
            oldest_rules: certification::oldest_rules(&self.state),
            rules: self.rules,
            known_keys: &self.known_keys,
        }
    }

    /// Handles an event at the monotonic time `now` (in milliseconds), and returns the actions to
    /// perform in order.
    pub fn on(&mut self, event: Event, now: u64) -> Vec<Action> {
        let mut actions = Vec::new();
        match event {
            Event::Tick { wall_ms } => self.tick(wall_ms, now, &mut actions),
            Event::Submitted { caller, envelope } => {
                self.on_submitted(caller, envelope, now, &mut actions)
            }
            Event::Flush { capacity } => self.flush(capacity, &mut actions),
            Event::Dropped { number, reason } => {
                self.own.dropped(number);
                answer(self.pending.dropped(number), &reason, &mut actions);
            }
            Event::Role { role, leader } => self.on_role_change(role, leader, now, &mut actions),
            Event::Applied { state, entries } => self.on_applied(state, entries, now, &mut actions),
            Event::Restored { state } => self.on_restored(state, now, &mut actions),
            Event::Status { from, status } => self.on_peer_status(from, status, now),
            Event::SessionOpened { session, machine, holding } => {
                if self.state.is_former() {
                    actions.push(Action::Driver(DriverAction::EndSession { session }));
                } else if let Some(session) = self.dispatch.open(session, machine, holding) {
                    actions.push(Action::Driver(DriverAction::EndSession { session }));
                }
                self.dispatch_assignments(&mut actions);
            }
            Event::SessionMeasured { session, round_trip_us } => {
                if let Some(machine) = self.dispatch.record_round_trip(session, round_trip_us) {
                    self.liveness.record_session(machine, round_trip_us, 0, now);
                }
            }
            Event::Heartbeats(heartbeats) => {
                for (machine, heartbeat) in heartbeats {
                    self.liveness.record_heartbeat(machine, heartbeat, now);
                }
            }
            Event::SessionClosed { session } => self.dispatch.close(session),
            Event::Members { members, progress, commit } => {
                self.membership.update(members, progress, commit)
            }
            Event::Refused { by, reason } => self.membership.on_refused(by, reason, now),
            Event::RootComputed { epoch, index, root } => {
                self.roots.computed(epoch, index, root, now);
                self.attest(now, &mut actions);
            }
            Event::ArchiveSealed { epoch, index, hash } => {
                self.roots.sealed(epoch, index, hash);
                self.attest(now, &mut actions);
            }
            Event::TicketPresented(ticket) => self.blocks.shown(&self.state, *ticket),
            Event::BlockHashed { block, findings } => self.blocks.record_findings(block, findings),
            Event::InquiryFinished { unit, shown, found } => {
                self.inquiries.record_result(unit, shown, found, now);
                self.inquire(now, &mut actions);
            }
        }
        actions
    }

    /// Returns the number of worker sessions connected to this coordinator.
    pub fn sessions(&self) -> usize {
        self.dispatch.len()
    }

    /// Drops the sessions whose actor has stopped, so that a lost close message cannot keep a
    /// machine online.
    pub fn retain_sessions(&mut self, alive: impl Fn(SessionId) -> bool) {
        self.dispatch.retain(alive);
    }

    fn is_leader(&self) -> bool {
        self.leader_since.is_some()
    }

    fn on_submitted(
        &mut self,
        caller: Caller,
        envelope: PendingEnvelope,
        now: u64,
        actions: &mut Vec<Action>,
    ) {
        let reply = if self.state.is_former() {
            Reply::Upgrading
        } else if self.is_leader() {
            match self.pending.add(envelope, caller, now) {
                Ok(()) => return,
                Err(EnqueueError::Full) => Reply::Full,
                Err(EnqueueError::Reused) => Reply::Reused,
            }
        } else if self.relays_and_waits() {
            let Some(reply) = self.relay_and_wait(caller, envelope, now, actions) else { return };
            reply
        } else {
            Reply::NotLeader
        };
        actions.push(Action::Driver(DriverAction::Reply { caller, reply }));
    }

    /// Returns the total size of the callers' envelopes that are waiting to be proposed.
    pub(crate) fn queued_bytes(&self) -> usize {
        self.pending.queued_bytes()
    }

    /// Group commit: proposes all queued envelopes as one or a few entries, while the remaining
    /// capacity fits an entry of maximum size.
    fn flush(&mut self, mut capacity: usize, actions: &mut Vec<Action>) {
        let Some(now_ms) =
            self.clock.stamp().filter(|_| self.is_leader() && !self.state.is_former())
        else {
            return;
        };
        let is_verified = self.state.tolerates() > 0;
        let envelopes_max = if is_verified { VERIFIED_ENVELOPES_MAX } else { ENTRY_ENVELOPES_MAX };
        while (self.own.has_queued() || self.pending.has_queued())
            && capacity >= matrixai_consensus::ENTRY_BYTES_MAX
        {
            self.proposals += 1;
            let mut envelopes = self.own.take(self.proposals, now_ms);
            let used: usize = envelopes.iter().map(Vec::len).sum();
            let (count, bytes) =
                (envelopes_max - envelopes.len(), ENTRY_BYTES_MAX.saturating_sub(used));
            envelopes.append(&mut self.pending.take(self.proposals, count, bytes));
            if envelopes.is_empty() {
                return;
            }
            let count = envelopes.len();
            self.liveness.on_proposed(now_ms);
            let entry = LogEntry { now_ms, rules_version: self.state.rules_version(), envelopes }
                .encode_to_vec();
            capacity = if is_verified { 0 } else { capacity.saturating_sub(entry.len()) };
            actions.push(Action::Propose { number: self.proposals, entry, envelopes: count });
        }
    }

    fn on_role_change(&mut self, role: Role, leader: u64, now: u64, actions: &mut Vec<Action>) {
        let led = self.is_leader();
        self.role = role;
        let has_changed = std::mem::replace(&mut self.leader, leader) != leader;
        match (led, role == Role::Leader) {
            (false, true) => self.leader_since = Some(now),
            (true, false) => {
                self.leader_since = None;
                self.liveness.on_leadership_lost(self.state.now_ms());
                self.own.clear();
                // The next leader may still commit proposed envelopes, so their outcome is unknown
                // here.
                answer(self.pending.drain_all(), &Reply::LeadershipLost, actions);
            }
            // The envelopes that this follower has relayed may be lost with their leader.
            (false, false) if has_changed => {
                answer(self.pending.drain_all(), &Reply::LeadershipLost, actions)
            }
            (true, true) | (false, false) => {}
        }
        self.roots.leader_changed();
        self.beacon_rounds.idle.wake();
    }

    fn on_applied(
        &mut self,
        state: Option<Arc<State>>,
        entries: Vec<Applied>,
        now: u64,
        actions: &mut Vec<Action>,
    ) {
        let (changed, mut inquiry, mut block) = (state.is_some(), false, false);
        if let Some(state) = state {
            self.state = state;
        }
        for mut entry in entries {
            self.clock.applied(entry.now_ms);
            self.liveness.on_applied(entry.now_ms);
            self.beacon_rounds.idle.applied(&self.state, &entry);
            for result in std::mem::take(&mut entry.results) {
                if result.key == self.own.key() {
                    self.own.decided(&result.command_id);
                }
                self.inclusion.decided(&(result.key, result.command_id), now);
                let Some((callers, since)) = self.pending.decided(&(result.key, result.command_id))
                else {
                    continue;
                };
                self.check_stamp(&entry, since, now);
                actions.push(Action::Driver(DriverAction::Decided {
                    waited_ms: now.saturating_sub(since),
                }));
                answer(
                    callers,
                    &Reply::Decided { index: result.index, outcomes: result.outcomes },
                    actions,
                );
            }
            for effect in entry.effects {
                match effect {
                    Effect::Owed(machine) => self.dispatch.mark(machine),
                    Effect::Beat { shared, .. } => {
                        self.beacon_rounds.on_applied(&self.state, shared, now)
                    }
                    // The replica captures a view at exactly that entry and supplies the root
                    // later.
                    Effect::RootDue { .. } => {}
                    Effect::Inquiry(_) => inquiry = true,
                    Effect::Block { everybody } => {
                        block = true;
                        if everybody {
                            self.dispatch.mark_all();
                        }
                    }
                }
            }
        }
        if !changed {
            return;
        }
        self.dispatch_assignments(actions);
        if inquiry {
            self.inquire(now, actions);
        }
        if block {
            self.submit_block_commands(now, actions);
        }
        if let Some(reason) =
            self.state.unsupported_rules(self.rules).or_else(|| self.roots.diverged(&self.state))
        {
            actions.push(Action::Stop(reason));
        }
    }

    /// Handles a state restored from a snapshot. The effects of the skipped entries are not needed,
    /// because effects are only hints that can be derived from the state.
    fn on_restored(&mut self, state: Arc<State>, now: u64, actions: &mut Vec<Action>) {
        self.clock.applied(state.now_ms());
        self.liveness.on_applied(state.now_ms());
        self.dispatch.mark_all();
        self.inclusion.clear();
        self.on_applied(Some(state), Vec::new(), now, actions);
    }

    fn on_peer_status(&mut self, from: u64, status: PeerStatus, now: u64) {
        self.clock.record_reading(from, status.clock_ms, now);
        self.upgrade.record_version(from, status.rules, now);
        self.beacon_rounds.record_share(&self.state, from, status.beat, &status.share);
        self.on_overdue(from, status.overdue, now);
        for held in status.sessions {
            if let Ok(id) = <[u8; 20]>::try_from(held.machine.as_slice()) {
                self.liveness.record_report(
                    MachineId(id),
                    held.round_trip_us,
                    status.sessions_for_ms,
                    now,
                );
            }
        }
    }

    fn tick(&mut self, wall_ms: u64, now: u64, actions: &mut Vec<Action>) {
        if now.saturating_sub(std::mem::replace(&mut self.ticked_at, now)) >= STALL_MS {
            self.responsive_since = now;
        }
        self.wall_ms = wall_ms;
        self.clock.tick(wall_ms, now);
        if let Some(ahead_ms) = self
            .clock
            .excessive_skew(wall_ms)
            .filter(|_| due(self.warned_at, WARN_INTERVAL_MS, now))
        {
            self.warned_at = Some(now);
            tracing::warn!(
                ahead_ms,
                "ledger time and this machine's clock are far apart: check the system clock"
            );
        }
        let new_share = self.beacon_rounds.prepare_share(&self.state);
        if new_share || due(self.status_sent_at, STATUS_INTERVAL_MS, now) {
            self.status_sent_at = Some(now);
            actions.push(Action::Driver(DriverAction::Broadcast(self.own_status(now))));
        }
        if due(self.reviewed_at, REVIEW_INTERVAL_MS, now) {
            self.reviewed_at = Some(now);
            self.review(now, actions);
        }
        if self.state.is_former() {
            return self.end_former_rules(now, actions);
        }
        if self.is_leader()
            && !self.own.is_in_flight(Subject::BeaconRound(self.state.beacon().0 + 1))
            && let Some(beat) =
                self.beacon_rounds.due(&self.state, self.clock.stamp().unwrap_or(0), now)
        {
            self.queue_command(Subject::BeaconRound(beat.number), Kind::Beat(beat), now);
        }
    }

    /// Performs the periodic, non-urgent work: timeouts, machine liveness, membership and pending
    /// attestations.
    fn review(&mut self, now: u64, actions: &mut Vec<Action>) {
        answer(
            self.pending.older_than(now.saturating_sub(CALLER_TIMEOUT_MS)),
            &Reply::TimedOut,
            actions,
        );
        self.own.forget_older(now.saturating_sub(CALLER_TIMEOUT_MS));
        if self.state.is_former() {
            // A state under earlier rules is only partly mirrored, so nothing else is derived from
            // it.
            return self.sync_nodes(now, actions);
        }
        self.check_machines(now, actions);
        self.review_inclusion(now, actions);
        self.sync_nodes(now, actions);
        self.announce(now, actions);
        self.update_beacon(now, actions);
        self.attest(now, actions);
        self.inquire(now, actions);
        self.submit_block_commands(now, actions);
    }

    /// Aligns the clock, the peer links and the Raft membership with the nodes in the state, and
    /// stops this node if it has been removed.
    fn sync_nodes(&mut self, now: u64, actions: &mut Vec<Action>) {
        self.clock.set_voters(self.membership.voters(&self.state).into_iter());
        let links = self.membership.links(&self.state);
        if links != self.links {
            self.links.clone_from(&links);
            actions.push(Action::Driver(DriverAction::Links(links)));
        }
        if let Some(reason) = self.membership.stop_reason(&self.state, now) {
            actions.push(Action::Stop(reason));
        } else if let Some(since) = self.leader_since {
            let led_ms = now.saturating_sub(since);
            actions.extend(self.membership.next(&self.state, led_ms, now).map(|step| match step {
                MembershipStep::Change(change) => Action::ChangeMembers(change),
                MembershipStep::Transfer(to) => Action::TransferLeader { to },
            }));
        }
    }

    /// Whether this coordinator may become leader. It may not while it is on standby and a peer
    /// still runs the old rules.
    pub(crate) fn may_lead(&mut self, now: u64) -> bool {
        !self.state.is_former() || {
            let others =
                self.membership.voters(&self.state).into_iter().filter(|id| *id != self.me);
            self.upgrade.is_ready(others, now)
        }
    }

    /// Proposes the empty entry that switches the cluster to this release's rules. Only the leader
    /// does this, once all coordinators are on standby.
    fn end_former_rules(&mut self, now: u64, actions: &mut Vec<Action>) {
        let Some(now_ms) = self.clock.stamp().filter(|_| self.is_leader()) else { return };
        if self.upgrade.should_propose(now) {
            self.proposals += 1;
            let entry = LogEntry { now_ms, rules_version: rules::NEWEST, envelopes: Vec::new() }
                .encode_to_vec();
            actions.push(Action::Propose { number: self.proposals, entry, envelopes: 0 });
        }
    }

    /// Queues one of the leader's own commands, unless a command on the same subject is already in
    /// flight.
    fn queue_command(&mut self, subject: Subject, kind: Kind, now: u64) {
        self.own.queue(subject, v1::Command { kind: Some(kind) }, now);
    }

    fn dispatch_assignments(&mut self, actions: &mut Vec<Action>) {
        let messages = self.dispatch.messages(&self.state);
        let io_actions = messages
            .into_iter()
            .map(|(session, message)| DriverAction::ToWorker { session, message });
        actions.extend(io_actions.map(Action::Driver));
    }
}

fn answer(callers: Vec<Caller>, reply: &Reply, actions: &mut Vec<Action>) {
    let replies = callers
        .into_iter()
        .filter(|caller| *caller != inclusion::NOBODY)
        .map(|caller| DriverAction::Reply { caller, reply: reply.clone() });
    actions.extend(replies.map(Action::Driver));
}

fn due(last: Option<u64>, interval_ms: u64, now: u64) -> bool {
    last.is_none_or(|last| now.saturating_sub(last) >= interval_ms)
}
