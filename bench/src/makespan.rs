//! An array on simulated machines, scheduled by the state machine that the coordinators run: how close it comes to the time that
//! no schedule could beat.
//!
//! Machines do what workers do: they run leases one into the other, report whole blocks each second, give back what they have
//! not begun, and say what room is left when they have begun all. Every message takes a tenth of a second each way, log and network together.
//! They have no agent, unlike those of `sim::worker`: its clock counts milliseconds, and tasks here take microseconds.

use crate::{
    population::{Population, command, owed},
    sim::rng::Rng,
};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_state::{
    Assignment, Task,
    ids::{JobId, MachineId, made_id},
    measure,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

type Micros = u64;

/// A thousandth of the shortest time that a trial should take.
const LATENCY_US: Micros = 100_000;
const REPORT_EVERY_US: Micros = 1_000_000;
/// How soon a program fails that lacks something.
const FAILS_US: Micros = 5_000;
/// The log carries time also when nobody says anything.
const TICK_US: Micros = 200_000;
/// How soon a machine notices that it has begun everything.
const SPARE_AFTER_US: Micros = 100_000;
/// How long nothing is heard of a lost machine before the ledger is told.
const SILENCE_US: Micros = 1_000_000;
/// Longest trial: something is wrong then.
const END_US: Micros = 3_600_000_000;
/// Further attempts of a task that fails.
const RETRIES: u32 = 2;
/// The only coordinator's key.
const NODE: [u8; 32] = [1; 32];

/// How fast a machine is: work a microsecond, from some time on each. 0 at the end: it is lost.
#[derive(Debug, Clone)]
pub struct Pace(pub Vec<(Micros, f64)>);

impl Pace {
    /// When work is done that begins at a time; never if the machine is lost before.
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

    /// Work that it can do until a time.
    fn until(&self, end: f64) -> f64 {
        let next = |at: usize| self.0.get(at + 1).map_or(end, |(next, _)| (*next as f64).min(end));
        self.0.iter().enumerate().map(|(at, (begins, speed))| (next(at) - *begins as f64).max(0.0) * speed).sum()
    }

    fn lost_at(&self) -> Option<Micros> {
        self.0.last().filter(|(_, speed)| *speed == 0.0).map(|(at, _)| *at)
    }
}

/// Machines and tasks.
#[derive(Debug, Clone, Default)]
pub struct Trial {
    /// How fast a core of each machine is.
    pub paces: Vec<Pace>,
    /// Cores of each machine.
    pub cores: u32,
    /// Work of each task.
    pub tasks: Vec<f64>,
    /// The first machines, so many of them, lack the program: its tasks fail there at once.
    pub lacking: usize,
    /// Work that each core of the others has when the array is submitted.
    pub busy: f64,
}

impl Trial {
    /// The time that no schedule can beat: all machines busy to the end, and the longest task on the fastest machine.
    pub fn bound_us(&self) -> f64 {
        let work: f64 = self.tasks.iter().sum();
        let (mut low, mut high) = (0.0, END_US as f64);
        for _ in 0..64 {
            let middle = f64::midpoint(low, high);
            let done: f64 = self.paces.iter().map(|pace| pace.until(middle) * f64::from(self.cores)).sum();
            if done < work { low = middle } else { high = middle }
        }
        let fastest = self.paces.iter().flat_map(|pace| &pace.0).map(|(_, speed)| *speed).fold(0.0, f64::max);
        let longest = self.tasks.iter().copied().fold(0.0, f64::max);
        high.max(longest / fastest)
    }

    /// The same without the machines that lack the program.
    #[must_use]
    pub fn without_lacking(&self) -> Self {
        Self { paces: self.paces[self.lacking..].to_vec(), lacking: 0, ..self.clone() }
    }

    /// The time if each core took the next task the moment it is free: what is left for who does not know beforehand how long tasks take.
    #[must_use]
    pub fn next_to_free_us(&self) -> Micros {
        let cores = self.paces.iter().enumerate().flat_map(|(at, _)| (0..self.cores).map(move |core| (0, at, core)));
        let mut free: BTreeSet<(Micros, usize, u32)> = cores.collect();
        let mut last = 0;
        for work in &self.tasks {
            // A core that is lost before it is done leaves the task to the next.
            while let Some((from, at, core)) = free.pop_first() {
                let Some(done) = self.paces[at].done(from, *work) else { continue };
                last = last.max(done);
                free.insert((done, at, core));
                break;
            }
        }
        last
    }

    /// How long it took.
    ///
    /// # Errors
    /// When it does not end, or counts other tasks than there are.
    pub fn run(&self, seed: u64) -> crate::Result<Micros> {
        Run::new(self, Rng::new(seed)).run_to_end()
    }
}

// Few at a time: their size is no matter.
#[allow(clippy::large_enum_variant)]
#[derive(Debug)]
enum Event {
    /// A command reaches the log; without one it carries time alone.
    Said(Option<([u8; 32], Kind)>),
    /// A machine learns what it is owed.
    Owed(usize, Vec<Assignment>),
    /// A machine has done a task that it began under this number.
    Done { machine: usize, lease: String, task: u32, started: u64 },
    /// It is time to report.
    Report { machine: usize, lease: String },
    /// A machine that has begun everything has had the time to say so.
    Room(usize),
}

#[derive(Debug, Default)]
struct Machine {
    key: [u8; 32],
    id: Option<MachineId>,
    leases: Vec<Lease>,
    /// The tasks that run: their numbers, and the leases that they are of.
    running: Vec<(u64, String)>,
    known: BTreeSet<String>,
    /// Cores that it last said to be left, since it was last given something.
    said: Option<u32>,
}

#[derive(Debug)]
struct Lease {
    key: String,
    job: Vec<u8>,
    attempt: u32,
    first: u32,
    next: u32,
    end: u32,
    /// Tasks that were reported, and those that are done and were not.
    reported: u32,
    done: BTreeSet<u32>,
    copy: bool,
    unproven: bool,
    /// Nothing more of it begins, since the program has failed here.
    halted: bool,
}

struct Run<'a> {
    trial: &'a Trial,
    all: Population,
    rng: Rng,
    machines: Vec<Machine>,
    places: BTreeMap<MachineId, usize>,
    events: BTreeMap<(Micros, u64), Event>,
    now: Micros,
    count: u64,
    job: JobId,
    began_ms: u64,
}

impl<'a> Run<'a> {
    fn new(trial: &'a Trial, rng: Rng) -> Self {
        let mut all = Population::new(1);
        let mut machines = Vec::new();
        let mut places = BTreeMap::new();
        for at in 0..trial.paces.len() {
            let id = measure::machine(&mut all.state, all.ids[0], at as u64 + 1_000);
            let key = all.state.machine(id).map_or([0; 32], |row| row.key);
            places.insert(id, at);
            machines.push(Machine { key, id: Some(id), ..Machine::default() });
        }
        let began_ms = all.now_ms();
        let (events, job) = (BTreeMap::new(), JobId([0; 20]));
        Self { trial, all, rng, machines, places, events, now: 0, count: 0, job, began_ms }
    }

    fn run_to_end(mut self) -> crate::Result<Micros> {
        let cores = self.trial.cores;
        for key in self.machines.iter().map(|machine| machine.key).collect::<Vec<_>>() {
            let declared =
                v1::DeclareCapacity { cores, programs: "owner".to_owned(), ..v1::DeclareCapacity::default() };
            self.apply(Some((key, Kind::DeclareCapacity(declared))));
        }
        // One with a program may fail.
        let argv = if self.trial.lacking > 0 { vec!["render".to_owned()] } else { Vec::new() };
        let submit = v1::SubmitArray {
            name: "trial".to_owned(),
            program: Some(v1::Program { argv, ..v1::Program::default() }),
            retries: RETRIES,
            ..v1::SubmitArray::default()
        };
        if self.trial.busy > 0.0 {
            let lacking = self.machines[..self.trial.lacking].iter().filter_map(|machine| machine.id);
            let others = lacking.map(|id| format!("machine != \"{id}\"")).collect::<Vec<_>>().join(" && ");
            let tasks = u64::from(cores) * (self.machines.len() - self.trial.lacking) as u64;
            let busy = Kind::SubmitArray(Box::new(v1::SubmitArray { tasks, query: others, ..submit.clone() }));
            self.apply(Some((self.all.keys[0], busy)));
        }
        let tasks = self.trial.tasks.len() as u64;
        self.apply(Some((self.all.keys[0], Kind::SubmitArray(Box::new(v1::SubmitArray { tasks, ..submit })))));
        for (at, pace) in self.trial.paces.iter().enumerate() {
            if let (Some(lost), Some(id)) = (pace.lost_at(), self.machines[at].id) {
                let silent_ms = SILENCE_US / 1_000;
                let lost_kind = Kind::MachineLost(v1::MachineLost { machine: id.0.to_vec(), silent_ms });
                self.at(lost + SILENCE_US, Event::Said(Some((NODE, lost_kind))));
            }
        }
        self.at(TICK_US, Event::Said(None));
        while let Some(((now, _), event)) = self.events.pop_first() {
            self.now = now;
            self.on(event);
            let Some(row) = self.all.state.array(self.job) else { return Err("the array is gone".to_owned()) };
            if row.state.closed() {
                self.all.state.check_invariants().map_err(|reason| format!("the state is broken: {reason}"))?;
                let all = row.done == self.trial.tasks.len() as u64 && row.failed == 0;
                return if all { Ok(now) } else { Err(format!("{} tasks are done, {}", row.done, row.reason)) };
            }
            if now > END_US {
                return Err(format!("it does not end: {} tasks are done after {} leases", row.done, row.attempts));
            }
        }
        Err("nothing happens any more".to_owned())
    }

    fn at(&mut self, when: Micros, event: Event) {
        self.count += 1;
        self.events.insert((when, self.count), event);
    }

    fn on(&mut self, event: Event) {
        match event {
            Event::Said(said) => {
                if said.is_none() {
                    self.at(self.now + TICK_US, Event::Said(None));
                }
                self.apply(said);
            }
            Event::Owed(machine, owed) => self.owed(machine, &owed),
            Event::Done { machine, lease, task, started } => self.done(machine, &lease, task, started),
            Event::Room(machine) => self.tell_room(machine),
            Event::Report { machine, lease } => {
                self.report(machine, &lease);
                if self.machines[machine].leases.iter().any(|held| held.key == lease) {
                    self.at(self.now + REPORT_EVERY_US, Event::Report { machine, lease });
                }
            }
        }
    }

    fn apply(&mut self, said: Option<([u8; 32], Kind)>) {
        self.all.wait_until(self.began_ms + self.now / 1_000);
        let submits = matches!(said, Some((_, Kind::SubmitArray(_))));
        let envelopes: Vec<Vec<u8>> =
            said.into_iter().map(|(key, kind)| self.all.envelope_of(key, vec![command(kind)])).collect();
        let entry = self.all.entry(envelopes, 0);
        let applied = self.all.state.apply(self.all.state.index() + 1, &entry);
        if let Some(result) = applied.results.first().filter(|_| submits) {
            self.job = JobId(made_id("job", &result.key, &result.command_id, 0));
        }
        for id in owed(&applied.effects) {
            let owed = self.all.state.owed(id);
            if let Some(machine) = self.places.get(&id).copied() {
                self.at(self.now + LATENCY_US, Event::Owed(machine, owed));
            }
        }
    }

    fn say(&mut self, machine: usize, kind: Kind) {
        let lost = self.trial.paces[machine].lost_at().is_some_and(|at| at <= self.now);
        if !lost {
            self.at(self.now + LATENCY_US, Event::Said(Some((self.machines[machine].key, kind))));
        }
    }

    fn owed(&mut self, at: usize, owed: &[Assignment]) {
        let machine = &mut self.machines[at];
        let keys: BTreeSet<&str> = owed.iter().map(|owed| owed.key.as_str()).collect();
        // What is withdrawn stops.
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
                    machine.said = None;
                    self.at(self.now + REPORT_EVERY_US, Event::Report { machine: at, lease: owed.key.clone() });
                }
                Task::ReturnBlocks { job, attempt, from, .. } => {
                    let held = machine.leases.iter_mut().find(|lease| lease.attempt == *attempt);
                    let end = held.map_or(u32::MAX, |lease| {
                        lease.end = lease.end.min(lease.next.max(*from));
                        lease.next.max(*from)
                    });
                    let returned =
                        v1::BlocksReturned { job: job.0.to_vec(), attempt: *attempt, end, before: Vec::new() };
                    self.say(at, Kind::BlocksReturned(returned));
                }
                _ => {}
            }
        }
        self.finish(at);
        self.start(at);
    }

    /// Begins tasks on the cores that have none.
    fn start(&mut self, at: usize) {
        let cores = self.trial.cores as usize;
        while self.machines[at].running.len() < cores {
            let machine = &mut self.machines[at];
            let Some(lease) = machine.leases.iter_mut().find(|lease| lease.next < lease.end && !lease.halted) else {
                if !machine.running.is_empty() {
                    self.at(self.now + SPARE_AFTER_US, Event::Room(at));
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
                self.at(self.now + FAILS_US, Event::Done { machine: at, lease, task, started });
                continue;
            }
            // A tenth more or less each time.
            let noise = 1.0 + normal(&mut self.rng) * 0.1;
            let work = if main { self.trial.tasks[task as usize] * noise.max(0.1) } else { self.trial.busy };
            if let Some(when) = self.trial.paces[at].done(self.now, work) {
                self.at(when, Event::Done { machine: at, lease, task, started });
            }
        }
    }

    /// Says how many cores have nothing to do beside others that have, if that is news.
    fn tell_room(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        let left = self.trial.cores - machine.running.len() as u32;
        let all_begun = machine.leases.iter().all(|lease| lease.next == lease.end) && !machine.running.is_empty();
        if all_begun && left > 0 && machine.said != Some(left) {
            machine.said = Some(left);
            self.say(at, Kind::DeclareRoom(v1::DeclareRoom { cores: left, ..v1::DeclareRoom::default() }));
        }
    }

    fn done(&mut self, at: usize, key: &str, task: u32, started: u64) {
        let machine = &mut self.machines[at];
        let Some(place) = machine.running.iter().position(|(running, _)| *running == started) else { return };
        machine.running.swap_remove(place);
        let lease = machine.leases.iter_mut().find(|lease| lease.key == key);
        if let Some(lease) = lease {
            if at < self.trial.lacking && lease.job[..] == self.job.0[..] {
                // Somebody else has it from now on, or it counts.
                lease.reported += 1;
                lease.halted = lease.unproven;
                let failed = failed(lease, task);
                self.say(at, failed);
            } else {
                lease.done.insert(task);
            }
        }
        self.finish(at);
        self.start(at);
    }

    /// Reports leases that are over at once.
    fn finish(&mut self, at: usize) {
        let over = |lease: &&Lease| lease.first + lease.reported + lease.done.len() as u32 == lease.end;
        let over: Vec<String> = self.machines[at].leases.iter().filter(over).map(|lease| lease.key.clone()).collect();
        for key in over {
            self.report(at, &key);
            self.machines[at].leases.retain(|lease| lease.key != key);
        }
    }

    /// Reports what is done of a lease.
    fn report(&mut self, at: usize, key: &str) {
        let Some(lease) = self.machines[at].leases.iter_mut().find(|lease| lease.key == key) else { return };
        lease.reported += lease.done.len() as u32;
        let mut runs: Vec<Range<u32>> = Vec::new();
        for task in std::mem::take(&mut lease.done) {
            match runs.last_mut().filter(|run| run.end == task && !lease.copy) {
                Some(run) => run.end += 1,
                None => runs.push(task..task + 1),
            }
        }
        let ended: Vec<Kind> = runs.into_iter().map(|run| ended(lease, run, 0)).collect();
        ended.into_iter().for_each(|kind| self.say(at, kind));
    }
}

/// What a machine says of a task that failed there each time.
fn failed(lease: &Lease, task: u32) -> Kind {
    if lease.unproven {
        let (job, attempt) = (lease.job.clone(), lease.attempt);
        let (reason, detail) = ("program".to_owned(), format!("task {task} exited with 127"));
        return Kind::TaskFailed(v1::TaskFailed { job, attempt, reason, detail, block: Some(task), false_delta: None });
    }
    ended(lease, task..task + 1, 1)
}

/// What a machine says of tasks that have ended, so many of which have failed.
fn ended(lease: &Lease, tasks: Range<u32>, failed: u64) -> Kind {
    let (job, attempt, first, count) = (lease.job.clone(), lease.attempt, tasks.start, tasks.len() as u32);
    let root = vec![7; 32];
    Kind::BlocksDone(v1::BlocksDone { job, attempt, first, count, failed, root, ..v1::BlocksDone::default() })
}

/// From the standard normal distribution (Box and Muller, 1958).
pub fn normal(rng: &mut Rng) -> f64 {
    (-2.0 * uniform(rng).ln()).sqrt() * (std::f64::consts::TAU * uniform(rng)).cos()
}

/// Above 0 and at most 1.
pub fn uniform(rng: &mut Rng) -> f64 {
    ((rng.word() >> 11) + 1) as f64 / (1_u64 << 53) as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pace_is_work_over_time() {
        let pace = Pace(vec![(0, 2.0), (100, 1.0), (200, 0.0)]);
        assert_eq!(pace.done(0, 100.0), Some(50));
        assert_eq!(pace.done(50, 150.0), Some(150));
        assert_eq!(pace.done(150, 100.0), None);
        assert_eq!(pace.until(150.0), 250.0);
        assert_eq!(pace.lost_at(), Some(200));
        let trial =
            Trial { paces: vec![pace, Pace(vec![(0, 1.0)])], tasks: vec![50.0; 6], cores: 1, ..Trial::default() };
        assert_eq!(trial.bound_us().round(), 100.0);
    }
}
