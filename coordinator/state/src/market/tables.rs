//! The tables of the market.

use crate::{
    ids::{MachineId, OfferId},
    keyed::Keyed,
    part::subsystem,
    registry::RowPosition,
    rows::market::{Fresh, OfferRow, OrderRow, PriceClass, TradeRow},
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
        /// The offers that are billed by the second instead of by the hour. Entries are never
        /// removed, because agreements outlive their offers.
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
