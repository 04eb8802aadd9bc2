//! The proof of inference (protocol.md §2.11): sampled answers, the election of their verifiers,
//! and the progress of their checks. `arrays/verdicts.rs` judges the verifiers' findings.
//!
//! ```text
//! report ─ R after it → sampled ─┬→ elected ─ finding → equal
//! signed receipt, from the buyer ┘     ↑         └→ contradicted ─ third owner → one is convicted
//!                                      └─ the verifier fails, leaves or is late
//! ```
//! Verifiers are machines that the job's owner rents, so their time is paid like any other. A check
//! needs no slot, because a machine that serves a model never frees its own.

use super::{lending, reports, verdicts};
use crate::{
    assignments::{Assignment, Task},
    beacon,
    command::{
        arrays::{Abilities, BlocksDone},
        verification::SampleAnswer,
    },
    context::Context,
    ids::{AccountId, Hash, JobId, MachineId},
    invariants::ensure,
    outcome::{Detail, Outcome, Refusal},
    rows::{
        arrays::expected_ms,
        machines::MachineRow,
        time::Timer,
        verification::{AnswerCheck, ProverStanding, VerificationRow},
    },
    state::State,
};
use matrixai_protocol::{
    blocks::is_signed,
    training::verifier_draw,
    verification::{AnswerCommitment, VerificationTerms},
};

/// The number of a job's open checks that have verifiers at the same time.
const ELECTED_MAX: usize = 64;
/// The maximum number of checks that one machine is told about at a time.
const ASSIGNED_MAX: usize = 128;
/// The maximum number of open checks of a serving job.
const SERVING_OPEN_MAX: u32 = 4_096;
/// The maximum number of the buyer's machines among which a verifier is elected.
const CANDIDATES_MAX: usize = 256;
/// The number of verifiers that may fail before a check is given up.
const FAILED_MAX: usize = 4;
/// The interval at which open checks are reconsidered, in ms.
const RECHECK_MS: u64 = 1_000;
/// The time that a verifier has besides the computation, in ms. One that has not answered any task
/// of the job gets longer, because it may have to download the model.
const MARGIN_MS: u64 = 60_000;
const DOWNLOAD_MARGIN_MS: u64 = 1_800_000;

impl State {
    /// Returns the terms and totals of an inference job's checks, or `None` for any other job.
    pub fn verification(&self, job: JobId) -> Option<&VerificationRow> {
        self.arrays.verifications.get(&job)
    }

    /// Returns all checks of an inference job, in the order in which they were sampled.
    pub fn answer_checks(&self, job: JobId) -> impl Iterator<Item = &AnswerCheck> {
        self.arrays.checks.range((job, 0)..=(job, u32::MAX)).map(|(_, check)| check)
    }

    /// Returns the open checks of a job for which no machine is eligible.
    pub fn waiting_checks(&self, job: JobId) -> impl Iterator<Item = &AnswerCheck> {
        let numbers = open_checks(self, job).take(ELECTED_MAX);
        let checks = numbers.filter_map(move |number| self.arrays.checks.get(&(job, number)));
        checks.filter(|check| check.verifier.is_none())
    }

    /// Returns the machines that have a standing in an inference job, in order of id.
    pub fn provers(&self, job: JobId) -> impl Iterator<Item = (MachineId, ProverStanding)> {
        let all = (job, MachineId([0; 20]))..=(job, MachineId([0xff; 20]));
        self.arrays.provers.range(all).map(|((_, machine), standing)| (*machine, *standing))
    }

    /// Returns the owners whose machines may not verify a check: the prover's, and that of a
    /// verifier that has contradicted it.
    pub fn involved_owners(&self, check: &AnswerCheck) -> Vec<AccountId> {
        let parties = [Some(check.prover()), check.dissent.map(|(machine, _)| machine)];
        parties.iter().flatten().filter_map(|id| Some(self.machines.get(id)?.owner)).collect()
    }
}

/// Stores the terms of a new inference job.
pub(super) fn configure(state: &mut State, job: JobId, terms: VerificationTerms, is_serving: bool) {
    let (checks, open, equal, unchecked, cpu_us, due_ms) = (0, 0, 0, 0, 0, 0);
    let row = VerificationRow { terms, is_serving, checks, open, equal, unchecked, cpu_us, due_ms };
    state.arrays.verifications.insert(job, row);
}

/// Returns whether a job has answers that may still be sampled, or checks without a verdict.
pub(super) fn is_pending(state: &State, job: JobId) -> bool {
    state.verification(job).is_some_and(|row| {
        let mut unsampled = state.arrays.unsampled.range((job, 0, 0)..=(job, u64::MAX, u32::MAX));
        row.open > 0 || unsampled.next().is_some()
    })
}

pub(super) fn open_checks(state: &State, job: JobId) -> impl Iterator<Item = u32> {
    state.arrays.open_checks.range((job, 0)..=(job, u32::MAX)).map(|((_, number), ())| *number)
}

/// Queues a report for the beacon's sample. Buyers need no proof from their own machines.
pub(super) fn on_reported(state: &mut State, machine: MachineId, report: &BlocksDone) {
    let BlocksDone { job, first, count, root, .. } = *report;
    if state.verification(job).is_none_or(|row| row.is_serving || row.terms.share_e6 == 0)
        || state.machines.get(&machine).map(|row| row.owner) == state.owner_of(job)
    {
        return;
    }
    let evidence = report.records.unwrap_or_default();
    let commitment = AnswerCommitment { prover: machine.0, first, count, root, evidence };
    let round = state.beats.newest().after_now();
    state.arrays.unsampled.insert((job, round, first), commitment);
    beacon::wait_for(state, job, round);
}

/// Samples the reports that were waiting for the newest beacon round. A machine's first report
/// always has an answer checked, so that a machine that cheats throughout is found in any job.
pub(crate) fn on_beat(state: &mut State, ctx: &mut Context, job: JobId) {
    let (Some(row), Some(array)) = (state.verification(job), state.arrays.rows.get(&job)) else {
        return;
    };
    let (share_e6, memory_bytes) = (row.terms.share_e6, array.spec.memory_bytes);
    let newest = *state.beats.newest();
    let due = state.arrays.unsampled.range((job, 0, 0)..=(job, newest.number, u32::MAX));
    for (key, commitment) in due.map(|(key, of)| (*key, *of)).collect::<Vec<_>>() {
        state.arrays.unsampled.remove(&key);
        let standing = state.arrays.provers.get(&(job, MachineId(commitment.prover))).copied();
        if standing != Some(ProverStanding::Rejected) {
            for task in commitment.sample(&newest.r, share_e6, standing.is_none().into()) {
                open(state, ctx.now_ms, job, (commitment, task), memory_bytes, newest.r);
            }
        }
    }
    advance(state, ctx, job);
}

/// Opens a check of an answer that the buyer has received over a stream. The refusals are, in
/// order: the job is unknown, belongs to another account or serves no model; the machine has not
/// worked for the job or has not signed the commitment; the job has too many open checks.
pub(crate) fn sample(
    state: &mut State,
    ctx: &mut Context,
    owner: AccountId,
    cmd: &SampleAnswer,
) -> Outcome {
    let (job, prover) = (cmd.job, MachineId(cmd.commitment.prover));
    let bad = |reason| Refusal::BadArray(Detail::new(reason)).into();
    let Some(array) = state.arrays.rows.get(&job) else { return Refusal::UnknownJob.into() };
    if array.owner != owner {
        return Refusal::NotYourJob.into();
    }
    let Some(row) = state.verification(job).filter(|row| row.is_serving) else {
        return bad("this job does not serve a model");
    };
    let statement = cmd.commitment.statement(&state.cluster_id, &job.0);
    let signer =
        state.machines.get(&prover).filter(|_| state.arrays.members.contains(&(job, prover)));
    if !signer.is_some_and(|machine| is_signed(&machine.key, &statement, &cmd.signature)) {
        return bad("no machine of this job has signed the commitment");
    }
    if row.open >= SERVING_OPEN_MAX {
        return bad("the job has 4,096 open checks, which is the maximum");
    }
    if state.arrays.provers.get(&(job, prover)) != Some(&ProverStanding::Rejected) {
        let beacon = state.beats.newest().r;
        open(state, ctx.now_ms, job, (cmd.commitment, 0), cmd.memory_bytes, beacon);
        advance(state, ctx, job);
    }
    Outcome::DONE
}

fn open(
    state: &mut State,
    now_ms: u64,
    job: JobId,
    (commitment, task): (AnswerCommitment, u32),
    memory_bytes: u64,
    beacon: Hash,
) {
    let Some(row) = state.arrays.verifications.get_mut(&job) else { return };
    let number = row.checks;
    (row.checks, row.open) = (number.saturating_add(1), row.open.saturating_add(1));
    let check = AnswerCheck {
        commitment,
        task,
        memory_bytes,
        beacon,
        attempt: 0,
        verifier: None,
        due_ms: waiting_end_ms(row, now_ms),
        dissent: None,
        failed: Vec::new(),
        missing: 0,
        verdict: None,
    };
    if !state.arrays.provers.contains(&(job, check.prover())) {
        state.arrays.provers.insert((job, check.prover()), ProverStanding::Sampled);
    }
    state.arrays.checks.insert((job, number), check);
    state.arrays.open_checks.insert((job, number), ());
}

fn waiting_end_ms(row: &VerificationRow, now_ms: u64) -> u64 {
    now_ms.saturating_add(u64::from(row.terms.verifier_wait_s).saturating_mul(1_000))
}

/// Takes a check away from its verifier, if it has one, and returns the check.
pub(super) fn vacate<'a>(
    state: &'a mut State,
    ctx: &mut Context,
    (job, number): (JobId, u32),
) -> Option<&'a mut AnswerCheck> {
    let due_ms = waiting_end_ms(state.arrays.verifications.get(&job)?, ctx.now_ms);
    let check = state.arrays.checks.get_mut(&(job, number))?;
    if let Some(verifier) = check.verifier.take() {
        state.arrays.elected.remove(&(verifier, job, number));
        check.due_ms = due_ms;
        ctx.notify_machine(verifier);
    }
    Some(check)
}

/// Derives everything that follows from a job's open checks: it replaces verifiers that are late or
/// gone, elects new ones, gives up checks that nobody can do, and completes the job.
pub(crate) fn advance(state: &mut State, ctx: &mut Context, job: JobId) {
    let Some(buyer) = state.owner_of(job) else { return };
    let rented: Vec<MachineId> = lending::own_machines(state, buyer).take(CANDIDATES_MAX).collect();
    for number in open_checks(state, job).take(ELECTED_MAX).collect::<Vec<_>>() {
        advance_check(state, ctx, (job, number), buyer, &rented);
    }
    let Some(row) = state.arrays.verifications.get_mut(&job) else { return };
    if row.open > 0 && row.due_ms <= ctx.now_ms {
        row.due_ms = ctx.now_ms.saturating_add(RECHECK_MS);
        state.timers.set(row.due_ms, Timer::Checks(job));
    }
    reports::close_if_done(state, ctx, job);
}

fn advance_check(
    state: &mut State,
    ctx: &mut Context,
    key @ (job, number): (JobId, u32),
    buyer: AccountId,
    rented: &[MachineId],
) {
    let Some(check) = state.arrays.checks.get(&key).filter(|of| of.verdict.is_none()) else {
        return;
    };
    if let Some(verifier) = check.verifier {
        let is_late = check.due_ms <= ctx.now_ms;
        if !is_late && rented.contains(&verifier) {
            return;
        }
        let Some(check) = vacate(state, ctx, key) else { return };
        check.failed.extend(is_late.then_some(verifier));
    }
    let Some(check) = state.arrays.checks.get(&key) else { return };
    let involved = state.involved_owners(check);
    // Machines that the buyer owns or borrows cost it nothing, so it could use them to have an
    // honest prover convicted.
    let is_eligible = |machine: &&MachineRow| {
        machine.agreement.is_some()
            && machine.owner != buyer
            && !involved.contains(&machine.owner)
            && !check.failed.contains(&machine.id)
            && machine.inventory.ram_bytes >= check.memory_bytes
            && state.abilities(machine.id).contains(Abilities::INFERENCE)
    };
    let machines = rented.iter().filter_map(|machine| state.machines.get(machine));
    let eligible: Vec<MachineId> = machines.filter(is_eligible).map(|row| row.id).collect();
    if check.failed.len() >= FAILED_MAX || eligible.is_empty() && check.due_ms <= ctx.now_ms {
        return verdicts::give_up(state, ctx, key);
    }
    if eligible.is_empty() {
        return;
    }
    let mut draw = verifier_draw(&check.beacon, number.into(), check.attempt);
    let Some(verifier) = eligible.get(draw.below(eligible.len() as u64) as usize).copied() else {
        return;
    };
    let due_ms = ctx.now_ms.saturating_add(allowed_ms(state, job, verifier));
    let Some(check) = state.arrays.checks.get_mut(&key) else { return };
    (check.verifier, check.due_ms) = (Some(verifier), due_ms);
    check.attempt = check.attempt.saturating_add(1);
    state.arrays.elected.insert((verifier, job, number), ());
    ctx.notify_machine(verifier);
}

/// Returns the time that a verifier has for a check, in ms. It suffices for all checks that the job
/// can give the machine at once, while the machine spends half its time on other work.
fn allowed_ms(state: &State, job: JobId, verifier: MachineId) -> u64 {
    match state.arrays.members.get(&(job, verifier)).map_or(0, |member| member.speed) {
        0 => DOWNLOAD_MARGIN_MS,
        speed => {
            expected_ms((ELECTED_MAX as u64).saturating_mul(2), speed).saturating_add(MARGIN_MS)
        }
    }
}

/// Returns the jobs and numbers of the checks for which a machine is the elected verifier.
pub(crate) fn elected(state: &State, machine: MachineId) -> impl Iterator<Item = (JobId, u32)> {
    let all = (machine, JobId([0; 20]), 0)..=(machine, JobId([0xff; 20]), u32::MAX);
    state.arrays.elected.range(all).take(ASSIGNED_MAX).map(|((_, job, number), ())| (*job, *number))
}

/// Returns the assignments of the checks that a machine has to do.
pub(crate) fn assignments(state: &State, machine: &MachineRow) -> Vec<Assignment> {
    let assignment = |(job, number): (JobId, u32)| {
        let check = state.arrays.checks.get(&(job, number))?;
        let task = Task::CheckAnswer {
            job,
            owner: state.owner_of(job)?,
            agreement: machine.agreement?,
            bundle: state.custodies.get(&job)?.bundle?,
            check: number,
            attempt: check.attempt,
            commitment: check.commitment,
            task: check.task,
            streamed: state.verification(job)?.is_serving,
            decides: check.dissent.is_some(),
        };
        let key = format!("answer/{job}/{number}/{}", check.attempt);
        Some(Assignment { key, deadline_ms: check.due_ms, task })
    };
    elected(state, machine.id).filter_map(assignment).collect()
}

/// Checks that the indexes and totals agree with the checks, that every open check has a timer, and
/// that no completed job has an undecided check or an answer of a rejected machine.
pub(super) fn check(state: &State) -> Result<(), String> {
    let mut with_verifier = 0u64;
    for (job, row) in state.arrays.verifications.iter() {
        let numbered = || (0u32..).zip(state.answer_checks(*job));
        let open = numbered().filter(|(_, check)| check.verdict.is_none());
        let is_indexed = open.map(|(number, _)| number).eq(open_checks(state, *job));
        let counts = (numbered().count(), open_checks(state, *job).count());
        ensure(is_indexed && counts == (row.checks as usize, row.open as usize), || {
            format!("the open checks of job {job} disagree with their index or their count")
        })?;
        ensure(row.open == 0 || state.timers.is_set(row.due_ms, Timer::Checks(*job)), || {
            format!("the open checks of job {job} have no timer")
        })?;
        for (number, check) in numbered() {
            let Some(verifier) = check.verifier.filter(|_| check.verdict.is_none()) else {
                continue;
            };
            with_verifier = with_verifier.saturating_add(1);
            let owner = state.machines.get(&verifier).map(|machine| machine.owner);
            let is_independent =
                owner.is_some_and(|of| !state.involved_owners(check).contains(&of));
            ensure(
                is_independent && state.arrays.elected.contains(&(verifier, *job, number)),
                || format!("check {number} of job {job} has an unlisted or involved verifier"),
            )?;
        }
        let is_rejected =
            |machine| state.arrays.provers.get(&(*job, machine)) == Some(&ProverStanding::Rejected);
        let is_sound = row.is_serving
            || state.arrays.rows.get(job).is_some_and(|array| array.state.closed())
            || !state.array_reports(*job, 0).any(|(_, report)| is_rejected(report.machine));
        ensure(is_sound, || format!("job {job} keeps answers of a rejected machine"))?;
    }
    ensure(with_verifier == state.arrays.elected.len(), || {
        "the index of elected verifiers has stale entries".to_owned()
    })
}
