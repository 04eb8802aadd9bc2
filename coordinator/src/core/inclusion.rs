//! Notices a leader that omits commands, in a cluster that tolerates a dishonest coordinator.
//!
//! A follower waits for the envelopes that it relays. One that is overdue goes to all coordinators, which then
//! send it to the leader too, so that no coordinator can accuse a leader of omitting what it never got. A
//! leader puts overdue envelopes first, even if its queue is full, so load alone does not depose it.

use super::{Action, Core, Reply};
use crate::pending::{Caller, EnqueueError, EnvelopeId, PendingEnvelope};
use matrixai_proto::v1::Envelope;
use matrixai_state::Applied;
use prost::Message as _;
use std::collections::BTreeMap;

/// The caller of an envelope for which nobody waits.
pub(super) const NOBODY: Caller = Caller::MAX;
/// The time after which a relayed envelope is overdue, and the interval at which it is then sent to all.
const OVERDUE_MS: u64 = 1_000;
/// The time that a leader has for an overdue envelope or beacon round before this coordinator complains.
const COMPLAINT_MS: u64 = 3_000;
/// The limits on the overdue envelopes from one coordinator, and from one signer through it.
const PER_ORIGIN_MAX: usize = 16;
const PER_SIGNER_MAX: usize = 2;
/// The maximum size of the overdue envelopes in one status message, which fits the largest one.
const STATUS_BYTES_MAX: usize = 2 << 20;
/// The time for which a decided envelope is remembered, so that a late copy does not make it overdue again.
const DECIDED_MS: u64 = 10_000;
/// A leader is accused if it stamps an envelope this much earlier than the envelope arrived here.
const TIME_LAG_MS_MAX: u64 = 5_000;

#[derive(Debug)]
struct Overdue {
    bytes: Vec<u8>,
    /// The coordinator from which it came first.
    origin: u64,
    /// The times at which it was first and last sent to the current leader.
    sent_at: Option<(u64, u64)>,
}

#[derive(Debug, Default)]
pub(super) struct Inclusion {
    overdue: BTreeMap<EnvelopeId, Overdue>,
    decided_at: BTreeMap<EnvelopeId, u64>,
    /// The last known leader. Its time keeps running between two of its terms.
    leader: u64,
    /// The time since which that leader has owed a beacon round.
    round_due_since: Option<u64>,
    /// The time at which that leader last stamped an entry too early.
    lagged_at: Option<u64>,
}

impl Inclusion {
    fn has_room(&self, origin: u64, id: &EnvelopeId) -> bool {
        let from_origin = || self.overdue.iter().filter(|(_, of)| of.origin == origin);
        !self.overdue.contains_key(id)
            && !self.decided_at.contains_key(id)
            && from_origin().count() < PER_ORIGIN_MAX
            && from_origin().filter(|(other, _)| other.0 == id.0).count() < PER_SIGNER_MAX
    }

    /// Returns the overdue envelopes that are to be sent to all coordinators now.
    pub(super) fn take_due(&mut self, now: u64) -> Vec<Vec<u8>> {
        let is_due = |of: &&mut Overdue| {
            of.sent_at.is_none_or(|(_, last)| now.saturating_sub(last) >= OVERDUE_MS)
        };
        let mut due: Vec<&mut Overdue> = self.overdue.values_mut().filter(is_due).collect();
        due.sort_by_key(|of| of.sent_at.map(|(_, last)| last));
        let (mut taken, mut bytes) = (Vec::new(), 0);
        for overdue in due {
            bytes += overdue.bytes.len();
            if bytes > STATUS_BYTES_MAX {
                break;
            }
            overdue.sent_at = Some((overdue.sent_at.map_or(now, |(first, _)| first), now));
            taken.push(overdue.bytes.clone());
        }
        taken
    }

    /// Records that an envelope is in an applied entry.
    pub(super) fn decided(&mut self, id: &EnvelopeId, now: u64) {
        if self.overdue.remove(id).is_some() {
            self.decided_at.insert(*id, now);
        }
    }

    /// Forgets all envelopes, because a snapshot may have decided them.
    pub(super) fn clear(&mut self) {
        self.overdue.clear();
    }
}

impl Core {
    /// Returns whether this coordinator takes submissions although it does not lead.
    pub(super) fn relays_and_waits(&self) -> bool {
        self.state.tolerates() > 0 && self.leader != 0 && !self.is_leader()
    }

    /// Relays an envelope to the leader. The reply comes from this coordinator's own certified state, because
    /// the leader's could be a lie.
    pub(super) fn relay_and_wait(
        &mut self,
        caller: Caller,
        envelope: PendingEnvelope,
        now: u64,
        actions: &mut Vec<Action>,
    ) -> Option<Reply> {
        let is_new = !self.pending.contains(&envelope.id);
        let relayed = is_new.then(|| Envelope::decode(envelope.bytes.as_slice()).ok()).flatten();
        match self.pending.add(envelope, caller, now) {
            Ok(()) => actions.extend(relayed.map(Action::Relay)),
            Err(EnqueueError::Full) => return Some(Reply::Full),
            Err(EnqueueError::Reused) => return Some(Reply::Reused),
        }
        None
    }

    /// Handles the envelopes that another coordinator reports as overdue.
    pub(super) fn on_overdue(&mut self, from: u64, envelopes: Vec<Vec<u8>>, now: u64) {
        // A coordinator on standby sees no outcomes, so it would repeat these envelopes until the switch.
        if self.state.is_former() {
            return;
        }
        let limit = PER_ORIGIN_MAX * self.state.voters().count();
        if self.state.tolerates() == 0 || envelopes.is_empty() || envelopes.len() > limit {
            return;
        }
        let signed = self.entry_rules().signed(&envelopes).unwrap_or_default();
        for envelope in signed.iter().filter_map(PendingEnvelope::of) {
            if self.is_leader() {
                self.pending.add_first(envelope, now);
            } else if self.inclusion.has_room(from, &envelope.id) {
                let overdue = Overdue { bytes: envelope.bytes, origin: from, sent_at: None };
                self.inclusion.overdue.insert(envelope.id, overdue);
            }
        }
    }

    /// Notices a leader that holds ledger time back, from an entry with an envelope that arrived here at `since`.
    pub(super) fn check_stamp(&mut self, entry: &Applied, since: u64, now: u64) {
        let arrived_ms = self.clock.stamp().unwrap_or(0).saturating_sub(now.saturating_sub(since));
        if arrived_ms.saturating_sub(entry.now_ms) > TIME_LAG_MS_MAX {
            self.inclusion.lagged_at = Some(now);
        }
    }

    /// Finds the envelopes that have become overdue, and decides whether to complain about the leader.
    pub(super) fn review_inclusion(&mut self, now: u64, actions: &mut Vec<Action>) {
        if self.state.tolerates() == 0 {
            return;
        }
        let (is_leader, inclusion) = (self.is_leader(), &mut self.inclusion);
        inclusion.decided_at.retain(|_, at| now.saturating_sub(*at) < DECIDED_MS);
        if self.leader != 0 && std::mem::replace(&mut inclusion.leader, self.leader) != self.leader
        {
            inclusion.overdue.values_mut().for_each(|overdue| overdue.sent_at = None);
            (inclusion.round_due_since, inclusion.lagged_at) = (None, None);
        }
        if is_leader {
            let envelopes = std::mem::take(&mut inclusion.overdue).into_values();
            let envelopes = envelopes
                .filter_map(|of| PendingEnvelope::of(&Envelope::decode(of.bytes.as_slice()).ok()?));
            envelopes.for_each(|envelope| self.pending.add_first(envelope, now));
            return actions.push(Action::Complain(None));
        }
        for (id, bytes) in self.pending.queued_before(now.saturating_sub(OVERDUE_MS)) {
            if inclusion.has_room(self.me, id) {
                inclusion
                    .overdue
                    .insert(*id, Overdue { bytes: bytes.to_vec(), origin: self.me, sent_at: None });
            }
        }
        let is_round_due =
            self.beacon_rounds.is_overdue(&self.state, self.clock.stamp().unwrap_or(0), now);
        inclusion.round_due_since = is_round_due.then(|| inclusion.round_due_since.unwrap_or(now));
        // This process cannot have heard of anything while it was stalled.
        let is_late =
            |since: u64| now.saturating_sub(since.max(self.responsive_since)) >= COMPLAINT_MS;
        let is_guilty =
            inclusion.overdue.values().filter_map(|of| of.sent_at).any(|(first, _)| is_late(first))
                || inclusion.round_due_since.is_some_and(is_late)
                || inclusion.lagged_at.is_some_and(|at| now.saturating_sub(at) < COMPLAINT_MS);
        actions
            .push(Action::Complain(Some(self.leader).filter(|leader| is_guilty && *leader != 0)));
    }
}
