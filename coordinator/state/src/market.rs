//! The market: machines for rent, orders that wait for them, and the agreements between the two.
//!
//! The book (`market/book.rs`) keeps offers and waiting orders. Matching (`market/matching.rs`) gives an order the machines
//! that it wants, of those that its query (`market/query.rs`) accepts; the engine (`market/engine.rs`), which follows the
//! rows (`market/live.rs`), finds them. A job's machines belong to it until `release_machines`; those of an order that
//! stands by itself (`market/orders.rs`) are rented one by one (`agreements.rs`).

pub(crate) mod attributes;
mod back;
pub(crate) mod book;
pub(crate) mod book_index;
pub(crate) mod buyer;
pub mod class;
pub(crate) mod deadlines;
pub mod engine;
pub mod explain;
pub mod gpus;
pub mod listing;
pub(crate) mod live;
pub(crate) mod matching;
#[cfg(feature = "measure")]
mod naive;
pub(crate) mod orders;
pub mod outlook;
pub(crate) mod prices;
pub(crate) mod pricing;
pub mod query;
pub(crate) mod release;
mod scan;
pub(crate) mod tables;
mod terms;

pub(crate) use crate::rows::market::{Fresh, MatchedMachine};
pub use crate::rows::{
    market::{
        DURATION_S_MAX, Interruption, OFFERS_PER_MACHINE_MAX, ORDER_MACHINES_MAX, OfferRow, OfferStatus, OrderRow,
        OrderTerms, START_DEADLINE_DEFAULT_S, TRADES_MAX, TradeRow,
    },
    reliability::Standing,
};
pub use terms::GRACE_MIN_MAX;
