//! A buyer's challenge of a result that the sampled checks have let through.

use super::{
    claims::{self, Claimed},
    escrow, funds, opening, stalls, standing,
};
use crate::{
    access::{sellers, spending},
    agreements::periods,
    arrays::verifiers,
    command::disputes::{ChallengedResult, OpenDispute},
    context::Context,
    ids::{AccountId, DisputeId, JobId},
    ledger::bonds,
    limits,
    money::InMai,
    outcome::{Detail, Outcome, Refusal},
    rows::{
        disputes::{EscrowRow, Player, Side, Subject},
        jobs::{JobRow, JobState},
    },
    state::State,
};
use matrixai_proto::v1::dispute_case::Claim;
use matrixai_protocol::{sha256, verification::AnswerCommitment};

/// The maximum number of disputes that may be pending in a job when its buyer opens another.
const PENDING_MAX: usize = 16;
const UNLOCKED: &str = "the machine's pay for it is no longer locked";

fn cannot<T>(reason: &str) -> Result<T, Refusal> {
    Err(Refusal::CannotDispute(Detail::new(reason)))
}

/// Opens a dispute in which the buyer plays the challenger. The refusals are, in order: the job is
/// unknown or belongs to another account; the result cannot be challenged; the bond exceeds its limit
/// or the buyer's balance.
pub(crate) fn open(
    state: &mut State,
    ctx: &mut Context,
    buyer: AccountId,
    cmd: &OpenDispute,
) -> Result<Outcome, Refusal> {
    let job = cmd.job;
    if state.owner_of(job).ok_or(Refusal::UnknownJob)? != buyer {
        return Err(Refusal::NotYourJob);
    }
    if state.is_recalled(job) {
        return cannot("the dispute period of the job has ended");
    }
    if state.disputes.keeps_votes(job) {
        return cannot("the job began before the cluster was upgraded");
    }
    let claimed = match (&cmd.result, state.jobs.get(&job)) {
        (ChallengedResult::Vindicated(dispute), _) => of_vindicated(state, job, *dispute)?,
        (_, Some(row)) => of_training(state, row, &cmd.result)?,
        (_, None) => {
            let answer = reported(state, job, &cmd.result)?;
            if state.royalties(job).is_some() {
                return verifiers::ask_another_host(state, ctx, job, answer);
            }
            of_array(state, job, answer)?
        }
    };
    let accused = claimed.accused;
    // The window that one machine's escrow has reopened does not apply to the job's other machines.
    let is_late = |row: &JobRow| {
        row.state.closed() && stalls::running_ms(state, row.closed_ms) > periods::dispute_ms(state)
    };
    if state.jobs.get(&job).is_some_and(is_late) && !escrow::is_vindicated(state, job, accused) {
        return cannot("the dispute period of the job has ended");
    }
    if !standing::has_pay_at_stake(state, job, accused) {
        return cannot(
            "its machine has already forfeited its pay for the job, so nothing is left to win",
        );
    }
    if !matches!(claimed.claim, Claim::Task(_)) && !state.plays_disputes(accused) {
        return cannot("its machine has an older worker, which cannot play");
    }
    if state.disputes.pending_in(job).count() >= PENDING_MAX {
        return cannot("the job has 16 pending disputes");
    }
    let mut encoded = Vec::new();
    claimed.claim.encode(&mut encoded);
    let (subject, players) =
        (Subject::Challenge(sha256(&[&encoded])), [Player::Machine(accused), Player::Buyer(buyer)]);
    let Some(mut row) = opening::draft(state, subject, &claimed, &players) else {
        return cannot("its dispute is already pending");
    };
    if let ChallengedResult::Vindicated(earlier) = cmd.result
        && let Some(earlier) = state.dispute(earlier)
    {
        // The job no longer has the rows from which the time for the work is estimated.
        let allowance_ms = earlier.party(Side::Defender).map_or(0, |party| party.allowance_ms);
        row.parties.iter_mut().for_each(|party| party.allowance_ms = allowance_ms);
        row.cost = earlier.cost;
    }
    if row.cost > cmd.bond_limit {
        return Err(Refusal::BondLimit(Detail::new(format_args!("it is {} MAI", InMai(row.cost)))));
    }
    // A challenge that is lost on purpose pays the accused machine's owner.
    row.parties.iter().try_for_each(|party| sellers::check(state, ctx, buyer, party.owner))?;
    spending::check(state, ctx, buyer, row.cost)?;
    if row.cost > limits::spendable(state, buyer) {
        return Err(Refusal::InsufficientFunds);
    }
    let (id, cost) = (row.id, row.cost);
    spending::charge(state, ctx, buyer, cost, None);
    bonds::lock(state, ctx, job, buyer, cost);
    row.parties
        .iter_mut()
        .filter(|party| party.machine().is_none())
        .for_each(|party| party.bond = cost);
    // The records of a batch are the defender's own to store, and an earlier game has needed the same
    // inputs as its repetition.
    if !matches!(cmd.result, ChallengedResult::Task(_) | ChallengedResult::Vindicated(_)) {
        row.required =
            claimed.inputs(state.jobs.get(&job).is_none_or(|of| of.spec.language().is_some()));
    }
    let text = format!(
        "The owner of job {job} challenges a result of machine {accused}; dispute {id} will decide."
    );
    ctx.event("job.disputed", job, text);
    opening::insert(state, ctx, row);
    Ok(Outcome::created(id))
}

/// Returns the claim of a game that its defender has lost by silence, while its escrow waits for new
/// challenges.
fn of_vindicated(state: &State, job: JobId, id: DisputeId) -> Result<Claimed, Refusal> {
    let row = state.dispute(id).filter(|row| row.job == job).ok_or(Refusal::UnknownDispute)?;
    let is_open = |of: &&EscrowRow| of.vindicated_ms.is_some() && state.escrow_left_ms(of) > 0;
    let Some(&EscrowRow { machine: accused, can_continue, .. }) = state.escrow(id).filter(is_open)
    else {
        return cannot("no pay of that dispute is waiting for the end of a dispute window");
    };
    match row.case().claim {
        Some(claim) if can_continue && row.machine(Side::Defender) == Some(accused) => {
            Ok(Claimed { job, accused, claim, work_ms: 0 })
        }
        _ => cannot("the silent machine was the challenger, or the game cannot be repeated"),
    }
}

fn of_training(state: &State, row: &JobRow, result: &ChallengedResult) -> Result<Claimed, Refusal> {
    if row.spec.sync.is_step() {
        return cannot("the shares of a step-synchronous job are checked only while it runs");
    }
    if row.state != JobState::Settled {
        return cannot("the job is not settled");
    }
    let claimed = match *result {
        ChallengedResult::Segment(segment) => {
            let workers = u64::from(row.spec.virtual_workers);
            let number = |of: Option<u64>| u32::try_from(of?).ok();
            let place =
                number(segment.checked_div(workers)).zip(number(segment.checked_rem(workers)));
            let opened =
                state.verdicts.replays().get(&(row.id, segment)).and_then(|replay| replay.opened);
            place.and_then(|place| claims::segment(state, row.id, place, opened))
        }
        ChallengedResult::Checkpoint(round) => state
            .jobs
            .reducer(row.id, round)
            .and_then(|reducer| claims::chained(state, (row.id, round), reducer)),
        ChallengedResult::Task(_)
        | ChallengedResult::Streamed(_)
        | ChallengedResult::Vindicated(_) => None,
    };
    claimed.map_or_else(|| cannot("the job has no such result of a machine that plays"), Ok)
}

/// Returns the commitment that contains a challenged answer or task, and the task.
fn reported(
    state: &State,
    job: JobId,
    result: &ChallengedResult,
) -> Result<(AnswerCommitment, u32), Refusal> {
    let Some(is_serving) = state.verification(job).map(|row| row.is_serving) else {
        return cannot("the job is not verified");
    };
    match result {
        ChallengedResult::Streamed(answer) if is_serving => {
            verifiers::check_receipt(state, job, answer).map(|()| (answer.commitment, 0))
        }
        ChallengedResult::Task(task) if !is_serving => {
            state.arrays.commitment(job, *task).map_or_else(
                || cannot("the task has no result, or its machine's results have been rejected"),
                |of| Ok((of, *task)),
            )
        }
        ChallengedResult::Segment(_)
        | ChallengedResult::Checkpoint(_)
        | ChallengedResult::Task(_)
        | ChallengedResult::Streamed(_)
        | ChallengedResult::Vindicated(_) => cannot("the job has no such result"),
    }
}

fn of_array(
    state: &State,
    job: JobId,
    (commitment, task): (AnswerCommitment, u32),
) -> Result<Claimed, Refusal> {
    let claimed = match state.reruns(job) {
        Some(row) if !row.is_exact => return cannot("only a vote decides about a native program"),
        Some(row) if !row.is_released => return cannot("the job's results are not released yet"),
        Some(_) => claims::task(state, job, (&commitment, task), None),
        None => claims::answer(state, job, &commitment, task),
    };
    let claimed =
        claimed.filter(|claimed| funds::rentals(state, job, claimed.accused).next().is_some());
    claimed.map_or_else(|| cannot(UNLOCKED), Ok)
}
