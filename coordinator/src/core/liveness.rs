//! Tracks which machines are online. Sessions are soft state that coordinators exchange. Only the
//! transitions to online and to lost enter the log, and only the leader proposes them.
//!
//! If a coordinator may be dishonest, workers send heartbeats to all of them. Each then reports what it has
//! heard itself, and the ledger counts the reports.

use matrixai_proto::v1::{MachineLost, MachineOnline, command::Kind};
use matrixai_state::{State, ids::MachineId};
use std::collections::{BTreeMap, BTreeSet};

/// The minimum interval between broadcasts of a coordinator's session list, in milliseconds.
const BROADCAST_INTERVAL_MS: u64 = 250;
/// The minimum interval between liveness checks of all machines, in milliseconds.
const CHECK_INTERVAL_MS: u64 = 200;
/// Both intervals are at least this many microseconds per machine, which keeps their cost per
/// second constant.
const INTERVAL_PER_MACHINE_US: u64 = 50;
/// A session counts as live until it has been missing from this many consecutive lists.
const LISTS_MISSED: u64 = 4;
/// The maximum number of changes proposed per review. The rest follow in the next review.
const CHANGES_MAX: usize = 1_024;
/// A round-trip time is recorded again when it changes by this factor and by more than a
/// millisecond. It is subtracted from benchmark timings, so a stale value would distort a machine's
/// measured speed.
const ROUND_TRIP_FACTOR: u64 = 2;
const ROUND_TRIP_STEP_US: u64 = 1_000;

/// The time for which a heartbeat keeps a machine online. Workers send one every half second.
const HEARTBEAT_VALID_MS: u64 = 1_500;
/// The interval at which a coordinator repeats observations on which the ledger has not acted.
const REPORT_INTERVAL_MS: u64 = 1_000;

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
    checked_at: Option<u64>,
    reported_at: Option<u64>,
    /// The machines that send heartbeats. Another coordinator's word does not keep these online.
    direct: BTreeSet<MachineId>,
    /// The ledger time of the last locally applied entry that was proposed by another leader
    /// process, in milliseconds.
    inherited_ms: u64,
    /// The ledger time of this coordinator's first entry as leader, in milliseconds.
    first_own_entry_ms: Option<u64>,
}

#[derive(Debug, Clone, Copy)]
struct LastSeen {
    at: u64,
    /// The time until which the last report of its worker session keeps the machine counted as
    /// online.
    until: u64,
    round_trip_us: u64,
}

impl Liveness {
    /// Creates the tracker of a newly started coordinator whose last applied entry has the ledger
    /// time `inherited_ms`.
    pub(super) fn new(timeout_ms: u64, inherited_ms: u64) -> Self {
        Self {
            timeout_ms,
            seen: BTreeMap::new(),
            broadcast_at: None,
            checked_at: None,
            reported_at: None,
            direct: BTreeSet::new(),
            inherited_ms,
            first_own_entry_ms: None,
        }
    }

    /// If a session list broadcast is due, returns how long peers should treat the listed sessions
    /// as live, in milliseconds.
    pub(super) fn broadcast_due(&mut self, sessions: usize, now: u64) -> Option<u64> {
        due(&mut self.broadcast_at, scaled_interval(BROADCAST_INTERVAL_MS, sessions), now)
            .then(|| validity_ms(sessions))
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
        let until = now.saturating_add(for_ms.max(validity_ms(0)));
        let known = self.seen.get(&machine).map_or(0, |seen| seen.until);
        self.seen.insert(machine, LastSeen { at: now, until: until.max(known), round_trip_us });
    }

    /// Records a session that another coordinator reports, like [`Liveness::record_session`].
    pub(super) fn record_report(
        &mut self,
        machine: MachineId,
        round_trip_us: u64,
        for_ms: u64,
        now: u64,
    ) {
        if !self.direct.contains(&machine) {
            self.record_session(machine, round_trip_us, for_ms, now);
        } else if let Some(seen) = self.seen.get_mut(&machine) {
            seen.round_trip_us = round_trip_us;
        }
    }

    /// Records that a machine has answered this coordinator's challenge.
    pub(super) fn record_heartbeat(&mut self, machine: MachineId, now: u64) {
        let is_first = self.direct.insert(machine);
        let known = self.seen.get_mut(&machine);
        let round_trip_us = known.as_ref().map_or(0, |seen| seen.round_trip_us);
        if let Some(seen) = known.filter(|_| is_first) {
            // Another coordinator may have promised any time.
            seen.until = now;
        }
        self.record_session(machine, round_trip_us, HEARTBEAT_VALID_MS, now);
    }

    /// Returns whether a coordinator that shares the decisions may report again.
    pub(super) fn may_report(&self, now: u64) -> bool {
        self.reported_at.is_none_or(|at| now.saturating_sub(at) >= REPORT_INTERVAL_MS)
    }

    pub(super) fn on_reported(&mut self, now: u64) {
        self.reported_at = Some(now);
    }

    /// Returns the number of machines with a current or recent session.
    pub(super) fn len(&self) -> usize {
        self.seen.len()
    }

    /// Whether a liveness check of all machines is due.
    pub(super) fn is_due(&mut self, now: u64) -> bool {
        due(&mut self.checked_at, scaled_interval(CHECK_INTERVAL_MS, self.seen.len()), now)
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

    /// Returns the liveness changes relative to the state. No machine is declared lost until the
    /// leader has been responsive for a whole timeout after `since`, because it may not have heard
    /// from every machine yet.
    pub(super) fn changes(
        &mut self,
        state: &State,
        ledger_ms: u64,
        since: u64,
        now: u64,
    ) -> Vec<LivenessChange> {
        let fresh = |seen: &LastSeen| now <= seen.until;
        let online = self.seen.iter().filter(|(_, seen)| fresh(seen)).filter_map(|(id, seen)| {
            let row = state.machine(*id)?;
            let moved = row.round_trip_us.abs_diff(seen.round_trip_us) > ROUND_TRIP_STEP_US
                && (seen.round_trip_us > row.round_trip_us.saturating_mul(ROUND_TRIP_FACTOR)
                    || row.round_trip_us > seen.round_trip_us.saturating_mul(ROUND_TRIP_FACTOR));
            (!row.revoked && (!row.online || moved))
                .then_some(LivenessChange::Online(*id, seen.round_trip_us))
        });
        let mut changes: Vec<LivenessChange> = online.take(CHANGES_MAX).collect();
        let settled = now.saturating_sub(since) >= self.timeout_ms;
        if settled {
            // The previous leader would have reported a machine that was silent in its term, but
            // nobody could while there was no leader. After an outage of all coordinators, a
            // machine that has not reconnected therefore counts as lost since the outage began.
            let unheard_ms = ledger_ms.saturating_sub(self.inherited_ms).max(self.timeout_ms);
            let gone = state.online_machines().filter_map(|id| {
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
            changes.extend(gone.take(CHANGES_MAX));
        }
        if changes.len() >= CHANGES_MAX {
            // More machines have gone online or offline than were handled, so the next review
            // checks again immediately.
            self.checked_at = None;
        }
        changes
    }

    /// Forgets machines that have been unreported for more than a timeout, once the ledger records
    /// them as lost.
    pub(super) fn forget(&mut self, state: &State, now: u64) {
        let timeout_ms = self.timeout_ms;
        self.seen.retain(|id, seen| {
            let fresh = now.saturating_sub(seen.at) <= timeout_ms || now <= seen.until;
            fresh || state.machine(*id).is_some_and(|row| row.online)
        });
    }
}

/// Returns how long a list of this many sessions stays valid, in milliseconds. A coordinator checks
/// its own sessions at least as often as it broadcasts them.
pub(super) fn validity_ms(sessions: usize) -> u64 {
    scaled_interval(BROADCAST_INTERVAL_MS, sessions).saturating_mul(LISTS_MISSED)
}

/// Returns an interval that grows with the number of machines, for work whose cost is proportional
/// to that number.
fn scaled_interval(minimum_ms: u64, machines: usize) -> u64 {
    minimum_ms.max((machines as u64).saturating_mul(INTERVAL_PER_MACHINE_US) / 1_000)
}

fn due(last: &mut Option<u64>, interval_ms: u64, now: u64) -> bool {
    let due = last.is_none_or(|last| now.saturating_sub(last) >= interval_ms);
    if due {
        *last = Some(now);
    }
    due
}
