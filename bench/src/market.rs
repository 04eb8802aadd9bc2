//! The market in isolation, for benchmarks and differential tests: its commands, the matching
//! engine, a naive matcher and workload generators.
//!
//! [`EngineMarket`] is a thin wrapper around the product's engine
//! (`coordinator/state/src/market/engine`). [`NaiveMarket`] keeps offers and orders in two lists
//! and compares every order with every offer after each command. It is the reference that the
//! engine must match.

mod applied;
mod explained;
mod fast;
mod naive;
mod workload;

pub use applied::RecordedMarket;
pub use explained::{ExplanationCounts, explain_books, explain_ms};
pub use fast::EngineMarket;
pub use naive::NaiveMarket;
pub use workload::{Mix, RecordedWorkload, WorkloadSpec};

use matrixai_state::{
    Money,
    market::{
        engine::{Ask, Bid},
        query::{Attributes, Preference, Query},
    },
};

/// A market command. The workload assigns the IDs, and the market assigns time priority.
#[derive(Debug, Clone)]
pub enum Command {
    /// Places a new order to rent machines.
    Place {
        /// The ID of the order to cancel.
        id: u32,
        /// The order's terms, such as its price limit and number of machines.
        bid: Bid,
        /// The index, in the workload's list of queries, of the condition that the ordered machines
        /// must satisfy.
        query: u32,
        /// Whether the unfilled part of the order stays in the order book.
        rests: bool,
        /// The expression that ranks matching offers, or `None` to prefer the cheapest.
        prefer: Option<Preference>,
    },
    /// Changes an order's price limit and quantity. The order loses its time priority.
    AmendOrder {
        /// The ID of the order to cancel.
        id: u32,
        /// The new price limit of the amended order.
        limit: Money,
        /// The new number of machines that the amended order asks for.
        wanted: u32,
    },
    /// Cancels an order to rent machines.
    Cancel {
        /// The ID of the order to cancel.
        id: u32,
    },
    /// Offers machines for rent.
    Offer {
        /// The ID of the offer whose attributes change.
        id: u32,
        /// The offer's terms, such as its price and number of machines.
        ask: Ask,
        /// The attributes of the offered machines, which the orders' queries can test.
        attributes: Box<Attributes>,
        /// An earlier offer for the same machine, if there is one. A trade on one of a machine's
        /// offers closes the others.
        sibling: Option<u32>,
        /// The condition that a buyer must satisfy to rent from this offer.
        buyers: Query,
    },
    /// Changes an offer's price and quantity. The offer loses its time priority and reopens if it
    /// was withdrawn or sold.
    AmendOffer {
        /// The ID of the offer whose attributes change.
        id: u32,
        /// The new price of the amended offer.
        price: Money,
        /// The new number of machines in the amended offer.
        quantity: u32,
    },
    /// Takes an offer off the market until it is next amended.
    Withdraw {
        /// The ID of the offer whose attributes change.
        id: u32,
    },
    /// Updates an offer's attributes, as happens when its machine is measured again.
    Describe {
        /// The ID of the offer whose attributes change.
        id: u32,
        /// The new attributes of the offered machines.
        attributes: Box<Attributes>,
    },
}

/// A trade between an order to rent machines and an offer of machines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Trade {
    /// The ID of the order that traded.
    pub order: u32,
    /// The ID of the offer that traded.
    pub offer: u32,
    /// The price at which the trade happened.
    pub price: Money,
    /// The number of machines traded.
    pub quantity: u32,
}
