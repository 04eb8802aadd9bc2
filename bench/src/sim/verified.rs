//! The ground truth of simulated verified jobs: verified programs, jobs in the virtual machine,
//! inference batches and jobs that serve a model.
//!
//! Artifacts are not simulated. A job's bundle hash instead encodes a `JobScript`, which determines
//! every machine's results, and the hash of a machine's task records encodes that machine's number.
//! Workers, coordinators and the checkers can therefore derive any result without shared state.

use super::{bootstrap, rng::mix};
use matrixai_proto::{envelope::Signer, v1};
use matrixai_protocol::{
    Hash,
    inclusion::MerkleTree,
    sha256,
    verification::{AnswerCommitment, AnswerOpening},
};
use matrixai_state::{
    State,
    arrays::Comparison,
    command::RerunFinding,
    ids::{JobId, Key, MachineId},
};
use std::ops::Range;

/// The number of machines in a simulation with verified jobs, which leaves enough parties after
/// several convictions.
pub(super) const MACHINES: u64 = 10;
/// The number of machines that may join the pool. They have the lowest numbers.
pub(super) const POOL_MACHINES: u64 = 2;
/// The number of cores that every simulated worker declares.
pub(crate) const CORES: u32 = 4;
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
pub(crate) enum JobKind {
    /// An ordinary program that is deterministic.
    Program,
    /// An ordinary program whose results differ slightly between honest machines.
    NoisyProgram,
    Wasm,
    Inference,
    Serving,
}

impl JobKind {
    const ALL: [Self; 5] =
        [Self::Program, Self::NoisyProgram, Self::Wasm, Self::Inference, Self::Serving];
    /// The kinds whose results are reported to the ledger.
    pub(super) const REPORTED: [Self; 4] =
        [Self::Program, Self::NoisyProgram, Self::Wasm, Self::Inference];

    pub(super) fn runs_model(self) -> bool {
        matches!(self, Self::Inference | Self::Serving)
    }
}

/// The way in which the dishonest machines of a job cheat. They all collude.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cheat {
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
pub(crate) struct TaskResult {
    /// The number that the task prints, in the unit of tolerances.
    pub(super) value: u64,
    pub(crate) fuel: u64,
    /// Whether the machine has falsified the value or the fuel.
    pub(super) is_false: bool,
}

/// The behaviour of a job's program and of its machines.
#[derive(Debug, Clone, Copy)]
pub(crate) struct JobScript {
    pub(crate) kind: JobKind,
    pub(crate) cheat: Cheat,
    /// The dishonest machines, with one bit for each machine number.
    pub(crate) cheaters: u64,
    /// Whether the job uses the listings that suit its kind.
    pub(crate) is_listed: bool,
}

impl JobScript {
    fn to_bundle(self) -> Hash {
        let mut bundle = [0; 32];
        bundle[..3].copy_from_slice(&[self.kind as u8, self.cheat as u8, self.is_listed.into()]);
        bundle[24..].copy_from_slice(&self.cheaters.to_le_bytes());
        bundle
    }

    pub(super) fn from_bundle(bundle @ &[kind, cheat, is_listed, ..]: &Hash) -> Option<Self> {
        Some(Self {
            kind: *JobKind::ALL.get(usize::from(kind))?,
            cheat: *Cheat::ALL.get(usize::from(cheat))?,
            cheaters: u64::from_le_bytes(*bundle.last_chunk()?),
            is_listed: is_listed == 1,
        })
    }

    /// Returns a job with this script, in which every task is checked. It has no order yet.
    pub(crate) fn job(self, tasks: u64) -> v1::SubmitArray {
        let kind = match self.kind {
            JobKind::Program | JobKind::NoisyProgram => "bundle",
            JobKind::Wasm => "wasm",
            JobKind::Inference => "inference",
            JobKind::Serving => "serving",
        };
        let (runs_model, share_e6) = (self.kind.runs_model(), 1_000_000);
        let reruns = v1::RerunTerms { share_e6, tolerance_e15: 0, checks_unrented: false };
        let verification = v1::VerificationTerms { share_e6, at_once: 4, verifier_wait_s: 10 };
        v1::SubmitArray {
            name: "verified".to_owned(),
            tasks,
            cores: 1,
            no_copies: true,
            program: Some(v1::Program { kind: kind.to_owned(), ..Default::default() }),
            custody: Some(v1::Custody {
                vault: vec![9; 16],
                bundle: self.to_bundle().into(),
                ..Default::default()
            }),
            reruns: (!runs_model).then_some(reruns),
            verification: runs_model.then_some(verification),
            ..Default::default()
        }
    }

    /// Returns a job's script, or `None` if it is not a verified job.
    pub(super) fn of(state: &State, job: JobId) -> Option<Self> {
        Self::from_bundle(&state.custody(job)?.bundle?)
    }

    pub(super) fn listings(self) -> &'static [Listing] {
        match self.kind {
            JobKind::Wasm if self.is_listed => &LISTINGS[..2],
            JobKind::Inference | JobKind::Serving if self.is_listed => &LISTINGS[2..],
            _ => &[],
        }
    }

    /// Returns how a machine cheats in this job, or `None` if it is honest.
    pub(super) fn cheat_of(self, machine: u64) -> Option<Cheat> {
        (self.cheaters >> machine & 1 == 1).then_some(self.cheat)
    }

    /// Returns a machine's result for a task that it has leased, or that it checks if `is_check`.
    pub(crate) fn result(self, machine: u64, task: u32, is_check: bool) -> TaskResult {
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
    pub(super) fn author(self, records: &[u8]) -> Option<u64> {
        let machine = u64::from(*records.first()?).checked_sub(1)?;
        (self.cheat_of(machine) != Some(Cheat::MissingRecords)).then_some(machine)
    }

    /// Returns whether these records are missing or have a false result for a task.
    pub(super) fn is_false(self, records: &[u8], task: u32, is_check: bool) -> bool {
        self.author(records).is_none_or(|machine| self.result(machine, task, is_check).is_false)
    }

    /// Returns the hashes of a machine's answer to a request.
    pub(super) fn opening(self, machine: u64, task: u32, is_check: bool) -> AnswerOpening {
        let value = self.result(machine, task, is_check).value.to_le_bytes();
        AnswerOpening {
            result: sha256(&[b"result", &value]),
            witness: sha256(&[b"witness", &value]),
        }
    }

    /// Returns the tree over the answers of the machine with this number and ID.
    pub(super) fn answers(self, (machine, id): (u64, MachineId), tasks: Range<u32>) -> MerkleTree {
        let leaves = tasks.map(|task| self.opening(machine, task, false).leaf(&id.0, task));
        MerkleTree::new(leaves.collect())
    }

    /// Returns the signed commitment that a host sends with an answer of a serving job.
    pub(crate) fn receipt(
        self,
        cluster_id: &Hash,
        job: JobId,
        (machine, host): (u64, &Signer),
    ) -> v1::SampleAnswer {
        let id = MachineId::of_key(cluster_id, &host.public_key());
        let (root, evidence) = (self.answers((machine, id), 0..1).root(), records(machine));
        let commitment = AnswerCommitment { prover: id.0, first: 0, count: 1, root, evidence };
        v1::SampleAnswer {
            job: job.0.into(),
            commitment: Some(commitment.into()),
            signature: host.sign_raw(&commitment.statement(cluster_id, &job.0)).into(),
            memory_bytes: 0,
        }
    }
}

/// The jobs that a seed runs besides the general load. They need most of the machines, so they have
/// seeds of their own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SeedWorkload {
    General,
    /// Customers run verified programs and inference batches.
    VerifiedJobs,
    /// Customers train language models, in rounds and step by step, and have them served.
    LanguageModels,
}

impl SeedWorkload {
    /// Returns a seed's workload. No regression seed of the general workload has the remainders of
    /// the other two.
    pub fn of(seed: u64) -> Self {
        match seed % 16 {
            3 | 11 => Self::VerifiedJobs,
            13 => Self::LanguageModels,
            _ => Self::General,
        }
    }
}

/// Returns the hash that stands for a machine's task records.
pub(super) fn records(machine: u64) -> Hash {
    [machine as u8 + 1; 32]
}

/// Returns the number of tokens in the prompt and the answer of an inference task.
pub(super) fn tokens(task: u32) -> u64 {
    20 + mix(task.into()) % 80
}

/// Returns a coordinator's finding on a rerun, and the fuel that the rerun used.
pub(super) fn compare(state: &State, due: &Comparison) -> Option<(RerunFinding, u64)> {
    let script = JobScript::of(state, due.job)?;
    let tolerance = state.reruns(due.job)?.terms.tolerance_e15;
    let read =
        |records: Hash, is_check| Some(script.result(script.author(&records)?, due.task, is_check));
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
