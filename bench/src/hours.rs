//! Simulates long-running programs on machines that are benchmarked and spot-checked at the same
//! time, and counts the runs that are lost without a machine failure.
//!
//! The coordinators' state machine is driven through its log, and each machine runs the real worker
//! agent. There is no Raft and no disk, and computation is modelled as waiting. Each machine has
//! its own owner, whose array job keeps it busy.

use crate::{
    drilling::network::{Network, owner},
    population::command,
    sim::{
        clock::Micros,
        queue::Queue,
        worker::{LongPrograms, SimWorker, WorkerAction},
    },
};
use matrixai_coordinator::{wire_assignment, wire_outcome};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::sha256;
use matrixai_state::{
    Assignment, Outcome, Task,
    ids::{JobId, MachineId},
};
use prost::Message as _;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// The parameters of an `igemm` of size class S, followed by the speed at which it takes four
/// seconds.
const PARAMS: [u32; 8] = [1024, 1024, 1024, 16, 0, 0, 0, 0];
const OPS_PER_S: u64 = 1 << 33;
/// The number of benchmark work units per campaign, followed by the number of machines that compute
/// each unit.
const CAMPAIGN_UNITS: u32 = 10_000;
const REDUNDANCY: u32 = 3;
/// The number of cores of each machine, all of which each program uses.
const CORES: u32 = 4;
/// The number of tasks in each machine's array job, which is more than it can run in a year.
const TASKS: u64 = 100_000;
/// The message latency, followed by the interval at which the coordinator checks whether a beacon
/// round is due.
const LATENCY_US: Micros = 50_000;
const BEAT_US: Micros = 1_000_000;
/// The delays after an event at which a worker flushes its deferred messages: first piggybacked
/// reports, then batches of commitments.
const TICK_DELAYS_US: [Micros; 2] = [300_000, 5_100_000];

/// The parameters of a simulation of long-running programs.
#[derive(Debug, Clone, Copy)]
pub struct LongRunTrial {
    /// The number of machines.
    pub machines: u64,
    /// The simulated time, in hours.
    pub hours: u64,
    /// The durations of the shortest and the longest program, in seconds.
    pub lasts_s: (u64, u64),
    /// The interval between two benchmark (drilling) work units, in seconds.
    pub unit_every_s: u64,
}

/// The results of a simulation of long-running programs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LongRunStats {
    /// The number of programs that the ledger records as completed.
    pub ended: u64,
    /// The number of runs that were aborted or whose completion report was refused.
    pub lost: u64,
    /// The number of accepted benchmark (drilling) work units.
    pub units: u64,
    /// The number of row challenges (requests for the per-row digests of a benchmark result) that
    /// machines received.
    pub asked: u64,
    /// The longest time that a machine took to answer a row challenge, in milliseconds.
    pub longest_ms: u64,
    /// The number of times that a machine was late in answering a row challenge.
    pub silent: u64,
    /// The number of times that a machine was suspended.
    pub suspended: u64,
}

impl LongRunStats {
    /// Returns whether the simulation exercised programs, benchmarks and spot checks of benchmark
    /// results without losing anything.
    pub fn holds(&self) -> bool {
        let tried = self.ended > 0 && self.units > 0 && self.asked > 0;
        tried && (self.lost, self.silent, self.suspended) == (0, 0, 0)
    }

    /// Returns the results as JSON for the benchmark's last line of output.
    pub fn to_json(&self) -> Value {
        json!({
            "ended": self.ended, "lost": self.lost, "units": self.units, "asked": self.asked, "longest_ms": self.longest_ms,
            "silent": self.silent, "suspended": self.suspended,
        })
    }
}

#[derive(Debug)]
enum Event {
    /// The coordinator performs its periodic work.
    Beat,
    /// A worker's timer fires.
    Timer { worker: usize, number: u64 },
    /// A worker flushes its deferred messages.
    Tick(usize),
    /// A worker's signed report reaches the replicated log.
    Report { worker: usize, id: [u8; 16], payload: Vec<u8> },
    /// A message from the coordinator reaches a worker.
    Notification { worker: usize, notification: Notification },
}

#[derive(Debug)]
enum Notification {
    Assigned(Box<Assignment>),
    Withdrawn(String),
    Acked([u8; 16], Vec<v1::Outcome>),
}

struct Run {
    trial: LongRunTrial,
    network: Network,
    began_ms: u64,
    workers: Vec<SimWorker>,
    indices: BTreeMap<MachineId, usize>,
    /// The array job of each machine's owner.
    jobs: Vec<JobId>,
    /// The keys that identify the work assignments that each worker has received.
    sent: Vec<BTreeSet<String>>,
    /// The start time of each unanswered row challenge (a spot check of a benchmark result), in
    /// microseconds.
    asked: BTreeMap<String, Micros>,
    queue: Queue<Event>,
    events: u64,
    now: Micros,
    stats: LongRunStats,
}

impl LongRunTrial {
    /// Runs the simulation for the configured time.
    ///
    /// # Errors
    /// Fails if a state invariant is violated.
    ///
    /// # Panics
    /// Panics if the state machine refuses a valid command.
    pub fn run(&self) -> crate::Result<LongRunStats> {
        let mut run = Run::new(*self);
        run.begin();
        let end_us = self.hours * 3_600 * 1_000_000;
        while let Some((now, event)) = run.queue.pop().filter(|(now, _)| *now <= end_us) {
            run.now = now;
            run.network.now_ms = run.began_ms + now / 1_000;
            run.on(event);
        }
        run.evaluate()
    }
}

impl Run {
    fn new(trial: LongRunTrial) -> Self {
        let mut network = Network::bootstrap(1);
        let cluster_id = *network.state.cluster_id();
        let (shortest_s, longest_s) = trial.lasts_s;
        let machines: Vec<MachineId> =
            (0..trial.machines).map(|number| network.join(number)).collect();
        let worker = |machine: &MachineId| {
            let worker = SimWorker::honest(network.key(*machine), &cluster_id, OPS_PER_S);
            worker.with_programs(shortest_s * 1_000_000, longest_s * 1_000_000)
        };
        Self {
            trial,
            began_ms: network.now_ms,
            workers: machines.iter().map(worker).collect(),
            indices: machines
                .iter()
                .enumerate()
                .map(|(place, machine)| (*machine, place))
                .collect(),
            sent: vec![BTreeSet::new(); machines.len()],
            jobs: Vec::new(),
            network,
            asked: BTreeMap::new(),
            queue: Queue::default(),
            events: 0,
            now: 0,
            stats: LongRunStats::default(),
        }
    }

    fn begin(&mut self) {
        for worker in 0..self.workers.len() {
            let submit = v1::SubmitArray {
                name: "hours".to_owned(),
                tasks: TASKS,
                program: Some(v1::Program::default()),
                cores: CORES,
                ..v1::SubmitArray::default()
            };
            let number = worker as u64;
            let id = sha256(&[b"submit", &number.to_le_bytes()]);
            let id = std::array::from_fn(|at| id[at]);
            let payload = v1::Batch {
                project: String::new(),
                commands: vec![command(Kind::SubmitArray(Box::new(submit)))],
                linked: false,
            };
            let (_, outcomes) = self.network.relay(owner(number), id, payload.encode_to_vec());
            let [Outcome::Done { id: Some(job) }] = outcomes[..] else {
                panic!("no array: {outcomes:?}")
            };
            self.jobs.push(JobId(job));
            let actions = self.workers[worker].connected(Some(self.began_ms), 0);
            self.perform(worker, actions);
        }
        self.after(0, Event::Beat);
    }

    fn after(&mut self, after_us: Micros, event: Event) {
        self.events += 1;
        self.queue.push(self.now + after_us, self.events, event);
    }

    fn on(&mut self, event: Event) {
        let now_ms = self.now / 1_000;
        let (worker, actions) = match event {
            Event::Beat => return self.beat(),
            Event::Report { worker, id, payload } => return self.report(worker, id, payload),
            Event::Tick(worker) => {
                let actions = self.workers[worker].tick(now_ms);
                return self.perform(worker, actions);
            }
            Event::Timer { worker, number } => (worker, self.workers[worker].later(number, now_ms)),
            Event::Notification { worker, notification } => {
                let of = &mut self.workers[worker];
                let actions = match notification {
                    Notification::Assigned(assignment) => {
                        of.assigned(wire_assignment(*assignment, self.began_ms + now_ms), now_ms)
                    }
                    Notification::Withdrawn(key) => of.withdrawn(key, now_ms),
                    Notification::Acked(id, outcomes) => of.acked(id, outcomes, now_ms),
                };
                (worker, actions)
            }
        };
        self.perform(worker, actions);
        TICK_DELAYS_US.into_iter().for_each(|after_us| self.after(after_us, Event::Tick(worker)));
    }

    fn perform(&mut self, worker: usize, actions: Vec<WorkerAction>) {
        for action in actions {
            match action {
                WorkerAction::Later { after_us, number } => {
                    self.after(after_us, Event::Timer { worker, number })
                }
                WorkerAction::Send { id, payload } => {
                    self.after(LATENCY_US, Event::Report { worker, id, payload })
                }
            }
        }
    }

    /// Runs once a second to apply a beacon round, report inquiry findings, and publish more units
    /// when all have been assigned.
    fn beat(&mut self) {
        self.after(BEAT_US, Event::Beat);
        if self.network.state.campaigns().all(|row| row.drawn == row.units) {
            self.network.publish(
                PARAMS,
                CAMPAIGN_UNITS,
                REDUNDANCY,
                self.trial.unit_every_s * 1_000,
            );
        }
        let owed = self.network.beat_if_due();
        self.notify(owed);
        let owed = self.network.submit(self.network.findings());
        self.notify(owed);
    }

    fn report(&mut self, worker: usize, id: [u8; 16], payload: Vec<u8>) {
        let reports_programs =
            |command: &v1::Command| matches!(command.kind, Some(Kind::BlocksDone(_)));
        let programs = v1::Batch::decode(payload.as_slice())
            .is_ok_and(|batch| batch.commands.iter().any(reports_programs));
        let (owed, outcomes) = self.network.relay(self.workers[worker].key, id, payload);
        let refused =
            outcomes.iter().filter(|outcome| matches!(outcome, Outcome::Refused(_))).count() as u64;
        self.stats.lost += if programs { refused } else { 0 };
        let outcomes = outcomes.iter().map(wire_outcome).collect();
        self.after(
            LATENCY_US,
            Event::Notification { worker, notification: Notification::Acked(id, outcomes) },
        );
        self.notify(owed);
    }

    /// Sends workers their new assignments and withdraws the obsolete ones, as a coordinator does.
    fn notify(&mut self, machines: BTreeSet<MachineId>) {
        for machine in machines {
            let Some(worker) = self.indices.get(&machine).copied() else { continue };
            let owed = self.network.state.assignments(machine);
            let keys: BTreeSet<String> =
                owed.iter().map(|assignment| assignment.key.clone()).collect();
            let before = std::mem::replace(&mut self.sent[worker], keys);
            for assignment in
                owed.into_iter().filter(|assignment| !before.contains(&assignment.key))
            {
                if let Task::ShowRows { .. } = assignment.task {
                    self.stats.asked += 1;
                    self.asked.insert(format!("{worker}/{}", assignment.key), self.now);
                }
                let notification = Notification::Assigned(Box::new(assignment));
                self.after(LATENCY_US, Event::Notification { worker, notification });
            }
            let gone: Vec<String> = before.difference(&self.sent[worker]).cloned().collect();
            for key in gone {
                if let Some(since) = self.asked.remove(&format!("{worker}/{key}")) {
                    self.stats.longest_ms = self.stats.longest_ms.max((self.now - since) / 1_000);
                }
                self.after(
                    LATENCY_US,
                    Event::Notification { worker, notification: Notification::Withdrawn(key) },
                );
            }
        }
    }

    fn evaluate(mut self) -> crate::Result<LongRunStats> {
        let state = &self.network.state;
        state
            .check_invariants()
            .map_err(|reason| format!("a state invariant is violated: {reason}"))?;
        let count = |kind: &str| self.network.events.get(kind).copied().unwrap_or(0);
        let resident = self.jobs.iter().filter_map(|job| state.array(*job)).map(|row| row.done);
        self.stats.ended = resident.sum::<u64>() + state.retired_totals().done_tasks;
        self.stats.units = count("unit.accepted");
        (self.stats.silent, self.stats.suspended) =
            (count("machine.silent"), count("machine.suspended"));
        self.stats.lost += self
            .workers
            .iter()
            .filter_map(SimWorker::programs)
            .map(|of: &LongPrograms| of.lost)
            .sum::<u64>();
        Ok(self.stats)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn benchmarking_does_not_interrupt_running_programs() {
        let trial =
            LongRunTrial { machines: 24, hours: 12, lasts_s: (120, 3_600), unit_every_s: 20 };
        let stats = trial.run().unwrap();
        assert!(stats.holds() && stats.longest_ms < 1_000, "{stats:?}");
    }
}
