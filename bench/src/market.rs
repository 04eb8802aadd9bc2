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
    /// Places a new order.
    Place {
        /// The order's ID.
        id: u32,
        /// The order's terms.
        bid: Bid,
        /// The index of the order's query among the workload's queries.
        query: u32,
        /// Whether the unfilled part of the order stays in the book.
        rests: bool,
        /// The expression that ranks matching offers, or `None` to prefer the cheapest.
        prefer: Option<Preference>,
    },
    /// Changes an order's price limit and quantity. The order loses its time priority.
    AmendOrder {
        /// The order's ID.
        id: u32,
        /// The new price limit.
        limit: Money,
        /// The new number of machines.
        wanted: u32,
    },
    /// Cancels an order.
    Cancel {
        /// The order's ID.
        id: u32,
    },
    /// Makes a new offer.
    Offer {
        /// The offer's ID.
        id: u32,
        /// The offer's terms.
        ask: Ask,
        /// The attributes that queries can test.
        attributes: Box<Attributes>,
        /// An earlier offer for the same machine, if there is one. A trade on one of a machine's
        /// offers closes the others.
        sibling: Option<u32>,
        /// The condition that a buyer must satisfy.
        buyers: Query,
    },
    /// Changes an offer's price and quantity. The offer loses its time priority and reopens if it
    /// was withdrawn or sold.
    AmendOffer {
        /// The offer's ID.
        id: u32,
        /// The new price.
        price: Money,
        /// The new number of machines.
        quantity: u32,
    },
    /// Withdraws an offer until it is next amended.
    Withdraw {
        /// The offer's ID.
        id: u32,
    },
    /// Updates an offer's attributes, as happens when its machine is measured again.
    Describe {
        /// The offer's ID.
        id: u32,
        /// The offer's new attributes.
        attributes: Box<Attributes>,
    },
}

/// A trade between an order and an offer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Trade {
    /// The order's ID.
    pub order: u32,
    /// The offer's ID.
    pub offer: u32,
    /// The price at which the trade happened.
    pub price: Money,
    /// The number of machines traded.
    pub quantity: u32,
}
