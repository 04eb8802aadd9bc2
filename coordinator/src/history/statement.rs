//! The types of an account statement, and the errors of the statement index.

use matrixai_state::{effect::Reference, ids::AccountId};
use std::path::PathBuf;

/// One stored change to an account's balance or held amount. Amounts are in minor units.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MovementRecord {
    /// The movement's position in the network-wide journal.
    pub(crate) sequence: u64,
    /// The index of the log entry that caused the movement.
    pub(crate) index: u64,
    /// The ledger time of the log entry that caused the movement, in milliseconds.
    pub(crate) now_ms: u64,
    /// The account that the movement belongs to.
    pub(crate) account: AccountId,
    /// The other account involved, if any.
    pub(crate) counterparty: Option<AccountId>,
    /// The name of the movement's cause, as shown in statements.
    pub(crate) cause: String,
    /// The change in the account's balance.
    pub(crate) balance_change: i128,
    /// The change in the account's held amount.
    pub(crate) held_change: i128,
    /// The balance after the movement.
    pub(crate) balance: u128,
    /// The held amount after the movement.
    pub(crate) held: u128,
    /// The job, order or other object that the movement relates to.
    pub(crate) reference: Option<Reference>,
    /// The memo of a transfer or hold, or an external reference.
    pub(crate) memo: String,
}

/// One page of an account statement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Statement {
    /// The movements, newest first.
    pub(crate) records: Vec<MovementRecord>,
    /// The log index before which movements may be missing; 0 if the statement is complete.
    pub(crate) complete_from: u64,
}

/// The reason that a statement is unavailable or the index cannot be opened.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HistoryError {
    /// The account statement index could not be opened, and even a new, empty one could not be
    /// created.
    #[error("{what} {}: {reason}", path.display())]
    Open {
        /// The operation that failed, as a verb phrase.
        what: &'static str,
        /// The directory of the account statement index.
        path: PathBuf,
        /// The underlying error message.
        reason: String,
    },
    /// The coordinator is shutting down.
    #[error("this coordinator is stopping: ask another one")]
    Stopped,
    /// The account's rows in the index cannot be read.
    #[error(
        "this coordinator cannot read the account's statement from its index: ask another \
         coordinator"
    )]
    Unreadable,
    /// The index did not reach the requested log entry in time.
    #[error(
        "the statement index has reached log entry {written}, but the request needs entry \
         {wanted}: try again shortly"
    )]
    Behind {
        /// The newest log entry in the index.
        written: u64,
        /// The log entry that the response must include.
        wanted: u64,
    },
}
