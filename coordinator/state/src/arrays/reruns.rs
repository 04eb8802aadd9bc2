//! Verified programs (protocol.md §2.12): array jobs whose sampled tasks are rerun by other
//! machines. They share the sampling and the elections of inference jobs (`arrays/verifiers.rs`), and
//! have their own verdicts (`arrays/rerun_verdicts.rs`).
//!
//! ```text
//! report ─ beacon → sampled → elected ─ rerun is stored → the coordinators compare ─┬→ equal
//!                                ↑                                                  └→ differs
//!                                └───── they replay the task, or a third owner votes ────┘
//! ```
//! No machine can read another's results, and the buyer reads them only after the last verdict.

use super::{lease, lending, verification};
use crate::{
    agreements::contingent,
    beacon,
    command::arrays::{BlocksDone, SubmitArray},
    ids::{Hash, JobId, MachineId},
    invariants::ensure,
    records::queue,
    rows::{arrays::ArrayState, reruns::RerunRow},
    state::State,
};
use matrixai_protocol::{
    array::{CHUNKS_MAX, Vault, Work},
    reruns::{RerunTerms, claims_hash},
    verification::{AnswerCommitment, VerificationTerms},
};

/// The time after which a check for which no machine is eligible is given up, in seconds.
const VERIFIER_WAIT_S: u32 = 10;

/// A rerun that the coordinators have to compare with the earlier results of its task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Comparison {
    /// The verified program.
    pub job: JobId,
    /// The number of the check within the job.
    pub check: u32,
    /// The fencing token of the rerun.
    pub attempt: u32,
    /// The task that was rerun.
    pub task: u32,
    /// The report with the original result. Its root is the hash of the report's claims.
    pub original: AnswerCommitment,
    /// The machine and the records of an earlier rerun that differed from the original.
    pub dissent: Option<(MachineId, Hash)>,
    /// The machine and the records of the rerun.
    pub rerun: (MachineId, Hash),
}

impl State {
    /// Returns the terms and the status of a verified program, or `None` for any other job.
    pub fn reruns(&self, job: JobId) -> Option<&RerunRow> {
        self.arrays.reruns.get(&job)
    }

    /// Returns the reruns of all jobs that wait for their comparison.
    pub fn comparisons(&self) -> impl Iterator<Item = Comparison> {
        self.arrays.comparisons.iter().filter_map(|(key @ &(job, check), &rerun)| {
            let row = self.arrays.checks.get(key)?;
            let (attempt, task, dissent) = (row.attempt, row.task, row.dissent);
            Some(Comparison { job, check, attempt, task, original: row.commitment, dissent, rerun })
        })
    }

    /// Returns the fuel that the machines of a job have reported, unless they were rejected.
    pub fn reported_fuel(&self, job: JobId) -> u64 {
        let all = (job, MachineId([0; 20]))..=(job, MachineId([0xff; 20]));
        let provers = self.arrays.rerun_provers.range(all);
        let accepted = provers.filter(|((_, id), _)| !verification::is_rejected(self, job, *id));
        accepted.map(|(_, prover)| prover.fuel).fold(0, u64::saturating_add)
    }

    /// Returns whether a machine's results in a job are kept from the job's readers. Those of a
    /// rejected machine are kept from them for good, because they are not paid for.
    pub fn withholds(&self, job: JobId, machine: MachineId) -> bool {
        self.reruns(job).is_some_and(|row| {
            let is_own = self.machines.get(&machine).map(|of| of.owner) == self.owner_of(job);
            let is_final = row.is_released || is_own && !row.terms.checks_unrented;
            !is_final || verification::is_rejected(self, job, machine)
        })
    }
}

/// Returns the job whose readers may now read the results in a machine's vault, if there is one.
pub(crate) fn released_to(state: &State, vault: &Vault) -> Option<JobId> {
    let (job, machine) = *state.arrays.withheld.get(vault)?;
    (!state.withholds(job, machine)).then_some(job)
}

/// Checks that a submitted job can be verified, and has no way to show results before they are paid.
pub(super) fn validate(cmd: &SubmitArray) -> Result<(), &'static str> {
    let is_exact = cmd.program.work == Work::Wasm;
    let Some(terms) = cmd.reruns else {
        return if is_exact {
            Err("a job in the virtual machine needs terms for reruns")
        } else {
            Ok(())
        };
    };
    let reads_jobs = cmd.each_of.is_some()
        || cmd.each_of_command.is_some()
        || !(cmd.files_of.is_empty() && cmd.files_of_commands.is_empty());
    Err(if !terms.is_valid() {
        "the share of reruns must be 1 % to 100 %, and the tolerance must be below 1"
    } else if !is_exact && cmd.program.work != Work::Bundle {
        "only a job with a program in its bundle can be verified by reruns"
    } else if cmd.spec.tasks > CHUNKS_MAX {
        "a verified program has at most 65,536 tasks"
    } else if cmd.open || cmd.spec.gang || cmd.copies || !cmd.every.is_empty() {
        "a verified program is neither open, recurring nor a gang, and has no speculative copies"
    } else if cmd.custody.as_ref().is_none_or(|custody| custody.public || custody.internet)
        || cmd.interactive
        || !cmd.checkpoint.is_empty()
    {
        "a verified program is private, and has no internet access, terminal or checkpoints, \
         because its results are withheld until they are checked"
    } else if is_exact && (terms.tolerance_e15 > 0 || cmd.spec.time_limit_s > 0 || reads_jobs) {
        "a job in the virtual machine has no tolerance, no time limit and no files of other jobs"
    } else {
        return Ok(());
    })
}

/// Stores the terms of a new verified program.
pub(super) fn configure(state: &mut State, job: JobId, terms: RerunTerms, is_exact: bool) {
    let row = RerunRow { terms, is_exact, is_irreproducible: false, is_released: false };
    state.arrays.reruns.insert(job, row);
    let (share_e6, verifier_wait_s) = (terms.share_e6, VERIFIER_WAIT_S);
    let terms = VerificationTerms { share_e6, at_once: 1, verifier_wait_s };
    verification::configure(state, job, terms, false);
}

/// Credits a report's fuel, and queues the report for the beacon's sample.
pub(super) fn on_reported(state: &mut State, now_ms: u64, machine: MachineId, report: &BlocksDone) {
    let BlocksDone { job, first, count, failed, fuel, .. } = *report;
    let Some(row) = state.reruns(job).copied() else { return };
    state.arrays.withheld.insert(super::tables::withheld_vault(job, machine), (job, machine));
    // Closing a job stops its running tasks, so a rerun would not give the same results.
    if state.arrays.rows.get(&job).is_none_or(|array| array.state.closed()) {
        return;
    }
    contingent::credit(state, job, machine, fuel.total);
    let mut prover = state.arrays.rerun_provers.get(&(job, machine)).copied().unwrap_or_default();
    prover.fuel = prover.fuel.saturating_add(fuel.total);
    let is_rented = counts_as_rented(state, job, machine);
    if (is_rented || row.terms.checks_unrented) && !is_abandoned(state, job) {
        prover.is_rented.get_or_insert(is_rented);
        let evidence = report.records.unwrap_or_default();
        let root = claims_hash(&evidence, first, failed, &fuel);
        let commitment = AnswerCommitment { prover: machine.0, first, count, root, evidence };
        let newest = *state.beats.newest();
        // A uniform sample would rarely find one task that claims an enormous amount of fuel.
        let has_outlier = row.is_exact && fuel.peak > prover.checked_peak.saturating_mul(2);
        if has_outlier {
            prover.checked_peak = fuel.peak;
            verification::open(state, now_ms, job, (commitment, fuel.peak_task), 0, newest.r);
            verification::schedule(state, now_ms, job, 0);
        }
        if count > 1 || !has_outlier {
            state.arrays.unsampled.insert((job, newest.after_now(), first), commitment);
            beacon::wait_for(state, job, newest.after_now());
        }
    }
    state.arrays.rerun_provers.insert((job, machine), prover);
}

/// Returns whether a machine that reports tasks of a job is checked like a rented one. A lease
/// outlasts its rental by a grace period, so an owner must not escape the checks by ending the rental
/// just before a report.
pub(super) fn counts_as_rented(state: &State, job: JobId, machine: MachineId) -> bool {
    let Some((row, buyer)) = state.machines.get(&machine).zip(state.owner_of(job)) else {
        return false;
    };
    let is_own_or_borrowed = row.owner == buyer || lending::is_lent(state, row.owner, buyer);
    let mut rentals = lease::rentals(state, job).filter_map(|id| state.agreement(id));
    row.agreement.is_some() || !is_own_or_borrowed || rentals.any(|of| of.machine == machine)
}

/// Draws the tasks of a report to rerun, or returns `None` unless the job is a verified program.
pub(super) fn sample(
    state: &mut State,
    job: JobId,
    report: &AnswerCommitment,
    beacon: &Hash,
) -> Option<Vec<u32>> {
    let (floor_e6, machine) = (state.reruns(job)?.terms.share_e6, MachineId(report.prover));
    let record = state.arrays.track_records.get(&(machine, is_paid(state, job, machine)));
    let share_e6 = record.copied().unwrap_or_default().share_e6(floor_e6, report.count);
    let prover = state.arrays.rerun_provers.get_mut(&(job, machine))?;
    let is_first = !std::mem::replace(&mut prover.has_sample, true);
    Some(report.sample(beacon, share_e6, is_first.into()))
}

/// Returns whether the checks of a machine's results can cost money. That holds for every prover
/// except one that a verified program uses without renting it.
pub(crate) fn is_paid(state: &State, job: JobId, prover: MachineId) -> bool {
    state.arrays.rerun_provers.get(&(job, prover)).and_then(|of| of.is_rented) != Some(false)
}

/// Returns whether further checks of a verified program are pointless, because it was cancelled or
/// is an ordinary program that has proven not to be reproducible.
pub(super) fn is_abandoned(state: &State, job: JobId) -> bool {
    state.reruns(job).is_some_and(|row| {
        row.is_irreproducible && !row.is_exact
            || state.arrays.rows.get(&job).is_some_and(|of| of.state == ArrayState::Cancelled)
    })
}

/// Releases the results and the pay of a closed job, unless it still has undecided checks.
pub(super) fn release_if_decided(state: &mut State, job: JobId) {
    if state.reruns(job).is_some()
        && !verification::is_pending(state, job)
        && let Some(row) = state.arrays.reruns.get_mut(&job)
    {
        row.is_released = true;
        queue::unlist(state, job);
    }
}

/// Checks that results are released exactly when nothing can reject them any more, and that every
/// comparison belongs to an open check.
pub(super) fn check(state: &State) -> Result<(), String> {
    for (job, row) in state.arrays.reruns.iter() {
        let is_closed = state.arrays.rows.get(job).is_some_and(|array| array.state.closed());
        ensure(row.is_released == (is_closed && !verification::is_pending(state, *job)), || {
            format!("the results of job {job} are released too early or too late")
        })?;
    }
    for (key @ (job, number), _) in state.arrays.comparisons.iter() {
        ensure(state.arrays.open_checks.contains(key), || {
            format!("check {number} of job {job} is decided, but waits for a comparison")
        })?;
    }
    contingent::check(state)
}
