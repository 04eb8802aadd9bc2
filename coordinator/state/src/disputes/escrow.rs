//! The money that a machine has lost by silence, and the final deadline of its game.
//!
//! A verdict by silence moves money like any other verdict, so that the job can continue. The amounts
//! are then reserved on the accounts that have received them.
//!
//! | what happens next | the escrow | the deposit |
//! |---|---|---|
//! | The opponent is convicted, and no new challenge succeeds in one window. | returns | is released |
//! | The machine is proven wrong, or loses a new challenge. | is forfeited | follows that verdict |
//! | The machine moves, and nobody is proven wrong. | is forfeited at the deadline | is released |
//! | The machine leaves its game unfinished. | is forfeited at the deadline | is burned |
//! | The game cannot continue. | is forfeited at the deadline | is released then |

use super::{funds, stalls, turns};
use crate::{
    accounts::keys,
    agreements::periods,
    arrays::reruns,
    context::Context,
    effect::Cause,
    ids::{DisputeId, JobId, MachineId},
    ledger::{self, bonds},
    money::{InMai, Money},
    rows::{
        disputes::{DisputeRow, DisputeStage, EscrowRow, Party, Player, Side},
        time::Timer,
    },
    stakes::slash::{self, Fraud},
    state::State,
};
use matrixai_protocol::calendar::DAY_MS;

/// The time from a verdict by silence until the game's final deadline, in ms.
const FINAL_DEADLINE_MS: u64 = 30 * DAY_MS;
/// The time for which a game must have stood still before its deadline burns a deposit, in ms. No round
/// allows more time, so a machine that has returned at the last moment can finish.
const ABANDONED_MS: u64 = DAY_MS;
/// The interval at which an escrow is reviewed while it waits for a game, in ms.
const RECHECK_MS: u64 = 600_000;
/// The shortest interval between two reviews, in ms. The remaining time does not shrink in a stall.
const REVIEW_MS_MIN: u64 = 1_000;

impl State {
    /// Returns the escrow of a dispute that a machine has lost by silence, until it is settled.
    pub fn escrow(&self, dispute: DisputeId) -> Option<&EscrowRow> {
        self.disputes.escrows.get(&dispute)
    }

    /// Returns all escrows that are not settled, with the ids of their disputes.
    pub fn escrows(&self) -> impl Iterator<Item = (DisputeId, &EscrowRow)> {
        self.disputes.escrows.iter().map(|(id, row)| (*id, row))
    }

    /// Returns the time until an escrow's final deadline or, once the opponent has been convicted, until
    /// the end of the window for new challenges, in ms.
    pub fn escrow_left_ms(&self, escrow: &EscrowRow) -> u64 {
        match escrow.vindicated_ms {
            Some(at_ms) => {
                periods::dispute_ms(self).saturating_sub(stalls::running_ms(self, at_ms))
            }
            None => deadline_left_ms(self, escrow),
        }
    }
}

fn deadline_left_ms(state: &State, escrow: &EscrowRow) -> u64 {
    FINAL_DEADLINE_MS.saturating_sub(stalls::running_ms(state, escrow.since_ms))
}

/// Returns the escrows of a job's disputes.
pub(crate) fn of_job(state: &State, job: JobId) -> impl Iterator<Item = (&DisputeRow, &EscrowRow)> {
    state.disputes.in_job(job).filter_map(|row| Some((row, state.escrow(row.id)?)))
}

/// Returns whether a machine's escrow in a job will return unless a new challenge succeeds.
pub(super) fn is_vindicated(state: &State, job: JobId, machine: MachineId) -> bool {
    of_job(state, job).any(|(_, of)| of.machine == machine && of.vindicated_ms.is_some())
}

/// Reserves what a silent machine has just lost: its forfeited `pay`, and the part of the cost that its
/// bond has covered. The winner holds as much of that as it has received, and the buyer holds the rest.
pub(super) fn open(
    state: &mut State,
    ctx: &mut Context,
    (row, side): (&DisputeRow, Side),
    pay: Money,
) {
    let Some((party, winner)) = row.party(side).zip(row.party(side.other())) else { return };
    let Some(machine) = party.machine() else { return };
    let from_bond = funds::bond_for_cost(row, side).at_most(row.paid);
    let loss = pay.checked_add(from_bond).unwrap_or(Money::MAX);
    let mut reserve = |account, wanted: Money| {
        let amount = wanted.at_most(ledger::balance(state, account));
        bonds::lock(state, ctx, row.job, account, amount);
        (account, amount)
    };
    let cost = reserve(winner.owner, row.paid.at_most(loss));
    let pay = reserve(row.buyer, loss.saturating_sub(cost.1));
    let can_continue = row.stage != DisputeStage::Closed;
    let escrow = EscrowRow {
        machine,
        owner: party.owner,
        pay,
        cost,
        can_continue,
        since_ms: ctx.now_ms,
        vindicated_ms: None,
        due_ms: 0,
    };
    state.disputes.escrows.insert(row.id, escrow);
}

/// Gives a final deadline to the games that machines have lost by silence under rules version 6. Their
/// money has been paid out, and their inputs may be deleted, so the deadline only releases the deposit.
pub(crate) fn adopt_earlier_games(state: &mut State) {
    let of_silent = |row: &DisputeRow| {
        let party = row.parties.iter().find(|party| party.is_silent)?;
        let escrow = EscrowRow {
            machine: party.machine()?,
            owner: party.owner,
            pay: (row.buyer, Money::ZERO),
            cost: (row.buyer, Money::ZERO),
            can_continue: false,
            since_ms: row.decided_ms,
            vindicated_ms: None,
            due_ms: row.decided_ms.saturating_add(FINAL_DEADLINE_MS),
        };
        Some((row.id, escrow))
    };
    let earlier = state.disputes().filter(|row| state.escrow(row.id).is_none());
    for (id, escrow) in earlier.filter_map(of_silent).collect::<Vec<_>>() {
        state.timers.set(escrow.due_ms, Timer::Escrow(id));
        state.disputes.escrows.insert(id, escrow);
    }
}

/// Reviews a job's escrows after a verdict or a conviction in it.
pub(super) fn review_all(state: &mut State, ctx: &mut Context, job: JobId) {
    for id in of_job(state, job).map(|(row, _)| row.id).collect::<Vec<_>>() {
        review(state, ctx, id);
    }
}

/// Settles an escrow if its outcome is known, and otherwise sets its timer.
pub(crate) fn review(state: &mut State, ctx: &mut Context, id: DisputeId) {
    let Some((row, mut escrow)) = state.dispute(id).cloned().zip(state.escrow(id).copied()) else {
        return;
    };
    let (job, machine) = (row.job, escrow.machine);
    state.timers.cancel(escrow.due_ms, Timer::Escrow(id));
    if has_lost_again(state, job, &escrow) {
        return settle(state, ctx, &row, escrow, false);
    }
    // Nobody could challenge the results of a defender whose game cannot be repeated.
    let may_return = escrow.can_continue
        || escrow.total().is_zero()
        || row.machine(Side::Defender) != Some(machine);
    if escrow.vindicated_ms.is_none() && may_return && is_opponent_convicted(state, &row, machine) {
        escrow.vindicated_ms = Some(ctx.now_ms);
        // A conviction on the last day must leave time for the games that are resumed now.
        escrow.since_ms = ctx.now_ms;
        vindicate(state, ctx, &row, machine);
    }
    let games = || open_games(state, job, machine);
    let is_abandoned = |game: &DisputeRow| {
        is_silent_in(game, machine)
            && game.side_of(Player::Machine(machine)).is_some_and(|side| game.is_turn(side))
            && stalls::running_ms(state, game.charged_ms) >= ABANDONED_MS
    };
    let (left_ms, has_games) = (state.escrow_left_ms(&escrow), games().next().is_some());
    if left_ms == 0 && !has_games {
        return settle(state, ctx, &row, escrow, escrow.vindicated_ms.is_some());
    }
    if deadline_left_ms(state, &escrow) == 0 && games().any(is_abandoned) {
        if escrow.can_continue && reruns::is_paid(state, job, row.accused) {
            slash::slash(state, ctx, machine, Fraud::Unfinished(id));
        }
        return settle(state, ctx, &row, escrow, false);
    }
    let wait_ms = if left_ms == 0 { RECHECK_MS } else { left_ms.max(REVIEW_MS_MIN) };
    escrow.due_ms = ctx.now_ms.saturating_add(wait_ms);
    state.timers.set(escrow.due_ms, Timer::Escrow(id));
    state.disputes.escrows.insert(id, escrow);
}

fn open_games(state: &State, job: JobId, machine: MachineId) -> impl Iterator<Item = &DisputeRow> {
    let all = state.disputes.involving(machine);
    all.filter(move |row| row.job == job && row.stage != DisputeStage::Closed)
}

fn is_silent_in(row: &DisputeRow, machine: MachineId) -> bool {
    row.parties.iter().any(|party| party.is_silent && party.machine() == Some(machine))
}

fn is_convicted(state: &State, job: JobId, player: Player) -> bool {
    let mut parties = state.disputes.in_job(job).flat_map(|row| &row.parties);
    parties.any(|party| party.player == player && party.is_convicted)
}

/// Returns whether a machine has been proven wrong, or has lost a challenge that was opened in its
/// window for new ones.
fn has_lost_again(state: &State, job: JobId, escrow: &EscrowRow) -> bool {
    let is_lost_challenge = |row: &DisputeRow| {
        escrow.vindicated_ms.is_some_and(|at_ms| row.opened_ms >= at_ms)
            && row.machine(Side::Defender) == Some(escrow.machine)
            && !row.rounds.is_empty()
            && row.verdict.is_some_and(|verdict| verdict.is_against(Side::Defender))
    };
    is_convicted(state, job, Player::Machine(escrow.machine))
        || state.disputes.in_job(job).any(is_lost_challenge)
}

/// Returns whether the winner of a verdict by silence has since been proven wrong. A machine may have
/// been convicted in any game of the job. A buyer risks no deposit, so only the game itself counts.
fn is_opponent_convicted(state: &State, row: &DisputeRow, machine: MachineId) -> bool {
    let mut opponents = row.parties.iter().filter(|party| party.machine() != Some(machine));
    opponents.any(|party| {
        party.is_convicted
            || party.machine().is_some() && is_convicted(state, row.job, party.player)
    })
}

/// Ends the game of a machine whose opponent is convicted, and resumes the other objections to its
/// results that its silence has ended without a game. A forger could otherwise escape an honest verifier
/// by staying silent towards an accomplice.
fn vindicate(state: &mut State, ctx: &mut Context, row: &DisputeRow, machine: MachineId) {
    end_silence(state, ctx, row.clone());
    let text = format!(
        "The opponent of machine {machine} in dispute {} was proven wrong. The machine's pay returns \
         unless a new challenge succeeds within one dispute window.",
        row.id
    );
    ctx.event("job.vindicated", row.job, text);
    let is_credible = |party: &Party| !is_convicted(state, row.job, party.player);
    let is_unheard = |other: &&DisputeRow| {
        other.machine(Side::Defender) == Some(machine)
            && other.is_game
            && other.rounds.is_empty()
            && other.required.is_empty()
            && other.verdict.is_some()
            && other.decided_ms >= row.decided_ms
            && other.party(Side::Challenger).is_some_and(is_credible)
            && !state.steps.contains(&row.job)
    };
    for mut other in state.disputes.in_job(row.job).filter(is_unheard).cloned().collect::<Vec<_>>()
    {
        for (party, side) in other.parties.iter_mut().zip(Side::BOTH) {
            (party.clock_ms, party.is_silent) = (u64::MAX, side == Side::Defender);
        }
        other.charged_ms = ctx.now_ms;
        turns::begin_round(state, &mut other);
        turns::store(state, ctx, other);
    }
}

/// Closes a game that has its verdict, which releases the deposit of its silent party.
fn end_silence(state: &mut State, ctx: &mut Context, mut row: DisputeRow) {
    row.stage = DisputeStage::Closed;
    row.parties.iter_mut().for_each(|party| party.is_silent = false);
    turns::store(state, ctx, row);
}

/// Releases an escrow, and pays it to the machine's owner if it `returns`.
fn settle(
    state: &mut State,
    ctx: &mut Context,
    row: &DisputeRow,
    escrow: EscrowRow,
    returns: bool,
) {
    let (id, job, machine) = (row.id, row.job, escrow.machine);
    state.disputes.escrows.remove(&id);
    // A game with an escrow of its own keeps its own deadline.
    let is_over = |other: &&DisputeRow| {
        other.id == id
            || other.job == job && is_silent_in(other, machine) && state.escrow(other.id).is_none()
    };
    for other in state.disputes.involving(machine).filter(is_over).cloned().collect::<Vec<_>>() {
        end_silence(state, ctx, other);
    }
    let payments = [
        (escrow.cost, escrow.owner, Cause::DisputeCost),
        (escrow.pay, keys::payee(state, escrow.owner), Cause::PayRestored),
    ];
    for ((holder, amount), to, cause) in payments {
        bonds::unlock(state, ctx, job, holder, amount);
        if returns {
            bonds::pay(state, ctx, (job, cause), (holder, to), amount);
        }
    }
    let amount = InMai(escrow.total());
    let (kind, outcome) = if returns {
        ("job.escrow_returned", "returned to its owner")
    } else {
        ("job.escrow_forfeited", "forfeited")
    };
    let text =
        format!("The {amount} MAI that machine {machine} lost in dispute {id} are {outcome}.");
    ctx.event(kind, job, text);
}
