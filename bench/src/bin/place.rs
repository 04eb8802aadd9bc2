//! Measures how many array leases one core can assign on ten thousand heterogeneous machines, where
//! each array job has a three-clause machine query.
//!
//! Run `cargo run --release -p matrixai-bench --bin place
//! [-- --machines 10000 --rounds 5]`. Machines report their leases through `State::apply`, a
//! thousand reports per entry, and receive new ones. Each exhausted job is replaced, so the number
//! of live tasks stays constant. A placement is one lease, regardless of its number of tasks. The
//! result is the median CPU time of the applying thread, including reports and submissions, over
//! interleaved rounds of the three sizes.
//!
//! Two thirds of the time is spent waiting for memory, in 110 to 160 row lookups per lease. Caching
//! row positions saves up to a sixth, and further prefetching saved nothing.
#![allow(clippy::print_stdout)]

use matrixai_bench::{
    population::{Population, command, created_id},
    timing::{CpuInstant, median},
};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_state::{
    Task,
    ids::{JobId, MachineId},
    machines::Inventory,
    measure,
};
use serde_json::json;
use std::collections::BTreeMap;

/// The benchmark uses the product's allocator, because memory layout strongly affects the results.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The benchmark is repeated with each of these numbers of pending or running tasks.
const LIVE: [u64; 3] = [10_000, 100_000, 1_000_000];
/// The number of concurrent array jobs.
const ARRAYS: u64 = 20;
/// The number of reports per log entry, followed by the ledger time between entries in
/// milliseconds.
const REPORTS: usize = 1_000;
const ADVANCE_MS: u64 = 100;
/// The number of log entries that are applied in one round of measurement.
const ENTRIES: usize = 100;
const REGIONS: [&str; 5] = ["africa", "america", "asia", "europe", "oceania"];

struct Network {
    all: Population,
    machines: Vec<([u8; 32], MachineId)>,
    /// The index of the machine that is next to report its finished tasks.
    next: usize,
    /// The number of tasks in each array job.
    tasks: u64,
    submitted: u64,
    /// The number of leases assigned so far for each array job.
    arrays: BTreeMap<JobId, u64>,
    leases: u64,
    cpu_ns: u64,
}

impl Network {
    fn new(machines: usize, live: u64) -> Self {
        let mut all = Population::new(1);
        let mut known = Vec::with_capacity(machines);
        for number in 0..machines as u64 {
            // The machines cover every combination of 4 to 32 cores and 8 to 256 GiB.
            let inventory = Inventory {
                cores: 4 << (number % 4),
                ram_bytes: (8 << 30) << (number / 4 % 6),
                region: REGIONS[(number / 24 % 5) as usize].to_owned(),
                ..Inventory::default()
            };
            let id = measure::machine_of(&mut all.state, all.ids[0], number + 1_000, inventory);
            known.push((all.state.machine(id).map_or([0; 32], |row| row.key), id));
        }
        let (tasks, arrays) = (live / ARRAYS, BTreeMap::new());
        let mut network = Self {
            all,
            machines: known,
            next: 0,
            tasks,
            submitted: 0,
            arrays,
            leases: 0,
            cpu_ns: 0,
        };
        let declared = v1::DeclareCapacity {
            cores: 1,
            programs: "owner".to_owned(),
            ..v1::DeclareCapacity::default()
        };
        for from in (0..machines).step_by(REPORTS) {
            let keys: Vec<[u8; 32]> =
                network.machines.iter().skip(from).take(REPORTS).map(|(key, _)| *key).collect();
            network.apply(
                keys.into_iter()
                    .map(|key| (key, Kind::DeclareCapacity(declared.clone())))
                    .collect(),
            );
        }
        network.refill();
        network
    }

    /// Replaces each array job that has no tasks left to lease.
    fn refill(&mut self) {
        let state = &self.all.state;
        self.arrays.retain(|job, _| state.array(*job).is_some_and(|row| row.waiting > 0));
        while (self.arrays.len() as u64) < ARRAYS {
            let number = self.submitted;
            self.submitted += 1;
            let region = REGIONS[(number % 5) as usize];
            let (cores, ram) = (4 << (number / 5 % 3), 8 << (number / 15 % 4));
            let array = v1::SubmitArray {
                name: "place".to_owned(),
                tasks: self.tasks,
                program: Some(v1::Program::default()),
                no_copies: true,
                query: format!("region == \"{region}\" && cores >= {cores} && ram >= {ram}"),
                ..v1::SubmitArray::default()
            };
            self.apply(vec![(self.all.keys[0], Kind::SubmitArray(Box::new(array)))]);
        }
    }

    /// Applies and times one log entry, and counts the leases that it assigned.
    fn apply(&mut self, commands: Vec<([u8; 32], Kind)>) {
        let envelopes = commands
            .into_iter()
            .map(|(key, kind)| self.all.envelope_of(key, vec![command(kind)]))
            .collect();
        let entry = self.all.entry(envelopes, ADVANCE_MS);
        let from = CpuInstant::now();
        let applied = self.all.state.apply(self.all.state.index() + 1, &entry);
        self.cpu_ns += from.cpu_ns();
        for result in &applied.results {
            for outcome in result.outcomes.iter() {
                assert!(outcome.to_parts().0 == 0, "refused: {outcome:?}");
            }
        }
        let only = applied.results.first().filter(|_| applied.results.len() == 1);
        let job = only.and_then(created_id).map(JobId);
        if let Some(job) = job.filter(|job| self.all.state.array(*job).is_some()) {
            self.arrays.insert(job, 0);
        }
        for (job, known) in &mut self.arrays {
            let granted = self.all.state.array(*job).map_or(*known, |row| row.attempts.into());
            self.leases += granted - *known;
            *known = granted;
        }
    }

    /// Lets the next machines that hold leases each report their first lease as done.
    fn work(&mut self) {
        let mut commands = Vec::with_capacity(REPORTS);
        for _ in 0..self.machines.len() {
            let (key, id) = self.machines[self.next];
            self.next = (self.next + 1) % self.machines.len();
            let lease =
                self.all.state.assignments(id).into_iter().find_map(|owed| match owed.task {
                    Task::Array { job, attempt, first, end, .. } => {
                        Some((job, attempt, first, end))
                    }
                    _ => None,
                });
            let Some((job, attempt, first, end)) = lease else { continue };
            let (job, count, root) = (job.0.to_vec(), end - first, vec![5; 32]);
            let done =
                v1::BlocksDone { job, attempt, first, count, root, ..v1::BlocksDone::default() };
            commands.push((key, Kind::BlocksDone(done)));
            if commands.len() == REPORTS {
                break;
            }
        }
        self.apply(commands);
        self.refill();
    }

    /// Runs one round and returns the CPU time per placement in nanoseconds.
    fn round(&mut self) -> f64 {
        let (leases, cpu_ns) = (self.leases, self.cpu_ns);
        (0..ENTRIES).for_each(|_| self.work());
        (self.cpu_ns - cpu_ns) as f64 / (self.leases - leases).max(1) as f64
    }
}

fn main() {
    let argument = |name: &str, default: usize| {
        let mut words = std::env::args().skip_while(|word| word != name);
        words.nth(1).map_or(default, |word| {
            word.parse().unwrap_or_else(|_| panic!("{name} needs a number"))
        })
    };
    let (machines, rounds) = (argument("--machines", 10_000), argument("--rounds", 5));
    let mut networks = LIVE.map(|live| Network::new(machines, live));
    let mut ns: [Vec<f64>; 3] = Default::default();
    // The first round is a warm-up that brings the state to its steady size.
    networks.iter_mut().for_each(|network| {
        network.round();
    });
    for _ in 0..rounds.max(1) {
        networks.iter_mut().zip(&mut ns).for_each(|(network, ns)| ns.push(network.round()));
    }
    for network in &networks {
        network
            .all
            .state
            .check_invariants()
            .unwrap_or_else(|reason| panic!("a state invariant is violated: {reason}"));
    }
    let ns = ns.map(median);
    let per_s: BTreeMap<String, f64> =
        LIVE.iter().map(u64::to_string).zip(ns.iter().map(|ns| 1e9 / ns)).collect();
    println!(
        "{}",
        json!({ "machines": machines, "placements_per_s": per_s, "growth": ns[2] / ns[0] })
    );
}
