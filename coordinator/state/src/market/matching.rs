//! Matching: each new offer or order is matched against the resting ones in price-time priority.
//!
//! Commands record new work in the context as [`Fresh`]: orders, and offers that have changed or
//! become available. Each is examined once, in turn: an order against the offers, and offers
//! against the orders that could use them, by limit and then time. Nothing else can match, because
//! older entries have already been examined. Offers are taken cheapest first, then oldest. The side
//! that was in the book first sets the price, which is either the offer's price or the order's
//! limit.
//!
//! Each log entry has a work budget for matching. Work that exceeds it goes into a FIFO backlog,
//! which the next entry processes before anything newer. Until then the deferred entries are
//! withheld from the engine, so that nothing is matched out of order.

use super::{
    book::{end_order, mark_rented},
    book_index::BookIndex,
    engine::{
        entries::{Rank, Slot},
        matching::Step,
    },
    index_sync, orders, pricing,
    query::Query,
    recruits,
};
use crate::{
    agreements::lifecycle,
    arrays::returns,
    context::{Context, MATCH_STEPS_PER_ENTRY_MAX},
    effect::Cause,
    ids::{AccountId, JobId, MachineId, OfferId, OrderId},
    jobs::members,
    ledger::job_holds,
    money::Money,
    power::effective,
    registry::RowPosition,
    rows::market::{Fresh, FreshOrder, MatchedMachine, OrderKey, OrderRow, TRADES_MAX, TradeRow},
    state::State,
};

/// A new query is evaluated on every offer. This many evaluations, scaled by the query's length,
/// cost one unit of work budget.
const QUERY_OFFERS_PER_UNIT: u64 = 16;
/// Each this many bytes of query text add the base cost of an evaluation once more.
const QUERY_BYTES_PER_UNIT: u64 = 32;

impl From<OrderKey> for Rank {
    fn from(key: OrderKey) -> Self {
        Self { price: key.below_max, sequence: key.sequence }
    }
}

impl Fresh {
    pub(crate) fn is_empty(&self) -> bool {
        self.offers.is_empty() && self.orders.is_empty()
    }

    /// Returns the table positions of the offers.
    fn places(&self, state: &State) -> impl Iterator<Item = RowPosition> {
        self.offers
            .iter()
            .filter_map(|offer| state.market.offers.find_with_hint(offer.place, &offer.id))
    }

    fn clear(&mut self) {
        self.offers.clear();
        self.orders.clear();
        self.from = None;
    }
}

/// Matches all new offers and orders (see the module documentation). Runs after timers and after
/// each command.
pub(crate) fn try_match(state: &mut State, ctx: &mut Context) {
    #[cfg(feature = "measure")]
    if state.by_definition {
        return super::naive::try_match(state, ctx);
    }
    while !ctx.fresh.is_empty() {
        let mut fresh = std::mem::take(&mut ctx.fresh);
        let rest = if state.market.backlog.is_empty() {
            run_turn(state, ctx, &mut fresh, false)
        } else {
            Some(fresh.clone())
        };
        match rest {
            Some(rest) => {
                defer(state, &rest);
                let last = state.market.backlog.last().map_or(0, |(number, _)| *number);
                state.market.backlog.insert(last.saturating_add(1), rest);
            }
            // This is the common case after every command, so the vectors are reused.
            None if ctx.fresh.is_empty() => {
                fresh.clear();
                ctx.fresh = fresh;
            }
            None => {}
        }
    }
    while ctx.match_budget > 0
        && let Some((number, mut fresh)) =
            state.market.backlog.first().map(|(number, fresh)| (*number, fresh.clone()))
    {
        state.market.backlog.remove(&number);
        if let Some(rest) = run_turn(state, ctx, &mut fresh, true) {
            defer(state, &rest);
            state.market.backlog.insert(number, rest);
        }
    }
}

/// Withholds deferred offers and orders from the engine. Offers whose pass has already started stay
/// open.
fn defer(state: &mut State, rest: &Fresh) {
    index_sync::with_index(state, |index, state| {
        if rest.from.is_none() {
            rest.places(state).for_each(|place| index.withhold_offer(place));
        }
        let orders = rest
            .orders
            .iter()
            .filter_map(|order| state.market.orders.find_with_hint(order.place, &order.id));
        orders.for_each(|place| index.withhold_order(place));
    });
}

/// Runs the matching turn of new entries, or of `deferred` ones from the backlog. Returns the work
/// that exceeded the budget.
fn run_turn(
    state: &mut State,
    ctx: &mut Context,
    fresh: &mut Fresh,
    deferred: bool,
) -> Option<Fresh> {
    if ctx.match_budget == 0 {
        return Some(fresh.clone());
    }
    if state.market.orders.is_empty() && !(deferred && index_sync::is_built(state)) {
        return None;
    }
    fresh.offers.sort_unstable_by_key(|offer| offer.id);
    fresh.offers.dedup_by_key(|offer| offer.id);
    let mut index = index_sync::take(state, fresh);
    if deferred && fresh.from.is_none() {
        for place in fresh.places(state) {
            let open =
                state.market.offers.at(place).is_some_and(|row| index_sync::available(state, row));
            index.sync_offer(state, place, open, false);
        }
    }
    let rest = serve_offers(state, ctx, &mut index, fresh)
        .or_else(|| serve_orders(state, ctx, &mut index, &fresh.orders));
    if deferred && !state.market.backlog.is_empty() {
        index.withhold_deferred(state, fresh);
    }
    index_sync::put(state, index);
    rest
}

/// Matches new offers against the waiting orders. Returns the work that exceeded the budget.
fn serve_offers(
    state: &mut State,
    ctx: &mut Context,
    index: &mut BookIndex,
    fresh: &Fresh,
) -> Option<Fresh> {
    if fresh.offers.is_empty() {
        return None;
    }
    let BookIndex { engine, offers, .. } = index;
    engine.serve_offers(
        fresh.places(state).filter_map(|place| offers.get(place)),
        fresh.from.map(Rank::from),
    );
    loop {
        let full_budget = ctx.match_budget == MATCH_STEPS_PER_ENTRY_MAX;
        match index.engine.step(ctx.now_ms, &mut ctx.match_budget) {
            Step::Done => return None,
            Step::Fills(order) => settle(state, ctx, index, order),
            Step::Stopped(rank) => {
                ctx.match_budget = 0;
                let mut from = OrderKey::from(rank);
                // An order that exhausts a whole entry's budget is skipped, so that it does not
                // block the orders behind it.
                if full_budget {
                    from.sequence = from.sequence.saturating_add(1);
                }
                return Some(Fresh { from: Some(from), ..fresh.clone() });
            }
        }
    }
}

/// Matches each new order against the book. If the log entry's budget of matching steps runs out, it
/// returns the orders that remain for a later entry. An order that exhausts a whole budget by itself
/// is not retried.
fn serve_orders(
    state: &mut State,
    ctx: &mut Context,
    index: &mut BookIndex,
    orders: &[FreshOrder],
) -> Option<Fresh> {
    for (at, order) in orders.iter().enumerate() {
        let full_budget = ctx.match_budget == MATCH_STEPS_PER_ENTRY_MAX;
        let Some(place) = state.market.orders.find_with_hint(order.place, &order.id) else {
            continue;
        };
        let rests = state.market.orders.at(place).is_some_and(|row| row.rests);
        if !serve_order(state, ctx, index, place, order.placed) {
            ctx.match_budget = 0;
            if !full_budget {
                let orders = orders.get(at..).unwrap_or_default().to_vec();
                return Some(Fresh { orders, ..Fresh::default() });
            }
        }
        if !rests && state.market.orders.at(place).is_some_and(|row| row.id == order.id) {
            index.withhold_order(place);
            orders::lapse(state, ctx, order.id);
        }
    }
    None
}

/// Matches the order at a table position. Returns `false` if the work budget ran out.
fn serve_order(
    state: &mut State,
    ctx: &mut Context,
    index: &mut BookIndex,
    place: RowPosition,
    placed: bool,
) -> bool {
    let Some(row) = state.market.orders.at(place) else { return true };
    if let Some(offer) = row.select {
        let Some(left) = ctx.match_budget.checked_sub(1) else { return false };
        ctx.match_budget = left;
        let row = row.clone();
        if let Some(matched) = selected(state, ctx, index, &row, offer) {
            fill_order(state, ctx, index, (place, &row), vec![matched]);
        }
        return true;
    }
    if placed && !index.engine.has_orders_with(&row.query) {
        let Some(left) = ctx.match_budget.checked_sub(new_query_cost(state, &row.query)) else {
            return false;
        };
        ctx.match_budget = left;
    }
    let slot = index.sync_order(place, row);
    match index.engine.serve_order(slot, ctx.now_ms, &mut ctx.match_budget) {
        Step::Done => true,
        Step::Fills(order) => {
            settle(state, ctx, index, order);
            true
        }
        Step::Stopped(_) => false,
    }
}

/// Returns the work budget charged for a query that no waiting order uses, which has to be
/// evaluated once on every offer.
fn new_query_cost(state: &State, query: &Query) -> u32 {
    if query.accepts_all() {
        return 0;
    }
    let length = (query.text().len() as u64)
        .checked_div(QUERY_BYTES_PER_UNIT)
        .unwrap_or(0)
        .saturating_add(1);
    let asked = state.market.machine_offers.len().saturating_mul(length);
    let cost = asked.checked_div(QUERY_OFFERS_PER_UNIT).unwrap_or(0);
    // The cost is capped at half an entry's budget. Otherwise an order with a long query could
    // never be matched in a large market.
    u32::try_from(cost).unwrap_or(u32::MAX).min(MATCH_STEPS_PER_ENTRY_MAX / 2)
}

/// Returns the match for an order that targets a specific offer, if the order can take that offer.
fn selected(
    state: &State,
    ctx: &Context,
    index: &BookIndex,
    row: &OrderRow,
    offer: OfferId,
) -> Option<MatchedMachine> {
    let place = state.market.offers.find(&offer)?;
    let slot = index.offers.get(place)?;
    let ask = index.engine.ask(slot)?;
    let can = ask.in_book()
        && ask.price <= row.price_limit
        && index.engine.takes(slot, &index_sync::bid(row), ctx.now_ms);
    (can && index.engine.accepts(slot, &row.query)).then_some(MatchedMachine {
        machine: ask.machine,
        owner: ask.owner,
        offer,
        place,
        price_per_hour: ask.price,
    })
}

/// Gives an order the fills that the engine proposed, as far as its money covers them.
fn settle(state: &mut State, ctx: &mut Context, index: &mut BookIndex, slot: Slot) {
    let Some(place) = index.engine.order(slot) else { return };
    let Some(row) = state.market.orders.at(place).cloned() else { return };
    let fills = index.engine.fills().iter().filter_map(|fill| {
        Some(MatchedMachine {
            machine: fill.ask.machine,
            owner: fill.ask.owner,
            offer: state.market.offers.at(fill.offer)?.id,
            place: fill.offer,
            price_per_hour: fill.price,
        })
    });
    let machines = fills.collect();
    fill_order(state, ctx, index, (place, &row), machines);
}

/// Gives an order the machines that the naive matcher found. The engine built for this call is
/// discarded.
#[cfg(feature = "measure")]
pub(super) fn fill_naively(
    state: &mut State,
    ctx: &mut Context,
    row: &OrderRow,
    machines: Vec<MatchedMachine>,
) {
    let Some(place) = state.market.orders.find(&row.id) else { return };
    let mut index = index_sync::take(state, &Fresh::default());
    fill_order(state, ctx, &mut index, (place, row), machines);
}

/// Gives an order these machines, or the longest prefix that its money covers if that meets its
/// minimum fill.
fn fill_order(
    state: &mut State,
    ctx: &mut Context,
    index: &mut BookIndex,
    (place, row): (RowPosition, &OrderRow),
    mut machines: Vec<MatchedMachine>,
) {
    let proposed = machines.len();
    if row.job.is_some_and(|job| !recruits::complete_match(state, ctx, job, &mut machines)) {
        return;
    }
    machines.truncate(affordable_count(row, &machines));
    if machines.is_empty() {
        return;
    }
    match row.select {
        Some(_) => {}
        None => index.settle(place, machines.len().min(proposed)),
    }
    for matched in &machines {
        // The machine is no longer free, so all its offers are closed.
        let offers = index_sync::offers_of(state, matched.machine).map(|(_, place)| place);
        offers.for_each(|place| index.withhold_offer(place));
        mark_rented(state, matched.place);
        state.market.rented.insert(matched.machine, matched.offer);
        record_trade(state, ctx, (row.id, row.job, row.buyer), matched);
        if row.job.is_none() {
            rent(state, ctx, (place, row), matched);
        }
    }
    match row.job {
        Some(job) => assign_to_job(state, ctx, row, job, machines),
        None => {
            if state.market.orders.at(place).is_some_and(|row| row.wanted == 0) {
                orders::finish(state, ctx, row.id, Cause::Unspent);
            }
        }
    }
}

/// Returns how many leading machines an order's money covers, or 0 if that is below its minimum
/// fill. A job pays one fee on the total.
fn affordable_count(row: &OrderRow, machines: &[MatchedMachine]) -> usize {
    if row.job.is_some() {
        let affordable = pricing::price_of(prices(machines), row.duration_s, row.fee_bp)
            .is_some_and(|price| price <= row.money);
        return if affordable { machines.len() } else { 0 };
    }
    let mut left = row.money;
    let pays = |machine: &&MatchedMachine| {
        let price = pricing::price_of([machine.price_per_hour], row.duration_s, row.fee_bp);
        price.and_then(|price| left.checked_sub(price)).map(|rest| left = rest).is_some()
    };
    let count = machines.iter().take_while(pays).count();
    if count >= row.least.max(1) as usize { count } else { 0 }
}

/// Rents one machine to a standalone order, moving part of the order's hold to the new agreement.
fn rent(
    state: &mut State,
    ctx: &mut Context,
    (place, order): (RowPosition, &OrderRow),
    matched: &MatchedMachine,
) {
    let held = pricing::price_of([matched.price_per_hour], order.duration_s, order.fee_bp)
        .unwrap_or(Money::MAX);
    if let Some(row) = state.market.orders.at_mut(place) {
        row.money = row
            .money
            .checked_sub(held)
            .expect("the order's money covers the machines that it was given");
        row.wanted = row.wanted.saturating_sub(1);
        row.least = 1;
    }
    lifecycle::begin(state, ctx, order, matched, held);
}

fn prices(machines: &[MatchedMachine]) -> impl Iterator<Item = Money> {
    machines.iter().map(|machine| machine.price_per_hour)
}

/// Assigns the matched machines to a job and lowers its hold to their maximum cost.
fn assign_to_job(
    state: &mut State,
    ctx: &mut Context,
    order: &OrderRow,
    job: JobId,
    machines: Vec<MatchedMachine>,
) {
    end_order(state, order.id);
    for matched in &machines {
        assign_machine(state, ctx, job, matched.machine);
    }
    let held =
        pricing::price_of(prices(&machines), order.duration_s, order.fee_bp).unwrap_or(Money::MAX);
    job_holds::release(state, ctx, job, held);
    ctx.event("job.matched", job, format!("Job {job} has its {} machines.", machines.len()));
    members::matched(state, ctx, job, machines);
}

/// Starts a machine's rental to a job.
pub(super) fn assign_machine(state: &mut State, ctx: &mut Context, job: JobId, machine: MachineId) {
    state.machines.set_job(&machine, Some(job));
    returns::on_user_changed(state, ctx, machine);
    effective::rental_started(state, machine);
}

/// Appends a match to the recent trades.
pub(super) fn record_trade(
    state: &mut State,
    ctx: &Context,
    (order, job, buyer): (OrderId, Option<JobId>, AccountId),
    matched: &MatchedMachine,
) {
    let trade = TradeRow {
        order,
        job,
        offer: matched.offer,
        machine: matched.machine,
        buyer,
        seller: matched.owner,
        price_per_hour: matched.price_per_hour,
        matched_ms: ctx.now_ms,
    };
    let number = state.head.next_trade();
    state.market.trades.insert(number, trade);
    if let Some(old) = number.checked_sub(TRADES_MAX) {
        state.market.trades.remove(&old);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::arithmetic_side_effects)]
pub(super) mod tests;
