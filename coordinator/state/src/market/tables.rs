//! The tables of the market.

use crate::{
    ids::{MachineId, OfferId},
    keyed::Keyed,
    part::room,
    registry::Place,
    rows::market::{Fresh, OfferRow, OrderRow, PriceClass, TradeRow},
    table::Table,
};

room! {
    /// What is offered and wanted, and what came of it.
    Market {
        pub(super) offers: Keyed<OfferRow> = "offers",
        /// Open offers.
        pub(super) book: Table<(PriceClass, OfferId), (), 64> = "book",
        /// Open and rented ones, and where they are.
        pub(super) machine_offers: Table<(MachineId, OfferId), Place, 64> = "machine_offers",
        /// Under which offer a machine works.
        pub(super) rented: Table<MachineId, OfferId> = "rented",
        pub(super) orders: Keyed<OrderRow> = "orders",
        /// What matching has not come to yet, in the order of its turns.
        pub(super) backlog: Table<u64, Fresh, 4> = "backlog",
        pub(super) trades: Table<u64, TradeRow, 32> = "trades",
        /// Offers under which seconds are paid instead of hours; they stay, since agreements outlive their offers.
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

    /// How many offers are open, and how many machines are rented.
    pub(crate) const fn counts(&self) -> (u64, u64) {
        (self.book.len(), self.rented.len())
    }

    /// What is offered of a machine, open or rented.
    pub(crate) fn offers_of(&self, machine: MachineId) -> impl Iterator<Item = &OfferRow> {
        let (first, last) = ((machine, OfferId([0; 20])), (machine, OfferId([0xff; 20])));
        self.machine_offers.range(first..=last).filter_map(|(_, place)| self.offers.at(*place))
    }
}
