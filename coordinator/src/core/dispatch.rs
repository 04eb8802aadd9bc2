//! Decides what to send to each local worker session: the machine's assignments according to this
//! coordinator's applied state, and a withdrawal for each assignment that has ended. Both are
//! keyed, so repeating them is harmless.

use super::{SessionId, ToWorker, liveness::Slice};
use matrixai_state::{State, ids::MachineId};
use std::collections::{BTreeMap, BTreeSet};

/// The worker sessions connected to this coordinator, and the work assignments sent to each.
#[derive(Debug, Default)]
pub(super) struct Dispatch {
    sessions: BTreeMap<SessionId, Session>,
    by_machine: BTreeMap<MachineId, SessionId>,
    /// The machines whose assignments may have changed.
    dirty: BTreeSet<MachineId>,
}

#[derive(Debug)]
struct Session {
    machine: MachineId,
    /// The round-trip time; `None` until it is first measured. A session does not count as live
    /// before then.
    round_trip_us: Option<u64>,
    /// The keys of the assignments that were sent to the worker and not withdrawn.
    sent: BTreeSet<String>,
    /// The keys that the worker reported holding when it connected. They are withdrawn unless still
    /// assigned.
    claimed: BTreeSet<String>,
}

impl Dispatch {
    /// Registers a session, and returns the machine's previous session, which it replaces.
    pub(super) fn open(
        &mut self,
        id: SessionId,
        machine: MachineId,
        holding: Vec<String>,
    ) -> Option<SessionId> {
        let claimed = holding.into_iter().collect();
        self.sessions
            .insert(id, Session { machine, round_trip_us: None, sent: BTreeSet::new(), claimed });
        self.dirty.insert(machine);
        let older = self.by_machine.insert(machine, id);
        older.inspect(|older| {
            self.sessions.remove(older);
        })
    }

    /// Removes a session that has ended.
    pub(super) fn close(&mut self, id: SessionId) {
        if let Some(session) = self.sessions.remove(&id)
            && self.by_machine.get(&session.machine) == Some(&id)
        {
            self.by_machine.remove(&session.machine);
        }
    }

    /// Closes the worker sessions for which `alive` returns false.
    pub(super) fn retain(&mut self, alive: impl Fn(SessionId) -> bool) {
        let gone: Vec<SessionId> = self.sessions.keys().copied().filter(|id| !alive(*id)).collect();
        gone.into_iter().for_each(|id| self.close(id));
    }

    /// Records a session's round-trip time and returns its machine.
    pub(super) fn record_round_trip(
        &mut self,
        id: SessionId,
        round_trip_us: u64,
    ) -> Option<MachineId> {
        let session = self.sessions.get_mut(&id)?;
        session.round_trip_us = Some(round_trip_us);
        Some(session.machine)
    }

    /// Returns the machines of a slice that have a measured local session, and their round-trip
    /// times, in order of id.
    pub(super) fn measured_sessions(&self, slice: Slice) -> impl Iterator<Item = (MachineId, u64)> {
        self.by_machine
            .range(slice)
            .filter_map(|(machine, id)| Some((*machine, self.sessions.get(id)?.round_trip_us?)))
    }

    pub(super) fn len(&self) -> usize {
        self.sessions.len()
    }

    /// Marks a machine whose assignments may have changed.
    pub(super) fn mark(&mut self, machine: MachineId) {
        if self.by_machine.contains_key(&machine) {
            self.dirty.insert(machine);
        }
    }

    /// Marks all connected machines, because any assignment may have changed.
    pub(super) fn mark_all(&mut self) {
        self.dirty.extend(self.by_machine.keys());
    }

    /// Returns the assignments and withdrawals to send to the sessions of marked machines.
    pub(super) fn messages(&mut self, state: &State) -> Vec<(SessionId, ToWorker)> {
        let mut messages = Vec::new();
        for machine in std::mem::take(&mut self.dirty) {
            let Some(id) = self.by_machine.get(&machine) else { continue };
            let Some(session) = self.sessions.get_mut(id) else { continue };
            let assignments = state.assignments(machine);
            let keys: BTreeSet<&String> =
                assignments.iter().map(|assignment| &assignment.key).collect();
            let held = session.sent.union(&session.claimed);
            let gone = held.filter(|key| !keys.contains(key)).cloned();
            messages.extend(gone.map(|key| (*id, ToWorker::Withdraw(key))));
            let sent = keys.into_iter().cloned().collect();
            for assignment in assignments {
                if !session.sent.contains(&assignment.key) {
                    let assignment = Box::new(assignment);
                    messages.push((*id, ToWorker::Assign { assignment, now_ms: state.now_ms() }));
                }
            }
            session.sent = sent;
            session.claimed.clear();
        }
        messages
    }
}
