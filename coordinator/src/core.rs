//! Every decision of a coordinator that is not the ledger's: what is proposed and when, who is answered, which machines
//! are there, who is sent what. Pure: events and a monotonic time go in, actions come out; `actors/` carries both.
//!
//! Nothing here outlives the process, and nothing here may matter to correctness: the state decides what is true, and a
//! coordinator that forgot all of this recovers it from the state (`Dispatch` from what machines are owed, `Beats`
//! from the beacon, `Liveness` by waiting one timeout).
//!
//! | part | decides |
//! |---|---|
//! | [`crate::pending`] | which envelopes form the next entry, and who is answered |
//! | `beats` | when the next beat is due and with whose shares |
//! | `pace` | whether the cluster is idle, so that beats can be rare |
//! | `blocks` | which draws and blocks this node signs |
//! | `liveness` | which machines are there and which are lost |
//! | `dispatch` | what each session is sent or told to stop |
//! | `membership` | which change of raft's membership is next, and whether this node has left |
//! | `roots` | which epoch's root this node attests, and whether it has diverged |
//! | `inquiries` | which disputed units this node looks into, and what it has not reported yet |
//! | `reports` | what this node tells the log about itself and what it found |
//! | `own` | this node's own signed commands |
//! | `upgrade` | whether a cluster may leave the rules of a former version |

mod beats;
mod blocks;
mod dispatch;
mod inquiries;
mod liveness;
mod membership;
mod own;
mod pace;
mod reports;
mod roots;
#[cfg(test)]
mod tests;
mod types;
mod upgrade;

pub use crate::quorum::Role;
pub use blocks::ShownTicket;
pub(crate) use pace::IDLE_BEAT_MS;
pub use types::{Action, Address, CoreConfig, Errand, Event, PeerRefusal, Reply, SessionId, ToWorker};

use crate::{
    clock::LedgerClock,
    pending::{Caller, NotAdded, Pending, Waiting},
};
use beats::Beats;
use blocks::Blocks;
use dispatch::Dispatch;
use inquiries::Inquiries;
use liveness::Liveness;
use matrixai_proto::v1::{self, LogEntry, PeerStatus, command::Kind};
use matrixai_state::{Applied, Effect, State, ids::MachineId, rules};
use membership::{Membership, Step};
use own::{Own, Subject};
use prost::Message as _;
use roots::Roots;
use std::sync::Arc;
use upgrade::Upgrade;

/// Envelopes in one log entry.
const ENTRY_ENVELOPES_MAX: usize = 8_192;
/// Bytes of envelopes in one log entry; an envelope is far smaller, so the entry stays below the consensus' limit.
const ENTRY_BYTES_MAX: usize = 1 << 20;
/// A caller is told to ask again after this long: the quorum is gone or far behind.
const CALLER_WAIT_MS: u64 = 10_000;
/// Time between two messages about this coordinator's clock and sessions to the others.
const STATUS_EVERY_MS: u64 = 250;
/// Time between two warnings of the same kind in the log.
const WARN_EVERY_MS: u64 = 60_000;
/// Time between two looks at who is there, and at what has waited too long.
const REVIEW_EVERY_MS: u64 = 200;
/// A pause of this length between two ticks means that this process stood still: it heard nobody meanwhile, so nobody's
/// silence counts.
const STALL_MS: u64 = 500;
/// An announcement of this build's rules that did not arrive is made again after this long.
const ANNOUNCE_EVERY_MS: u64 = 2_000;
/// Sessions in one status.
const STATUS_SESSIONS_MAX: usize = 100_000;

/// The decisions of one coordinator.
#[derive(Debug)]
pub struct Core {
    me: u64,
    rules: u32,
    clock: LedgerClock,
    wall_ms: u64,
    role: Role,
    leader: u64,
    /// Since when this coordinator leads.
    leads_since: Option<u64>,
    /// Since when it has listened without a pause.
    listens_since: u64,
    ticked_at: u64,
    state: Arc<State>,
    pending: Pending,
    proposals: u64,
    own: Own,
    beats: Beats,
    blocks: Blocks,
    liveness: Liveness,
    dispatch: Dispatch,
    roots: Roots,
    inquiries: Inquiries,
    membership: Membership,
    upgrade: Upgrade,
    /// The links that were asked for last.
    links: Vec<Address>,
    /// When the others were last told, and when waiting things were last looked at.
    told_at: Option<u64>,
    warned_at: Option<u64>,
    reviewed_at: Option<u64>,
    /// When this build's rules were last announced.
    announced_at: Option<u64>,
}

impl Core {
    /// A core that knows nothing but its state.
    pub fn new(config: CoreConfig, state: Arc<State>) -> Self {
        let CoreConfig { me, cluster_id, told, signer, boot, beat_ms, machine_timeout_ms, rules } = config;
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
            leads_since: None,
            listens_since: 0,
            ticked_at: 0,
            state,
            pending: Pending::default(),
            proposals: 0,
            roots: Roots::new(me),
            blocks: Blocks::new(me),
            inquiries: Inquiries::new(me),
            membership: Membership::new(me, told),
            upgrade: Upgrade::default(),
            links: Vec::new(),
            beats: Beats::new(me, *signer.seed(), cluster_id, beat_ms),
            own: Own::new(signer, cluster_id, boot),
            liveness: Liveness::new(machine_timeout_ms, found_ms),
            dispatch: Dispatch::default(),
            told_at: None,
            warned_at: None,
            reviewed_at: None,
            announced_at: None,
        }
    }

    /// Ledger time as an entry would be stamped now, ms since the Unix epoch; none before a majority's clocks were heard.
    pub fn ledger_ms(&self) -> Option<u64> {
        self.clock.stamp()
    }

    /// Takes an event at a monotonic time in ms; answers what is to be done, in order.
    pub fn on(&mut self, event: Event, now: u64) -> Vec<Action> {
        let mut actions = Vec::new();
        match event {
            Event::Tick { wall_ms } => self.tick(wall_ms, now, &mut actions),
            Event::Submitted { caller, envelope } => self.submitted(caller, envelope, now, &mut actions),
            Event::Flush { room } => self.flush(room, &mut actions),
            Event::Dropped { number, why } => {
                self.own.dropped(number);
                answer(self.pending.dropped(number), &why, &mut actions);
            }
            Event::Role { role, leader } => self.turned(role, leader, now, &mut actions),
            Event::Applied { state, entries } => self.applied(state, entries, now, &mut actions),
            Event::Restored { state } => self.restored(state, now, &mut actions),
            Event::Status { from, status } => self.status(from, status, now),
            Event::SessionOpened { session, machine, holding } => {
                if self.state.is_former() {
                    actions.push(Action::Errand(Errand::EndSession { session }));
                } else if let Some(session) = self.dispatch.open(session, machine, holding) {
                    actions.push(Action::Errand(Errand::EndSession { session }));
                }
                self.send(&mut actions);
            }
            Event::SessionMeasured { session, round_trip_us } => {
                if let Some(machine) = self.dispatch.measured(session, round_trip_us) {
                    self.liveness.heard(machine, round_trip_us, 0, now);
                }
            }
            Event::SessionClosed { session } => self.dispatch.close(session),
            Event::Members { members, progress, commit } => self.membership.heard(members, progress, commit),
            Event::Refused { by, why } => self.membership.refused(by, why, now),
            Event::RootComputed { epoch, index, root } => {
                self.roots.computed(epoch, index, root, now);
                self.attest(now, &mut actions);
            }
            Event::SegmentSealed { epoch, index, hash } => {
                self.roots.sealed(epoch, index, hash);
                self.attest(now, &mut actions);
            }
            Event::TicketShown(ticket) => self.blocks.shown(&self.state, *ticket),
            Event::BlockFound { block, findings } => self.blocks.found(block, findings),
            Event::Found { unit, shown, found } => {
                self.inquiries.found(unit, shown, found, now);
                self.inquire(now, &mut actions);
            }
        }
        actions
    }

    /// Sessions that end here.
    pub fn sessions(&self) -> usize {
        self.dispatch.len()
    }

    /// Keeps only sessions whose carrier still lives: a lost close must not keep a machine alive.
    pub fn retain_sessions(&mut self, alive: impl Fn(SessionId) -> bool) {
        self.dispatch.retain(alive);
    }

    fn leads(&self) -> bool {
        self.leads_since.is_some()
    }

    fn submitted(&mut self, caller: Caller, envelope: Waiting, now: u64, actions: &mut Vec<Action>) {
        let reply = if self.state.is_former() {
            Reply::Upgrading
        } else if self.leads() {
            match self.pending.add(envelope, caller, now) {
                Ok(()) => return,
                Err(NotAdded::Full) => Reply::Full,
                Err(NotAdded::Reused) => Reply::Reused,
            }
        } else {
            Reply::NotLeader
        };
        actions.push(Action::Errand(Errand::Reply { caller, reply }));
    }

    /// Bytes of callers' envelopes that wait to be proposed.
    pub(crate) fn queued_bytes(&self) -> usize {
        self.pending.queued_bytes()
    }

    /// Group commit: everything that waits becomes one entry, or a few, as long as there is room for the largest.
    fn flush(&mut self, mut room: usize, actions: &mut Vec<Action>) {
        let Some(now_ms) = self.clock.stamp().filter(|_| self.leads() && !self.state.is_former()) else { return };
        while (self.own.has_queued() || self.pending.has_queued()) && room >= matrixai_consensus::ENTRY_BYTES_MAX {
            self.proposals += 1;
            let mut envelopes = self.own.take(self.proposals, now_ms);
            let used: usize = envelopes.iter().map(Vec::len).sum();
            let (count, bytes) = (ENTRY_ENVELOPES_MAX - envelopes.len(), ENTRY_BYTES_MAX.saturating_sub(used));
            envelopes.append(&mut self.pending.take(self.proposals, count, bytes));
            if envelopes.is_empty() {
                return;
            }
            let count = envelopes.len();
            self.liveness.made(now_ms);
            let entry = LogEntry { now_ms, rules_version: self.state.rules_version(), envelopes }.encode_to_vec();
            room = room.saturating_sub(entry.len());
            actions.push(Action::Propose { number: self.proposals, entry, envelopes: count });
        }
    }

    fn turned(&mut self, role: Role, leader: u64, now: u64, actions: &mut Vec<Action>) {
        let led = self.leads();
        self.role = role;
        self.leader = leader;
        match (led, role == Role::Leader) {
            (false, true) => self.leads_since = Some(now),
            (true, false) => {
                self.leads_since = None;
                self.liveness.follows(self.state.now_ms());
                self.own.clear();
                // What was proposed may still be committed by the next leader; only the log knows.
                answer(self.pending.all(), &Reply::LeadershipLost, actions);
            }
            (true, true) | (false, false) => {}
        }
        self.roots.leader_changed();
        self.beats.pace.wake();
    }

    fn applied(&mut self, state: Option<Arc<State>>, entries: Vec<Applied>, now: u64, actions: &mut Vec<Action>) {
        let (changed, mut inquiry, mut block) = (state.is_some(), false, false);
        if let Some(state) = state {
            self.state = state;
        }
        for entry in entries {
            self.clock.applied(entry.now_ms);
            self.liveness.applied(entry.now_ms);
            self.beats.pace.applied(&self.state, &entry);
            for result in entry.results {
                if result.key == self.own.key() {
                    self.own.decided(&result.command_id);
                }
                let Some((callers, since)) = self.pending.decided(&(result.key, result.command_id)) else { continue };
                actions.push(Action::Errand(Errand::Decided { waited_ms: now.saturating_sub(since) }));
                answer(callers, &Reply::Decided { index: result.index, outcomes: result.outcomes }, actions);
            }
            for effect in entry.effects {
                match effect {
                    Effect::Owed(machine) => self.dispatch.mark(machine),
                    Effect::Beat { shared, .. } => self.beats.applied(&self.state, shared, now),
                    // The replica takes the view at that very entry and hands in the root.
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
        self.send(actions);
        if inquiry {
            self.inquire(now, actions);
        }
        if block {
            self.mind_blocks(now, actions);
        }
        if let Some(why) = self.state.unsupported_rules(self.rules).or_else(|| self.roots.diverged(&self.state)) {
            actions.push(Action::Stop(why));
        }
    }

    /// Effects are hints: whatever was missed with the entries in between follows from the state.
    fn restored(&mut self, state: Arc<State>, now: u64, actions: &mut Vec<Action>) {
        self.clock.applied(state.now_ms());
        self.liveness.applied(state.now_ms());
        self.dispatch.mark_all();
        self.applied(Some(state), Vec::new(), now, actions);
    }

    fn status(&mut self, from: u64, status: PeerStatus, now: u64) {
        self.clock.heard(from, status.clock_ms, now);
        self.upgrade.heard(from, status.rules, now);
        self.beats.heard(&self.state, from, status.beat, status.share);
        for held in status.sessions {
            if let Ok(id) = <[u8; 20]>::try_from(held.machine.as_slice()) {
                self.liveness.heard(MachineId(id), held.round_trip_us, status.sessions_for_ms, now);
            }
        }
    }

    fn tick(&mut self, wall_ms: u64, now: u64, actions: &mut Vec<Action>) {
        if now.saturating_sub(std::mem::replace(&mut self.ticked_at, now)) >= STALL_MS {
            self.listens_since = now;
        }
        self.wall_ms = wall_ms;
        self.clock.tick(wall_ms, now);
        if let Some(ahead_ms) = self.clock.apart(wall_ms).filter(|_| due(self.warned_at, WARN_EVERY_MS, now)) {
            self.warned_at = Some(now);
            tracing::warn!(ahead_ms, "the ledger's time and this machine's clock are far apart: is the clock right?");
        }
        let new_share = self.beats.share(&self.state);
        if new_share || due(self.told_at, STATUS_EVERY_MS, now) {
            self.told_at = Some(now);
            actions.push(Action::Errand(Errand::Broadcast(self.own_status(now))));
        }
        if due(self.reviewed_at, REVIEW_EVERY_MS, now) {
            self.reviewed_at = Some(now);
            self.review(now, actions);
        }
        if self.state.is_former() {
            return self.end_former_rules(now, actions);
        }
        if self.leads()
            && !self.own.is_on_its_way(Subject::Beat(self.state.beacon().0 + 1))
            && let Some(beat) = self.beats.due(&self.state, self.clock.stamp().unwrap_or(0), now)
        {
            self.command(Subject::Beat(beat.number), Kind::Beat(beat), now);
        }
    }

    /// What needs no prompt answer: who is there, who waited too long, whose attestation is still owed.
    fn review(&mut self, now: u64, actions: &mut Vec<Action>) {
        answer(self.pending.older_than(now.saturating_sub(CALLER_WAIT_MS)), &Reply::Late, actions);
        self.own.forget_older(now.saturating_sub(CALLER_WAIT_MS));
        if self.state.is_former() {
            // What a state says that is only partly followed is nothing to act on.
            return self.follow_nodes(now, actions);
        }
        if self.liveness.is_due(now) {
            self.look_at_machines(now);
        }
        self.follow_nodes(now, actions);
        self.announce(now, actions);
        self.attest(now, actions);
        self.inquire(now, actions);
        self.mind_blocks(now, actions);
    }

    /// Follows the sessions here, and proposes who came and who is lost.
    fn look_at_machines(&mut self, now: u64) {
        let for_ms = liveness::lasts_ms(self.liveness.len().max(self.dispatch.len()));
        for (machine, round_trip_us) in self.dispatch.measured_sessions() {
            self.liveness.heard(machine, round_trip_us, for_ms, now);
        }
        if let (Some(since), Some(ledger_ms)) = (self.leads_since, self.clock.stamp()) {
            for change in self.liveness.changes(&self.state, ledger_ms, since.max(self.listens_since), now) {
                self.command(Subject::Machine(change.machine()), change.into_command(), now);
            }
        }
        self.liveness.forget(&self.state, now);
    }

    /// Brings clock, links and raft's membership to the nodes of the state; stops if this one is no longer among them.
    fn follow_nodes(&mut self, now: u64, actions: &mut Vec<Action>) {
        self.clock.follow(self.membership.voters(&self.state).into_iter());
        let links = self.membership.links(&self.state);
        if links != self.links {
            self.links.clone_from(&links);
            actions.push(Action::Errand(Errand::Links(links)));
        }
        if let Some(why) = self.membership.left(&self.state, now) {
            actions.push(Action::Stop(why));
        } else if let Some(since) = self.leads_since {
            let led_ms = now.saturating_sub(since);
            actions.extend(self.membership.next(&self.state, led_ms, now).map(|step| match step {
                Step::Change(change) => Action::ChangeMembers(change),
                Step::Transfer(to) => Action::TransferLeader { to },
            }));
        }
    }

    /// Whether this coordinator may lead: not while it stands by beside one that goes by the old rules.
    pub(crate) fn may_lead(&mut self, now: u64) -> bool {
        !self.state.is_former() || {
            let others = self.membership.voters(&self.state).into_iter().filter(|id| *id != self.me);
            self.upgrade.is_ready(others, now)
        }
    }

    /// As leader of coordinators that all stand by, proposes the entry with which the old rules end: an empty one by this
    /// program's.
    fn end_former_rules(&mut self, now: u64, actions: &mut Vec<Action>) {
        let Some(now_ms) = self.clock.stamp().filter(|_| self.leads()) else { return };
        if self.upgrade.proposes(now) {
            self.proposals += 1;
            let entry = LogEntry { now_ms, rules_version: rules::NEWEST, envelopes: Vec::new() }.encode_to_vec();
            actions.push(Action::Propose { number: self.proposals, entry, envelopes: 0 });
        }
    }

    /// Queues one of the leader's own commands, unless one about the same thing is on its way.
    fn command(&mut self, subject: Subject, kind: Kind, now: u64) {
        self.own.queue(subject, v1::Command { kind: Some(kind) }, now);
    }

    fn send(&mut self, actions: &mut Vec<Action>) {
        let messages = self.dispatch.messages(&self.state);
        let errands = messages.into_iter().map(|(session, message)| Errand::ToWorker { session, message });
        actions.extend(errands.map(Action::Errand));
    }
}

fn answer(callers: Vec<Caller>, reply: &Reply, actions: &mut Vec<Action>) {
    let replies = callers.into_iter().map(|caller| Errand::Reply { caller, reply: reply.clone() });
    actions.extend(replies.map(Action::Errand));
}

fn due(last: Option<u64>, every_ms: u64, now: u64) -> bool {
    last.is_none_or(|last| now.saturating_sub(last) >= every_ms)
}
