//! The ground truth of simulated verified jobs: verified programs, jobs in the virtual machine and
//! inference batches.
//!
//! Artifacts are not simulated. A job's bundle hash instead encodes a `JobScript`, which determines
//! every machine's results, and the hash of a machine's task records encodes that machine's number.
//! Workers, the leader and the checkers can therefore derive any result without shared state.

use super::{bootstrap, rng::mix};
use matrixai_protocol::Hash;
use matrixai_state::{
    State,
    arrays::Comparison,
    command::RerunFinding,
    ids::{JobId, Key},
};

/// The number of machines in a simulation with verified jobs, which leaves enough parties after
/// several convictions.
pub(super) const MACHINES: u64 = 10;
/// The number of machines that may join the pool. They have the lowest numbers.
pub(super) const POOL_MACHINES: u64 = 2;
/// The number of cores that every simulated worker declares.
pub(super) const CORES: u32 = 4;
/// The largest difference between honest results of a noisy program, in the unit of tolerances.
pub(super) const NOISE_E15: u64 = 2;

/// The listings that are sold by use. Their prices are odd, so that royalties and fees need rounding.
pub(super) const LISTINGS: [Listing; 3] = [
    Listing { kind: "application", price: 1_000_003, excluded: 2 },
    Listing { kind: "data", price: 70_001, excluded: 3 },
    Listing { kind: "model", price: 2_000_000_011, excluded: 4 },
];

/// A listing that is sold by use. Its hosts are the pool and all but one of the other machines.
#[derive(Debug)]
pub(super) struct Listing {
    /// The listing's kind, which also serves as its name and as the name of its seller's key.
    pub(super) kind: &'static str,
    /// The price of a task or of a million tokens, in minor units.
    pub(super) price: u128,
    /// The number of the machine outside the pool that is not a host.
    excluded: u64,
}

impl Listing {
    /// Returns whether the listing names this machine itself as a host.
    pub(super) fn names(&self, machine: u64) -> bool {
        machine >= POOL_MACHINES && machine != self.excluded
    }
}

/// An account that submits verified jobs. Every such job rents machines of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Customer {
    /// This customer has no other machines.
    Plain,
    /// This customer also rents machines with standalone orders.
    Ordering,
    /// This customer also borrows machines.
    Borrowing,
}

impl Customer {
    pub(super) const ALL: [Self; 3] = [Self::Plain, Self::Ordering, Self::Borrowing];

    pub(super) fn key(self) -> Key {
        bootstrap::key("customer", self as u64)
    }
}

/// The kind of a verified job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum JobKind {
    /// An ordinary program that is deterministic.
    Program,
    /// An ordinary program whose results differ slightly between honest machines.
    NoisyProgram,
    Wasm,
    Inference,
}

impl JobKind {
    pub(super) const ALL: [Self; 4] =
        [Self::Program, Self::NoisyProgram, Self::Wasm, Self::Inference];
}

/// The way in which the dishonest machines of a job cheat. They all collude.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cheat {
    /// Every result is false, in reports and in checks.
    AllResults,
    /// The result of every third task is false, in reports and in checks.
    SomeResults,
    /// The machine's own results are true, but it contradicts those that it checks.
    FalseChecks,
    /// The machine claims ten times the fuel for every third task.
    InflatedFuel,
    /// The machine never stores its task records.
    MissingRecords,
}

impl Cheat {
    pub(super) const ALL: [Self; 5] = [
        Self::AllResults,
        Self::SomeResults,
        Self::FalseChecks,
        Self::InflatedFuel,
        Self::MissingRecords,
    ];
}

/// The result of one task on one machine.
#[derive(Debug, Clone, Copy)]
pub(super) struct TaskResult {
    /// The number that the task prints, in the unit of tolerances.
    pub(super) value: u64,
    pub(super) fuel: u64,
    /// Whether the machine has falsified the value or the fuel.
    pub(super) is_false: bool,
}

/// The behaviour of a job's program and of its machines.
#[derive(Debug, Clone, Copy)]
pub(super) struct JobScript {
    pub(super) kind: JobKind,
    pub(super) cheat: Cheat,
    /// The dishonest machines, with one bit for each machine number.
    pub(super) cheaters: u16,
    /// Whether the job uses the listings that suit its kind.
    pub(super) is_listed: bool,
}

impl JobScript {
    pub(super) fn to_bundle(self) -> Hash {
        let (mut bundle, [low, high]) = ([0; 32], self.cheaters.to_le_bytes());
        let fields = [self.kind as u8, self.cheat as u8, low, high, self.is_listed.into()];
        bundle[..fields.len()].copy_from_slice(&fields);
        bundle
    }

    pub(super) fn from_bundle(&[kind, cheat, low, high, is_listed, ..]: &Hash) -> Option<Self> {
        Some(Self {
            kind: *JobKind::ALL.get(usize::from(kind))?,
            cheat: *Cheat::ALL.get(usize::from(cheat))?,
            cheaters: u16::from_le_bytes([low, high]),
            is_listed: is_listed == 1,
        })
    }

    /// Returns a job's script, or `None` if it is not a verified job.
    pub(super) fn of(state: &State, job: JobId) -> Option<Self> {
        Self::from_bundle(&state.custody(job)?.bundle?)
    }

    pub(super) fn listings(self) -> &'static [Listing] {
        match self.kind {
            JobKind::Wasm if self.is_listed => &LISTINGS[..2],
            JobKind::Inference if self.is_listed => &LISTINGS[2..],
            _ => &[],
        }
    }

    /// Returns how a machine cheats in this job, or `None` if it is honest.
    pub(super) fn cheat_of(self, machine: u64) -> Option<Cheat> {
        (self.cheaters >> machine & 1 == 1).then_some(self.cheat)
    }

    /// Returns a machine's result for a task that it has leased, or that it checks if `is_check`.
    pub(super) fn result(self, machine: u64, task: u32, is_check: bool) -> TaskResult {
        let (is_wasm, is_third) = (self.kind == JobKind::Wasm, task.is_multiple_of(3));
        let (has_false_value, has_false_fuel) = match self.cheat_of(machine) {
            Some(Cheat::AllResults) => (true, false),
            Some(Cheat::SomeResults) => (is_third, false),
            Some(Cheat::FalseChecks) => (is_check, false),
            Some(Cheat::InflatedFuel) => (false, is_wasm && is_third),
            Some(Cheat::MissingRecords) | None => (false, false),
        };
        let noise = if self.kind == JobKind::NoisyProgram { machine % (NOISE_E15 + 1) } else { 0 };
        // A task is worth 0.25 to 1 s of a machine, so most rentals lie within the bounds on fuel.
        let fuel = if is_wasm { 3_000_000_000 + mix(task.into()) % 9_000_000_000 } else { 0 };
        TaskResult {
            value: 1_000 * u64::from(task) + noise + 100 * u64::from(has_false_value),
            fuel: if has_false_fuel { 10 * fuel } else { fuel },
            is_false: has_false_value || has_false_fuel,
        }
    }

    /// Returns the number of the machine that stored these records, or `None` if they are missing.
    pub(super) fn author(self, records: &Hash) -> Option<u64> {
        let machine = u64::from(records[0]).checked_sub(1)?;
        (self.cheat_of(machine) != Some(Cheat::MissingRecords)).then_some(machine)
    }
}

/// Returns whether a seed's simulation has verified jobs. They need most of the machines, so they
/// have seeds of their own. No regression seed of the general workload has this remainder.
pub fn has_verified_jobs(seed: u64) -> bool {
    seed % 8 == 3
}

/// Returns the hash that stands for a machine's task records.
pub(super) fn records(machine: u64) -> Hash {
    [machine as u8 + 1; 32]
}

/// Returns the number of tokens in the prompt and the answer of an inference task.
pub(super) fn tokens(task: u32) -> u64 {
    20 + mix(task.into()) % 80
}

/// Returns the leader's finding on a rerun, and the fuel that the rerun used.
pub(super) fn compare(state: &State, due: &Comparison) -> Option<(RerunFinding, u64)> {
    let script = JobScript::of(state, due.job)?;
    let tolerance = state.reruns(due.job)?.terms.tolerance_e15;
    let read =
        |records, is_check| Some(script.result(script.author(&records)?, due.task, is_check));
    let Some(original) = read(due.original.evidence, false) else {
        return Some((RerunFinding::BadOriginal, 0));
    };
    let Some(rerun) = read(due.rerun.1, true) else { return Some((RerunFinding::BadRerun, 0)) };
    let confirms =
        |of: TaskResult| of.value.abs_diff(rerun.value) <= tolerance && of.fuel == rerun.fuel;
    let dissent = due.dissent.and_then(|(_, records)| read(records, true));
    let finding = match (confirms(original), dissent.is_some_and(confirms)) {
        (true, false) => RerunFinding::Confirms,
        (false, true) => RerunFinding::ConfirmsDissent,
        (true, true) => RerunFinding::ConfirmsBoth,
        (false, false) => RerunFinding::Differs,
    };
    Some((finding, rerun.fuel))
}
