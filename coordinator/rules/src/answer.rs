//! The postcard-encoded responses of a rules module. A host program of any version must be able to
//! read them, so these types never change once a module has been released. New information requires
//! a new exported function.

use serde::{Deserialize, Serialize};

/// An account's id, free balance and held funds. Amounts are in minor units.
pub(crate) type Account = ([u8; 20], u128, u128);

/// The result of applying one log entry.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Answer {
    /// The ledger time after the entry, in ms since the Unix epoch.
    pub(crate) now_ms: u64,
    /// The number of commands in the entry that received an outcome.
    pub(crate) commands: u64,
    /// The epochs that closed, each with the index of the log entry that closed it.
    pub(crate) closings: Vec<(u64, u64)>,
    /// The latest beacon round and its random value.
    pub(crate) beacon: (u64, [u8; 32]),
    /// The total amount ever minted, in minor units.
    pub(crate) minted: u128,
    /// The total amount ever burned, in minor units.
    pub(crate) burned: u128,
    /// The account statement lines that the entry produced, in order.
    pub(crate) movements: Vec<Line>,
}

/// One line of an account statement.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Line {
    /// The line's position in the network-wide journal, starting at 1.
    pub(crate) sequence: u64,
    /// The account whose statement contains this line.
    pub(crate) account: [u8; 20],
    /// The other account in the transaction, if there is one.
    pub(crate) counterparty: Option<[u8; 20]>,
    /// The wire name of the reason that the money moved.
    pub(crate) cause: String,
    /// The change in the free balance, in minor units.
    pub(crate) balance_change: i128,
    /// The change in held funds, in minor units.
    pub(crate) held_change: i128,
    /// The free balance after the movement.
    pub(crate) balance: u128,
    /// The held funds after the movement.
    pub(crate) held: u128,
    /// The object (such as a job) that the movement belongs to, as an encoded `Reference` of the
    /// state crate.
    pub(crate) reference: Vec<u8>,
    /// The memo attached to the movement, if any.
    pub(crate) memo: Option<String>,
}

/// The owner of a public key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Owner {
    /// The key is unknown.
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
