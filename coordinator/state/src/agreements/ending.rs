//! How an agreement ends, and who gets what of its hold. What is earned is locked first (`agreements/pay.rs`).
//!
//! | reason | earned | the rest |
//! |---|---|---|
//! | completed, seller, interrupted | the time for which the machine was there | goes back |
//! | buyer | that, and what is left of the hour that has begun; by the second, of the first minute | goes back |
//! | provider_lost, revoked | the time up to the last that was heard of the machine | orders another machine, of another owner |
//! | machines_failed | the time before the task that it could not start; nothing if that is under a minute | orders another machine, of another owner |
//! | never_started | nothing | goes back |
//! | proof_rejected | nothing but what is paid already | goes back, what is locked too |

use super::{AgreementRow, MS_PER_S, change, notice, pay, seconds};
use crate::{
    arrays::returns,
    closing::CloseReason,
    command::EndAgreement,
    context::Context,
    ids::{AccountId, AgreementId, MachineId, order_id_again},
    ledger::orders::{self, Parties},
    market::{
        self, OrderRow, book,
        query::{Condition, Query, TextAttribute, Values},
        release,
    },
    money::Money,
    outcome::{Outcome, Refusal},
    power::effective,
    reliability,
    rows::agreements::after,
    state::State,
};

/// A buyer pays for every hour that has begun, ms.
const HOUR_MS: u64 = 3_600_000;

/// One side ends an agreement: what was earned is paid, the rest goes back.
pub(crate) fn end(state: &mut State, ctx: &mut Context, account: AccountId, cmd: &EndAgreement) -> Outcome {
    let Some(row) = state.agreements.rows.get(&cmd.agreement) else { return Refusal::UnknownAgreement.into() };
    let reason = match account {
        // He has notice, and leaves as soon as his work is safe.
        account if account == row.buyer && row.next.is_some() => CloseReason::Interrupted,
        account if account == row.buyer => CloseReason::Buyer,
        account if account == row.seller => CloseReason::Seller,
        _ => return Refusal::NotYourAgreement.into(),
    };
    if row.closed.is_some() {
        return Refusal::AgreementClosed.into();
    }
    close(state, ctx, cmd.agreement, reason);
    Outcome::DONE
}

/// Something is due: its time is over, its machine has not begun or has stayed away for too long, or pay is.
pub(crate) fn on_due(state: &mut State, ctx: &mut Context, agreement: AgreementId) {
    let Some(row) = state.agreements.rows.get(&agreement) else { return };
    if row.due_ms().is_none_or(|due_ms| due_ms > ctx.now_ms) {
        return;
    }
    if row.closed.is_some() {
        return pay::on_window(state, ctx, agreement);
    }
    if row.close_ms().is_some_and(|close_ms| close_ms > ctx.now_ms) {
        return pay::on_period(state, ctx, agreement);
    }
    let reason = match (row.started_ms, row.away_since_ms) {
        (None, _) => CloseReason::NeverStarted,
        // Also at its end: it did not last until then.
        (Some(_), Some(_)) => CloseReason::ProviderLost,
        (Some(_), None) if row.is_cut_short() => CloseReason::Interrupted,
        (Some(_), None) => CloseReason::Completed,
    };
    close(state, ctx, agreement, reason);
}

/// A machine was revoked, or proven wrong.
pub(crate) fn machine_gone(state: &mut State, ctx: &mut Context, machine: MachineId) {
    let Some(row) = state.machines.get(&machine) else { return };
    let (wrong, owner) = (row.proven_wrong(), row.owner);
    let reason = if wrong { CloseReason::ProofRejected } else { CloseReason::Revoked };
    if let Some(agreement) = row.agreement {
        close(state, ctx, agreement, reason);
    }
    if wrong {
        pay::rejected(state, ctx, owner, machine);
    }
}

pub(crate) fn close(state: &mut State, ctx: &mut Context, agreement: AgreementId, reason: CloseReason) {
    if state.agreements.rows.get(&agreement).is_none_or(|row| row.closed.is_some()) {
        return;
    }
    if reason == CloseReason::ProofRejected {
        pay::give_back(state, ctx, agreement);
    }
    let Some(row) = state.agreements.rows.get(&agreement) else { return };
    let online_ms = row.earned_ms(ctx.now_ms);
    let leaves_freely = reason == CloseReason::Buyer && state.is_by_second(row.offer);
    let paid_ms = if leaves_freely { seconds::paid_ms(row, ctx.now_ms) } else { paid_ms(row, reason, ctx.now_ms) };
    let earned = row.rent(paid_ms).max(row.paid);
    let spent = earned.checked_add(row.fee_on(earned)).and_then(|spent| spent.checked_add(row.returned));
    let rest = row.held.saturating_sub(spent.unwrap_or(row.held));
    let AgreementRow { offer, buyer, seller, machine, duration_s, next: successor, .. } = *row;
    let left_s = duration_s.saturating_sub(online_ms.div_ceil(MS_PER_S));
    let next = match reason {
        CloseReason::ProviderLost | CloseReason::Revoked | CloseReason::MachinesFailed => {
            row.asked.as_deref().and_then(|asked| next_order(asked, agreement, (machine, seller), left_s, rest))
        }
        CloseReason::Completed
        | CloseReason::Buyer
        | CloseReason::Seller
        | CloseReason::ProofRejected
        | CloseReason::NeverStarted
        | CloseReason::Expired
        | CloseReason::BadInput
        | CloseReason::Undecided
        | CloseReason::Interrupted
        | CloseReason::Prerequisite => None,
    };
    // Rented by the second, or until a job is closed, it has lasted as long as was meant.
    let array = row.asked.as_deref().and_then(|asked| state.arrays.get(&asked.array?));
    let meant = leaves_freely || reason == CloseReason::Buyer && array.is_some_and(|row| row.state.closed());
    let judged = if meant { CloseReason::Completed } else { reason };
    // A machine that admits a failed start gives up its pay. If that also cost reliability, buyers could lower it for free with jobs that
    // the machine lacks something for, and workers would do better to keep silent.
    let judged = if reason == CloseReason::MachinesFailed { CloseReason::Undecided } else { judged };
    let (again, closed_ms) = (next.as_ref().map(|order| order.id), ctx.now_ms);
    change(state, agreement, |row| {
        (row.online_ms, row.online_since_ms, row.away_since_ms, row.asked) = (online_ms, None, None, None);
        (row.again, row.closed, row.closed_ms, row.next) = (again, Some(reason), closed_ms, None);
    });
    pay::close(state, ctx, agreement, earned);
    let back = if next.is_some() { Money::ZERO } else { rest };
    orders::refund(state, ctx, Parties { agreement, buyer, seller }, back);
    reliability::agreement_closed(state, machine, seller, buyer, (judged, online_ms));
    let had_it = state.machines.get(&machine).is_some_and(|row| row.agreement == Some(agreement));
    if had_it {
        state.machines.set_agreement(&machine, successor.map(|next| next.agreement));
    }
    if reason == CloseReason::NeverStarted {
        // Whoever does not begin would only keep the next buyer waiting too.
        book::take_off(state, ctx, offer);
    }
    ctx.owed(machine);
    if had_it {
        effective::returned(state, machine);
    }
    ctx.event("agreement.closed", agreement, format!("Machine {machine} is returned: {}.", reason.as_str()));
    match successor {
        _ if !had_it => notice::withdraw(state, ctx, machine),
        Some(next) => hand_over(state, ctx, next.agreement, reason),
        None => release::free_again(state, ctx, machine),
    }
    if let Some(order) = next {
        market::orders::place_again(state, ctx, order);
    }
}

/// Time that is paid at a close, ms.
fn paid_ms(row: &AgreementRow, reason: CloseReason, now_ms: u64) -> u64 {
    match reason {
        CloseReason::Buyer => row.earned_ms(end_of_hour(row, now_ms)),
        CloseReason::NeverStarted | CloseReason::ProofRejected => 0,
        CloseReason::MachinesFailed if row.earned_ms(now_ms) < seconds::LEAST_MS => 0,
        CloseReason::Completed
        | CloseReason::Seller
        | CloseReason::ProviderLost
        | CloseReason::Revoked
        | CloseReason::Expired
        | CloseReason::BadInput
        | CloseReason::Undecided
        | CloseReason::Interrupted
        | CloseReason::MachinesFailed
        | CloseReason::Prerequisite => row.earned_ms(now_ms),
    }
}

/// Ledger time at which the hour that has begun ends, ms, counted from the start. A machine that is away earns nothing up to
/// then, and the agreement's end comes first.
fn end_of_hour(row: &AgreementRow, now_ms: u64) -> u64 {
    let started_ms = row.started_ms.unwrap_or(now_ms);
    let hours = now_ms.saturating_sub(started_ms).div_ceil(HOUR_MS).max(1);
    started_ms.saturating_add(hours.saturating_mul(HOUR_MS))
}

/// Whether a query is true of nothing but this machine, or this owner's.
fn meant(query: &Query, machine: MachineId, owner: AccountId) -> bool {
    let (machine, owner) = (machine.to_string(), owner.to_string());
    query.condition().clauses().iter().any(|clause| {
        let Condition::In { values: Values::Texts(attribute, all), equal: true } = clause else { return false };
        let lost = [(TextAttribute::Machine, &machine), (TextAttribute::Owner, &owner)];
        lost.iter().any(|(of, only)| attribute == of && all.iter().all(|one| **one == *only.as_str()))
    })
}

/// The order for the time that is left, with the money that is: whoever asked for any machine gets one of another owner.
/// None if nothing is left, one offer, this machine or this owner alone was meant, or the query has no room for the owner.
fn next_order(
    asked: &OrderRow,
    agreement: AgreementId,
    (machine, lost): (MachineId, AccountId),
    left_s: u64,
    money: Money,
) -> Option<OrderRow> {
    if left_s == 0 || money.is_zero() || asked.select.is_some() || meant(&asked.query, machine, lost) {
        return None;
    }
    let other = format!("owner != \"{lost}\"");
    let text = if asked.query.accepts_all() { other } else { format!("({}) && {other}", asked.query) };
    let query = Query::parse(&text).ok()?;
    let id = order_id_again(agreement);
    // What is left of the money is enough for a machine at the old price, not for the best.
    Some(OrderRow { id, wanted: 1, least: 1, money, duration_s: left_s, query, prefer: None, ..asked.clone() })
}

/// The machine is the next agreement's, and is owed the word that it is to begin; unless nobody can have it any more.
pub(super) fn hand_over(state: &mut State, ctx: &mut Context, next: AgreementId, reason: CloseReason) {
    if matches!(reason, CloseReason::Revoked | CloseReason::ProofRejected) {
        return close(state, ctx, next, reason);
    }
    change(state, next, |row| {
        let start_s = row.asked.as_ref().map_or(0, |order| order.start_s);
        row.start_by_ms = after(ctx.now_ms, start_s);
        row.end_ms = after(row.start_by_ms, row.duration_s);
    });
    if let Some(machine) = state.agreements.rows.get(&next).map(|row| row.machine) {
        returns::changes_hands(state, ctx, machine);
    }
}
