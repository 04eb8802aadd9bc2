//! The mishaps that befall the honest machine as soon as it has to move in a dispute.

use crate::incentives::network::Network;
use matrixai_proto::v1::{self, command::Kind};
use matrixai_state::{
    State, Task,
    disputes::Player,
    ids::{JobId, Key, MachineId},
};

/// The time for which the stores stay full, in ms. It exceeds every clock in these jobs.
const DURATION_MS: u64 = 2 * 3_600_000;

/// A mishap during a dispute. In every job that has one, the buyer also deletes the job when it closes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mishap {
    /// The machine is offline for the ledger and only moves and opens its traces, as a paused worker does.
    Pause,
    /// A majority of the coordinators cannot store evidence, so that nobody can move.
    FullStores,
    /// The machine is switched off until it has lost by silence, and then finishes the game. Its owner
    /// could have prevented that, so only its deposit is guaranteed.
    Outage,
}

impl Mishap {
    /// All mishaps.
    pub const ALL: [Self; 3] = [Self::Pause, Self::FullStores, Self::Outage];
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Awaited,
    /// The mishap lasts until this ledger time, in ms.
    Active(u64),
    Over,
}

/// The course of one job's mishap.
#[derive(Debug)]
pub(super) struct Course {
    mishap: Option<Mishap>,
    phase: Phase,
    /// Whether the coordinators were at any time free to remove the deleted job's inputs.
    lacks_inputs: bool,
}

impl Course {
    pub(super) const fn new(mishap: Option<Mishap>) -> Self {
        Self { mishap, phase: Phase::Awaited, lacks_inputs: false }
    }

    /// Returns the mishap, if it has begun.
    pub(super) fn occurred(&self) -> Option<Mishap> {
        self.mishap.filter(|_| self.phase != Phase::Awaited)
    }

    fn active(&self) -> Option<Mishap> {
        self.mishap.filter(|_| matches!(self.phase, Phase::Active(_)))
    }

    pub(super) fn is_active(&self) -> bool {
        self.active().is_some()
    }

    /// Returns whether any party can compute a move and store its evidence.
    pub(super) fn allows_moves(&self) -> bool {
        !self.lacks_inputs && self.active() != Some(Mishap::FullStores)
    }

    /// Returns whether a machine can do a task now.
    pub(super) fn allows(&self, is_honest: bool, task: &Task) -> bool {
        let is_move = matches!(task, Task::Dispute { .. });
        (!is_move || self.allows_moves())
            && match self.active().filter(|_| is_honest) {
                Some(Mishap::Pause) => is_move || matches!(task, Task::Open { .. }),
                Some(Mishap::Outage) => false,
                Some(Mishap::FullStores) | None => true,
            }
    }

    /// Returns the commands with which the mishap begins or ends now, or with which the buyer deletes
    /// the job.
    pub(super) fn commands(
        &mut self,
        network: &Network,
        (job, buyer_key): (JobId, Key),
        honest: MachineId,
    ) -> Vec<(Key, Kind)> {
        let (Some(mishap), state) = (self.mishap, &network.state) else { return Vec::new() };
        let is_deleted = state.deletion(job.0).is_some();
        self.lacks_inputs |= is_deleted && !state.is_disputable(job);
        if !is_deleted && state.closed_ms(job).is_some() {
            return vec![(buyer_key, Kind::DeleteJob(v1::DeleteJob { job: job.0.into() }))];
        }
        let has_no_verdict = || state.disputes_of(honest).any(|row| row.verdict.is_none());
        let begins = match self.phase {
            Phase::Awaited if has_turn(state, honest) => true,
            Phase::Active(_) if mishap != Mishap::FullStores && !has_no_verdict() => false,
            Phase::Active(until_ms)
                if mishap == Mishap::FullStores && network.now_ms >= until_ms =>
            {
                false
            }
            Phase::Awaited | Phase::Active(_) | Phase::Over => return Vec::new(),
        };
        self.phase = if begins { Phase::Active(network.now_ms + DURATION_MS) } else { Phase::Over };
        let machine = honest.0.to_vec();
        let command = match mishap {
            Mishap::FullStores => Kind::ReportEvidenceSpace(v1::ReportEvidenceSpace {
                is_full: begins,
                refuses_checkpoints: begins,
            }),
            _ if begins => Kind::MachineLost(v1::MachineLost { machine, silent_ms: 0 }),
            _ => Kind::MachineOnline(v1::MachineOnline { machine, round_trip_us: 1_000 }),
        };
        network.majority().map(|voter| (voter, command.clone())).collect()
    }
}

fn has_turn(state: &State, machine: MachineId) -> bool {
    state
        .disputes_of(machine)
        .any(|row| row.side_of(Player::Machine(machine)).is_some_and(|side| row.is_turn(side)))
}
