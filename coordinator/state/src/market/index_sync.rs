//! Keeps the matching engine in sync with the rows of the state that applies the log. The engine
//! only speeds up matching and never affects its results.
//!
//! A read-only view of the state has no engine, and builds one if entries are applied to it. Code
//! that changes the eligibility of an offer or machine must call `offer_changed` or
//! `machine_changed`. Orders are added when their turn comes (`matching.rs`). Entries in the
//! backlog take no part in matching: the engine treats such offers as closed and does not contain
//! such orders.

use super::{
    attributes::attributes,
    book_index::{BookIndex, ChangedRows, LazyBookIndex, Slots},
    engine::entries::{Ask, Bid, Slot},
    preemptible::preemption_cost,
};
use crate::{
    context::Context,
    ids::{MachineId, OfferId, OrderId},
    power::speeds,
    registry::RowPosition,
    rows::{
        machines::MachineRow,
        market::{Fresh, FreshOffer, OfferRow, OfferStatus, OrderRow},
    },
    state::State,
};
use std::collections::BTreeSet;

/// The offers and orders whose matching was postponed to later log entries because the work budget
/// ran out.
#[derive(Debug, Default)]
struct Deferred {
    offers: BTreeSet<OfferId>,
    orders: BTreeSet<OrderId>,
}

impl Slots {
    const NOWHERE: Slot = Slot::MAX;

    pub(super) fn get(&self, place: RowPosition) -> Option<Slot> {
        self.0.get(place as usize).copied().filter(|slot| *slot != Self::NOWHERE)
    }

    fn set(&mut self, place: RowPosition, slot: Slot) {
        let place = place as usize;
        if self.0.len() <= place {
            self.0.resize(place.saturating_add(1), Self::NOWHERE);
        }
        if let Some(known) = self.0.get_mut(place) {
            *known = slot;
        }
    }

    fn take(&mut self, place: RowPosition) -> Option<Slot> {
        let slot = self.get(place)?;
        self.set(place, Self::NOWHERE);
        Some(slot)
    }
}

/// Updates the engine after an offer was created, amended, closed or reopened. `attributes_changed`
/// says whether any attribute other than the price changed.
pub(crate) fn offer_changed(
    state: &mut State,
    ctx: &mut Context,
    offer: OfferId,
    attributes_changed: bool,
) {
    if let Some(place) = state.market.offers.find(&offer) {
        changed_at(state, ctx, offer, place, attributes_changed);
    }
}

fn changed_at(
    state: &mut State,
    ctx: &mut Context,
    offer: OfferId,
    place: RowPosition,
    attributes_changed: bool,
) {
    let open = state.market.offers.at(place).is_some_and(|row| available(state, row));
    with_index(state, |index, state| index.sync_offer(state, place, open, attributes_changed));
    if open {
        ctx.fresh.offers.push(FreshOffer { id: offer, place });
    }
}

/// Updates the engine after only the price or expiry of an offer changed. The offer's machine must
/// not be a preemptible rental.
pub(crate) fn offer_amended(
    state: &mut State,
    ctx: &mut Context,
    offer: OfferId,
    place: RowPosition,
) {
    let mut live = std::mem::take(&mut state.live);
    // While the backlog is empty, the engine's open offers are exactly the available ones, so the
    // machine need not be read.
    let known = live.0.as_mut().filter(|_| state.market.backlog.is_empty());
    let open = known.and_then(|index| index.amend_offer(state, place));
    state.live = live;
    match open {
        Some(true) => ctx.fresh.offers.push(FreshOffer { id: offer, place }),
        Some(false) => {}
        None => offer_changed(state, ctx, offer, false),
    }
}

/// Updates all offers of a machine after it connected, disconnected, was rented or released, was
/// measured or earned credit.
pub(crate) fn machine_changed(state: &mut State, ctx: &mut Context, machine: MachineId) {
    let offers: Vec<(OfferId, RowPosition)> = offers_of(state, machine).collect();
    offers.into_iter().for_each(|(offer, place)| changed_at(state, ctx, offer, place, true));
}

/// Updates the engine after an account's affiliation with a pool began or ended.
pub(crate) fn parties_changed(state: &mut State) {
    with_index(state, |index, state| {
        index.engine.affiliations = state.pools.affiliations().clone()
    });
}

/// Starts tracking changes for an atomic (linked) envelope, so that they can be rolled back.
pub(crate) fn begin_link(state: &mut State) {
    with_index(state, |index, _| index.changed = Some(ChangedRows::default()));
}

/// Stops tracking changes to the order book once an atomic batch of commands has succeeded, because
/// they will not be rolled back.
pub(crate) fn end_link(state: &mut State) {
    with_index(state, |index, _| index.changed = None);
}

/// Moves the engine from a rolled-back atomic envelope to the restored state and resynchronises the
/// changed rows. An engine that was built during the envelope is dropped, because it has no record
/// of the earlier state.
pub(crate) fn undo_link(state: &mut State, mut live: LazyBookIndex) {
    let touched = live.0.as_mut().and_then(|index| index.changed.take());
    let Some(touched) = touched else { return };
    state.live = live;
    parties_changed(state);
    let deferred = deferred(state);
    with_index(state, |index, state| {
        for place in touched.offers {
            // This table position may have held a different offer during the atomic batch of
            // commands that is being rolled back.
            index.remove_offer(place);
            let Some(row) = state.market.offers.at(place) else { continue };
            let open = available(state, row) && !deferred.offers.contains(&row.id);
            index.sync_offer(state, place, open, true);
        }
        for place in touched.orders {
            index.withhold_order(place);
            if let Some(row) =
                state.market.orders.at(place).filter(|row| !deferred.orders.contains(&row.id))
            {
                index.add_order(place, row);
            }
        }
    });
}

/// Takes the engine out of the state, building it if necessary; `put` returns it. A newly built
/// engine omits the orders in `fresh`, which are added at their turn.
pub(super) fn take(state: &mut State, fresh: &Fresh) -> Box<BookIndex> {
    state.live.0.take().unwrap_or_else(|| Box::new(BookIndex::of(state, fresh)))
}

pub(super) fn put(state: &mut State, index: Box<BookIndex>) {
    state.live.0 = Some(index);
}

/// Whether the engine has been built and must be kept in sync.
pub(super) fn is_built(state: &State) -> bool {
    state.live.0.is_some()
}

/// Calls `act` on the in-memory matching engine, if one has been built.
pub(super) fn with_index(state: &mut State, act: impl FnOnce(&mut BookIndex, &State)) {
    if let Some(mut index) = state.live.0.take() {
        act(&mut index, state);
        state.live.0 = Some(index);
    }
}

/// Whether the machine can be rented under an offer: it is online, measured, and either free or
/// preemptible.
pub(super) fn available(state: &State, offer: &OfferRow) -> bool {
    match offer.status {
        OfferStatus::Open => {
            state.machines.get(&offer.machine).is_some_and(MachineRow::may_be_hired)
                && speeds::has_fgemm(state, offer.machine)
        }
        OfferStatus::Rented => preemption_cost(state, offer).is_some(),
        OfferStatus::Withdrawn | OfferStatus::Lapsed => false,
    }
}

/// Returns the offers and orders in the backlog whose turn has not started.
fn deferred(state: &State) -> Deferred {
    let mut deferred = Deferred::default();
    for (_, fresh) in state.market.backlog.iter() {
        if fresh.from.is_none() {
            deferred.offers.extend(fresh.offers.iter().map(|offer| offer.id));
        }
        deferred.orders.extend(fresh.orders.iter().map(|order| order.id));
    }
    deferred
}

impl BookIndex {
    fn of(state: &State, fresh: &Fresh) -> Self {
        let mut index = Self::default();
        index.engine.affiliations = state.pools.affiliations().clone();
        let mut deferred = deferred(state);
        deferred.orders.extend(fresh.orders.iter().map(|order| order.id));
        for ((_, offer), place) in state.market.machine_offers.iter() {
            let place = *place;
            let open = state.market.offers.at(place).is_some_and(|row| available(state, row));
            index.sync_offer(state, place, open && !deferred.offers.contains(offer), true);
        }
        for (place, row) in
            state.market.orders.iter().filter(|(_, row)| !deferred.orders.contains(&row.id))
        {
            index.add_order(place, row);
        }
        index
    }

    fn add_order(&mut self, place: RowPosition, row: &OrderRow) -> Slot {
        let slot = self.engine.add_order(place, bid(row), &row.query);
        if row.prefer.is_some() {
            self.engine.set_preference(slot, row.prefer.clone());
        }
        self.orders.set(place, slot);
        slot
    }

    /// Updates an offer in the matching engine from its table row, including its attributes if
    /// `attributes_changed`.
    pub(super) fn sync_offer(
        &mut self,
        state: &State,
        place: RowPosition,
        open: bool,
        attributes_changed: bool,
    ) {
        self.touch_offer(place);
        let row = state.market.offers.at(place).filter(|row| !row.status.ended());
        match (row, self.offers.get(place)) {
            (None, None) => {}
            (None, Some(_)) => self.remove_offer(place),
            (Some(row), None) => {
                let slot =
                    self.engine.add_offer(place, ask(state, row, open), attributes(state, row));
                if !row.buyers.accepts_all() {
                    self.engine.set_buyers(slot, row.buyers.clone());
                }
                self.offers.set(place, slot);
            }
            (Some(row), Some(slot)) => {
                let ask = ask(state, row, open);
                if self.engine.ask(slot) != Some(&ask) {
                    self.engine.amend_offer(slot, ask);
                }
                if attributes_changed {
                    self.engine.set_attributes(slot, attributes(state, row));
                }
            }
        }
    }

    fn remove_offer(&mut self, place: RowPosition) {
        if let Some(slot) = self.offers.take(place) {
            self.engine.remove_offer(slot);
        }
    }

    /// Copies an offer's price, sequence and expiry from its row. Returns whether the offer is
    /// open, or `None` if the engine does not have it.
    fn amend_offer(&mut self, state: &State, place: RowPosition) -> Option<bool> {
        let (slot, row) = (self.offers.get(place)?, state.market.offers.at(place)?);
        let OfferRow { price_per_hour: price, sequence, expires_ms, .. } = *row;
        // A rented offer has quantity 0 in the engine. The quantity can be reset here because the
        // offer stays closed until its machine is free.
        let amended = Ask { price, sequence, expires_ms, quantity: 1, ..*self.engine.ask(slot)? };
        debug_assert_eq!(
            amended,
            ask(state, row, available(state, row)),
            "the engine is in sync with the rows"
        );
        self.touch_offer(place);
        self.engine.amend_offer(slot, amended);
        Some(amended.open)
    }

    /// Temporarily closes an offer for matching.
    pub(super) fn withhold_offer(&mut self, place: RowPosition) {
        self.touch_offer(place);
        if let Some(slot) = self.offers.get(place) {
            self.engine.set_open(slot, false);
        }
    }

    /// Withholds entries that have had one turn and are in the backlog for another, so that this
    /// engine agrees with a rebuilt one, which knows nothing of the first turn.
    pub(super) fn withhold_deferred(&mut self, state: &State, fresh: &Fresh) {
        let deferred = deferred(state);
        let offers = fresh.offers.iter().filter(|offer| deferred.offers.contains(&offer.id));
        let offers =
            offers.filter_map(|offer| state.market.offers.find_with_hint(offer.place, &offer.id));
        offers.for_each(|place| self.withhold_offer(place));
        let orders = fresh.orders.iter().filter(|order| deferred.orders.contains(&order.id));
        let orders =
            orders.filter_map(|order| state.market.orders.find_with_hint(order.place, &order.id));
        orders.for_each(|place| self.withhold_order(place));
    }

    /// Updates an order in the matching engine from its table row, and returns the index (slot)
    /// under which the engine stores it.
    pub(super) fn sync_order(&mut self, place: RowPosition, row: &OrderRow) -> Slot {
        self.touch_order(place);
        let Some(slot) = self.orders.get(place) else { return self.add_order(place, row) };
        self.engine.amend_order(slot, bid(row));
        slot
    }

    /// Removes an order that has ended or is deferred. A caller that removes the row must call this
    /// at once, because another order may reuse the position.
    pub(super) fn withhold_order(&mut self, place: RowPosition) {
        self.touch_order(place);
        if let Some(slot) = self.orders.take(place) {
            self.engine.remove_order(slot);
        }
    }

    /// Settles the first `count` fills for an order. The engine drops the order if it is now
    /// completely filled.
    pub(super) fn settle(&mut self, order: RowPosition, count: usize) {
        self.touch_order(order);
        if let Some(touched) = &mut self.changed {
            touched.offers.extend(self.engine.fills().iter().take(count).map(|fill| fill.offer));
        }
        let Some(slot) = self.orders.get(order) else { return };
        self.engine.settle(slot, count);
        if self.engine.bid(slot).is_none() {
            self.orders.take(order);
        }
    }

    fn touch_offer(&mut self, place: RowPosition) {
        if let Some(touched) = &mut self.changed {
            touched.offers.insert(place);
        }
    }

    fn touch_order(&mut self, place: RowPosition) {
        if let Some(touched) = &mut self.changed {
            touched.orders.insert(place);
        }
    }
}

fn ask(state: &State, row: &OfferRow, open: bool) -> Ask {
    let preemption = preemption_cost(state, row);
    Ask {
        owner: row.owner,
        machine: row.machine,
        price: preemption.map_or(row.price_per_hour, |preemption| preemption.price),
        sequence: row.sequence,
        quantity: 1,
        open,
        duration_min_s: row.duration_min_s,
        duration_max_s: row.duration_max_s,
        expires_ms: row.expires_ms,
        interruptible: row.interruption.is_some() && preemption.is_none(),
        tenant: preemption.map(|preemption| preemption.tenant),
        notice_s: preemption.map_or(0, |preemption| preemption.notice_s),
        memory_bytes: state
            .machines
            .get(&row.machine)
            .map_or(0, |machine| machine.inventory.ram_bytes),
    }
}

/// Converts an order's table row to the matching engine's representation.
pub(super) fn bid(row: &OrderRow) -> Bid {
    Bid {
        buyer: row.buyer,
        limit: row.price_limit,
        sequence: row.sequence,
        wanted: row.wanted,
        min_fill: row.least,
        distinct_owners: row.job.is_some(),
        duration_s: row.duration_s,
        memory_bytes: row.memory_bytes,
        interruptible: row.interruptible,
        start_s: row.start_s,
        standing: row.buyer_profile,
    }
}

/// Whether a machine has an open or rented offer.
pub(crate) fn is_offered(state: &State, machine: MachineId) -> bool {
    offers_of(state, machine).next().is_some()
}

/// Returns a machine's open and rented offers with their table positions.
pub(super) fn offers_of(
    state: &State,
    machine: MachineId,
) -> impl Iterator<Item = (OfferId, RowPosition)> + '_ {
    let first = (machine, OfferId([0; 20]));
    let last = (machine, OfferId([0xff; 20]));
    state.market.machine_offers.range(first..=last).map(|((_, offer), place)| (*offer, *place))
}
