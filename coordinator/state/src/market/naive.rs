//! A naive reference matcher, used only for differential tests. After every command it compares
//! each waiting order, and then each new one, with every offer row.
//!
//! The matcher uses no engine, ladders, backlog or work budget. A state that matches this way
//! (`measure::by_definition`) must stay equal to one that uses the engine, for any sequence of
//! commands.

use super::{
    attributes::attributes, buyer::Buyer, index_sync, matching, orders,
    preemptible::preemption_cost,
};
use crate::{
    context::Context,
    ids::OrderId,
    money::Money,
    power::speeds,
    rows::market::{MatchedMachine, OfferRow, OfferStatus, OrderRow},
    state::State,
};
use std::cmp::Reverse;

/// Matches every order that can be matched.
pub(super) fn try_match(state: &mut State, ctx: &mut Context) {
    while !ctx.fresh.is_empty() {
        let new: Vec<OrderId> =
            std::mem::take(&mut ctx.fresh).orders.into_iter().map(|order| order.id).collect();
        let mut waiting: Vec<&OrderRow> =
            state.orders().filter(|row| !new.contains(&row.id)).collect();
        waiting.sort_by_key(|row| (Reverse(row.price_limit), row.sequence));
        let turns: Vec<OrderId> = waiting.into_iter().map(|row| row.id).chain(new).collect();
        for id in turns {
            let Some(order) = state.market.orders.get(&id).cloned() else { continue };
            let machines = machines_for(state, ctx.now_ms, &order);
            if !machines.is_empty() {
                matching::fill_naively(state, ctx, &order, machines);
            }
            if !order.rests && state.market.orders.contains(&id) {
                orders::lapse(state, ctx, id);
            }
        }
    }
}

/// Returns the machines that an order gets, ignoring its money: the most preferred first, then the
/// cheapest, then the oldest.
fn machines_for(state: &State, now_ms: u64, order: &OrderRow) -> Vec<MatchedMachine> {
    let mut fitting: Vec<(&OfferRow, Money)> = state
        .offers()
        .filter(|offer| order.select.is_none_or(|select| select == offer.id))
        .filter_map(|offer| Some((offer, price_for(state, now_ms, order, offer)?)))
        .collect();
    fitting.sort_by_key(|(offer, price)| (*price, offer.sequence));
    if let Some(prefer) = &order.prefer {
        // The sort is stable, so equal scores keep their price order. Offers with an undefined
        // score come last.
        fitting
            .sort_by_key(|(offer, price)| Reverse(prefer.score(&attributes(state, offer), *price)));
    }
    let mut taken: Vec<MatchedMachine> = Vec::new();
    for (offer, price) in fitting {
        let same = |other: &MatchedMachine| {
            other.machine == offer.machine
                || (order.job.is_some()
                    && state.party_of_owner(other.owner) == state.party_of_owner(offer.owner))
        };
        let duplicate = taken.iter().any(same);
        let Some(place) = state.market.offers.find(&offer.id).filter(|_| !duplicate) else {
            continue;
        };
        if taken.len() < order.wanted as usize {
            taken.push(MatchedMachine {
                machine: offer.machine,
                owner: offer.owner,
                offer: offer.id,
                place,
                price_per_hour: if offer.sequence < order.sequence {
                    price
                } else {
                    order.price_limit
                },
            });
        }
    }
    let min_fill = if order.job.is_some() { order.wanted } else { order.least.max(1) };
    if taken.len() >= min_fill as usize { taken } else { Vec::new() }
}

/// Returns an offer's price for an order, or `None` if they are incompatible.
fn price_for(state: &State, now_ms: u64, order: &OrderRow, offer: &OfferRow) -> Option<Money> {
    let machine = state.machine(offer.machine)?;
    let free = offer.status == OfferStatus::Open
        && machine.may_be_hired()
        && speeds::has_fgemm(state, offer.machine);
    let back = preemption_cost(state, offer);
    let (price, on_demand, notice_s) = match back {
        Some(back) => (back.price, true, back.notice_s),
        None if free => (offer.price_per_hour, offer.interruption.is_none(), 0),
        None => return None,
    };
    let fits = price <= order.price_limit
        && offer.owner != order.buyer
        && back.is_none_or(|back| back.tenant != order.buyer)
        && (offer.duration_min_s..=offer.duration_max_s).contains(&order.duration_s)
        && machine.inventory.ram_bytes >= order.memory_bytes
        && offer.expires_ms > now_ms
        && (on_demand || order.interruptible)
        && notice_s <= order.start_s;
    let bid = index_sync::bid(order);
    let both = fits
        && offer.buyers.accepts(&Buyer::of(&bid))
        && order.query.accepts(&attributes(state, offer));
    both.then_some(price)
}
