//! The matching engine's representation of offers (asks) and orders (bids).

use crate::{
    ids::{AccountId, MachineId},
    market::query::{
        Query,
        attributes::{Attribute, Attributes, NumberAttribute, Provenance},
        number::Number,
    },
    money::Money,
    rows::reliability::BuyerProfile,
};

/// The index of an offer or order in the engine, valid until the entry is removed.
pub type Slot = u32;

/// An offer as the matching engine sees it. The offer is in the book while it is `open` and its
/// quantity is above zero.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ask {
    /// The seller's account. An offer is never matched with an order of the same account.
    pub owner: AccountId,
    /// The machine for rent. An order takes at most one offer of each machine.
    pub machine: MachineId,
    /// The price per hour.
    pub price: Money,
    /// The time priority, which is unique among all offers and orders.
    pub sequence: u64,
    /// The number of machines offered.
    pub quantity: u32,
    /// Whether the offer can be matched now.
    pub open: bool,
    /// The minimum rental duration, in seconds.
    pub duration_min_s: u64,
    /// The maximum rental duration, in seconds.
    pub duration_max_s: u64,
    /// The ledger time at which the offer expires, in ms.
    pub expires_ms: u64,
    /// The machine's memory, in bytes.
    pub memory_bytes: u64,
    /// Whether a rental under this offer may be preempted.
    pub interruptible: bool,
    /// The current renter, who would be preempted by a match; `None` if the machine is free.
    pub tenant: Option<AccountId>,
    /// The current renter's grace period in seconds; 0 if the machine is free.
    pub notice_s: u64,
}

/// An order as the matching engine sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bid {
    /// The paying account.
    pub buyer: AccountId,
    /// The maximum hourly price of one machine.
    pub limit: Money,
    /// The time priority, which is unique among all offers and orders.
    pub sequence: u64,
    /// The number of machines that the order still needs.
    pub wanted: u32,
    /// The minimum number of machines that the order accepts in one fill; at least 1.
    pub min_fill: u32,
    /// Whether the order takes at most one machine per owner. Such an order is all-or-nothing.
    pub distinct_owners: bool,
    /// The rental duration, in seconds.
    pub duration_s: u64,
    /// The memory that each machine must have, in bytes.
    pub memory_bytes: u64,
    /// Whether the order accepts preemptible machines.
    pub interruptible: bool,
    /// The time that the order allows a machine to start, in seconds.
    pub start_s: u64,
    /// The buyer's age and reliability when the order was placed or amended, which offers may
    /// filter on.
    pub standing: BuyerProfile,
}

/// A sort key for price-time priority: the better price first, then the older entry. Bid prices are
/// inverted so that higher limits sort first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rank {
    /// The sort key for price priority, in which lower is better: an offer's price, or `Money::MAX`
    /// minus an order's price limit.
    pub price: Money,
    /// The sequence number that breaks ties between equal prices in favour of the earlier offer or
    /// order.
    pub sequence: u64,
}

impl Ask {
    pub(crate) const fn rank(&self) -> Rank {
        Rank { price: self.price, sequence: self.sequence }
    }

    /// Whether the offer is open and has machines left.
    pub const fn in_book(&self) -> bool {
        self.open && self.quantity > 0
    }

    /// Whether an order may take this offer, ignoring the order's price limit and query.
    pub fn fits(&self, bid: &Bid, now_ms: u64) -> bool {
        self.owner != bid.buyer
            && (self.duration_min_s..=self.duration_max_s).contains(&bid.duration_s)
            && self.memory_bytes >= bid.memory_bytes
            && self.expires_ms > now_ms
            && (bid.interruptible || !self.interruptible)
            && self.tenant != Some(bid.buyer)
            && self.notice_s <= bid.start_s
    }
}

impl Bid {
    /// Returns the order's priority among orders.
    pub const fn rank(&self) -> Rank {
        Rank { price: Money::MAX.saturating_sub(self.limit), sequence: self.sequence }
    }

    pub(crate) fn min_fill(&self) -> u32 {
        if self.distinct_owners { self.wanted } else { self.min_fill.max(1) }
    }
}

pub(crate) fn set_price(attributes: &mut Attributes, price: Money) {
    attributes.set_number(NumberAttribute::Price, Number::money(price), Provenance::Ledger);
}

/// Whether a query's result depends on the offer's price.
pub(crate) fn depends_on_price(query: &Query) -> bool {
    query.condition().mentions(Attribute::Number(NumberAttribute::Price))
}
