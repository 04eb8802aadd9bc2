//! Tracks which machines are online. Sessions are soft state that coordinators exchange. Only the
//! transitions to online and to lost enter the log, and only the leader proposes them.
//!
//! If a coordinator may be dishonest, workers send heartbeats to all of them. Each then reports what it has
//! heard itself, and the ledger counts the reports.
//!
//! The thread that runs this code also sends Raft's heartbeats, so it must never visit all machines at
//! once. Both the session lists and the liveness checks go through them in slices, in order of id.

use matrixai_proto::{
    heartbeat::{self, Heartbeat},
    v1::{MachineLost, MachineOnline, command::Kind},
};
use matrixai_state::{State, ids::MachineId};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound::{self, Excluded, Included, Unbounded},
};

/// The minimum interval between broadcasts of a coordinator's session list, in milliseconds.
const BROADCAST_INTERVAL_MS: u64 = 250;
/// The maximum number of sessions in one list, and of known machines in one liveness check.
pub(super) const SLICE_MAX: usize = 5_000;
/// A session counts as live until it has been missing from this many consecutive passes of lists.
const LISTS_MISSED: u64 = 4;
/// A round-trip time is recorded again when it changes by this factor and by more than a
/// millisecond. It is subtracted from benchmark timings, so a stale value would distort a machine's
/// measured speed.
const ROUND_TRIP_FACTOR: u64 = 2;
const ROUND_TRIP_STEP_US: u64 = 1_000;

/// The number of heartbeat senders that each check looks up, to drop those that have left the network.
const PRUNED_MAX: usize = 100;
/// The interval at which a coordinator repeats observations on which the ledger has not acted.
const REPORT_INTERVAL_MS: u64 = 1_000;

/// A range of machine ids.
pub(super) type Slice = (Bound<MachineId>, Bound<MachineId>);

/// A liveness change that the leader proposes for a machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LivenessChange {
    /// The machine is online, with this round-trip time in microseconds.
    Online(MachineId, u64),
    /// No coordinator has had a session with the machine for a whole timeout. The value is the
    /// length of the silence in milliseconds.
    Lost(MachineId, u64),
}

impl LivenessChange {
    pub(super) fn machine(self) -> MachineId {
        match self {
            Self::Online(machine, _) | Self::Lost(machine, _) => machine,
        }
    }

    pub(super) fn into_command(self) -> Kind {
        match self {
            Self::Online(machine, round_trip_us) => {
                Kind::MachineOnline(MachineOnline { machine: machine.0.to_vec(), round_trip_us })
            }
            Self::Lost(machine, silent_ms) => {
                Kind::MachineLost(MachineLost { machine: machine.0.to_vec(), silent_ms })
            }
        }
    }
}

/// The time at which each machine's session was last reported.
#[derive(Debug)]
pub(super) struct Liveness {
    timeout_ms: u64,
    seen: BTreeMap<MachineId, LastSeen>,
    broadcast_at: Option<u64>,
    /// The machines after which the next session list and the next check begin, unless they begin a
    /// new pass.
    listed_to: Option<MachineId>,
    checked_to: Option<MachineId>,
    reported_at: Option<u64>,
    /// The machines that send heartbeats. Another coordinator's word does not keep these online.
    /// A lost machine stays in the set, because that word could otherwise bring it back.
    direct: BTreeSet<MachineId>,
    /// The machine after which the next pruning of `direct` begins.
    pruned_to: Option<MachineId>,
    /// The ledger time of the last locally applied entry that was proposed by another leader
    /// process, in milliseconds.
    inherited_ms: u64,
    /// The ledger time of this coordinator's first entry as leader, in milliseconds.
    first_own_entry_ms: Option<u64>,
}

#[derive(Debug, Clone, Copy, Default)]
struct LastSeen {
    at: u64,
    /// The time until which the last report of its worker session keeps the machine counted as
    /// online.
    until: u64,
    round_trip_us: u64,
    /// Whether the machine is in [`Liveness::direct`], which saves a lookup for each reported session.
    is_direct: bool,
    /// The ledger time at which the machine was last granted a pause of its heartbeats.
    paused_ms: Option<u64>,
}

impl LastSeen {
    /// Keeps the machine online for `for_ms`, but at least for the minimum validity.
    fn extend(&mut self, for_ms: u64, now: u64) {
        self.at = now;
        self.until = self.until.max(now.saturating_add(for_ms.max(validity_ms(0))));
    }
}

impl Liveness {
    /// Creates the tracker of a newly started coordinator whose last applied entry has the ledger
    /// time `inherited_ms`.
    pub(super) fn new(timeout_ms: u64, inherited_ms: u64) -> Self {
        Self {
            timeout_ms,
            seen: BTreeMap::new(),
            broadcast_at: None,
            listed_to: None,
            checked_to: None,
            reported_at: None,
            direct: BTreeSet::new(),
            pruned_to: None,
            inherited_ms,
            first_own_entry_ms: None,
        }
    }

    /// Returns the next slice of this coordinator's sessions, or nothing if no list is due.
    /// `sessions` yields the machines and round-trip times in a range, in order of id.
    pub(super) fn next_list<I: Iterator<Item = (MachineId, u64)>>(
        &mut self,
        sessions: impl FnOnce(Slice) -> I,
        now: u64,
    ) -> Vec<(MachineId, u64)> {
        if self.broadcast_at.is_some_and(|at| now.saturating_sub(at) < BROADCAST_INTERVAL_MS) {
            return Vec::new();
        }
        self.broadcast_at = Some(now);
        let list: Vec<_> = sessions(after(self.listed_to)).take(SLICE_MAX).collect();
        self.listed_to = list.get(SLICE_MAX - 1).map(|(machine, _)| *machine);
        list
    }

    /// Records that some coordinator has a live session with this machine. The report is valid for
    /// `for_ms`, but at least for the minimum validity.
    pub(super) fn record_session(
        &mut self,
        machine: MachineId,
        round_trip_us: u64,
        for_ms: u64,
        now: u64,
    ) {
        let seen = self.last_seen(machine);
        seen.round_trip_us = round_trip_us;
        seen.extend(for_ms, now);
    }

    /// Records a session that another coordinator reports, like [`Liveness::record_session`].
    pub(super) fn record_report(
        &mut self,
        machine: MachineId,
        round_trip_us: u64,
        for_ms: u64,
        now: u64,
    ) {
        if let Some(seen) = self.seen.get_mut(&machine) {
            seen.round_trip_us = round_trip_us;
            if !seen.is_direct {
                seen.extend(for_ms, now);
            }
        } else if !self.direct.contains(&machine) {
            self.record_session(machine, round_trip_us, for_ms, now);
        }
    }

    /// Records that a machine has answered this coordinator's challenge.
    pub(super) fn record_heartbeat(&mut self, machine: MachineId, beat: Heartbeat, now: u64) {
        let is_first = self.direct.insert(machine);
        let seen = self.last_seen(machine);
        // A busy heartbeat ends a pause only if it was made after that pause was granted. Otherwise a
        // dishonest coordinator could replay one, and so have a pausing machine declared lost.
        let ends_pause = beat.is_busy && seen.paused_ms.is_some_and(|at| beat.challenge_ms > at);
        // Before the first heartbeat, another coordinator may have promised any time.
        if is_first || ends_pause {
            (seen.until, seen.paused_ms, seen.is_direct) = (now, None, true);
        }
        if beat.pause_ms > 0 {
            seen.paused_ms = seen.paused_ms.max(Some(beat.replied_ms));
        }
        seen.extend(heartbeat::validity_ms(beat.pause_ms), now);
    }

    fn last_seen(&mut self, machine: MachineId) -> &mut LastSeen {
        let new = || LastSeen { is_direct: self.direct.contains(&machine), ..LastSeen::default() };
        self.seen.entry(machine).or_insert_with(new)
    }

    /// Returns whether a coordinator that shares the decisions may report again. Only a new pass can
    /// repeat an observation, so a pass that has begun does not wait.
    pub(super) fn may_report(&self, now: u64) -> bool {
        self.checked_to.is_some()
            || self.reported_at.is_none_or(|at| now.saturating_sub(at) >= REPORT_INTERVAL_MS)
    }

    pub(super) fn on_reported(&mut self, now: u64) {
        self.reported_at = Some(now);
    }

    /// Returns the number of machines with a current or recent session.
    pub(super) fn len(&self) -> usize {
        self.seen.len()
    }

    /// Returns the machines that the next check covers. At most [`SLICE_MAX`] of them have been
    /// reported, and at most as many are online in the state.
    pub(super) fn next_slice(&self, state: &State) -> Slice {
        let rest = after(self.checked_to);
        let reported = self.seen.range(rest).map(|(id, _)| *id).nth(SLICE_MAX - 1);
        let online = state.online_machines_in(rest).nth(SLICE_MAX - 1);
        (rest.0, reported.into_iter().chain(online).min().map_or(Unbounded, Included))
    }

    /// Moves on to the machines that follow this slice, or to a new pass.
    pub(super) fn on_checked(&mut self, (_, end): Slice) {
        self.checked_to = if let Included(last) = end { Some(last) } else { None };
    }

    /// Records that this coordinator, as leader, proposes an entry at this ledger time.
    pub(super) fn on_proposed(&mut self, now_ms: u64) {
        self.first_own_entry_ms.get_or_insert(now_ms);
    }

    /// Records the ledger time of an applied entry. A new leader's backlog of entries was proposed
    /// by its predecessors.
    pub(super) fn on_applied(&mut self, now_ms: u64) {
        if self.first_own_entry_ms.is_none_or(|first_own_entry_ms| now_ms < first_own_entry_ms) {
            self.inherited_ms = self.inherited_ms.max(now_ms);
        }
    }

    /// Records that this coordinator has lost leadership. `now_ms` is the ledger time of its last
    /// applied entry.
    pub(super) fn on_leadership_lost(&mut self, now_ms: u64) {
        self.first_own_entry_ms = None;
        self.on_applied(now_ms);
    }

    /// Returns the liveness changes in a slice, relative to the state. No machine is declared lost
    /// until the leader has been responsive for a whole timeout after `since`, because it may not
    /// have heard from every machine yet.
    pub(super) fn changes(
        &self,
        state: &State,
        slice: Slice,
        ledger_ms: u64,
        since: u64,
        now: u64,
    ) -> Vec<LivenessChange> {
        let fresh = |seen: &LastSeen| now <= seen.until;
        let online =
            self.seen.range(slice).filter(|(_, seen)| fresh(seen)).filter_map(|(id, seen)| {
                let row = state.machine(*id)?;
                let moved = row.round_trip_us.abs_diff(seen.round_trip_us) > ROUND_TRIP_STEP_US
                    && (seen.round_trip_us > row.round_trip_us.saturating_mul(ROUND_TRIP_FACTOR)
                        || row.round_trip_us
                            > seen.round_trip_us.saturating_mul(ROUND_TRIP_FACTOR));
                (!row.revoked && (!row.online || moved))
                    .then_some(LivenessChange::Online(*id, seen.round_trip_us))
            });
        let mut changes: Vec<LivenessChange> = online.collect();
        let settled = now.saturating_sub(since) >= self.timeout_ms;
        if settled {
            // The previous leader would have reported a machine that was silent in its term, but
            // nobody could while there was no leader. After an outage of all coordinators, a
            // machine that has not reconnected therefore counts as lost since the outage began.
            let unheard_ms = ledger_ms.saturating_sub(self.inherited_ms).max(self.timeout_ms);
            let gone = state.online_machines_in(slice).filter_map(|id| {
                let Some(seen) = self.seen.get(&id) else {
                    return Some(LivenessChange::Lost(id, unheard_ms));
                };
                let silent_ms = now.saturating_sub(seen.at);
                let lost = silent_ms >= self.timeout_ms && now > seen.until;
                lost.then_some(LivenessChange::Lost(
                    id,
                    silent_ms.min(unheard_ms.saturating_add(self.timeout_ms)),
                ))
            });
            changes.extend(gone);
        }
        changes
    }

    /// Forgets the machines of a slice that have been unreported for more than a timeout, once the
    /// ledger records them as lost.
    pub(super) fn forget(&mut self, state: &State, slice: Slice, now: u64) {
        let timeout_ms = self.timeout_ms;
        let is_gone = |id: &MachineId, seen: &mut LastSeen| {
            let fresh = now.saturating_sub(seen.at) <= timeout_ms || now <= seen.until;
            !fresh && state.machine(*id).is_none_or(|row| !row.online)
        };
        self.seen.extract_if(slice, is_gone).for_each(drop);
        self.prune_direct(|id| state.machine(id).is_some_and(|row| !row.revoked));
    }

    /// Drops the next few heartbeat senders that are forgotten and no longer enrolled.
    fn prune_direct(&mut self, is_enrolled: impl Fn(MachineId) -> bool) {
        let next: Vec<MachineId> =
            self.direct.range(after(self.pruned_to)).take(PRUNED_MAX).copied().collect();
        self.pruned_to = next.get(PRUNED_MAX - 1).copied();
        for id in next {
            if !self.seen.contains_key(&id) && !is_enrolled(id) {
                self.direct.remove(&id);
            }
        }
    }
}

/// Returns how long the report of a session stays valid if there are this many, in milliseconds. A
/// coordinator checks its own sessions at least as often as it broadcasts them.
pub(super) fn validity_ms(sessions: usize) -> u64 {
    let lists = (sessions / SLICE_MAX + 1) as u64;
    lists.saturating_mul(BROADCAST_INTERVAL_MS * LISTS_MISSED)
}

fn after(machine: Option<MachineId>) -> Slice {
    (machine.map_or(Unbounded, Excluded), Unbounded)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MACHINE: MachineId = MachineId([1; 20]);

    /// Records a heartbeat while the monotonic and the ledger time are both `now`, and returns the
    /// time until which the machine then counts as online.
    fn beat(
        liveness: &mut Liveness,
        challenge_ms: u64,
        pause_ms: u64,
        is_busy: bool,
        now: u64,
    ) -> u64 {
        let heartbeat = Heartbeat { challenge_ms, replied_ms: now, pause_ms, is_busy };
        liveness.record_heartbeat(MACHINE, heartbeat, now);
        liveness.seen[&MACHINE].until
    }

    #[test]
    fn a_heartbeat_is_valid_for_its_pause_and_a_margin() {
        let mut liveness = Liveness::new(3_000, 0);
        assert_eq!(beat(&mut liveness, 500, 0, false, 1_000), 2_500);
        assert_eq!(beat(&mut liveness, 1_000, 60_000, false, 1_500), 71_500);
    }

    #[test]
    fn only_a_busy_heartbeat_that_follows_a_pause_shortens_it() {
        let mut liveness = Liveness::new(3_000, 0);
        assert_eq!(beat(&mut liveness, 500, 60_000, false, 1_000), 71_000);
        // A dishonest coordinator may have obtained or delayed each of these two.
        assert_eq!(beat(&mut liveness, 1_500, 0, false, 2_000), 71_000);
        assert_eq!(beat(&mut liveness, 1_000, 0, true, 2_000), 71_000);
        assert_eq!(beat(&mut liveness, 2_000, 0, true, 2_500), 4_000);
    }

    #[test]
    fn reports_do_not_keep_a_machine_online_that_sends_heartbeats() {
        let mut liveness = Liveness::new(3_000, 0);
        liveness.record_report(MACHINE, 400, 1_000_000, 0);
        assert_eq!(beat(&mut liveness, 500, 0, false, 1_000), 2_500);
        liveness.record_report(MACHINE, 900, 1_000_000, 2_000);
        let seen = liveness.seen[&MACHINE];
        assert_eq!((seen.until, seen.round_trip_us), (2_500, 900));

        // The same holds after the machine has been lost and forgotten.
        liveness.seen.clear();
        liveness.record_report(MACHINE, 400, 1_000_000, 9_000);
        assert_eq!(liveness.len(), 0);
        liveness.record_session(MACHINE, 400, 0, 9_000);
        liveness.record_report(MACHINE, 400, 1_000_000, 9_000);
        assert_eq!(liveness.seen[&MACHINE].until, 10_000);
    }

    #[test]
    fn departed_machines_leave_the_set_of_heartbeat_senders() {
        let mut liveness = Liveness::new(3_000, 0);
        liveness.direct = (0..250).map(|number| MachineId([number; 20])).collect();
        for remaining in [200, 150, 125, 125] {
            liveness.prune_direct(|machine| machine.0[0].is_multiple_of(2));
            assert_eq!(liveness.direct.len(), remaining);
        }
    }
}
