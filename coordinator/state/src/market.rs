//! The market: offers of machines for rent, orders for machines, and the agreements between them.
//!
//! The order book (`market/book.rs`) stores offers and waiting orders. Matching
//! (`market/matching.rs`) gives an order machines that its query (`market/query.rs`) accepts. The
//! matching engine (`market/engine.rs`) finds them, and `market/index_sync.rs` keeps the engine in
//! sync with the rows. A job's machines belong to the job until `release_machines`. The machines of
//! a standalone order (`market/orders.rs`) are rented under one agreement each (`agreements.rs`).

pub(crate) mod attributes;
pub(crate) mod book;
pub(crate) mod book_index;
pub(crate) mod buyer;
pub mod class;
pub(crate) mod deadlines;
pub mod engine;
pub mod explain;
pub mod gpus;
pub(crate) mod index_sync;
pub mod listing;
pub(crate) mod matching;
#[cfg(feature = "measure")]
mod naive;
pub(crate) mod orders;
pub mod outlook;
mod preemptible;
pub(crate) mod prices;
pub(crate) mod pricing;
pub mod query;
pub(crate) mod recruits;
pub(crate) mod release;
mod scan;
pub(crate) mod tables;
mod terms;

pub use crate::rows::{
    market::{
        DURATION_S_MAX, Interruption, OFFERS_PER_MACHINE_MAX, ORDER_MACHINES_MAX, OfferRow,
        OfferStatus, OrderRow, OrderTerms, START_DEADLINE_DEFAULT_S, TRADES_MAX, TradeRow,
    },
    reliability::BuyerProfile,
};
pub use terms::GRACE_MIN_MAX;
