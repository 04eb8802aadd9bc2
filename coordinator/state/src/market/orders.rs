//! Standalone orders, which belong to no training job: placing, amending, cancelling and expiring
//! them.
//!
//! An order reserves its total limit when it is placed, and each agreement takes its share of that
//! hold. The remainder is refunded when the order is filled, cancelled or expires. An immediate
//! order does not rest in the book and ends after its matching turn. An order that names an offer
//! gets that offer or nothing.

use super::{
    book::{end_order, next_sequence},
    buyer::MS_PER_S,
    pricing,
};
use crate::{
    access::{attribution, sellers, spending, tables::Reservation},
    agreements::AWAY_DEFAULT_S,
    arrays::tenancy,
    command::market::{AmendOrder, CancelOrder, PlaceOrder},
    context::Context,
    effect::Cause,
    ids::{AccountId, JobId, OrderId},
    ledger::orders,
    limits,
    money::{InMai, Money},
    outcome::{Outcome, Refusal},
    registry::RowPosition,
    rows::{
        market::{
            DURATION_S_MAX, FreshOrder, ORDER_MACHINES_MAX, OfferStatus, OrderRow,
            START_DEADLINE_DEFAULT_S,
        },
        reliability::BuyerProfile,
        time::Timer,
    },
    state::State,
};

impl BuyerProfile {
    pub(crate) fn of(state: &State, buyer: AccountId, now_ms: u64) -> Self {
        let created_ms = state.accounts.get(&buyer).map_or(now_ms, |row| row.created_ms);
        let age_s = now_ms.saturating_sub(created_ms).checked_div(MS_PER_S).unwrap_or(0);
        Self { age_s, reliability: state.conduct(buyer).buyer }
    }
}

/// The maximum time that an order may wait, in ms, which equals the maximum rental duration.
const ORDER_WAIT_MS_MAX: u64 = DURATION_S_MAX * 1_000;
/// The maximum time that an immediate order waits for its matching turn, in ms. Most are matched in
/// the entry that places them.
const TURN_WAIT_MS_MAX: u64 = 120_000;
/// The time that a replacement order for a lost machine waits, in ms.
const REPLACEMENT_WAIT_MS: u64 = 3_600_000;

/// Places an order. Refusals are checked in this order: machine count, prices, duration, expiry,
/// the named offer, funds.
pub(crate) fn place(
    state: &mut State,
    ctx: &mut Context,
    buyer: AccountId,
    cmd: PlaceOrder,
) -> Outcome {
    let id = OrderId(ctx.new_id("order"));
    match place_with_id(state, ctx, buyer, cmd, id, None) {
        Ok(()) => Outcome::created(id),
        Err(refusal) => refusal.into(),
    }
}

/// Places an order under a given id. If `array` is set, the resulting agreements end with that
/// array job.
pub(crate) fn place_with_id(
    state: &mut State,
    ctx: &mut Context,
    buyer: AccountId,
    mut cmd: PlaceOrder,
    id: OrderId,
    array: Option<JobId>,
) -> Result<(), Refusal> {
    check(state, ctx, &cmd)?;
    if let Some(offer) = cmd.offer.and_then(|offer| state.market.offers.get(&offer)) {
        sellers::check(state, ctx, buyer, offer.owner)?;
    }
    cmd.query = sellers::restrict(state, ctx, buyer, cmd.query)?;
    // An order with this id may already exist, because an envelope id can be reused after the
    // envelope has expired.
    if state.market.orders.contains(&id) {
        return Err(Refusal::IdReused);
    }
    limits::check_open(state, buyer, 1)?;
    orders::hold(state, ctx, buyer, id, cmd.total_limit)?;
    attribution::record(state, ctx, id.0);
    let PlaceOrder {
        machines: wanted,
        price_limit,
        total_limit: money,
        duration_s,
        query,
        offer: select,
        ..
    } = cmd;
    let row = OrderRow {
        id,
        job: None,
        array,
        buyer,
        wanted,
        least: cmd.least.unwrap_or(wanted),
        price_limit,
        money,
        duration_s,
        start_s: cmd.start_deadline_s.unwrap_or(START_DEADLINE_DEFAULT_S),
        away_s: cmd.away_s.unwrap_or(AWAY_DEFAULT_S),
        query,
        select,
        rests: !cmd.immediate && select.is_none(),
        fee_bp: state.administration.policy().fee_bp,
        memory_bytes: 0,
        sequence: next_sequence(state),
        due_ms: if cmd.expires_ms == 0 {
            ctx.now_ms.saturating_add(TURN_WAIT_MS_MAX)
        } else {
            cmd.expires_ms
        },
        interruptible: cmd.interruptible,
        prefer: cmd.prefer,
        buyer_profile: BuyerProfile::of(state, buyer, ctx.now_ms),
    };
    let limit = InMai(price_limit);
    ctx.event(
        "order.placed",
        id,
        format!("Account {buyer} ordered {wanted} machines at up to {limit} MAI an hour."),
    );
    add_to_book(state, ctx, row);
    Ok(())
}

/// Places a replacement order for a lost machine, whose money is already on hold. The order waits
/// for an hour, unless the original order was immediate.
pub(crate) fn place_replacement(state: &mut State, ctx: &mut Context, row: OrderRow) {
    let wait_ms = if row.rests { REPLACEMENT_WAIT_MS } else { TURN_WAIT_MS_MAX };
    let row = OrderRow {
        sequence: next_sequence(state),
        due_ms: ctx.now_ms.saturating_add(wait_ms),
        ..row
    };
    ctx.event(
        "order.placed",
        row.id,
        format!("Account {} ordered a replacement machine for the remaining time.", row.buyer),
    );
    add_to_book(state, ctx, row);
}

fn add_to_book(state: &mut State, ctx: &mut Context, row: OrderRow) {
    let (id, buyer) = (row.id, row.buyer);
    state.timers.set(row.due_ms, Timer::Order(id));
    let place = state.market.orders.insert(row);
    limits::opened(state, buyer);
    ctx.fresh.orders.push(FreshOrder { id, placed: true, place });
}

fn check(state: &State, ctx: &Context, cmd: &PlaceOrder) -> Result<(), Refusal> {
    check_machines(cmd.machines)?;
    if cmd.least.is_some_and(|least| !(1..=cmd.machines).contains(&least)) {
        return Err(Refusal::BadLeast);
    }
    if cmd.price_limit.is_zero() || cmd.total_limit.is_zero() {
        return Err(Refusal::ZeroPrice);
    }
    if cmd.duration_s == 0 {
        return Err(Refusal::ZeroDuration);
    }
    if cmd.duration_s > DURATION_S_MAX {
        return Err(Refusal::BadDuration);
    }
    if cmd.start_deadline_s.is_some_and(|seconds| seconds > DURATION_S_MAX) {
        return Err(Refusal::BadStartDeadline);
    }
    if cmd.away_s.is_some_and(|seconds| seconds > DURATION_S_MAX) {
        return Err(Refusal::BadAway);
    }
    if cmd.prefer.is_some() {
        check_preference_funded(
            cmd.machines,
            cmd.price_limit,
            cmd.duration_s,
            state.administration.policy().fee_bp,
            cmd.total_limit,
        )?;
    }
    let at_once = cmd.immediate || cmd.offer.is_some();
    if !(at_once && cmd.expires_ms == 0) {
        check_time(ctx, cmd.expires_ms)?;
    }
    let Some(offer) = cmd.offer else { return Ok(()) };
    if cmd.machines != 1 {
        return Err(Refusal::BadSelect);
    }
    match state.market.offers.get(&offer).map(|row| row.status) {
        None => Err(Refusal::UnknownOffer),
        Some(OfferStatus::Withdrawn | OfferStatus::Lapsed) => Err(Refusal::OfferClosed),
        Some(OfferStatus::Open | OfferStatus::Rented) => Ok(()),
    }
}

fn check_machines(machines: u32) -> Result<(), Refusal> {
    match machines {
        0 => Err(Refusal::ZeroMachines),
        1..=ORDER_MACHINES_MAX => Ok(()),
        _ => Err(Refusal::TooManyWanted),
    }
}

fn check_time(ctx: &Context, expires_ms: u64) -> Result<(), Refusal> {
    let latest = ctx.now_ms.saturating_add(ORDER_WAIT_MS_MAX);
    if expires_ms > ctx.now_ms && expires_ms <= latest {
        Ok(())
    } else {
        Err(Refusal::BadOrderExpiry)
    }
}

/// Checks that an order with a preference holds enough for all its machines at the price limit.
/// Otherwise it could fail to afford its preferred machines although cheaper ones would fit.
fn check_preference_funded(
    machines: u32,
    limit: Money,
    duration_s: u64,
    fee_bp: u32,
    money: Money,
) -> Result<(), Refusal> {
    let cost_max =
        pricing::price_of([limit], duration_s, fee_bp).and_then(|each| each.times(machines.into()));
    if cost_max.is_some_and(|cost_max| cost_max <= money) {
        Ok(())
    } else {
        Err(Refusal::BadPreference)
    }
}

/// Amends the unfilled part of an order. Any amendment moves the order to the back of the queue at
/// its limit.
pub(crate) fn amend(
    state: &mut State,
    ctx: &mut Context,
    buyer: AccountId,
    cmd: &AmendOrder,
) -> Outcome {
    let place = match find_owned(state, buyer, cmd.order) {
        Ok(place) => place,
        Err(refusal) => return refusal.into(),
    };
    let Some(row) = state.market.orders.at(place) else { return Refusal::UnknownOrder.into() };
    let (held, old_due_ms) = (row.money, row.due_ms);
    let (preferring, duration_s, fee_bp) = (row.prefer.is_some(), row.duration_s, row.fee_bp);
    let wanted = cmd.machines.unwrap_or(row.wanted);
    let price_limit = cmd.price_limit.unwrap_or(row.price_limit);
    let money = cmd.total_limit.unwrap_or(row.money);
    let due_ms = cmd.expires_ms.unwrap_or(row.due_ms);
    let checked = sellers::check_query(state, ctx, buyer, &row.query)
        .and_then(|()| check_machines(wanted))
        .and_then(|()| {
            if price_limit.is_zero() || money.is_zero() { Err(Refusal::ZeroPrice) } else { Ok(()) }
        })
        .and_then(|()| match preferring {
            true => check_preference_funded(wanted, price_limit, duration_s, fee_bp, money),
            false => Ok(()),
        })
        .and_then(|()| cmd.expires_ms.map_or(Ok(()), |expires_ms| check_time(ctx, expires_ms)))
        .and_then(|()| match money.checked_sub(held) {
            Some(more) if !more.is_zero() => orders::hold(state, ctx, buyer, cmd.order, more),
            Some(_) => Ok(()),
            None => {
                orders::release(
                    state,
                    ctx,
                    (buyer, cmd.order),
                    held.saturating_sub(money),
                    Cause::Unspent,
                );
                Ok(())
            }
        });
    if let Err(refusal) = checked {
        return refusal.into();
    }
    if due_ms != old_due_ms {
        state.timers.cancel(old_due_ms, Timer::Order(cmd.order));
        state.timers.set(due_ms, Timer::Order(cmd.order));
    }
    let (sequence, standing) = (next_sequence(state), BuyerProfile::of(state, buyer, ctx.now_ms));
    if let Some(row) = state.market.orders.at_mut(place) {
        row.buyer_profile = standing;
        // An order that must be filled completely or not at all keeps that property when its number
        // of machines changes.
        row.least = if row.least == row.wanted { wanted } else { row.least.min(wanted) };
        (row.wanted, row.price_limit, row.money, row.due_ms, row.sequence) =
            (wanted, price_limit, money, due_ms, sequence);
    }
    ctx.fresh.orders.push(FreshOrder { id: cmd.order, placed: false, place });
    Outcome::DONE
}

/// Cancels an order. Agreements that it has already created continue.
pub(crate) fn cancel(
    state: &mut State,
    ctx: &mut Context,
    buyer: AccountId,
    cmd: &CancelOrder,
) -> Outcome {
    if let Err(refusal) = find_owned(state, buyer, cmd.order) {
        return refusal.into();
    }
    finish(state, ctx, cmd.order, Cause::OrderCancelled);
    ctx.event("order.cancelled", cmd.order, format!("Order {} was cancelled.", cmd.order));
    Outcome::DONE
}

/// Ends an order that expired before it was completely filled.
pub(super) fn lapse(state: &mut State, ctx: &mut Context, order: OrderId) {
    finish(state, ctx, order, Cause::OrderLapsed);
    ctx.event("order.lapsed", order, format!("Order {order} expired before it was filled."));
}

/// Ends an order and refunds its remaining hold with the given `cause`.
pub(super) fn finish(state: &mut State, ctx: &mut Context, order: OrderId, cause: Cause) {
    let Some(row) = end_order(state, order) else { return };
    orders::release(state, ctx, (row.buyer, order), row.money, cause);
    spending::close(state, Reservation::Rental(order.0));
    attribution::forget(state, order.0);
    limits::closed(state, row.buyer);
    tenancy::on_supply_ended(state, ctx, row.array);
}

/// Returns the table position of a standalone order that belongs to `buyer`.
fn find_owned(state: &State, buyer: AccountId, order: OrderId) -> Result<RowPosition, Refusal> {
    let place = state.market.orders.find(&order).ok_or(Refusal::UnknownOrder)?;
    let row = state.market.orders.at(place).ok_or(Refusal::UnknownOrder)?;
    if row.buyer != buyer {
        return Err(Refusal::NotYourOrder);
    }
    if row.job.is_some() { Err(Refusal::OrderOfJob) } else { Ok(place) }
}
