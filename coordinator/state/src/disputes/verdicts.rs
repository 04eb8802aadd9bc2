//! The consequences of a verdict.
//!
//! | the loser | its pay for the job | the cost | its deposit |
//! |---|---|---|---|
//! | was proven wrong | is forfeited | pays it | is burned, and the machine is suspended |
//! | ran out of time | goes into escrow | goes into escrow | is frozen until the machine plays |
//! | has an older worker | is forfeited | – | stays |
//!
//! A verdict never confirms the winner's claim, so losing to an accomplice gains nothing.

use super::{escrow, funds, turns};
use crate::{
    agreements::ending,
    arrays,
    context::Context,
    ids::{AgreementId, MachineId},
    jobs,
    machines::presence,
    rows::disputes::{DisputeRow, DisputeStage, Side, Subject, Verdict},
    stakes::slash::{self, Fraud},
    state::State,
    steps, verdicts,
};

/// Ends a dispute in which a party has run out of time. In a game that continues after its verdict,
/// the former winner has no more obligations, so its silence only releases the frozen deposit.
pub(super) fn on_silence(state: &mut State, ctx: &mut Context, mut row: DisputeRow, side: Side) {
    let is_first = row.verdict.is_none();
    if let Some(party) = row.parties.get_mut(side as usize) {
        party.is_silent = is_first;
    }
    conclude(state, ctx, row, Verdict::against(side));
}

/// Gives a dispute its verdict, or ends the game that has continued after a verdict by silence.
pub(super) fn conclude(
    state: &mut State,
    ctx: &mut Context,
    mut row: DisputeRow,
    verdict: Verdict,
) {
    if row.verdict.is_some() {
        row.stage = DisputeStage::Closed;
        row.parties.iter_mut().for_each(|party| party.is_silent = false);
        convict(state, ctx, &row);
        let job = row.job;
        turns::store(state, ctx, row);
        return escrow::review_all(state, ctx, job);
    }
    // The rolled-back steps of a step-synchronous job are gone, so its games cannot continue.
    let is_silent = |side: &Side| row.party(*side).is_some_and(|party| party.is_silent);
    let silent = Side::BOTH.into_iter().find(is_silent).filter(|side| row.machine(*side).is_some());
    let continues = silent.is_some() && !state.steps.contains(&row.job);
    row.stage = if continues { DisputeStage::Playing } else { DisputeStage::Closed };
    (row.verdict, row.decided_ms) = (Some(verdict), ctx.now_ms);
    // The index still lists the dispute as pending, so the job waits until all consequences apply.
    if let Some(stored) = state.disputes.rows.get_mut(&row.id) {
        stored.verdict = row.verdict;
    }
    funds::stake_locked_pay(state, &mut row);
    funds::unlock_bonds(state, ctx, &row);
    let loser = Side::BOTH
        .into_iter()
        .find(|side| verdict == Verdict::against(*side) && !row.rounds.is_empty());
    let shortfall = loser.map(|loser| (loser.other(), funds::charge(state, ctx, &mut row, loser)));
    let escrowed = silent
        .zip(shortfall)
        .map(|(side, (_, shortfall))| (side, funds::free_pay(state, ctx, (&row, side), shortfall)));
    if verdict == Verdict::BothLost {
        funds::refund(state, ctx, &row);
    }
    announce(ctx, &row, verdict);
    for side in
        Side::BOTH.into_iter().filter(|side| verdict.is_against(*side) && !row.is_about_storage())
    {
        let accused = Some(row.accused)
            .filter(|accused| side == Side::Defender && row.machine(side) != Some(*accused));
        for machine in row.machine(side).into_iter().chain(accused) {
            dismiss(state, ctx, &row, machine);
        }
    }
    convict(state, ctx, &row);
    if let Some((winner, shortfall)) = shortfall {
        funds::pass_on(state, ctx, &mut row, winner, shortfall);
    }
    if let Some((side, pay)) = escrowed {
        escrow::open(state, ctx, (&row, side), pay);
    }
    turns::store(state, ctx, row.clone());
    resume(state, ctx, &row, verdict);
    escrow::review_all(state, ctx, row.job);
}

fn announce(ctx: &mut Context, row: &DisputeRow, verdict: Verdict) {
    let name = |side| {
        row.machine(side)
            .map_or_else(|| "the job's owner".to_owned(), |machine| format!("machine {machine}"))
    };
    let loss = |side| {
        let is_silent = row.party(side).is_some_and(|party| party.is_silent);
        let cause = if is_silent { ", because it did not move in time" } else { "" };
        format!("{} has lost{cause}", name(side))
    };
    let outcome = match verdict {
        Verdict::Stored => "the coordinators store the results".to_owned(),
        Verdict::DefenderLost if row.is_about_storage() => {
            "the coordinators lack a result".to_owned()
        }
        Verdict::DefenderLost => loss(Side::Defender),
        Verdict::ChallengerLost => loss(Side::Challenger),
        Verdict::BothLost => "both parties have lost".to_owned(),
        Verdict::Undecided => "the referee cannot decide it".to_owned(),
        Verdict::Dropped => row.drop_reason().to_owned(),
    };
    ctx.event(
        "job.dispute_ended",
        row.job,
        format!("Dispute {} in job {} has ended: {outcome}.", row.id, row.job),
    );
}

/// Takes away a machine's pay for a job, and its remaining work in it.
fn dismiss(state: &mut State, ctx: &mut Context, row: &DisputeRow, machine: MachineId) {
    match state.jobs.get(&row.job) {
        Some(job) if job.state.closed() => {}
        Some(job) if job.spec.sync.is_step() => {
            steps::rollback::dismiss(state, ctx, row.job, machine)
        }
        Some(_) => jobs::failures::dismiss(state, ctx, row.job, machine),
        None => {
            let rentals: Vec<AgreementId> =
                funds::rentals(state, row.job, machine).map(|rental| rental.id).collect();
            arrays::refereed::dismiss(state, ctx, row.job, (row.accused, machine));
            rentals.into_iter().for_each(|rental| ending::forfeit(state, ctx, rental));
        }
    }
}

/// Burns the deposits of the machines that were proven wrong, and suspends them.
fn convict(state: &mut State, ctx: &mut Context, row: &DisputeRow) {
    // A buyer's own and borrowed machines have nothing at stake.
    let is_paid = arrays::reruns::is_paid(state, row.job, row.accused);
    for machine in
        row.parties.iter().filter(|party| party.is_convicted).filter_map(|party| party.machine())
    {
        // Several disputes about one machine can be judged at the same time.
        let is_new = state.machines.get(&machine).is_some_and(|row| !row.proven_wrong());
        if is_paid && is_new && state.plays_disputes(machine) {
            let reason = format!("it lost dispute {}", row.id);
            let text = format!("Machine {machine} was proven wrong in job {}: {reason}.", row.job);
            ctx.event("job.convicted", row.job, text);
            slash::slash(state, ctx, machine, Fraud::Dispute(row.id));
            presence::suspend(state, ctx, machine, &reason);
        }
    }
}

/// Passes a verdict to the rules of the job's kind.
fn resume(state: &mut State, ctx: &mut Context, row: &DisputeRow, verdict: Verdict) {
    match row.subject {
        Subject::Accuracy | Subject::Replay(_) => {
            verdicts::refereed::on_verdict(state, ctx, row, verdict)
        }
        Subject::Delta(..) | Subject::Reduction(_) => {
            jobs::reduce::on_verdict(state, ctx, row, verdict)
        }
        Subject::Shares(..) | Subject::Fingerprints(..) | Subject::Checkpoint(_) => {
            steps::refereed::on_verdict(state, ctx, row, verdict);
        }
        Subject::Check(_) | Subject::Challenge(_) => {
            arrays::refereed::on_verdict(state, ctx, row, verdict)
        }
    }
}
