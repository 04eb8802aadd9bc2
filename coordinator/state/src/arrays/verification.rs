//! The records of the proof of inference (protocol.md §2.11): reports that wait for their sample,
//! and the checks of sampled answers. `arrays/verifiers.rs` draws the samples and elects verifiers,
//! and `arrays/verdicts.rs` judges their findings.
//!
//! ```text
//! report ─ R after it → sampled ─┬→ elected ─ finding → equal
//! signed receipt, from the buyer ┘     ↑         └→ contradicted → a dispute, or a vote
//!                                      └─ the verifier fails, leaves or is late
//! ```

use crate::{
    beacon,
    catalog::royalties,
    command::arrays::BlocksDone,
    context::Context,
    ids::{AccountId, Hash, JobId, MachineId},
    invariants::ensure,
    rows::{
        arrays::ArrayState,
        disputes::Subject,
        time::Timer,
        verification::{AnswerCheck, ProverStanding, VerificationRow},
    },
    state::State,
};
use matrixai_protocol::verification::{AnswerCommitment, VerificationTerms};

/// The number of a job's open checks that have verifiers at the same time.
pub(super) const ELECTED_MAX: usize = 64;
/// The maximum number of checks that one machine is told about at a time.
const ASSIGNED_MAX: usize = 128;

impl State {
    /// Returns the terms and totals of an inference job's checks, or `None` for any other job.
    pub fn verification(&self, job: JobId) -> Option<&VerificationRow> {
        self.arrays.verifications.get(&job)
    }

    /// Returns all checks of an inference job, in the order in which they were sampled.
    pub fn answer_checks(&self, job: JobId) -> impl Iterator<Item = &AnswerCheck> {
        self.arrays.checks.range((job, 0)..=(job, u32::MAX)).map(|(_, check)| check)
    }

    /// Returns the number of a job's reports whose sample has not been drawn yet. The job's checks
    /// are final only when it has neither such reports nor open checks, even if it is closed.
    pub fn unsampled_reports(&self, job: JobId) -> usize {
        self.arrays.unsampled.range((job, 0, 0)..=(job, u64::MAX, u32::MAX)).count()
    }

    /// Returns the open checks of a job for which no machine is eligible.
    pub fn waiting_checks(&self, job: JobId) -> impl Iterator<Item = &AnswerCheck> {
        let numbers = open_checks(self, job).take(ELECTED_MAX);
        let numbers = numbers.filter(move |number| !is_with_coordinators(self, (job, *number)));
        let checks = numbers.filter_map(move |number| self.arrays.checks.get(&(job, number)));
        checks.filter(|check| check.verifier.is_none())
    }

    /// Returns the machines that have a standing in an inference job, in order of id.
    pub fn provers(&self, job: JobId) -> impl Iterator<Item = (MachineId, ProverStanding)> {
        let all = (job, MachineId([0; 20]))..=(job, MachineId([0xff; 20]));
        self.arrays.provers.range(all).map(|((_, machine), standing)| (*machine, *standing))
    }

    /// Returns the owners whose machines may not verify a check: the prover's, and those of the
    /// verifiers that have contradicted the answer or reported its evidence as missing. The members of
    /// a pool count as its operator.
    pub fn involved_owners(&self, check: &AnswerCheck) -> Vec<AccountId> {
        check.involved().filter_map(|id| Some(self.party_of(self.machines.get(&id)?))).collect()
    }
}

/// Stores the terms of a new inference job.
pub(super) fn configure(state: &mut State, job: JobId, terms: VerificationTerms, is_serving: bool) {
    let (checks, open, equal, unchecked, cpu_us, due_ms) = (0, 0, 0, 0, 0, 0);
    let row = VerificationRow { terms, is_serving, checks, open, equal, unchecked, cpu_us, due_ms };
    state.arrays.verifications.insert(job, row);
}

/// Returns whether the unrented machines of one owner check each other's answers in a job. That is so if the job waits
/// for no verifier, because its buyer then rents none. Only the hosts of a listed model may read it.
pub(super) fn checks_in_house(state: &State, job: JobId) -> bool {
    state.verification(job).is_some_and(|row| row.terms.verifier_wait_s == 0)
        && state.reruns(job).is_none()
        && state.royalties(job).is_none()
}

/// Returns whether a job has answers that may still be sampled, or checks or disputes without a
/// verdict.
pub(crate) fn is_pending(state: &State, job: JobId) -> bool {
    state.verification(job).is_some_and(|row| {
        let mut unsampled = state.arrays.unsampled.range((job, 0, 0)..=(job, u64::MAX, u32::MAX));
        row.open > 0 || unsampled.next().is_some() || state.disputes.delay(job)
    })
}

/// Returns whether a check waits for a comparison or for a dispute, and so needs no verifier.
pub(super) fn is_with_coordinators(state: &State, key @ (job, number): (JobId, u32)) -> bool {
    state.arrays.comparisons.contains(&key)
        || state.disputes.is_pending(job, Subject::Check(number))
}

/// Returns whether a closed job keeps its rentals for the sake of its checks. A machine can make a
/// job fail, and would otherwise dismiss its verifiers once a false answer has been sampled.
pub(super) fn retains_verifiers(state: &State, job: JobId) -> bool {
    state.arrays.rows.get(&job).is_some_and(|row| row.state == ArrayState::Failed)
        && state.verification(job).is_some_and(|row| !row.is_serving)
        && is_pending(state, job)
}

/// Returns whether a machine's answers in a job were rejected.
pub(super) fn is_rejected(state: &State, job: JobId, machine: MachineId) -> bool {
    state.arrays.provers.get(&(job, machine)) == Some(&ProverStanding::Rejected)
}

/// Returns a machine with an answer that stayed disputed in a job.
pub(super) fn disputed_prover(state: &State, job: JobId) -> Option<MachineId> {
    let mut provers = state.provers(job);
    provers.find(|(_, standing)| *standing == ProverStanding::Disputed).map(|(machine, _)| machine)
}

pub(super) fn open_checks(state: &State, job: JobId) -> impl Iterator<Item = u32> {
    state.arrays.open_checks.range((job, 0)..=(job, u32::MAX)).map(|((_, number), ())| *number)
}

/// Queues a report for the beacon's sample. Buyers need no proof from their own machines, unless they
/// ask for in-house checks.
pub(super) fn on_reported(state: &mut State, machine: MachineId, report: &BlocksDone) {
    let BlocksDone { job, first, count, root, .. } = *report;
    if state.verification(job).is_none_or(|row| row.is_serving || row.terms.share_e6 == 0)
        || state.machines.get(&machine).map(|row| row.owner) == state.owner_of(job)
            && !checks_in_house(state, job)
    {
        return;
    }
    let evidence = report.records.unwrap_or_default();
    let commitment = AnswerCommitment { prover: machine.0, first, count, root, evidence };
    let round = state.beats.newest().after_now();
    state.arrays.unsampled.insert((job, round, first), commitment);
    beacon::wait_for(state, job, round);
}

/// Opens the check of one answer, which has no verifier yet.
pub(super) fn open(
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
        missing: Vec::new(),
        verdict: None,
    };
    if !state.arrays.provers.contains(&(job, check.prover())) {
        state.arrays.provers.insert((job, check.prover()), ProverStanding::Sampled);
    }
    state.arrays.checks.insert((job, number), check);
    state.arrays.open_checks.insert((job, number), ());
}

/// Sets the timer of a job with open checks to fire after `delay_ms`, unless it is still pending.
pub(super) fn schedule(state: &mut State, now_ms: u64, job: JobId, delay_ms: u64) {
    let Some(row) = state.arrays.verifications.get_mut(&job) else { return };
    if row.open > 0 && row.due_ms <= now_ms {
        row.due_ms = now_ms.saturating_add(delay_ms);
        state.timers.set(row.due_ms, Timer::Checks(job));
    }
}

fn waiting_end_ms(row: &VerificationRow, now_ms: u64) -> u64 {
    now_ms.saturating_add(u64::from(row.terms.verifier_wait_s).saturating_mul(1_000))
}

/// Restarts the time for which a check without a verifier waits for one.
pub(super) fn renew(state: &mut State, now_ms: u64, key: (JobId, u32)) {
    let row = state.arrays.verifications.get(&key.0);
    if let Some((row, check)) = row.zip(state.arrays.checks.get_mut(&key)) {
        check.due_ms = check.due_ms.max(waiting_end_ms(row, now_ms));
    }
}

/// Takes a check away from its verifier or from the comparison, and returns the check.
pub(super) fn vacate<'a>(
    state: &'a mut State,
    ctx: &mut Context,
    (job, number): (JobId, u32),
) -> Option<&'a mut AnswerCheck> {
    let due_ms = waiting_end_ms(state.arrays.verifications.get(&job)?, ctx.now_ms);
    let check = state.arrays.checks.get_mut(&(job, number))?;
    if state.arrays.comparisons.remove(&(job, number)).is_some() {
        state.arrays.findings.remove(&(job, number));
        check.due_ms = due_ms;
    }
    if let Some(verifier) = check.verifier.take() {
        state.arrays.elected.remove(&(verifier, job, number));
        check.due_ms = due_ms;
        ctx.notify_machine(verifier);
    }
    Some(check)
}

/// Returns the jobs and numbers of the checks for which a machine is the elected verifier.
pub(crate) fn elected(state: &State, machine: MachineId) -> impl Iterator<Item = (JobId, u32)> {
    let all = (machine, JobId([0; 20]), 0)..=(machine, JobId([0xff; 20]), u32::MAX);
    state.arrays.elected.range(all).take(ASSIGNED_MAX).map(|((_, job, number), ())| (*job, *number))
}

/// Checks that the indexes and totals agree with the checks, that every open check has a timer, and
/// that no batch keeps an answer of a rejected machine or completes with an undecided one.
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
            // Pools are not compared, because an owner without pay may join one during a check.
            let owner = |id: MachineId| state.machines.get(&id).map(|machine| machine.owner);
            let prover = state.arrays.rerun_provers.get(&(*job, check.prover()));
            let is_unpaid = prover.is_some_and(|of| of.is_rented == Some(false));
            let is_independent = if is_unpaid || checks_in_house(state, *job) {
                check.involved().all(|other| other != verifier)
            } else {
                check.involved().all(|other| owner(other) != owner(verifier))
            };
            ensure(
                is_independent && state.arrays.elected.contains(&(verifier, *job, number)),
                || format!("check {number} of job {job} has an unlisted or involved verifier"),
            )?;
        }
        // The buyer of a listing can have answers checked after their job has completed.
        if row.is_serving || royalties::are_settled(state, *job) {
            continue;
        }
        let mut reports = state.array_reports(*job, 0);
        ensure(!reports.any(|(_, report)| is_rejected(state, *job, report.machine)), || {
            format!("job {job} keeps answers of a rejected machine")
        })?;
        let is_completed =
            state.arrays.rows.get(job).is_some_and(|array| array.state == ArrayState::Completed);
        let is_undecided = is_pending(state, *job) || disputed_prover(state, *job).is_some();
        ensure(!(is_completed && is_undecided), || {
            format!("job {job} has completed with an undecided answer")
        })?;
    }
    ensure(with_verifier == state.arrays.elected.len(), || {
        "the index of elected verifiers has stale entries".to_owned()
    })
}
