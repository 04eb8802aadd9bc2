//! The money of a dispute: its cost, the parties' bonds, and the loser's payment.
//!
//! A party's bond is the cost, or as much of it as its owner has. The rest of a challenger's cover is
//! the pay that it forfeits to the buyer if it loses, and that the buyer then passes on. In a training
//! job the unspent part of the job's hold counts too. A dear provider could otherwise be out of reach
//! of a cheap verifier that has no savings.
//!
//! In a backed network the buyer passes nothing on, because a provider's second account could lose on
//! purpose and so collect the buyer's money. Only the loser's owner pays there: first with its bond, and
//! then with its later earnings (`debts.rs`).

use super::debts;
use crate::{
    context::Context,
    earning::{self, locked},
    effect::Cause,
    ids::{AgreementId, JobId, MachineId},
    ledger::{bonds, job_holds},
    limits,
    money::Money,
    rows::{
        agreements::AgreementRow,
        disputes::{DisputeRow, Side, Subject, Verdict},
    },
    state::State,
};

/// The number of times that a party repeats the work in a game.
pub(super) const REPETITIONS: u64 = 2;
/// The shortest time that is billed for a game, in ms.
const BILLED_MS_MIN: u64 = 1_000;

/// Returns the price of a defender's repeated work.
pub(super) fn cost(state: &State, job: JobId, defender: MachineId, work_ms: u64) -> Money {
    rent(state, job, defender, work_ms.saturating_mul(REPETITIONS).max(BILLED_MS_MIN))
}

/// Returns the price of a machine's time in a job.
fn rent(state: &State, job: JobId, machine: MachineId, ms: u64) -> Money {
    let price = match state.jobs.get(&job) {
        Some(row) => row.member(machine).map(|member| member.price_per_hour).or_else(|| {
            row.external_verifiers
                .iter()
                .find(|of| of.machine == machine)
                .map(|of| of.price_per_hour)
        }),
        None => rentals(state, job, machine).map(|rental| rental.price_per_hour).max(),
    };
    price.unwrap_or_default().rent_rounded_up(ms).unwrap_or(Money::MAX)
}

/// Returns a machine's rentals with locked pay under which it may have worked for an array job.
pub(crate) fn rentals(
    state: &State,
    job: JobId,
    machine: MachineId,
) -> impl Iterator<Item = &AgreementRow> {
    let all: Vec<AgreementId> = state
        .machines
        .get(&machine)
        .map(|row| earning::agreements_of(state, row.owner, machine))
        .unwrap_or_default();
    let array = state.arrays.get(&job);
    let is_for_job = move |rental: &&AgreementRow| {
        array.is_some_and(|array| {
            // A served answer can be checked after its job, by a machine that is rented only then.
            let has_overlapped = rental.closed_ms >= array.submitted_ms
                && (!array.state.closed() || rental.matched_ms <= array.closed_ms);
            let is_exclusive =
                state.agreements.exclusive_job(rental.id).is_some_and(|other| other != job);
            rental.buyer == array.owner
                && !is_exclusive
                && (rental.closed.is_none() || has_overlapped)
        })
    };
    all.into_iter().filter_map(|id| state.agreement(id)).filter(is_for_job)
}

/// Returns the buyer's money that becomes free if a party loses.
pub(super) fn forfeit(state: &State, row: &DisputeRow, side: Side) -> Money {
    let sum = |sum: Money, amount: Money| sum.checked_add(amount).unwrap_or(Money::MAX);
    let Some(machine) = row.machine(side) else { return Money::ZERO };
    if state.jobs.contains(&row.job) {
        return earning::unspent_hold(state, row.job, Some(machine));
    }
    let rentals = rentals(state, row.job, machine);
    rentals.map(|rental| rental.locked_at(state.now_ms())).fold(Money::ZERO, sum)
}

/// Returns whether the challenger could pay the cost, or may play on credit.
pub(super) fn is_covered(state: &State, row: &DisputeRow) -> bool {
    row.party(Side::Challenger).is_none_or(|party| {
        let shortfall = row
            .cost
            .saturating_sub(party.bond)
            .saturating_sub(limits::spendable(state, party.owner));
        if state.is_backed() {
            shortfall.is_zero() || may_play_on_credit(state, row)
        } else {
            shortfall <= forfeit(state, row, Side::Challenger)
        }
    })
}

/// Returns whether a challenger of a backed network may play although its bond is incomplete. A forger
/// would otherwise escape every verifier without savings.
///
/// A debt may never be paid, so the defender of a sampled result risks that only once. A forger gains
/// nothing by having an accomplice use up that game, because the accomplice could have confirmed the
/// result instead. Members are not limited, because they are few and each stakes all its pay for the job.
fn may_play_on_credit(state: &State, row: &DisputeRow) -> bool {
    let is_unpaid = |earlier: &DisputeRow| {
        earlier.verdict == Some(Verdict::ChallengerLost)
            && !earlier.rounds.is_empty()
            && earlier.paid < earlier.cost
    };
    !matches!(row.subject, Subject::Replay(_) | Subject::Check(_))
        || !state.disputes.about(row.job, row.subject).any(is_unpaid)
}

/// Reserves the parties' bonds. The pay of a settled training is locked again, as far as its
/// recipient still has it. A backed network has not released that pay.
pub(super) fn lock_bonds(state: &mut State, ctx: &mut Context, row: &mut DisputeRow) {
    // Pay that is in escrow has been refunded already.
    let is_refunded = state.disputes.involving(row.accused).any(|other| {
        other.job == row.job && state.escrow(other.id).is_some_and(|of| of.machine == row.accused)
    });
    let is_refundable =
        matches!(row.subject, Subject::Challenge(_)) && !is_refunded && !state.is_backed();
    let settled = state.jobs.get(&row.job).filter(|_| is_refundable);
    let mut refundable =
        settled.and_then(|job| job.member(row.accused)).map_or(Money::ZERO, |member| member.paid());
    for party in &mut row.parties {
        let available = limits::spendable(state, party.owner);
        let refund = std::mem::take(&mut refundable).at_most(available);
        let wanted = row.cost.saturating_sub(party.bond).checked_add(refund).unwrap_or(Money::MAX);
        let amount = wanted.at_most(available);
        bonds::lock(state, ctx, row.job, party.owner, amount);
        party.bond = party.bond.checked_add(amount).unwrap_or(Money::MAX);
        row.refund = row.refund.max(refund);
    }
}

/// Adds the locked pay of a settled training to the bond of a defender that has lost a game against the
/// buyer, so that it is refunded from there.
pub(super) fn stake_locked_pay(state: &mut State, row: &mut DisputeRow) {
    let has_lost = row.verdict.is_some_and(|verdict| verdict.is_against(Side::Defender));
    if has_lost
        && state.is_backed()
        && matches!(row.subject, Subject::Challenge(_))
        && !row.rounds.is_empty()
        && let Some(defender) = row.parties.first_mut()
    {
        row.refund = locked::take(state, row.job, row.accused);
        defender.bond = defender.bond.checked_add(row.refund).unwrap_or(Money::MAX);
    }
}

pub(super) fn unlock_bonds(state: &mut State, ctx: &mut Context, row: &DisputeRow) {
    for party in &row.parties {
        bonds::unlock(state, ctx, row.job, party.owner, party.bond);
    }
}

/// Returns to the buyer the pay of a settled training that was locked again.
pub(super) fn refund(state: &mut State, ctx: &mut Context, row: &DisputeRow) {
    if let Some(from) = row.party(Side::Defender).map(|party| party.owner) {
        bonds::pay(state, ctx, (row.job, Cause::PayReturned), (from, row.buyer), row.refund);
    }
}

/// The part of a cost that the buyer passes on once the loser's pay has been forfeited.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Shortfall(Money);

/// Pays what the loser's unlocked bond covers, and frees the rest of the cost from a training's hold. In a
/// backed network, a convicted machine's owner owes the rest instead.
pub(super) fn charge(
    state: &mut State,
    ctx: &mut Context,
    row: &mut DisputeRow,
    loser: Side,
) -> Shortfall {
    let Some((from, to)) = row.party(loser).zip(row.party(loser.other())) else {
        return Shortfall::default();
    };
    let (from, to) = (from.owner, to.owner);
    if loser == Side::Defender {
        refund(state, ctx, row);
    }
    let bond = bond_for_cost(row, loser).at_most(liability(state, row, loser));
    row.paid = bonds::pay(state, ctx, (row.job, Cause::DisputeCost), (from, to), bond);
    if state.is_backed() {
        let convicted = row.party(loser).filter(|party| party.is_convicted);
        if let Some(machine) = convicted.and_then(|party| party.machine()) {
            debts::record(state, ctx, (from, machine, to), row.cost.saturating_sub(row.paid));
        }
        return Shortfall::default();
    }
    let mut shortfall = row.cost.saturating_sub(row.paid).at_most(forfeit(state, row, loser));
    // Silence may cost no deposit, so an accomplice must not win more than the defender has earned.
    let silent = row.party(loser).filter(|party| loser == Side::Defender && party.is_silent);
    if let Some((job, machine)) = state.jobs.get(&row.job).zip(silent.and_then(|of| of.machine())) {
        shortfall = shortfall.at_most(earning::job_pay(job, machine));
    }
    free_from_hold(state, ctx, row.job, shortfall);
    Shortfall(shortfall)
}

/// Returns the most that a loser pays of the cost. In a backed network, a verifier that runs out of time
/// pays at most its own price for one round. The cost follows the defender's price, so a forger that
/// rents its own machine dearly could otherwise take the whole balance of a verifier that goes offline.
fn liability(state: &State, row: &DisputeRow, loser: Side) -> Money {
    let is_limited = state.is_backed() && loser == Side::Challenger;
    let silent = row.party(loser).filter(|party| is_limited && party.is_silent);
    let limit = silent.and_then(|of| Some(rent(state, row.job, of.machine()?, of.allowance_ms)));
    limit.unwrap_or(row.cost)
}

/// Returns the part of the cost that a party's bond covers.
pub(super) fn bond_for_cost(row: &DisputeRow, side: Side) -> Money {
    let refund = if side == Side::Defender { row.refund } else { Money::ZERO };
    row.party(side).map_or(Money::ZERO, |party| party.bond.saturating_sub(refund).at_most(row.cost))
}

/// Returns the pay that a party is about to forfeit, and frees it from a training's hold as far as the
/// shortfall has not done so. The buyer then has it in its balance, where it can go into escrow.
///
/// An expensive verifier can bill more than the hold contains. The excess is not returned, because the escrow
/// would take it from money that the buyer has never reserved for the job.
pub(super) fn free_pay(
    state: &mut State,
    ctx: &mut Context,
    (row, side): (&DisputeRow, Side),
    shortfall: Shortfall,
) -> Money {
    let Some(machine) = row.machine(side) else { return Money::ZERO };
    let Some(job) = state.jobs.get(&row.job) else {
        return forfeit(state, row, side);
    };
    if job.state.closed() {
        return if side == Side::Defender { row.refund } else { Money::ZERO };
    }
    let pay = earning::job_pay(job, machine);
    let freed = pay.saturating_sub(shortfall.0).at_most(forfeit(state, row, side));
    free_from_hold(state, ctx, row.job, freed);
    pay.at_most(freed.checked_add(shortfall.0).unwrap_or(Money::MAX))
}

fn free_from_hold(state: &mut State, ctx: &mut Context, job: JobId, amount: Money) {
    if let Some(hold) = state.hold(job).filter(|_| state.jobs.contains(&job)) {
        job_holds::release(state, ctx, job, hold.held.saturating_sub(amount));
    }
}

/// Pays the winner the rest of the cost.
pub(super) fn pass_on(
    state: &mut State,
    ctx: &mut Context,
    row: &mut DisputeRow,
    winner: Side,
    shortfall: Shortfall,
) {
    let Some(to) = row.party(winner).map(|party| party.owner) else { return };
    let paid = bonds::pay(state, ctx, (row.job, Cause::DisputeCost), (row.buyer, to), shortfall.0);
    row.paid = row.paid.checked_add(paid).unwrap_or(Money::MAX);
}
