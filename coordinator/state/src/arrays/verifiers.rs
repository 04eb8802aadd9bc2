//! Draws the samples of an inference job's answers or of a verified program's tasks, elects their
//! verifiers, and advances their checks (protocol.md §2.11 and §2.12).
//!
//! Verifiers are machines that the job's owner rents, so their time is paid like any other. A check
//! needs no slot, because a machine that serves a model never frees its own. In a job that
//! rents nothing, the owner's and its lenders' machines are checked by other machines of the same owner.

use super::{
    assignments::rerun_assignment,
    lending,
    matching::{self, Matcher},
    renting, reports, rerun_verdicts, reruns, verdicts,
    verification::{self, ELECTED_MAX},
};
use crate::{
    agreements::{contingent, periods},
    assignments::{Assignment, Task},
    beacon::ranking::Ranking,
    catalog::royalties,
    command::{
        arrays::Abilities,
        verification::{AnswerChecked, RerunCompared, SampleAnswer},
    },
    context::Context,
    disputes::{stalls, vote},
    ids::{AccountId, AgreementId, JobId, MachineId, NodeId},
    market::attributes::{MachineRows, OfferRows},
    outcome::{Detail, Outcome, Refusal},
    rows::{
        arrays::expected_ms,
        disputes::Subject,
        machines::MachineRow,
        time::Beacon,
        verification::{AnswerCheck, ProverStanding},
    },
    state::State,
};
use matrixai_protocol::{
    blocks::is_signed, training::verifier_draw, verification::AnswerCommitment,
};

/// The maximum number of open checks of a serving job.
const SERVING_OPEN_MAX: u32 = 4_096;
/// The time after the end of a serving job within which its answers may be sampled, in ms.
pub(crate) const SAMPLING_WINDOW_MS: u64 = 3_600_000;
/// The maximum number of the buyer's machines among which a verifier is elected.
const CANDIDATES_MAX: usize = 256;
/// The number of elections after which a check is given up. Every election counts, because a
/// verifier could otherwise delay a job forever by going offline just before each deadline.
const ELECTIONS_MAX: u32 = 16;
/// The interval at which open checks are reconsidered, in ms.
const RECHECK_MS: u64 = 1_000;
/// The time that a verifier has besides the computation, in ms.
const MARGIN_MS: u64 = 60_000;
/// The longest time that a verifier has for a check, in ms. One that has not answered any task of
/// the job gets all of it, because it may have to download the model.
const ALLOWED_MS_MAX: u64 = 1_800_000;
/// The time that a verifier has to prepare a rerun, in ms.
const RERUN_MARGIN_MS: u64 = 300_000;

/// A machine that may verify the answers of other owners in a job.
#[derive(Debug, Clone, Copy)]
struct Candidate {
    id: MachineId,
    /// The machine's owner, or the operator of that owner's pool.
    owner: AccountId,
    ram_bytes: u64,
    is_rented: bool,
    /// Whether the machine has missed the deadline of any check of the job.
    was_late: bool,
}

/// Samples the reports that were waiting for a beacon round. A machine's first report
/// always has an answer checked, so that a machine that cheats throughout is found in any job.
pub(crate) fn on_beat(state: &mut State, ctx: &mut Context, job: JobId, awaited: Beacon) {
    let (Some(row), Some(array)) = (state.verification(job), state.arrays.rows.get(&job)) else {
        return;
    };
    let (share_e6, memory_bytes) = (row.terms.share_e6, array.spec.memory_bytes);
    let due = state.arrays.unsampled.range((job, 0, 0)..=(job, awaited.number, u32::MAX));
    for (key, commitment) in due.map(|(key, of)| (*key, *of)).collect::<Vec<_>>() {
        state.arrays.unsampled.remove(&key);
        let standing = state.arrays.provers.get(&(job, MachineId(commitment.prover))).copied();
        if standing != Some(ProverStanding::Rejected) {
            let tasks = reruns::sample(state, job, &commitment, &awaited.r).unwrap_or_else(|| {
                commitment.sample(&awaited.r, share_e6, standing.is_none().into())
            });
            for task in tasks {
                verification::open(
                    state,
                    ctx.now_ms,
                    job,
                    (commitment, task),
                    memory_bytes,
                    awaited.r,
                );
            }
        }
    }
    rerun_verdicts::end_spent_rentals(state, ctx, job);
    advance(state, ctx, job);
}

/// Opens a check of an answer that the buyer has received over a stream. The refusals are, in
/// order: the job is unknown, belongs to another account, serves no model, ended over an hour ago or
/// has too many open checks; the machine has not worked for the job or has not signed the
/// commitment.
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
    if array.state.closed() && ctx.now_ms.saturating_sub(array.closed_ms) > SAMPLING_WINDOW_MS {
        return Refusal::JobClosed.into();
    }
    if row.open >= SERVING_OPEN_MAX {
        return bad("the job has 4,096 open checks, which is the maximum");
    }
    if let Err(refusal) = check_receipt(state, job, cmd) {
        return refusal.into();
    }
    if !verification::is_rejected(state, job, prover) {
        let beacon = state.beats.newest().r;
        verification::open(state, ctx.now_ms, job, (cmd.commitment, 0), cmd.memory_bytes, beacon);
        advance(state, ctx, job);
    }
    Outcome::DONE
}

/// Checks that a machine of a job has signed the commitment to a streamed answer.
pub(crate) fn check_receipt(state: &State, job: JobId, cmd: &SampleAnswer) -> Result<(), Refusal> {
    let (prover, statement) =
        (MachineId(cmd.commitment.prover), cmd.commitment.statement(&state.cluster_id, &job.0));
    let signer =
        state.machines.get(&prover).filter(|_| state.arrays.members.contains(&(job, prover)));
    if signer.is_some_and(|machine| is_signed(&machine.key, &statement, &cmd.signature)) {
        Ok(())
    } else {
        Err(Refusal::BadArray(Detail::new("no machine of this job has signed the commitment")))
    }
}

/// Opens a check of an answer of a listed model for its buyer, who has no weights to play with. A host
/// that the buyer rents does the check, and challenges the answer if it differs.
pub(crate) fn ask_another_host(
    state: &mut State,
    ctx: &mut Context,
    job: JobId,
    answer @ (commitment, _): (AnswerCommitment, u32),
) -> Result<Outcome, Refusal> {
    let cannot = |reason| Err(Refusal::CannotDispute(Detail::new(reason)));
    let (array, row) =
        state.arrays.rows.get(&job).zip(state.verification(job)).ok_or(Refusal::UnknownJob)?;
    if state.reruns(job).is_some() {
        return cannot("the buyer of an application cannot run it");
    }
    if !royalties::are_settled(state, job)
        || stalls::running_ms(state, array.closed_ms) > periods::dispute_ms(state)
    {
        return cannot("the job has not ended, or its dispute period has");
    }
    if row.open >= SERVING_OPEN_MAX
        || verification::is_rejected(state, job, MachineId(commitment.prover))
    {
        return cannot(
            "the job has 4,096 open checks, or the machine's results have already been rejected",
        );
    }
    let (memory_bytes, beacon) = (array.spec.memory_bytes, state.beats.newest().r);
    verification::open(state, ctx.now_ms, job, answer, memory_bytes, beacon);
    advance(state, ctx, job);
    Ok(Outcome::DONE)
}

/// Handles a verifier's finding. Refuses a machine that is not the check's current verifier.
pub(crate) fn checked(
    state: &mut State,
    ctx: &mut Context,
    machine: MachineId,
    cmd: &AnswerChecked,
) -> Outcome {
    let key @ (job, _) = (cmd.job, cmd.check);
    let is_current = state.arrays.elected.contains(&(machine, job, cmd.check))
        && state.arrays.checks.get(&key).is_some_and(|check| check.attempt == cmd.attempt);
    let Some(row) = state.arrays.verifications.get_mut(&job) else {
        return Refusal::UnknownJob.into();
    };
    if !is_current {
        return Refusal::StaleAttempt.into();
    }
    row.cpu_us = row.cpu_us.saturating_add(cmd.cpu_us);
    if state.reruns(job).is_some() {
        rerun_verdicts::on_finding(state, ctx, key, machine, &cmd.finding);
    } else {
        verdicts::judge(state, ctx, key, machine, &cmd.finding);
    }
    advance(state, ctx, job);
    Outcome::DONE
}

/// Handles a coordinator's comparison of a rerun.
pub(crate) fn compared(
    state: &mut State,
    ctx: &mut Context,
    node: NodeId,
    cmd: &RerunCompared,
) -> Outcome {
    rerun_verdicts::judge(state, ctx, node, cmd).map_or_else(Outcome::from, |()| {
        advance(state, ctx, cmd.job);
        Outcome::DONE
    })
}

/// Derives everything that follows from a job's open checks: it replaces verifiers that are late or
/// gone, elects new ones, gives up checks that nobody can do, and completes the job.
pub(crate) fn advance(state: &mut State, ctx: &mut Context, job: JobId) {
    let Some(buyer) = state.verification(job).and(state.owner_of(job)) else { return };
    let numbers: Vec<u32> = verification::open_checks(state, job).take(ELECTED_MAX).collect();
    for number in &numbers {
        dismiss_if_late(state, ctx, (job, *number));
    }
    let mut available = candidates(state, job, buyer);
    for number in numbers {
        if state.disputes.is_pending(job, Subject::Check(number)) {
            continue;
        }
        if !reruns::is_abandoned(state, job)
            && keep_or_elect(state, ctx, (job, number), &available).is_ok()
        {
            continue;
        }
        if state.reruns(job).is_some() {
            rerun_verdicts::give_up(state, ctx, (job, number));
        } else {
            verdicts::give_up(state, ctx, (job, number));
            // Giving up can reject a machine and end its rental.
            available.retain(|machine| !verification::is_rejected(state, job, machine.id));
        }
    }
    verification::schedule(state, ctx.now_ms, job, RECHECK_MS);
    if state.arrays.rows.get(&job).is_some_and(|row| row.state.closed()) {
        reruns::release_if_decided(state, job);
        renting::release_rentals(state, ctx, buyer, job);
    } else {
        reports::close_if_done(state, ctx, job);
    }
}

fn dismiss_if_late(state: &mut State, ctx: &mut Context, key @ (job, _): (JobId, u32)) {
    let overdue = state.arrays.checks.get(&key).filter(|check| check.due_ms <= ctx.now_ms);
    let Some(verifier) = overdue.and_then(|check| check.verifier) else { return };
    if let Some(check) = verification::vacate(state, ctx, key) {
        check.failed.push(verifier);
    }
    state.arrays.late_verifiers.insert((job, verifier), ());
}

/// Returns the machines that may verify a job's answers.
fn candidates(state: &State, job: JobId, buyer: AccountId) -> Vec<Candidate> {
    let Some(array) = state.arrays.rows.get(&job) else { return Vec::new() };
    let is_serving = state.verification(job).is_some_and(|row| row.is_serving);
    // Without a verifier query, the job's own query limits who may read it. That of a serving job
    // does not, because it only selects the machine that serves.
    let is_trusted = |machine: &MachineRow| match state.custodies.verifier_query(job) {
        _ if !state.can_decrypt(machine.id, job) => false,
        Some(query) => {
            let rental = machine.agreement.and_then(|id| state.agreement(id));
            match rental.and_then(|rental| state.market.offers().get(&rental.offer)) {
                Some(offer) => query.accepts(&OfferRows::of(state, offer)),
                None if rental.is_none() => MachineRows::of(state, machine).suits_tasks(query),
                None => query.accepts(&MachineRows::of(state, machine)),
            }
        }
        None => is_serving || matching::matches_query(state, &array.requirements(), machine),
    };
    let in_house = verification::checks_in_house(state, job);
    let is_eligible = |machine: &&MachineRow| {
        if !is_trusted(machine) {
            return false;
        }
        if state.reruns(job).is_some() {
            return matching::user(state, machine).is_some()
                && matching::may_use(state, machine, buyer)
                && Matcher::of(state, machine.id).is_some_and(|matcher| matcher.is_capable(array));
        }
        let is_usable = match machine.agreement {
            Some(_) => machine.owner != buyer,
            // An older worker would take a check without a rental for the end of one, and delete the buyer's data.
            None => in_house && state.abilities(machine.id).contains(Abilities::DELEGATED_KEYS),
        };
        is_usable
            && (!in_house || matching::may_use(state, machine, buyer))
            && state.may_host(machine, job)
            && !contingent::excludes(state, machine, job)
            && state.abilities(machine.id).contains(Abilities::INFERENCE)
            && !verification::is_rejected(state, job, machine.id)
    };
    let candidate = |machine: &MachineRow| Candidate {
        id: machine.id,
        owner: state.party_of(machine),
        ram_bytes: machine.inventory.ram_bytes,
        is_rented: machine.agreement.is_some(),
        was_late: state.arrays.late_verifiers.contains(&(job, machine.id)),
    };
    let checks_unrented =
        in_house || state.reruns(job).is_some_and(|row| row.terms.checks_unrented);
    let holders = lending::lenders(state, buyer).filter(|of| checks_unrented || *of == buyer);
    let held = holders.flat_map(|of| lending::own_machines(state, of)).take(CANDIDATES_MAX);
    held.filter_map(|id| state.machines.get(&id)).filter(is_eligible).map(candidate).collect()
}

/// The error that says that a check has run out of elections, or of time to find a verifier.
struct NoVerifier;

/// Elects a verifier for an open check, unless its current one is still available.
fn keep_or_elect(
    state: &mut State,
    ctx: &mut Context,
    key @ (job, number): (JobId, u32),
    available: &[Candidate],
) -> Result<(), NoVerifier> {
    let is_available = |verifier| available.iter().any(|machine| machine.id == verifier);
    let check = state.arrays.checks.get(&key);
    if check.is_none_or(|of| of.verdict.is_some() || of.verifier.is_some_and(is_available))
        || state.arrays.comparisons.contains(&key)
    {
        return Ok(());
    }
    verification::vacate(state, ctx, key);
    let Some(check) = state.arrays.checks.get(&key) else { return Ok(()) };
    if check.attempt >= ELECTIONS_MAX {
        return Err(NoVerifier);
    }
    let Some(verifier) = draw_verifier(state, check, key, available) else {
        return if check.due_ms <= ctx.now_ms { Err(NoVerifier) } else { Ok(()) };
    };
    let due_ms = ctx.now_ms.saturating_add(allowed_ms(state, job, check, verifier));
    let Some(check) = state.arrays.checks.get_mut(&key) else { return Ok(()) };
    (check.verifier, check.due_ms) = (Some(verifier), due_ms);
    check.attempt = check.attempt.saturating_add(1);
    state.arrays.elected.insert((verifier, job, number), ());
    ctx.notify_machine(verifier);
    Ok(())
}

/// Draws one of the eligible machines with the best record. Owners that have not failed this check
/// come first, so that one owner's machines cannot use up its elections. Machines that were never
/// late come next, so that a silent one delays the job only once, and then those that play.
fn draw_verifier(
    state: &State,
    check: &AnswerCheck,
    (job, number): (JobId, u32),
    available: &[Candidate],
) -> Option<MachineId> {
    let involved = state.involved_owners(check);
    let failed_owners: Vec<AccountId> = check
        .failed
        .iter()
        .filter_map(|id| Some(state.party_of(state.machines.get(id)?)))
        .collect();
    // If no pay is at stake, a machine of the same owner is better than no verifier.
    let is_paid = reruns::is_paid(state, job, check.prover());
    let is_game = state.reruns(job).is_none()
        && vote::is_immune(state, job, Subject::Check(number), check.prover());
    let needs_player = is_game && check.dissent.is_some();
    // A buyer could use machines that it owns or borrows to have an honest prover convicted at no cost, so
    // they check only the unrented machines of their own owner.
    let owner_of = |machine| state.machines.get(&machine).map(|row| row.owner);
    let is_in_house = verification::checks_in_house(state, job)
        && !reruns::counts_as_rented(state, job, check.prover());
    let is_sibling = |machine: &Candidate| {
        is_in_house && !machine.is_rented && owner_of(machine.id) == owner_of(check.prover())
    };
    let eligible = available.iter().filter(|machine| {
        (!is_paid || machine.is_rented && !involved.contains(&machine.owner) || is_sibling(machine))
            && check.involved().all(|other| other != machine.id)
            && !check.failed.contains(&machine.id)
            && machine.ram_bytes >= check.memory_bytes
            && (!needs_player || state.plays_disputes(machine.id))
    });
    let rank = |machine: &Candidate| {
        (
            involved.contains(&machine.owner),
            failed_owners.contains(&machine.owner),
            machine.was_late,
            is_game && !state.plays_disputes(machine.id),
        )
    };
    let best = eligible.clone().map(rank).min()?;
    let preferred: Vec<&Candidate> = eligible.filter(|machine| rank(machine) == best).collect();
    let mut draw = verifier_draw(&check.beacon, number.into(), check.attempt);
    if let Some(ranking) = Ranking::draw(state, &mut draw) {
        return preferred.iter().map(|machine| machine.id).min_by_key(|id| ranking.of(*id));
    }
    preferred.get(draw.below(preferred.len() as u64) as usize).map(|machine| machine.id)
}

/// Returns the time that a verifier has for a check, in ms. It suffices for all checks that the job
/// can give the machine at once, while the machine spends half its time on other work. The limit is
/// needed because a machine can make its own speed as low as it likes.
fn allowed_ms(state: &State, job: JobId, check: &AnswerCheck, verifier: MachineId) -> u64 {
    if let Some(array) = state.reruns(job).and(state.arrays.rows.get(&job)) {
        // A program's task may take any time, but no longer than the job had run when it was reported.
        let report = state.arrays.reports.get(&(job, check.commitment.first));
        let ran_ms = report.map_or(0, |of| of.reported_ms.saturating_sub(array.started_ms));
        return ran_ms.saturating_mul(4).saturating_add(RERUN_MARGIN_MS);
    }
    match state.arrays.members.get(&(job, verifier)).map_or(0, |member| member.speed) {
        0 => ALLOWED_MS_MAX,
        speed => expected_ms((ELECTED_MAX as u64).saturating_mul(2), speed)
            .saturating_add(MARGIN_MS)
            .min(ALLOWED_MS_MAX),
    }
}

/// Returns the assignments of the checks that a machine has to do.
pub(crate) fn assignments(state: &State, machine: &MachineRow) -> Vec<Assignment> {
    let assignment = |(job, number): (JobId, u32)| {
        let check = state.arrays.checks.get(&(job, number))?;
        if state.reruns(job).is_some() {
            return rerun_assignment(state, machine, (job, number), check);
        }
        let task = Task::CheckAnswer {
            job,
            owner: state.owner_of(job)?,
            // The id is all zeros in an in-house check.
            agreement: machine.agreement.unwrap_or(AgreementId([0; 20])),
            bundle: state.custodies.get(&job)?.bundle?,
            check: number,
            attempt: check.attempt,
            commitment: check.commitment,
            task: check.task,
            streamed: state.verification(job)?.is_serving,
            decides: check.dissent.is_some(),
            listing: state.granted_listings(job).pop(),
            tokens: state.claimed_tokens(job, &check.commitment),
        };
        let key = format!("answer/{job}/{number}/{}", check.attempt);
        Some(Assignment { encryption: None, key, deadline_ms: check.due_ms, task })
    };
    verification::elected(state, machine.id).filter_map(assignment).collect()
}
