//! The mishaps that strike during disputes: a party is paused, the coordinators' stores fill up, or the
//! buyer deletes the job. Faults at random times would rarely meet a game, which lasts only seconds.

use super::{Event, World};
use crate::sim::{clock::Micros, coverage::Case, rng::Rng};
use matrixai_coordinator::wire_assignment;
use matrixai_proto::v1::{self, command::Kind};
use matrixai_state::{
    State,
    disputes::{DisputeRow, DisputeStage},
    ids::{DisputeId, JobId, NodeId},
};
use matrixai_worker::convert;
use prost::Message as _;
use std::collections::BTreeSet;

/// The range of the duration of a pause or of full stores. It outlasts the timeout of a session, and two
/// charges of a game's clocks may fall within it.
const MISHAP_US: (Micros, Micros) = (6_000_000, 16_000_000);
/// Each mishap strikes one game in this many.
const MISHAP_ONE_IN: u64 = 3;

/// The mishaps of one simulation.
#[derive(Debug)]
pub(super) struct Mishaps {
    rng: Rng,
    /// The games for which mishaps have been drawn.
    seen: BTreeSet<DisputeId>,
    /// The workers that are paused. A restart ends a pause.
    paused: BTreeSet<usize>,
    /// The time until which no coordinator can store evidence.
    full_until: Micros,
    /// The jobs that their owners delete as soon as they are closed.
    doomed: BTreeSet<JobId>,
}

impl Mishaps {
    pub(super) fn new(rng: Rng) -> Self {
        let (seen, paused, doomed) = Default::default();
        Self { rng, seen, paused, full_until: 0, doomed }
    }
}

impl World {
    /// Draws the mishaps of new games, and acts for the paused workers and the deleting buyers.
    pub(super) fn step_mishaps(&mut self) {
        let state = self.newest.clone();
        for row in state.disputes().filter(|row| row.stage == DisputeStage::Playing) {
            if self.has_customers() && !self.healing && self.mishaps.seen.insert(row.id) {
                self.draw_mishaps(row);
            }
        }
        self.mishaps.paused.retain(|worker| !self.workers[*worker].up);
        self.mishaps
            .doomed
            .retain(|job| state.is_resident(*job) && state.deletion(job.0).is_none());
        let Some(leader) = self.leader() else { return };
        for worker in self.mishaps.paused.clone() {
            self.poll_while_paused(&state, leader, worker);
        }
        for job in self.mishaps.doomed.clone() {
            let buyer = state.disputes_in(job).next().map(|row| row.buyer);
            let key = buyer.and_then(|buyer| self.users.buyer_key(buyer));
            if let Some(key) = key.filter(|_| state.closed_ms(job).is_some()) {
                let delete = Kind::DeleteJob(v1::DeleteJob { job: job.0.into() });
                self.submit_once(&state, leader, key, delete);
            }
        }
    }

    fn draw_mishaps(&mut self, row: &DisputeRow) {
        let mishaps = &mut self.mishaps;
        let lasts = mishaps.rng.between(MISHAP_US.0, MISHAP_US.1);
        if mishaps.rng.one_in(MISHAP_ONE_IN) {
            mishaps.doomed.insert(row.job);
        }
        if mishaps.rng.one_in(MISHAP_ONE_IN) {
            mishaps.full_until = mishaps.full_until.max(self.now + lasts);
        }
        let party = mishaps.rng.pick(&row.parties).machine();
        let worker = self.workers.iter().position(|of| Some(of.machine) == party && of.up);
        if let Some(worker) = worker.filter(|_| mishaps.rng.one_in(MISHAP_ONE_IN)) {
            // A pause cancels the worker's tasks and ends its session, as a crash does.
            mishaps.paused.insert(worker);
            self.crash_worker(worker);
            self.after(lasts, Event::WorkerRestart { worker });
        }
    }

    fn poll_while_paused(&mut self, state: &State, leader: u64, worker: usize) {
        for assignment in state.assignments(self.workers[worker].machine) {
            let assignment = convert::assignment(wire_assignment(assignment, state.now_ms())).ok();
            let report =
                assignment.and_then(|of| self.workers[worker].answer_while_paused(&of.task));
            let Some(report) = report else { continue };
            let is_move = matches!(report, Kind::PlayDispute(_));
            if !(is_move && self.are_stores_full()) {
                self.coverage.case(Case::MovedWhilePaused, is_move);
                self.submit_once(state, leader, self.workers[worker].key, report);
            }
        }
    }

    pub(super) fn are_stores_full(&self) -> bool {
        self.now < self.mishaps.full_until && !self.healing
    }

    /// Returns whether a report contains a move whose evidence cannot be stored now.
    pub(super) fn lacks_space_for(&self, payload: &[u8]) -> bool {
        let is_move = |command: &v1::Command| matches!(command.kind, Some(Kind::PlayDispute(_)));
        self.are_stores_full()
            && v1::Batch::decode(payload).is_ok_and(|batch| batch.commands.iter().any(is_move))
    }

    /// Returns a voter's report of its space for evidence, if its view of the ledger is outdated.
    pub(super) fn space_report(&self, view: &State, node: NodeId) -> Option<Kind> {
        let is_full = self.are_stores_full();
        let report = v1::ReportEvidenceSpace { is_full, refuses_checkpoints: is_full };
        (view.lacks_evidence_space(node) != is_full).then_some(Kind::ReportEvidenceSpace(report))
    }
}
