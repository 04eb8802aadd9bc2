//! Runs many seeds, each as an independent simulation, on one thread per core, and sums their
//! results.

use super::{
    checks::Violation,
    coverage::Coverage,
    rng::mix,
    world::{SimSummary, World},
};
use std::{
    cell::Cell,
    path::PathBuf,
    sync::atomic::{AtomicU64, AtomicUsize, Ordering},
    thread,
};

/// The regression seeds, one per line, each followed by a description of the bug it found. `#`
/// starts a comment.
const REGRESSION_SEEDS: &str = include_str!("../../seeds.txt");

thread_local! {
    /// The seed that this thread is simulating, which the panic hook reports.
    static SEED: Cell<Option<u64>> = const { Cell::new(None) };
}

/// An invariant violation and the simulation seed that produced it.
#[derive(Debug, Clone)]
pub struct Failure {
    /// The seed that reproduces the violation.
    pub seed: u64,
    /// The invariant that was violated.
    pub violation: Violation,
    /// The simulated time of the violation, in microseconds.
    pub at_us: u64,
}

/// The combined results of a campaign, which runs one simulation for each of many seeds.
#[derive(Debug, Clone, Default)]
pub struct Totals {
    /// The number of seeds that were simulated.
    pub seeds: u64,
    /// The invariant violations that were found.
    pub failures: Vec<Failure>,
    /// The number of commands that clients sent.
    pub commands: u64,
    /// The number of injected faults.
    pub faults: u64,
    /// The number of Raft terms that had a leader.
    pub elections: u64,
    /// The number of log entries that were applied.
    pub entries: u64,
    /// The number of snapshots that were saved.
    pub snapshots: u64,
    /// The number of snapshots that were installed from another node.
    pub installed: u64,
    /// The number of signed envelopes that the cluster acknowledged to clients.
    pub acknowledged: u64,
    /// The number of operations checked for linearizability.
    pub operations: u64,
    /// The number of account histories on which the linearizability search gave up.
    pub undecided: u64,
    /// The total simulated time, in seconds.
    pub simulated_s: f64,
    /// A hash over the traces of all seeds, which does not depend on thread scheduling.
    pub trace: u64,
    /// Counts of the commands and outcomes that occurred in the simulations.
    pub coverage: Coverage,
}

/// Returns the seed that this thread is simulating.
pub fn current_seed() -> Option<u64> {
    SEED.with(Cell::get)
}

/// Returns the directory for the simulated files' paths. It is on a memory file system if possible,
/// because some of raft-engine's file operations bypass the simulated disk.
fn directory(seed: u64) -> PathBuf {
    let memory = PathBuf::from("/dev/shm");
    let base = if memory.is_dir() { memory } else { std::env::temp_dir() };
    base.join(format!("matrixai-sim-{}-{seed}", std::process::id()))
}

/// Runs one seed.
///
/// # Errors
/// Returns the first invariant violation, with its seed.
pub fn run_seed(seed: u64) -> Result<SimSummary, Failure> {
    SEED.with(|cell| cell.set(Some(seed)));
    let directory = directory(seed);
    let failed = |violation, at_us| {
        let _ = std::fs::remove_dir_all(&directory);
        Failure { seed, violation, at_us }
    };
    let mut world =
        World::new(seed, directory.clone()).map_err(|violation| failed(violation, 0))?;
    let summary = world.run().map_err(|violation| failed(violation, world.now()));
    SEED.with(|cell| cell.set(None));
    summary
}

/// Returns the simulator's regression seeds, which found bugs in the past.
pub fn regression_seeds() -> impl Iterator<Item = u64> {
    REGRESSION_SEEDS.lines().filter_map(|line| line.split_whitespace().next()?.parse().ok())
}

/// Runs the seeds, stopping at the first failure if `stop` is true. `progress` is called after each
/// seed.
pub fn run(seeds: &[u64], stop: bool, progress: &(dyn Fn(u64) + Sync)) -> Totals {
    let next = AtomicUsize::new(0);
    let done = AtomicU64::new(0);
    let threads = thread::available_parallelism().map_or(1, usize::from).min(seeds.len());
    let work = || {
        let mut totals = Totals::default();
        while let Some(seed) = seeds.get(next.fetch_add(1, Ordering::Relaxed)) {
            let result = run_seed(*seed);
            if result.is_err() && stop {
                next.store(seeds.len(), Ordering::Relaxed);
            }
            totals.add(*seed, result);
            progress(done.fetch_add(1, Ordering::Relaxed) + 1);
        }
        totals
    };
    let parts: Vec<Totals> = thread::scope(|scope| {
        let threads: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
        threads.into_iter().map(|thread| thread.join().unwrap_or_default()).collect()
    });
    let mut totals = parts.into_iter().fold(Totals::default(), Totals::merge);
    totals.failures.sort_by_key(|failure| failure.seed);
    totals
}

impl Totals {
    fn add(&mut self, seed: u64, result: Result<SimSummary, Failure>) {
        self.seeds += 1;
        let summary = match result {
            Ok(summary) => summary,
            Err(failure) => return self.failures.push(failure),
        };
        self.commands += summary.commands;
        self.faults += summary.faults;
        self.elections += summary.elections;
        self.entries += summary.entries;
        self.snapshots += summary.snapshots;
        self.installed += summary.installed;
        self.acknowledged += summary.acknowledged;
        self.operations += summary.operations;
        self.undecided += summary.undecided;
        self.simulated_s += summary.simulated_us as f64 / 1e6;
        self.coverage.merge(&summary.coverage);
        self.trace = self.trace.wrapping_add(mix(summary.trace ^ mix(seed)));
    }

    /// Merges the simulation totals of two threads.
    fn merge(mut self, other: Self) -> Self {
        self.seeds += other.seeds;
        self.failures.extend(other.failures);
        self.commands += other.commands;
        self.faults += other.faults;
        self.elections += other.elections;
        self.entries += other.entries;
        self.snapshots += other.snapshots;
        self.installed += other.installed;
        self.acknowledged += other.acknowledged;
        self.operations += other.operations;
        self.undecided += other.undecided;
        self.simulated_s += other.simulated_s;
        self.coverage.merge(&other.coverage);
        self.trace = self.trace.wrapping_add(other.trace);
        self
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn regression_seeds_have_descriptions() {
        for line in
            REGRESSION_SEEDS.lines().filter(|line| !line.is_empty() && !line.starts_with('#'))
        {
            let (seed, found) = line.split_once(' ').unwrap_or((line, ""));
            assert!(
                seed.parse::<u64>().is_ok() && !found.trim().is_empty(),
                "{line:?} is not a seed followed by a description"
            );
        }
        assert_eq!(
            regression_seeds().count(),
            REGRESSION_SEEDS
                .lines()
                .filter(|line| !line.is_empty() && !line.starts_with('#'))
                .count()
        );
    }
}
