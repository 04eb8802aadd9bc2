//! The order book: adding, amending, withdrawing and expiring offers and orders.

use super::{index_sync, terms};
use crate::{
    budgets,
    command::market::{AmendOffer, MakeOffer, WithdrawOffer},
    context::Context,
    ids::{AccountId, JobId, MachineId, OfferId, OrderId},
    limits,
    money::InMai,
    outcome::{Outcome, Refusal},
    pools::departure,
    records::queue,
    registry::RowPosition,
    rows::records::Retiree,
    rows::{
        market::{
            DURATION_S_MAX, FreshOrder, OFFERS_PER_MACHINE_MAX, ORDER_MACHINES_MAX, OfferRow,
            OfferStatus, OrderRow, OrderTerms, START_DEADLINE_DEFAULT_S,
        },
        reliability::BuyerProfile,
        time::Timer,
    },
    stakes,
    state::State,
};
use std::collections::BTreeSet;

/// The maximum number of machines scanned to check that an order is feasible. Beyond this, the
/// order is accepted and may simply expire.
const CAPABLE_SCAN_MAX: usize = 4_096;

/// Creates an offer for a machine.
pub(crate) fn make_offer(
    state: &mut State,
    ctx: &mut Context,
    owner: AccountId,
    cmd: &MakeOffer,
) -> Outcome {
    let interruption = match terms::check_offer(cmd, ctx.now_ms) {
        Ok(interruption) => interruption,
        Err(refusal) => return refusal.into(),
    };
    let Some(machine) = state.machines.get(&cmd.machine) else {
        return Refusal::UnknownMachine.into();
    };
    if machine.owner != owner {
        return Refusal::NotYourMachine.into();
    }
    if machine.revoked {
        return Refusal::MachineRevoked.into();
    }
    if machine.suspended {
        return Refusal::MachineSuspended.into();
    }
    if state.pools.member(cmd.machine).is_some() {
        return Refusal::MachineInPool.into();
    }
    if let Err(refusal) = terms::check_disk(cmd.disk_gib, machine) {
        return refusal.into();
    }
    if index_sync::offers_of(state, cmd.machine).count() >= OFFERS_PER_MACHINE_MAX {
        return Refusal::TooManyOffers.into();
    }
    if let Err(refusal) = limits::check_open(state, owner, 1)
        .and_then(|()| budgets::check(state, ctx.now_ms, owner, budgets::OFFER_BYTES))
    {
        return refusal.into();
    }
    let id = OfferId(ctx.new_id("offer"));
    // An envelope id can be reused after the envelope has expired, while the offer that it created
    // still exists.
    if state.market.offers.contains(&id) {
        return Refusal::IdReused.into();
    }
    let row = OfferRow {
        id,
        machine: cmd.machine,
        owner,
        price_per_hour: cmd.price_per_hour,
        duration_min_s: cmd.duration_min_s,
        duration_max_s: cmd.duration_max_s,
        expires_ms: cmd.expires_ms,
        status: OfferStatus::Open,
        created_ms: ctx.now_ms,
        sequence: next_sequence(state),
        disk_gib: cmd.disk_gib,
        interruption,
        buyers: cmd.buyers.clone(),
    };
    if cmd.by_second {
        state.market.by_second.insert(id, ());
    }
    state.market.book.insert(row.key(), ());
    state.timers.set(cmd.expires_ms, Timer::Offer(id));
    ctx.event(
        "offer.made",
        id,
        format!("Machine {} is offered at {} MAI an hour.", row.machine, InMai(row.price_per_hour)),
    );
    let place = state.market.offers.insert(row);
    state.market.machine_offers.insert((cmd.machine, id), place);
    limits::opened(state, owner);
    budgets::charge(state, ctx.now_ms, owner, budgets::OFFER_BYTES);
    stakes::offered(state, ctx, owner, cmd.machine);
    index_sync::offer_changed(state, ctx, id, true);
    Outcome::created(id)
}

/// Changes an offer's price and optionally its expiry. The offer moves to the back of the queue at
/// its price. Existing agreements under it are unaffected.
pub(crate) fn amend_offer(
    state: &mut State,
    ctx: &mut Context,
    owner: AccountId,
    cmd: &AmendOffer,
) -> Outcome {
    let place = state.market.offers.find(&cmd.offer);
    let Some((place, row)) = place.and_then(|place| Some((place, state.market.offers.at(place)?)))
    else {
        return Refusal::UnknownOffer.into();
    };
    if row.owner != owner {
        return Refusal::NotYourOffer.into();
    }
    if row.status.ended() {
        return Refusal::OfferClosed.into();
    }
    // The only amendment of a pool's offer is the one that gives it the pool's price.
    if let Some(pool) = state.pool_of(row.machine)
        && (cmd.price_per_hour != pool.price_per_hour || cmd.expires_ms.is_some())
    {
        return Refusal::MachineInPool.into();
    }
    if cmd.price_per_hour.is_zero() {
        return Refusal::ZeroPrice.into();
    }
    if cmd.expires_ms.is_some_and(|expires_ms| expires_ms <= ctx.now_ms) {
        return Refusal::OfferExpired.into();
    }
    let interruption = match terms::amended(row, cmd) {
        Ok(interruption) => interruption,
        Err(refusal) => return refusal.into(),
    };
    // A preemptible rented machine is listed at its preemption price, not at the offer's price.
    let attributes_changed = interruption != row.interruption
        || (row.status == OfferStatus::Rented && row.interruption.is_some());
    let sequence = next_sequence(state);
    let Some(row) = state.market.offers.at_mut(place) else { return Refusal::UnknownOffer.into() };
    let (old, due) = (row.key(), row.expires_ms);
    (row.price_per_hour, row.sequence) = (cmd.price_per_hour, sequence);
    row.expires_ms = cmd.expires_ms.unwrap_or(due);
    row.interruption = interruption;
    let (new, expires_ms, open) = (row.key(), row.expires_ms, row.status == OfferStatus::Open);
    if open && new != old {
        state.market.book.remove(&old);
        state.market.book.insert(new, ());
    }
    if expires_ms != due {
        state.timers.cancel(due, Timer::Offer(cmd.offer));
        state.timers.set(expires_ms, Timer::Offer(cmd.offer));
    }
    if attributes_changed {
        index_sync::offer_changed(state, ctx, cmd.offer, true);
    } else {
        index_sync::offer_amended(state, ctx, cmd.offer, place);
    }
    Outcome::DONE
}

/// Withdraws an offer. A machine that is working under the offer continues until its job ends.
pub(crate) fn withdraw_offer(
    state: &mut State,
    ctx: &mut Context,
    owner: AccountId,
    cmd: &WithdrawOffer,
) -> Outcome {
    let Some(row) = state.market.offers.get(&cmd.offer) else {
        return Refusal::UnknownOffer.into();
    };
    if row.owner != owner {
        return Refusal::NotYourOffer.into();
    }
    match row.status {
        OfferStatus::Withdrawn | OfferStatus::Lapsed => Refusal::OfferClosed.into(),
        OfferStatus::Open | OfferStatus::Rented if state.pools.member(row.machine).is_some() => {
            Refusal::MachineInPool.into()
        }
        OfferStatus::Open | OfferStatus::Rented => {
            close_offer(state, ctx, cmd.offer, OfferStatus::Withdrawn);
            Outcome::DONE
        }
    }
}

/// Withdraws all offers of a machine that was revoked or suspended.
pub(crate) fn withdraw_all(state: &mut State, ctx: &mut Context, machine: MachineId) {
    let offers: Vec<OfferId> =
        index_sync::offers_of(state, machine).map(|(offer, _)| offer).collect();
    for offer in offers {
        close_offer(state, ctx, offer, OfferStatus::Withdrawn);
    }
}

/// Withdraws an offer on its owner's behalf, because its machine failed to start a rental, or
/// joins or leaves a pool.
pub(crate) fn force_withdraw(state: &mut State, ctx: &mut Context, offer: OfferId) {
    close_offer(state, ctx, offer, OfferStatus::Withdrawn);
}

/// Handles the expiry of an offer.
pub(crate) fn on_offer_due(state: &mut State, ctx: &mut Context, offer: OfferId) {
    close_offer(state, ctx, offer, OfferStatus::Lapsed);
}

/// Validates an order before any money is reserved. The checks run in this order: machine count,
/// prices, durations, and whether enough machines with the required memory exist (with distinct
/// owners, excluding the buyer).
///
/// # Errors
/// Returns the refusal of the first check that fails.
pub(crate) fn check_terms(
    state: &State,
    buyer: AccountId,
    terms: &OrderTerms,
    memory_bytes: u64,
) -> Result<(), Refusal> {
    if terms.machines == 0 {
        return Err(Refusal::ZeroMachines);
    }
    if terms.machines > ORDER_MACHINES_MAX {
        return Err(Refusal::TooManyWanted);
    }
    if terms.price_limit.is_zero() || terms.total_limit.is_zero() {
        return Err(Refusal::ZeroPrice);
    }
    if terms.duration_s == 0 {
        return Err(Refusal::ZeroDuration);
    }
    if terms.duration_s > DURATION_S_MAX {
        return Err(Refusal::BadDuration);
    }
    if terms.start_deadline_s > DURATION_S_MAX {
        return Err(Refusal::BadStartDeadline);
    }
    let mut owners = BTreeSet::new();
    let mut scanned = 0usize;
    for (_, owner) in state.machines.by_memory().range((memory_bytes, MachineId([0; 20]))..) {
        scanned = scanned.saturating_add(1);
        if *owner != buyer {
            owners.insert(state.party_of_owner(*owner));
        }
        if owners.len() >= terms.machines as usize || scanned >= CAPABLE_SCAN_MAX {
            return Ok(());
        }
    }
    Err(Refusal::NoCapableMachine)
}

/// Adds a job's order to the book. The order gets all its machines or none, each from a different
/// owner, and is matched after this command. The terms must have passed [`check_terms`], and
/// `total_limit` must be on hold.
pub(crate) fn place_for_job(
    state: &mut State,
    ctx: &mut Context,
    job: JobId,
    buyer: AccountId,
    terms: OrderTerms,
    memory_bytes: u64,
) {
    let wait_s =
        if terms.start_deadline_s == 0 { START_DEADLINE_DEFAULT_S } else { terms.start_deadline_s };
    let OrderTerms { machines: wanted, price_limit, total_limit: money, duration_s, query, .. } =
        terms;
    let row = OrderRow {
        id: job.into(),
        job: Some(job),
        array: None,
        buyer,
        wanted,
        least: wanted,
        price_limit,
        money,
        duration_s,
        start_s: 0,
        away_s: 0,
        query,
        select: None,
        rests: true,
        fee_bp: state.administration.policy().fee_bp,
        memory_bytes,
        sequence: next_sequence(state),
        due_ms: ctx.now_ms.saturating_add(wait_s.saturating_mul(1_000)),
        interruptible: false,
        prefer: None,
        buyer_profile: BuyerProfile::of(state, buyer, ctx.now_ms),
    };
    state.timers.set(row.due_ms, Timer::Order(row.id));
    let id = row.id;
    let place = state.market.orders.insert(row);
    ctx.fresh.orders.push(FreshOrder { id, placed: true, place });
}

/// Removes an order from the book and returns it, if it was waiting.
pub(crate) fn end_order(state: &mut State, order: OrderId) -> Option<OrderRow> {
    let place = state.market.orders.find(&order)?;
    let row = state.market.orders.remove_at(place)?;
    state.timers.cancel(row.due_ms, Timer::Order(order));
    index_sync::with_index(state, |built, _| built.withhold_order(place));
    Some(row)
}

fn close_offer(state: &mut State, ctx: &mut Context, offer: OfferId, status: OfferStatus) {
    let Some(row) = state.market.offers.get_mut(&offer) else { return };
    if row.status.ended() {
        return;
    }
    row.status = status;
    let (key, machine, owner, due) = (row.key(), row.machine, row.owner, row.expires_ms);
    state.market.book.remove(&key);
    state.market.machine_offers.remove(&(machine, offer));
    state.timers.cancel(due, Timer::Offer(offer));
    limits::closed(state, owner);
    budgets::release(state, owner, budgets::OFFER_BYTES);
    queue::ended(state, ctx.now_ms, Retiree::Offer(offer));
    stakes::withdrawn(state, ctx, machine);
    index_sync::offer_changed(state, ctx, offer, false);
    ctx.event(
        "offer.closed",
        offer,
        format!("The offer of machine {machine} is {}.", status.as_str()),
    );
    departure::on_offer_closed(state, ctx, machine);
}

/// Returns the next sequence number, which gives offers and orders a finer time priority than the
/// clock.
pub(super) fn next_sequence(state: &mut State) -> u64 {
    state.head.next_in_book()
}

/// Returns an offer to the book with its original priority once its machine is free again.
pub(super) fn reopen(state: &mut State, offer: OfferId) {
    let Some(row) =
        state.market.offers.get_mut(&offer).filter(|row| row.status == OfferStatus::Rented)
    else {
        return;
    };
    row.status = OfferStatus::Open;
    let key = row.key();
    state.market.book.insert(key, ());
}

/// Marks an offer as rented. The offer leaves the book but remains attached to its machine.
pub(super) fn mark_rented(state: &mut State, offer: RowPosition) {
    let Some(row) = state.market.offers.at_mut(offer) else { return };
    row.status = OfferStatus::Rented;
    let key = row.key();
    state.market.book.remove(&key);
}
