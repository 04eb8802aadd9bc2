//! Closing an agreement and dividing its hold. Earned pay is locked first (`agreements/pay.rs`).
//!
//! | reason | the seller earns | the remainder |
//! |---|---|---|
//! | completed, seller, interrupted | the machine's online time | is refunded |
//! | buyer | the online time plus the rest of the started hour (with per-second billing, of the first minute) | is refunded |
//! | provider_lost, revoked | the time until the machine was last heard from | orders a replacement from another owner |
//! | machines_failed | the time before the task that failed to start; nothing if that is under a minute | orders a replacement from another owner |
//! | never_started | nothing | is refunded |
//! | proof_rejected | only what has already been paid | is refunded, including locked pay |
//!
//! A pool's machine is also replaced after `seller` and `never_started`, and its replacement may have
//! the same owner.

use super::{change, contingent, pay, per_second, preemption};
use crate::{
    access::{attribution, spending, tables::Reservation},
    accounting::work,
    arrays::{returns, tenancy},
    closing::CloseReason,
    command::market::EndAgreement,
    context::Context,
    ids::{AccountId, AgreementId, MachineId, reorder_id},
    ledger::orders::{self, Parties},
    market::{
        self, book,
        query::{
            Query,
            attributes::TextAttribute,
            condition::{Condition, Values},
        },
        release,
    },
    money::Money,
    outcome::{Outcome, Refusal},
    power::effective,
    records::queue,
    reliability,
    rows::records::Retiree,
    rows::{
        agreements::{AgreementRow, Earning, MS_PER_S, after},
        market::OrderRow,
    },
    state::State,
};

/// The billing increment in ms: a buyer who leaves early pays for every started hour.
const HOUR_MS: u64 = 3_600_000;

/// Ends an agreement at the request of its buyer or seller. Earned pay goes to the seller and the
/// remainder is refunded.
pub(crate) fn end(
    state: &mut State,
    ctx: &mut Context,
    account: AccountId,
    cmd: &EndAgreement,
) -> Outcome {
    let Some(row) = state.agreements.rows.get(&cmd.agreement) else {
        return Refusal::UnknownAgreement.into();
    };
    let reason = match account {
        // A buyer who is being preempted may leave as soon as the work is saved, which counts as an
        // interruption.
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

/// Handles an agreement's timer: the term has expired, the machine has not started or has been
/// offline for too long, or a payment is due.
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
    let is_barred = |order| contingent::is_barred(state, order, row.machine);
    let reason = match (row.started_ms, row.away_since_ms) {
        (None, _) if row.original_order.as_deref().is_some_and(is_barred) => {
            CloseReason::MachinesFailed
        }
        (None, _) => CloseReason::NeverStarted,
        // A machine that is offline when the term expires also counts as lost, because it did not
        // last until the end.
        (Some(_), Some(_)) => CloseReason::ProviderLost,
        (Some(_), None) if row.is_cut_short() => CloseReason::Interrupted,
        (Some(_), None) => CloseReason::Completed,
    };
    close(state, ctx, agreement, reason);
}

/// Closes the agreement of a machine that was revoked or proven to have returned a wrong result.
pub(crate) fn machine_gone(state: &mut State, ctx: &mut Context, machine: MachineId) {
    let Some(row) = state.machines.get(&machine) else { return };
    let (wrong, owner) = (row.proven_wrong(), row.owner);
    let reason = if wrong { CloseReason::ProofRejected } else { CloseReason::Revoked };
    if let Some(agreement) = row.agreement {
        close(state, ctx, agreement, reason);
    }
    if wrong {
        pay::on_proof_rejected(state, ctx, owner, machine);
    }
}

/// Closes an agreement whose work was rejected, if it is still open, and refunds its locked pay.
pub(crate) fn forfeit(state: &mut State, ctx: &mut Context, agreement: AgreementId) {
    if state.agreements.rows.get(&agreement).is_some_and(|row| row.closed.is_some()) {
        pay::refund_locked(state, ctx, agreement);
    } else {
        close(state, ctx, agreement, CloseReason::ProofRejected);
    }
}

pub(crate) fn close(
    state: &mut State,
    ctx: &mut Context,
    agreement: AgreementId,
    reason: CloseReason,
) {
    if state.agreements.rows.get(&agreement).is_none_or(|row| row.closed.is_some()) {
        return;
    }
    if reason == CloseReason::ProofRejected {
        pay::refund_locked(state, ctx, agreement);
    }
    let Some(row) = state.agreements.rows.get(&agreement) else { return };
    let online_ms = row.earned_ms(ctx.now_ms);
    let billed_by_second = reason == CloseReason::Buyer && state.is_by_second(row.offer);
    let paid_ms = if billed_by_second {
        per_second::paid_ms(row, ctx.now_ms)
    } else {
        paid_ms(row, reason, ctx.now_ms)
    };
    let fuel_ms = contingent::fuel_ms(state, row, ctx.now_ms)
        .filter(|_| reason != CloseReason::ProofRejected);
    let earned = row.rent(fuel_ms.unwrap_or(paid_ms)).max(row.paid);
    let spent =
        earned.checked_add(row.fee_on(earned)).and_then(|spent| spent.checked_add(row.returned));
    let remainder = row.held.saturating_sub(spent.unwrap_or(row.held));
    let AgreementRow { offer, buyer, seller, machine, duration_s, next: successor, .. } = *row;
    let left_s = duration_s.saturating_sub(online_ms.div_ceil(MS_PER_S));
    let is_pooled = state.pools.sale(machine, Earning::Agreement(agreement)).is_some();
    let replacement = || {
        let asked = row.original_order.as_deref()?;
        let order =
            replacement_order(asked, agreement, (machine, seller), is_pooled, left_s, remainder)?;
        // A waiting order pays its limit to a machine that joins later, and the remaining money
        // covers only the old price.
        Some(if is_pooled { OrderRow { price_limit: row.price_per_hour, ..order } } else { order })
    };
    let next = match reason {
        CloseReason::ProviderLost | CloseReason::Revoked | CloseReason::MachinesFailed => {
            replacement()
        }
        CloseReason::Seller | CloseReason::NeverStarted if is_pooled => replacement(),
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
    // With per-second billing, or when the array job has finished, an early end by the buyer counts
    // as normal completion.
    let array = row.original_order.as_deref().and_then(|asked| state.arrays.get(&asked.array?));
    let ended_as_planned = billed_by_second
        || reason == CloseReason::Buyer && array.is_some_and(|row| row.state.closed());
    let rated_reason = if ended_as_planned { CloseReason::Completed } else { reason };
    // A machine that reports a failed start forfeits its pay but not its reliability. Otherwise
    // buyers could lower its reliability for free with jobs that it cannot run, and workers would
    // be better off not reporting failures.
    // The same holds for a machine that was outvoted on an ordinary program, which a buyer can make
    // differ on purpose.
    let is_outvoted = reason == CloseReason::ProofRejected
        && array.and_then(|row| state.reruns(row.id)).is_some_and(|row| !row.is_exact);
    let is_blameless = reason == CloseReason::MachinesFailed || is_outvoted;
    let rated_reason = if is_blameless { CloseReason::Undecided } else { rated_reason };
    let tenant = array.map(|row| row.id);
    // A workspace that has ended keeps its rental only for the final save.
    let has_ended = array.is_some_and(|row| row.state.closed() && state.is_interactive(row.id));
    let next = next.filter(|_| !has_ended);
    let (again, closed_ms) = (next.as_ref().map(|order| order.id), ctx.now_ms);
    let usage = work::of_rental(state, row);
    work::record(state, usage);
    change(state, agreement, |row| {
        (row.online_ms, row.online_since_ms, row.away_since_ms, row.original_order) =
            (online_ms, None, None, None);
        (row.reorder, row.closed, row.closed_ms, row.next) = (again, Some(reason), closed_ms, None);
    });
    queue::ended(state, closed_ms, Retiree::Agreement(agreement));
    pay::close(state, ctx, agreement, earned);
    let refunded = if next.is_some() { Money::ZERO } else { remainder };
    orders::refund(state, ctx, Parties { agreement, buyer, seller }, refunded);
    if let Some(order) = &next {
        attribution::inherit(state, agreement.0, order.id.0);
        spending::pass_on(state, agreement.0, order.id.0, order.money);
    }
    spending::close(state, Reservation::Rental(agreement.0));
    reliability::agreement_closed(
        state,
        agreement,
        machine,
        seller,
        buyer,
        (rated_reason, online_ms),
    );
    let held_machine =
        state.machines.get(&machine).is_some_and(|row| row.agreement == Some(agreement));
    if held_machine {
        state.machines.set_agreement(&machine, successor.map(|next| next.agreement));
    }
    if reason == CloseReason::NeverStarted {
        // The offer is withdrawn, because a machine that does not start would keep the next buyer
        // waiting too.
        book::force_withdraw(state, ctx, offer);
    }
    ctx.notify_machine(machine);
    if held_machine {
        effective::rental_ended(state, machine);
    }
    ctx.event(
        "agreement.closed",
        agreement,
        format!("The rental of machine {machine} has ended: {}.", reason.as_str()),
    );
    tenancy::on_supply_ended(state, ctx, tenant);
    match successor {
        _ if !held_machine => preemption::cancel(state, ctx, machine),
        Some(next) => hand_over(state, ctx, next.agreement, reason),
        None => release::on_machine_freed(state, ctx, machine),
    }
    if let Some(order) = next {
        market::orders::place_replacement(state, ctx, order);
    }
}

/// Returns the billable time of an agreement that closes now for `reason`, in ms.
fn paid_ms(row: &AgreementRow, reason: CloseReason, now_ms: u64) -> u64 {
    match reason {
        CloseReason::Buyer => row.earned_ms(end_of_hour(row, now_ms)),
        CloseReason::NeverStarted | CloseReason::ProofRejected => 0,
        CloseReason::MachinesFailed if row.earned_ms(now_ms) < per_second::BILLED_MS_MIN => 0,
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

/// Returns the ledger time in ms at which the current billing hour ends, counted from the
/// agreement's start. An offline machine earns nothing for the rest of that hour, and billing never
/// extends past the agreement's end.
fn end_of_hour(row: &AgreementRow, now_ms: u64) -> u64 {
    let started_ms = row.started_ms.unwrap_or(now_ms);
    let hours = now_ms.saturating_sub(started_ms).div_ceil(HOUR_MS).max(1);
    started_ms.saturating_add(hours.saturating_mul(HOUR_MS))
}

/// Whether `query` can match only this machine, or only machines of this owner.
fn targets_only(query: &Query, machine: MachineId, owner: AccountId) -> bool {
    let (machine, owner) = (machine.to_string(), owner.to_string());
    query.condition().clauses().iter().any(|clause| {
        let Condition::In { values: Values::Texts(attribute, all), equal: true } = clause else {
            return false;
        };
        let lost = [(TextAttribute::Machine, &machine), (TextAttribute::Owner, &owner)];
        lost.iter()
            .any(|(of, only)| attribute == of && all.iter().all(|one| **one == *only.as_str()))
    })
}

/// Builds a replacement order for the remaining time and money, excluding the owner of the lost
/// machine, or in a pool only that machine. Returns `None` if no time or money remains, if the
/// original order targeted one offer, this machine or this owner, or if the query would become too
/// long.
fn replacement_order(
    asked: &OrderRow,
    agreement: AgreementId,
    (machine, lost): (MachineId, AccountId),
    is_pooled: bool,
    left_s: u64,
    money: Money,
) -> Option<OrderRow> {
    if left_s == 0
        || money.is_zero()
        || asked.select.is_some()
        || targets_only(&asked.query, machine, lost)
    {
        return None;
    }
    let other = if is_pooled {
        format!("machine != \"{machine}\"")
    } else {
        format!("owner != \"{lost}\"")
    };
    let query = asked.query.and(&other)?;
    let id = reorder_id(agreement);
    // The preference is dropped: the remaining money covers a machine at the old price, not
    // necessarily the preferred one.
    Some(OrderRow {
        id,
        wanted: 1,
        least: 1,
        money,
        duration_s: left_s,
        query,
        prefer: None,
        ..asked.clone()
    })
}

/// Hands the machine to the preempting agreement and schedules its start message. If the machine
/// can no longer be rented, that agreement is closed too.
pub(super) fn hand_over(
    state: &mut State,
    ctx: &mut Context,
    next: AgreementId,
    reason: CloseReason,
) {
    if matches!(reason, CloseReason::Revoked | CloseReason::ProofRejected) {
        return close(state, ctx, next, reason);
    }
    change(state, next, |row| {
        let start_s = row.original_order.as_ref().map_or(0, |order| order.start_s);
        row.start_by_ms = after(ctx.now_ms, start_s);
        row.end_ms = after(row.start_by_ms, row.duration_s);
    });
    if let Some(machine) = state.agreements.rows.get(&next).map(|row| row.machine) {
        returns::on_user_changed(state, ctx, machine);
    }
}
