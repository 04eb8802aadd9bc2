//! The limits on the reserve's state and work, and the threshold of its signers.

pub use matrixai_protocol::reserve::PARTS_MAX;
pub(super) use matrixai_protocol::reserve::threshold;

/// The maximum number of events in a report, and of events that the ledger stores ahead of the applied ones.
pub const EVENTS_PER_REPORT_MAX: usize = 64;
/// The maximum number of signatures in one command.
pub const SIGNATURES_PER_COMMAND_MAX: usize = 64;
/// The maximum number of open parts of withdrawals for one account.
pub const OPEN_PER_ACCOUNT_MAX: usize = 128;
/// The maximum number of open parts of withdrawals for all accounts.
pub const OPEN_MAX: u64 = 65_536;
/// The maximum number of withdrawals that the voters sign at a time. This bounds the signatures that
/// have to be renewed while no transaction sender runs.
pub const SIGNED_MAX: usize = 1_024;
/// The maximum number of unexplained withdrawals that one proposal reconciles.
pub const RECONCILED_MAX: usize = 1_024;
