//! The transaction sender, which submits a backed network's sweeps and withdrawals to its chain
//! (`docs/operate/reserve.md`).
//!
//! The reserve contract checks every call and pays a fixed fee for it, so nobody has to trust a sender.
//! The sender does not trust the coordinators either, and it stores nothing: it derives its work from the
//! ledger and the chain in every round.
//!
//! | Module | Purpose |
//! |---|---|
//! | `plan` | The pure decision which calls are due. |
//! | `pay_ins`, `withdrawals` | The choice of the few balances and statuses that a round reads. |
//! | `wallet`, `fees` | Nonces, gas prices and the replacement of stuck transactions. |
//! | `round` | One round of reading, planning, simulating and sending. |
//! | `chain`, `cluster` | The connections to the chain node and to the coordinators. |
//! | `service`, `metrics` | The running service, with `/health` and `/metrics`. |
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "tests may unwrap"))]

mod chain;
mod cluster;
mod fees;
mod metrics;
mod pay_ins;
mod plan;
mod report;
mod round;
mod service;
#[cfg(test)]
mod tests;
mod wallet;
mod withdrawals;

pub use chain::chain_error;
pub use fees::SpendingLimits;
pub use plan::{AccountId, ChainView, LedgerView, Select, plan, plan_with};
pub use service::{SenderLog, Service, Settings};
