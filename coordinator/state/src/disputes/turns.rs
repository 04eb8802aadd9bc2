//! Starts games, keeps their clocks, and stores their rows.
//!
//! Each party has a chess clock. It starts with the outage that the cluster allows, every round adds
//! an allowance for the work, and unused allowance lapses.

use super::{funds, stalls, standing, views};
use crate::{
    context::Context,
    ids::JobId,
    rows::{
        disputes::{DisputeRound, DisputeRow, DisputeStage, Side, Subject, Verdict},
        time::Timer,
    },
    state::State,
};

/// The intervals at which the clocks of a queued and of any other dispute are charged, in ms.
const QUEUED_TICK_MS: u64 = 1_000;
const TICK_MS: u64 = 5_000;
/// The most that is charged at once, in ms. A longer gap is an outage of the coordinators, during
/// which nobody could move.
const CHARGE_MS_MAX: u64 = 60_000;

/// Charges the time since the last call to whoever the dispute is waiting for.
pub(super) fn charge(state: &State, row: &mut DisputeRow) {
    let since_ms = std::mem::replace(&mut row.charged_ms, state.now_ms());
    let elapsed_ms = stalls::running_ms(state, since_ms).min(CHARGE_MS_MAX);
    row.waited_ms = row.waited_ms.saturating_add(elapsed_ms);
    let turns = Side::BOTH.map(|side| row.is_turn(side));
    for (party, _) in row.parties.iter_mut().zip(turns).filter(|(_, is_turn)| *is_turn) {
        party.clock_ms = party.clock_ms.saturating_sub(elapsed_ms);
    }
}

/// Returns the party that has run out of time. A defender answers only to a challenger that has moved.
pub(super) fn overdue(row: &DisputeRow) -> Option<Side> {
    let awaited = [Side::Challenger, Side::Defender].into_iter().find(|side| row.is_turn(*side))?;
    row.party(awaited)
        .is_some_and(|party| party.clock_ms == 0 && !party.is_silent)
        .then_some(awaited)
}

pub(super) const fn set_stage(row: &mut DisputeRow, stage: DisputeStage) {
    (row.stage, row.waited_ms) = (stage, 0);
}

/// Returns whether a dispute can never start, because it would show the referee an encrypted job's data.
pub(super) fn is_withheld(state: &State, row: &DisputeRow) -> bool {
    state.withholds_evidence(row.job) && !row.is_about_storage()
}

/// Starts a queued dispute, unless its evidence is withheld, a party plays another game, a party is eliminated, or the
/// cost is not covered.
pub(super) fn start(state: &mut State, ctx: &mut Context, row: &mut DisputeRow) {
    if is_withheld(state, row) {
        return;
    }
    let is_busy =
        |machine| state.disputes.involving(machine).any(|other| views::occupies(other, machine));
    if row.is_game && row.parties.iter().filter_map(|party| party.machine()).any(is_busy) {
        row.waited_ms = 0;
    } else if standing::eliminated(state, row).is_none() && funds::is_covered(state, row) {
        funds::lock_bonds(state, ctx, row);
        row.parties.iter_mut().for_each(|party| party.clock_ms = u64::MAX);
        begin_round(state, row);
    }
}

pub(super) fn begin_round(state: &State, row: &mut DisputeRow) {
    let outage_ms = u64::from(state.disputes.outage_s()).saturating_mul(1_000);
    for party in &mut row.parties {
        party.clock_ms = party.clock_ms.min(outage_ms).saturating_add(party.allowance_ms);
    }
    row.rounds.push(DisputeRound::default());
    set_stage(row, if row.is_game { DisputeStage::Playing } else { DisputeStage::Judging });
}

/// Stores a row, updates its indexes and its timer, and notifies its machines.
pub(super) fn store(state: &mut State, ctx: &mut Context, mut row: DisputeRow) {
    let (id, disputes) = (row.id, &mut state.disputes);
    if row.verdict.is_none() {
        disputes.pending.insert((row.job, row.subject), id);
    } else if disputes.pending.get(&(row.job, row.subject)) == Some(&id) {
        disputes.pending.remove(&(row.job, row.subject));
    }
    if row.stage == DisputeStage::Judging {
        disputes.hearings.insert(id, ());
    } else {
        disputes.hearings.remove(&id);
    }
    for machine in row.machines() {
        let has_escrow = disputes.escrows.get(&id).is_some_and(|of| of.machine == machine);
        if row.stage != DisputeStage::Closed || has_escrow {
            disputes.of_machine.insert((machine, id), ());
        } else {
            disputes.of_machine.remove(&(machine, id));
        }
        ctx.notify_machine(machine);
    }
    state.timers.cancel(row.due_ms, Timer::Dispute(id));
    let runs =
        |side: Side| row.is_turn(side) && row.party(side).is_some_and(|party| !party.is_silent);
    let tick_ms = match row.stage {
        DisputeStage::Queued => Some(QUEUED_TICK_MS),
        DisputeStage::Judging => Some(TICK_MS),
        DisputeStage::Playing => Side::BOTH.into_iter().any(runs).then_some(TICK_MS),
        DisputeStage::Closed => None,
    };
    if let Some(tick_ms) = tick_ms {
        row.due_ms = ctx.now_ms.saturating_add(tick_ms);
        state.timers.set(row.due_ms, Timer::Dispute(id));
    }
    match disputes.rows.get_mut(&id) {
        Some(stored) => *stored = row,
        None => {
            disputes.of_job.insert((row.job, id), ());
            disputes.rows.insert(row);
        }
    }
}

/// Drops a job's pending disputes, because the job no longer has the results that they concern.
pub(crate) fn drop_all(state: &mut State, ctx: &mut Context, job: JobId) {
    drop_where(state, ctx, job, |_| true);
}

/// Drops a job's pending disputes after a rollback. Its subjects are used again, and the way in which
/// their earlier disputes ended must not decide who may challenge the new results.
pub(crate) fn supersede_all(state: &mut State, ctx: &mut Context, job: JobId) {
    drop_all(state, ctx, job);
    let current = state.disputes.in_job(job).filter(|row| !row.is_superseded);
    for id in current.map(|row| row.id).collect::<Vec<_>>() {
        if let Some(row) = state.disputes.rows.get_mut(&id) {
            row.is_superseded = true;
        }
    }
}

/// Drops a subject's dispute unless its game has started. A party could otherwise escape a
/// conviction by having the subject decided in another way.
pub(crate) fn drop_unstarted(state: &mut State, ctx: &mut Context, job: JobId, subject: Subject) {
    if state.disputes.is_pending(job, subject) {
        drop_where(state, ctx, job, |row| {
            row.subject == subject && (row.rounds.is_empty() || row.is_about_storage())
        });
    }
}

fn drop_where(
    state: &mut State,
    ctx: &mut Context,
    job: JobId,
    selected: impl Fn(&DisputeRow) -> bool,
) {
    let pending = state.disputes.pending_in(job).filter_map(|(_, id)| state.dispute(id));
    // A row that has its verdict already stays in the index while its loser is being punished.
    let dropped: Vec<_> =
        pending.filter(|row| row.verdict.is_none() && selected(row)).cloned().collect();
    for mut row in dropped {
        (row.verdict, row.decided_ms, row.stage) =
            (Some(Verdict::Dropped), ctx.now_ms, DisputeStage::Closed);
        funds::unlock_bonds(state, ctx, &row);
        store(state, ctx, row);
    }
}
