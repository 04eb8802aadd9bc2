//! Simulates an array job that the coordinators' state machine schedules, and compares its makespan
//! with a lower bound.
//!
//! The machines behave like workers: they run leases back to back, report finished chunks every
//! second, return unstarted chunks for work stealing, and declare their spare capacity once all
//! tasks have started. Each message takes a tenth of a second in each direction, including the log
//! and the network. Unlike `sim::worker`, the machines do not use the real agent, whose millisecond
//! clock is too coarse for these tasks.

use crate::{
    population::{Population, affected_machines, command, created_id},
    sim::rng::Rng,
};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_state::{
    Assignment, Task,
    ids::{JobId, MachineId},
    measure,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

type Micros = u64;

/// The one-way message latency, which is a thousandth of the shortest intended trial.
const LATENCY_US: Micros = 100_000;
const REPORT_EVERY_US: Micros = 1_000_000;
/// The time after which a task fails on a machine that lacks its program.
const FAILS_US: Micros = 5_000;
/// The interval of empty log entries, which advance ledger time when there are no commands.
const TICK_US: Micros = 200_000;
/// The delay before a machine reports its spare capacity after starting all its tasks.
const SPARE_AFTER_US: Micros = 100_000;
/// The time for which a failed machine is unresponsive before it is declared lost.
const SILENCE_US: Micros = 1_000_000;
/// The limit on a trial's simulated time. Exceeding it indicates a bug.
const END_US: Micros = 3_600_000_000;
/// The number of retries of a failed task.
const RETRIES: u32 = 2;
/// The only coordinator's key.
const NODE: [u8; 32] = [1; 32];

/// A machine's speed over time, as pairs of start time and work per microsecond. A final speed of 0
/// means that the machine fails.
#[derive(Debug, Clone)]
pub struct SpeedProfile(pub Vec<(Micros, f64)>);

impl SpeedProfile {
    /// Returns the time at which work started at `from` finishes, or `None` if the machine fails
    /// first.
    fn done(&self, from: Micros, work: f64) -> Option<Micros> {
        let mut left = work;
        for (at, (begins, speed)) in self.0.iter().enumerate() {
            let ends = self.0.get(at + 1).map_or(f64::INFINITY, |(next, _)| *next as f64);
            let begins = (*begins).max(from) as f64;
            let can = (ends - begins).max(0.0) * speed;
            if left <= can && *speed > 0.0 {
                return Some((begins + left / speed) as Micros);
            }
            left -= if can.is_finite() { can } else { 0.0 };
        }
        None
    }

    /// Returns the total work that the machine can do before `end`.
    fn until(&self, end: f64) -> f64 {
        let next = |at: usize| self.0.get(at + 1).map_or(end, |(next, _)| (*next as f64).min(end));
        self.0
            .iter()
            .enumerate()
            .map(|(at, (begins, speed))| (next(at) - *begins as f64).max(0.0) * speed)
            .sum()
    }

    fn lost_at(&self) -> Option<Micros> {
        self.0.last().filter(|(_, speed)| *speed == 0.0).map(|(at, _)| *at)
    }
}

/// The machines and tasks of one makespan simulation.
#[derive(Debug, Clone, Default)]
pub struct MakespanTrial {
    /// The speed profile of each machine's cores.
    pub profiles: Vec<SpeedProfile>,
    /// The number of cores per machine.
    pub cores: u32,
    /// The amount of work in each task.
    pub tasks: Vec<f64>,
    /// The number of machines, starting from the first, that lack the program and on which tasks
    /// fail immediately.
    pub lacking: usize,
    /// The work that each core of the other machines still has to do when the job is submitted.
    pub busy: f64,
    /// The job's `--away` time in seconds, or `None` for the default.
    pub away_s: Option<u32>,
}

impl MakespanTrial {
    /// Returns a lower bound on the makespan, which is the larger of the time with all machines
    /// fully busy and the time of the longest task on the fastest machine.
    pub fn bound_us(&self) -> f64 {
        let work: f64 = self.tasks.iter().sum();
        let (mut low, mut high) = (0.0, END_US as f64);
        for _ in 0..64 {
            let middle = f64::midpoint(low, high);
            let done: f64 = self
                .profiles
                .iter()
                .map(|profile| profile.until(middle) * f64::from(self.cores))
                .sum();
            if done < work { low = middle } else { high = middle }
        }
        let fastest = self
            .profiles
            .iter()
            .flat_map(|profile| &profile.0)
            .map(|(_, speed)| *speed)
            .fold(0.0, f64::max);
        let longest = self.tasks.iter().copied().fold(0.0, f64::max);
        high.max(longest / fastest)
    }

    /// Returns the same trial without the machines on which the job's program is not installed.
    #[must_use]
    pub fn without_lacking(&self) -> Self {
        Self { profiles: self.profiles[self.lacking..].to_vec(), lacking: 0, ..self.clone() }
    }

    /// Returns the makespan of a greedy schedule in which each core takes the next task as soon as
    /// it is free. This is the baseline for a scheduler that does not know task lengths in advance.
    #[must_use]
    pub fn greedy_makespan_us(&self) -> Micros {
        let cores = self
            .profiles
            .iter()
            .enumerate()
            .flat_map(|(at, _)| (0..self.cores).map(move |core| (0, at, core)));
        let mut free: BTreeSet<(Micros, usize, u32)> = cores.collect();
        let mut last = 0;
        for work in &self.tasks {
            // If a core fails before finishing the task, the next free core takes it.
            while let Some((from, at, core)) = free.pop_first() {
                let Some(done) = self.profiles[at].done(from, *work) else { continue };
                last = last.max(done);
                free.insert((done, at, core));
                break;
            }
        }
        last
    }

    /// Runs the simulation and returns the makespan.
    ///
    /// # Errors
    /// Fails if the job does not finish or completes the wrong number of tasks.
    pub fn run(&self, seed: u64) -> crate::Result<Micros> {
        Run::new(self, Rng::new(seed)).run_to_end()
    }
}

// Few events exist at a time, so their size does not matter.
#[allow(clippy::large_enum_variant)]
#[derive(Debug)]
enum Event {
    /// A command reaches the log. An entry without a command only advances time.
    Command(Option<([u8; 32], Kind)>),
    /// A machine receives its current assignments.
    Assignments(usize, Vec<Assignment>),
    /// A machine finishes a task, identified by the sequence number of its start.
    Done { machine: usize, lease: String, task: u32, started: u64 },
    /// A machine's periodic progress report on its leased tasks is due.
    Report { machine: usize, lease: String },
    /// A machine that has started all its tasks reports its spare capacity.
    SpareCapacity(usize),
}

#[derive(Debug, Default)]
struct Machine {
    key: [u8; 32],
    id: Option<MachineId>,
    leases: Vec<Lease>,
    /// The sequence number and lease key of each running task.
    running: Vec<(u64, String)>,
    known: BTreeSet<String>,
    /// The number of spare cores that the machine last reported since it received a lease.
    reported_spare: Option<u32>,
}

#[derive(Debug)]
struct Lease {
    key: String,
    job: Vec<u8>,
    attempt: u32,
    first: u32,
    next: u32,
    end: u32,
    /// The number of reported tasks. `done` holds the finished tasks that have not been reported
    /// yet.
    reported: u32,
    done: BTreeSet<u32>,
    copy: bool,
    unproven: bool,
    /// Whether the lease starts no further tasks because the program failed on this machine.
    halted: bool,
}

struct Run<'a> {
    trial: &'a MakespanTrial,
    all: Population,
    rng: Rng,
    machines: Vec<Machine>,
    indices: BTreeMap<MachineId, usize>,
    events: BTreeMap<(Micros, u64), Event>,
    now: Micros,
    count: u64,
    job: JobId,
    began_ms: u64,
}

impl<'a> Run<'a> {
    fn new(trial: &'a MakespanTrial, rng: Rng) -> Self {
        let mut all = Population::new(1);
        let mut machines = Vec::new();
        let mut indices = BTreeMap::new();
        for at in 0..trial.profiles.len() {
            let id = measure::machine(&mut all.state, all.ids[0], at as u64 + 1_000);
            let key = all.state.machine(id).map_or([0; 32], |row| row.key);
            indices.insert(id, at);
            machines.push(Machine { key, id: Some(id), ..Machine::default() });
        }
        let began_ms = all.now_ms();
        let (events, job) = (BTreeMap::new(), JobId([0; 20]));
        Self { trial, all, rng, machines, indices, events, now: 0, count: 0, job, began_ms }
    }

    fn run_to_end(mut self) -> crate::Result<Micros> {
        let cores = self.trial.cores;
        for key in self.machines.iter().map(|machine| machine.key).collect::<Vec<_>>() {
            let declared = v1::DeclareCapacity {
                cores,
                programs: "owner".to_owned(),
                ..v1::DeclareCapacity::default()
            };
            self.apply(Some((key, Kind::DeclareCapacity(declared))));
        }
        // Only a job that runs a program can have failing tasks.
        let argv = if self.trial.lacking > 0 { vec!["render".to_owned()] } else { Vec::new() };
        let submit = v1::SubmitArray {
            name: "trial".to_owned(),
            program: Some(v1::Program { argv, ..v1::Program::default() }),
            retries: RETRIES,
            away_s: self.trial.away_s,
            ..v1::SubmitArray::default()
        };
        if self.trial.busy > 0.0 {
            let lacking =
                self.machines[..self.trial.lacking].iter().filter_map(|machine| machine.id);
            let others =
                lacking.map(|id| format!("machine != \"{id}\"")).collect::<Vec<_>>().join(" && ");
            let tasks = u64::from(cores) * (self.machines.len() - self.trial.lacking) as u64;
            let busy = Kind::SubmitArray(Box::new(v1::SubmitArray {
                tasks,
                query: others,
                ..submit.clone()
            }));
            self.apply(Some((self.all.keys[0], busy)));
        }
        let tasks = self.trial.tasks.len() as u64;
        self.apply(Some((
            self.all.keys[0],
            Kind::SubmitArray(Box::new(v1::SubmitArray { tasks, ..submit })),
        )));
        for (at, profile) in self.trial.profiles.iter().enumerate() {
            if let (Some(lost), Some(id)) = (profile.lost_at(), self.machines[at].id) {
                let silent_ms = SILENCE_US / 1_000;
                let lost_kind =
                    Kind::MachineLost(v1::MachineLost { machine: id.0.to_vec(), silent_ms });
                self.schedule(lost + SILENCE_US, Event::Command(Some((NODE, lost_kind))));
            }
        }
        self.schedule(TICK_US, Event::Command(None));
        while let Some(((now, _), event)) = self.events.pop_first() {
            self.now = now;
            self.on(event);
            let Some(row) = self.all.state.array(self.job) else {
                return Err("the array is gone".to_owned());
            };
            if row.state.closed() {
                self.all
                    .state
                    .check_invariants()
                    .map_err(|reason| format!("a state invariant is violated: {reason}"))?;
                let all = row.done == self.trial.tasks.len() as u64 && row.failed == 0;
                return if all {
                    Ok(now)
                } else {
                    Err(format!("{} tasks are done, {}", row.done, row.reason))
                };
            }
            if now > END_US {
                return Err(format!(
                    "the job does not finish: {} tasks are done after {} leases",
                    row.done, row.attempts
                ));
            }
        }
        Err("the simulation ran out of events".to_owned())
    }

    fn schedule(&mut self, when: Micros, event: Event) {
        self.count += 1;
        self.events.insert((when, self.count), event);
    }

    fn on(&mut self, event: Event) {
        match event {
            Event::Command(submitted) => {
                if submitted.is_none() {
                    self.schedule(self.now + TICK_US, Event::Command(None));
                }
                self.apply(submitted);
            }
            Event::Assignments(machine, owed) => self.on_assignments(machine, &owed),
            Event::Done { machine, lease, task, started } => {
                self.done(machine, &lease, task, started)
            }
            Event::SpareCapacity(machine) => self.report_spare_capacity(machine),
            Event::Report { machine, lease } => {
                self.report(machine, &lease);
                if self.machines[machine].leases.iter().any(|held| held.key == lease) {
                    self.schedule(self.now + REPORT_EVERY_US, Event::Report { machine, lease });
                }
            }
        }
    }

    fn apply(&mut self, submitted: Option<([u8; 32], Kind)>) {
        self.all.wait_until(self.began_ms + self.now / 1_000);
        let submits = matches!(submitted, Some((_, Kind::SubmitArray(_))));
        let envelopes: Vec<Vec<u8>> = submitted
            .into_iter()
            .map(|(key, kind)| self.all.envelope_of(key, vec![command(kind)]))
            .collect();
        let entry = self.all.entry(envelopes, 0);
        let applied = self.all.state.apply(self.all.state.index() + 1, &entry);
        if let Some(id) = applied.results.first().filter(|_| submits).and_then(created_id) {
            self.job = JobId(id);
        }
        for id in affected_machines(&applied.effects) {
            let owed = self.all.state.assignments(id);
            if let Some(machine) = self.indices.get(&id).copied() {
                self.schedule(self.now + LATENCY_US, Event::Assignments(machine, owed));
            }
        }
    }

    fn send(&mut self, machine: usize, kind: Kind) {
        let lost = self.trial.profiles[machine].lost_at().is_some_and(|at| at <= self.now);
        if !lost {
            self.schedule(
                self.now + LATENCY_US,
                Event::Command(Some((self.machines[machine].key, kind))),
            );
        }
    }

    fn on_assignments(&mut self, at: usize, owed: &[Assignment]) {
        let machine = &mut self.machines[at];
        let keys: BTreeSet<&str> = owed.iter().map(|owed| owed.key.as_str()).collect();
        // Stop the tasks of leases that have been withdrawn.
        machine.leases.retain(|lease| keys.contains(lease.key.as_str()));
        machine.running.retain(|(_, lease)| keys.contains(lease.as_str()));
        for owed in owed {
            let machine = &mut self.machines[at];
            if !machine.known.insert(owed.key.clone()) {
                continue;
            }
            match &owed.task {
                Task::Array { job, attempt, first, end, copy, unproven, .. } => {
                    machine.leases.push(Lease {
                        key: owed.key.clone(),
                        job: job.0.to_vec(),
                        attempt: *attempt,
                        first: *first,
                        next: *first,
                        end: *end,
                        reported: 0,
                        done: BTreeSet::new(),
                        copy: *copy,
                        unproven: *unproven,
                        halted: false,
                    });
                    machine.reported_spare = None;
                    self.schedule(
                        self.now + REPORT_EVERY_US,
                        Event::Report { machine: at, lease: owed.key.clone() },
                    );
                }
                Task::ReturnBlocks { job, attempt, from, .. } => {
                    let held = machine.leases.iter_mut().find(|lease| lease.attempt == *attempt);
                    let end = held.map_or(u32::MAX, |lease| {
                        lease.end = lease.end.min(lease.next.max(*from));
                        lease.next.max(*from)
                    });
                    let returned = v1::BlocksReturned {
                        job: job.0.to_vec(),
                        attempt: *attempt,
                        end,
                        before: Vec::new(),
                    };
                    self.send(at, Kind::BlocksReturned(returned));
                }
                _ => {}
            }
        }
        self.finish(at);
        self.start(at);
    }

    /// Starts tasks on the machine's idle cores.
    fn start(&mut self, at: usize) {
        let cores = self.trial.cores as usize;
        while self.machines[at].running.len() < cores {
            let machine = &mut self.machines[at];
            let Some(lease) =
                machine.leases.iter_mut().find(|lease| lease.next < lease.end && !lease.halted)
            else {
                if !machine.running.is_empty() {
                    self.schedule(self.now + SPARE_AFTER_US, Event::SpareCapacity(at));
                }
                return;
            };
            let task = lease.next;
            lease.next += 1;
            self.count += 1;
            let started = self.count;
            let main = lease.job[..] == self.job.0[..];
            let lease = lease.key.clone();
            machine.running.push((started, lease.clone()));
            if main && at < self.trial.lacking {
                self.schedule(
                    self.now + FAILS_US,
                    Event::Done { machine: at, lease, task, started },
                );
                continue;
            }
            // Task durations vary randomly with a standard deviation of 10 %.
            let noise = 1.0 + normal(&mut self.rng) * 0.1;
            let work = if main {
                self.trial.tasks[task as usize] * noise.max(0.1)
            } else {
                self.trial.busy
            };
            if let Some(when) = self.trial.profiles[at].done(self.now, work) {
                self.schedule(when, Event::Done { machine: at, lease, task, started });
            }
        }
    }

    /// Reports the number of idle cores of a partly busy machine, if that number has changed.
    fn report_spare_capacity(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        let left = self.trial.cores - machine.running.len() as u32;
        let all_begun = machine.leases.iter().all(|lease| lease.next == lease.end)
            && !machine.running.is_empty();
        if all_begun && left > 0 && machine.reported_spare != Some(left) {
            machine.reported_spare = Some(left);
            self.send(
                at,
                Kind::DeclareRoom(v1::DeclareRoom { cores: left, ..v1::DeclareRoom::default() }),
            );
        }
    }

    fn done(&mut self, at: usize, key: &str, task: u32, started: u64) {
        let machine = &mut self.machines[at];
        let Some(place) = machine.running.iter().position(|(running, _)| *running == started)
        else {
            return;
        };
        machine.running.swap_remove(place);
        let lease = machine.leases.iter_mut().find(|lease| lease.key == key);
        if let Some(lease) = lease {
            if at < self.trial.lacking && lease.job[..] == self.job.0[..] {
                // The task is either handed to another machine or counted as failed.
                lease.reported += 1;
                lease.halted = lease.unproven;
                let failed = failed(lease, task);
                self.send(at, failed);
            } else {
                lease.done.insert(task);
            }
        }
        self.finish(at);
        self.start(at);
    }

    /// Immediately reports each of the machine's leases whose tasks have all finished.
    fn finish(&mut self, at: usize) {
        let over =
            |lease: &&Lease| lease.first + lease.reported + lease.done.len() as u32 == lease.end;
        let over: Vec<String> =
            self.machines[at].leases.iter().filter(over).map(|lease| lease.key.clone()).collect();
        for key in over {
            self.report(at, &key);
            self.machines[at].leases.retain(|lease| lease.key != key);
        }
    }

    /// Reports the finished tasks of a lease.
    fn report(&mut self, at: usize, key: &str) {
        let Some(lease) = self.machines[at].leases.iter_mut().find(|lease| lease.key == key) else {
            return;
        };
        lease.reported += lease.done.len() as u32;
        let mut runs: Vec<Range<u32>> = Vec::new();
        for task in std::mem::take(&mut lease.done) {
            match runs.last_mut().filter(|run| run.end == task && !lease.copy) {
                Some(run) => run.end += 1,
                None => runs.push(task..task + 1),
            }
        }
        let ended: Vec<Kind> = runs.into_iter().map(|run| ended(lease, run, 0)).collect();
        ended.into_iter().for_each(|kind| self.send(at, kind));
    }
}

/// Builds the report for a task that failed on every attempt on this machine.
fn failed(lease: &Lease, task: u32) -> Kind {
    if lease.unproven {
        let (job, attempt) = (lease.job.clone(), lease.attempt);
        let (reason, detail) = ("program".to_owned(), format!("task {task} exited with 127"));
        return Kind::TaskFailed(v1::TaskFailed {
            job,
            attempt,
            reason,
            detail,
            block: Some(task),
            false_delta: None,
        });
    }
    ended(lease, task..task + 1, 1)
}

/// Builds the report for a range of finished tasks, of which `failed` failed.
fn ended(lease: &Lease, tasks: Range<u32>, failed: u64) -> Kind {
    let (job, attempt, first, count) =
        (lease.job.clone(), lease.attempt, tasks.start, tasks.len() as u32);
    let root = vec![7; 32];
    Kind::BlocksDone(v1::BlocksDone {
        job,
        attempt,
        first,
        count,
        failed,
        root,
        ..v1::BlocksDone::default()
    })
}

/// Samples the standard normal distribution (Box and Muller, 1958).
pub fn normal(rng: &mut Rng) -> f64 {
    (-2.0 * uniform(rng).ln()).sqrt() * (std::f64::consts::TAU * uniform(rng)).cos()
}

/// Samples a uniform number in the interval (0, 1].
pub fn uniform(rng: &mut Rng) -> f64 {
    ((rng.word() >> 11) + 1) as f64 / (1_u64 << 53) as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_speed_profile_integrates_work_over_time() {
        let profile = SpeedProfile(vec![(0, 2.0), (100, 1.0), (200, 0.0)]);
        assert_eq!(profile.done(0, 100.0), Some(50));
        assert_eq!(profile.done(50, 150.0), Some(150));
        assert_eq!(profile.done(150, 100.0), None);
        assert_eq!(profile.until(150.0), 250.0);
        assert_eq!(profile.lost_at(), Some(200));
        let trial = MakespanTrial {
            profiles: vec![profile, SpeedProfile(vec![(0, 1.0)])],
            tasks: vec![50.0; 6],
            cores: 1,
            ..MakespanTrial::default()
        };
        assert_eq!(trial.bound_us().round(), 100.0);
    }
}
