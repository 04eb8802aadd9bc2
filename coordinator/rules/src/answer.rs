//! The postcard-encoded responses of a rules module. A host program of any version must be able to
//! read them, so these types never change once a module has been released. New information requires
//! a new exported function.

use serde::{Deserialize, Serialize};

/// An account's id, free balance and held (reserved) funds. Amounts are in minor units of money.
pub(crate) type Account = ([u8; 20], u128, u128);

/// The result of applying one log entry.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Answer {
    /// The ledger time after the entry, in ms since the Unix epoch.
    pub(crate) now_ms: u64,
    /// The number of commands in the log entry that received an outcome.
    pub(crate) commands: u64,
    /// The epochs that closed, each with the index of the log entry that closed it.
    pub(crate) closings: Vec<(u64, u64)>,
    /// The latest round of the randomness beacon, and its random value.
    pub(crate) beacon: (u64, [u8; 32]),
    /// The total amount of money ever minted, in minor units.
    pub(crate) minted: u128,
    /// The total amount of money ever burned, in minor units.
    pub(crate) burned: u128,
    /// The account statement lines that the log entry produced, in order.
    pub(crate) movements: Vec<Line>,
}

/// One line of an account statement.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Line {
    /// The statement line's position in the network-wide journal of money movements, starting at 1.
    pub(crate) sequence: u64,
    /// The account whose statement contains this line.
    pub(crate) account: [u8; 20],
    /// The other account in the transaction, if there is one.
    pub(crate) counterparty: Option<[u8; 20]>,
    /// The reason why the money moved, under its name in the wire protocol.
    pub(crate) cause: String,
    /// The change in the account's free balance, in minor units of money.
    pub(crate) balance_change: i128,
    /// The change in the account's held (reserved) funds, in minor units of money.
    pub(crate) held_change: i128,
    /// The account's free balance after the money movement.
    pub(crate) balance: u128,
    /// The account's held (reserved) funds after the money movement.
    pub(crate) held: u128,
    /// The object (such as a job) that the movement belongs to, as an encoded `Reference` of the
    /// state crate.
    pub(crate) reference: Vec<u8>,
    /// The memo attached to the money movement, if any.
    pub(crate) memo: Option<String>,
}

/// The owner of a public key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Owner {
    /// The public key is unknown to the ledger.
    Nobody,
    /// The key is the current key of this account.
    Account([u8; 20]),
    /// The key belongs to this machine.
    Machine([u8; 20]),
    /// The key belongs to this coordinator.
    Node(u64),
    /// The key belonged to this account and has since been replaced.
    Retired([u8; 20]),
}
