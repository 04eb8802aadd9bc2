//! The tables of the market.

use crate::{
    ids::{MachineId, OfferId},
    job_rows::RetiredRows,
    keyed::Keyed,
    money::Money,
    part::subsystem,
    registry::RowPosition,
    rows::market::{Fresh, OfferRow, OrderRow, PriceClass, TRADES_MAX, TradeRow},
    table::Table,
};

subsystem! {
    /// The market's offers, orders and trades.
    Market {
        pub(super) offers: Keyed<OfferRow> = "offers",
        /// The open offers, indexed by buckets of approximate price (price classes).
        pub(super) book: Table<(PriceClass, OfferId), (), 64> = "book",
        /// The open and rented offers of each machine, with their table positions.
        pub(super) machine_offers: Table<(MachineId, OfferId), RowPosition, 64> = "machine_offers",
        /// The offer under which each rented machine was rented.
        pub(super) rented: Table<MachineId, OfferId> = "rented",
        pub(super) orders: Keyed<OrderRow> = "orders",
        /// The offers and orders that still need matching because earlier log entries ran out of
        /// their work budget, in FIFO order.
        pub(super) backlog: Table<u64, Fresh, 4> = "backlog",
        pub(super) trades: Table<u64, TradeRow, 32> = "trades",
        /// The pay under the recent trades whose agreements or jobs have retired, by the time of the
        /// match and by machine. Estimates of earnings cover a longer time than those rows stay.
        pub(super) retired_pay: Table<(u64, MachineId), Money, 64> = "retired_pay",
        /// The offers that are billed by the second instead of by the hour. An entry retires with its
        /// offer, which stays for as long as any of its agreements.
        pub(super) by_second: Table<OfferId, (), 64> = "by_second",
    }
}

impl Market {
    /// Whether a machine is rented, or matching has work left over from earlier entries.
    pub(crate) const fn has_rentals_or_backlog(&self) -> bool {
        !self.rented.is_empty() || !self.backlog.is_empty()
    }

    pub(crate) const fn offers(&self) -> &Keyed<OfferRow> {
        &self.offers
    }

    pub(crate) const fn orders(&self) -> &Keyed<OrderRow> {
        &self.orders
    }

    pub(crate) const fn trades(&self) -> &Table<u64, TradeRow, 32> {
        &self.trades
    }

    pub(crate) const fn by_second(&self) -> &Table<OfferId, (), 64> {
        &self.by_second
    }

    /// Keeps what a machine was paid under a match at `matched_ms`, because its agreement or job
    /// retires. There are never more such entries than there can be trades.
    pub(crate) fn keep_pay(&mut self, matched_ms: u64, machine: MachineId, paid: Money) {
        if paid.is_zero() {
            return;
        }
        let earlier = self.retired_pay.get(&(matched_ms, machine)).copied().unwrap_or_default();
        self.retired_pay
            .insert((matched_ms, machine), earlier.checked_add(paid).unwrap_or(Money::MAX));
        if self.retired_pay.len() > TRADES_MAX
            && let Some(oldest) = self.retired_pay.first().map(|(key, _)| *key)
        {
            self.retired_pay.remove(&oldest);
        }
    }

    /// Returns whether a machine still works under an offer.
    pub(crate) fn is_rented_under(&self, machine: MachineId, offer: OfferId) -> bool {
        self.rented.get(&machine) == Some(&offer)
    }

    /// Moves an ended offer into a record.
    pub(crate) fn take_offer(&mut self, offer: OfferId, out: &mut RetiredRows) {
        out.one("offers", self.offers.remove(&offer));
        self.copy_billing(offer, out);
        self.by_second.remove(&offer);
    }

    /// Copies into a record whether an offer is billed by the second.
    pub(crate) fn copy_billing(&self, offer: OfferId, out: &mut RetiredRows) {
        out.one("by_second", self.by_second.contains(&offer).then_some((offer, ())));
    }

    /// Returns the number of open offers and the number of rented machines.
    pub(crate) const fn counts(&self) -> (u64, u64) {
        (self.book.len(), self.rented.len())
    }

    /// Returns a machine's open and rented offers.
    pub(crate) fn offers_of(&self, machine: MachineId) -> impl Iterator<Item = &OfferRow> {
        let (first, last) = ((machine, OfferId([0; 20])), (machine, OfferId([0xff; 20])));
        self.machine_offers.range(first..=last).filter_map(|(_, place)| self.offers.at(*place))
    }
}
