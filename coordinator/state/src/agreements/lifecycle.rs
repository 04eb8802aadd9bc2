//! The life cycle of an open agreement: creation, start, the machine going offline and online, and
//! renewal.

use super::{change, contingent, pay, preemption};
use crate::{
    access::{attribution, sellers, spending},
    arrays::returns,
    command::market::{AgreementStarted, RenewAgreement},
    context::Context,
    ids::{AccountId, MachineId, OfferId, agreement_id},
    ledger::orders,
    market::{index_sync, pricing},
    money::{InMai, Money},
    outcome::{Detail, Outcome, Refusal},
    power::effective,
    records::queue,
    rows::{
        agreements::{AgreementRow, Earning, after},
        machines::MachineRow,
        market::{DURATION_S_MAX, MatchedMachine, OrderRow},
        time::Timer,
    },
    state::State,
};

/// Creates an agreement for a matched machine and schedules the message that tells the machine to
/// start. If the match preempts another agreement, the start waits for the grace period. The offer
/// is already taken, and `held` is part of the order's hold.
pub(crate) fn begin(
    state: &mut State,
    ctx: &mut Context,
    order: &OrderRow,
    matched: &MatchedMachine,
    held: Money,
) {
    let id = agreement_id(order.id, state.head.trades());
    let Some(machine) = state.machines.get(&matched.machine) else { return };
    let current = machine.agreement.unwrap_or(id);
    state.machines.set_agreement(&matched.machine, Some(current));
    let preempts = current != id;
    let free_ms =
        if preempts { preemption::start_grace_period(state, ctx, current, id) } else { ctx.now_ms };
    ctx.notify_machine(matched.machine);
    // The timer closes a barred rental before it starts, and orders a replacement.
    let is_barred = contingent::is_barred(state, order, matched.machine);
    let start_by_ms = if is_barred { ctx.now_ms } else { after(free_ms, order.start_s) };
    let offered = state.market.offers().get(&matched.offer).and_then(|row| row.interruption);
    let row = AgreementRow {
        id,
        order: order.id,
        offer: matched.offer,
        machine: matched.machine,
        buyer: order.buyer,
        seller: matched.owner,
        price_per_hour: matched.price_per_hour,
        fee_bp: order.fee_bp,
        held,
        paid: Money::ZERO,
        fees: Money::ZERO,
        locked: Money::ZERO,
        returned: Money::ZERO,
        locked_ms: 0,
        pay_ms: None,
        duration_s: order.duration_s,
        away_s: order.away_s,
        matched_ms: ctx.now_ms,
        start_by_ms,
        started_ms: None,
        end_ms: after(start_by_ms, order.duration_s),
        closed_ms: 0,
        closed: None,
        online_ms: 0,
        online_since_ms: None,
        away_since_ms: None,
        original_order: Some(Box::new(order.clone())),
        reorder: None,
        interruption: offered.filter(|_| !preempts),
        next: None,
    };
    state.timers.set(start_by_ms, Timer::Agreement(id));
    let text = format!(
        "Account {} rents machine {} at {} MAI an hour.",
        row.buyer,
        row.machine,
        InMai(row.price_per_hour)
    );
    ctx.event("agreement.made", id, text);
    state.agreements.rows.insert(row);
    attribution::inherit(state, order.id.0, id.0);
    spending::pass_on(state, order.id.0, id.0, held);
    queue::agreement_made(state, id, order.array);
    state.pools.record_sale(matched.machine, Earning::Agreement(id));
    if let Some(array) = order.array {
        state.arrays.add_rental(array, id);
    }
    returns::on_user_changed(state, ctx, matched.machine);
}

/// Records that a machine has started its agreement, which begins billing. The command is
/// idempotent.
pub(crate) fn started(
    state: &mut State,
    ctx: &mut Context,
    machine: MachineId,
    cmd: &AgreementStarted,
) -> Outcome {
    let Some(row) = state.agreements.rows.get(&cmd.agreement) else {
        return Refusal::UnknownAgreement.into();
    };
    if row.machine != machine {
        return Refusal::NotYourAgreement.into();
    }
    if row.closed.is_some() {
        return Refusal::AgreementClosed.into();
    }
    if row.started_ms.is_some() {
        return Outcome::DONE;
    }
    if state.machines.get(&machine).is_none_or(|row| row.agreement != Some(cmd.agreement)) {
        return Refusal::AgreementWaits.into();
    }
    let interruptible = row.interruption.is_some();
    let online = state.machines.get(&machine).is_some_and(|row| row.serves());
    let (now_ms, seller) = (ctx.now_ms, row.seller);
    let pay_ms = pay::begin(state, now_ms, seller, machine, cmd.agreement);
    effective::rental_started(state, machine);
    change(state, cmd.agreement, |row| {
        (row.started_ms, row.pay_ms) = (Some(now_ms), pay_ms);
        row.end_ms = after(now_ms, row.duration_s);
        // If no coordinator has reported the machine's session yet, the machine counts as offline
        // and has the usual time to connect.
        (row.online_since_ms, row.away_since_ms) =
            if online { (Some(now_ms), None) } else { (None, Some(now_ms)) };
    });
    if interruptible {
        // From now on, other orders may preempt the rental and take over its machine.
        index_sync::machine_changed(state, ctx, machine);
    }
    ctx.notify_machine(machine);
    ctx.event(
        "agreement.started",
        cmd.agreement,
        format!("Machine {machine} has started the rental."),
    );
    returns::on_user_changed(state, ctx, machine);
    Outcome::DONE
}

/// Resumes billing when a machine comes online, unless the machine has an unanswered row challenge.
pub(crate) fn machine_online(state: &mut State, now_ms: u64, machine: MachineId) {
    let serving = state.machines.get(&machine).filter(|row| row.serves());
    let Some(agreement) = serving.and_then(|row| row.agreement) else { return };
    change(state, agreement, |row| {
        if row.started_ms.is_some() && row.online_since_ms.is_none() {
            (row.online_since_ms, row.away_since_ms) = (Some(now_ms), None);
        }
    });
}

/// Stops billing for a disconnected machine, as of its last message `silent_ms` ago.
pub(crate) fn machine_lost(state: &mut State, now_ms: u64, machine: MachineId, silent_ms: u64) {
    let Some(agreement) = state.machines.get(&machine).and_then(|row| row.agreement) else {
        return;
    };
    change(state, agreement, |row| {
        if row.online_since_ms.is_some() {
            row.online_ms = row.earned_ms(now_ms.saturating_sub(silent_ms));
            (row.online_since_ms, row.away_since_ms) = (None, Some(now_ms));
        }
    });
}

/// Extends an agreement at its original price. Refusals are checked in this order: the duration,
/// the offer, the cost limit, the buyer's funds.
pub(crate) fn renew(
    state: &mut State,
    ctx: &mut Context,
    account: AccountId,
    cmd: &RenewAgreement,
) -> Outcome {
    let Some(row) = state.agreements.rows.get(&cmd.agreement) else {
        return Refusal::UnknownAgreement.into();
    };
    if row.buyer != account {
        return Refusal::NotYourAgreement.into();
    }
    if row.closed.is_some() {
        return Refusal::AgreementClosed.into();
    }
    if cmd.duration_s == 0 {
        return Refusal::ZeroDuration.into();
    }
    if cmd.duration_s > DURATION_S_MAX {
        return Refusal::BadDuration.into();
    }
    let duration_s = row.duration_s.saturating_add(cmd.duration_s);
    let end_ms = after(row.end_ms, cmd.duration_s);
    // A machine that is pausing must be free when the current term ends.
    if row.next.is_some() || state.machines.get(&row.machine).is_some_and(MachineRow::is_paused) {
        return Refusal::NoRenewal.into();
    }
    let (offer, price, fee_bp, held) = (row.offer, row.price_per_hour, row.fee_bp, row.held);
    let allowed = sellers::check(state, ctx, account, row.seller);
    if let Err(refusal) = allowed.and_then(|()| check_offer(state, offer, duration_s, end_ms)) {
        return refusal.into();
    }
    let Some(whole) = pricing::price_of([price], duration_s, fee_bp) else {
        return Refusal::InsufficientFunds.into();
    };
    let more = whole.saturating_sub(held);
    if cmd.cost_limit.is_some_and(|limit| more > limit) {
        return Refusal::BadAmount(Detail::new("cost_limit is below the cost")).into();
    }
    if let Err(refusal) = orders::hold_more(state, ctx, account, cmd.agreement, more) {
        return refusal.into();
    }
    change(state, cmd.agreement, |row| {
        (row.duration_s, row.end_ms, row.held) = (duration_s, end_ms, whole);
    });
    let text = format!("Account {account} extended the rental by {} s.", cmd.duration_s);
    ctx.event("agreement.renewed", cmd.agreement, text);
    Outcome::DONE
}

/// Checks that the offer is still open, allows a rental of `duration_s` and does not expire before
/// `end_ms`.
fn check_offer(state: &State, offer: OfferId, duration_s: u64, end_ms: u64) -> Result<(), Refusal> {
    let row = state
        .market
        .offers()
        .get(&offer)
        .filter(|row| !row.status.ended())
        .ok_or(Refusal::NoRenewal)?;
    if duration_s > row.duration_max_s || end_ms > row.expires_ms {
        Err(Refusal::NoRenewal)
    } else {
        Ok(())
    }
}
