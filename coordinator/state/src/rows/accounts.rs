//! Stored rows of accounts, their keys and their limits.

use crate::{
    ids::{AccountId, Key, MachineId, NodeId},
    money::Money,
    outcome::{Detail, Refusal},
    registry::{Record, RowPosition},
};
use serde::{Deserialize, Serialize};

/// The maximum value of a rate limit and of a burst size, in commands.
pub const RATE_MAX: u32 = 1_000_000;

/// An account's role, which determines its permissions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccountRole {
    /// An ordinary account, which owns money and machines and submits jobs.
    User,
    /// An administrator, who may also propose and approve actions: see `admin/rights.rs`.
    Admin,
    /// One of [`AccountId::SYSTEM`]. No key can move its money.
    System,
    /// An operator, who may also propose operational changes.
    Operator,
    /// An auditor, who has no machines or jobs and is therefore independent.
    Auditor,
}

impl AccountRole {
    /// Returns the role's name on the wire. A system account shows its own name instead.
    pub const fn as_str(self) -> &'static str {
        match self {
            AccountRole::User => "user",
            AccountRole::Admin => "admin",
            AccountRole::System => "system",
            AccountRole::Operator => "operator",
            AccountRole::Auditor => "auditor",
        }
    }
}

/// An account. The fields are ordered so that a movement of money touches one CPU cache line, and
/// the whole row fills two.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[repr(C, align(64))]
pub struct AccountRow {
    /// The account's free balance, which excludes money that is reserved.
    pub balance: Money,
    /// The money that is reserved for the account's jobs and for other accounts.
    pub held: Money,
    /// The account's id.
    pub id: AccountId,
    /// The account's role.
    pub role: AccountRole,
    /// A niche that lets `Option<AccountRow>` be tested without reading the second cache line.
    pub(crate) niche: Niche,
    /// The number of the account's open offers, orders and jobs.
    pub open: u32,
    /// The number of open reservations of money (holds) that the account has made for other
    /// accounts.
    pub holds: u32,
    /// The number of machines that the account has ever enrolled.
    pub machines: u32,
    /// The ledger time at which the account was created, in ms.
    pub created_ms: u64,
    /// The account's current key. It is `None` for system accounts, and for an account that was
    /// funded but not yet claimed.
    pub key: Option<Key>,
    /// A second key that may recover the account. It is boxed because few accounts have one.
    pub recovery_key: Option<Box<Key>>,
}

/// A byte with only one valid value, which provides a niche for `Option`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[repr(u8)]
pub(crate) enum Niche {
    Yes = 1,
}

impl Record for AccountRow {
    type Key = AccountId;
    type Value = Self;

    fn of(_: AccountId, row: Self) -> Self {
        row
    }

    fn key(&self) -> &AccountId {
        &self.id
    }

    fn value(&self) -> &Self {
        self
    }

    fn value_mut(&mut self) -> &mut Self {
        self
    }
}

impl AccountRow {
    /// Creates an empty account.
    pub(crate) fn new(id: AccountId, key: Option<Key>, role: AccountRole, created_ms: u64) -> Self {
        Self {
            balance: Money::ZERO,
            held: Money::ZERO,
            id,
            role,
            niche: Niche::Yes,
            open: 0,
            holds: 0,
            machines: 0,
            created_ms,
            key,
            recovery_key: None,
        }
    }

    /// Returns the role shown on the wire: "user", "admin", "operator", "auditor", or the system
    /// account's name.
    pub fn role_name(&self) -> &'static str {
        AccountId::SYSTEM
            .iter()
            .find(|(id, _)| *id == self.id)
            .map_or(self.role.as_str(), |(_, name)| name)
    }
}

/// The numbers of an account's key rotations and recoveries. They are counted separately, so that a
/// thief with the key cannot use up the recoveries.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeyChanges {
    pub(crate) rotated: u32,
    pub(crate) recovered: u32,
    /// The recovery key that most recently recovered the account.
    pub(crate) recovered_by: Option<Key>,
}

/// An account's quotas. A value of 0 means no limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// The number of commands per second that each key may send.
    pub commands_per_s: u32,
    /// The number of commands that a key may send in a burst.
    pub burst: u32,
    /// The maximum number of open offers, orders and jobs.
    pub open_max: u32,
    /// The number of artifact bytes that each coordinator stores for the account.
    pub storage_bytes: u64,
}

impl Limits {
    /// Validates the limits.
    ///
    /// # Errors
    /// Refuses with `bad_limits`, naming the invalid value.
    pub(crate) fn check(&self) -> Result<(), Refusal> {
        let bad = |what| Err(Refusal::BadLimits(Detail::new(what)));
        if self.commands_per_s > RATE_MAX || self.burst > RATE_MAX {
            return bad("the rate and the burst must each be at most 1,000,000 commands");
        }
        if (self.commands_per_s == 0) != (self.burst == 0) {
            return bad("the rate and the burst must either both be set or both be 0");
        }
        Ok(())
    }
}

/// A key's token bucket. A key without a row has a full bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RateRow {
    /// The tokens in the bucket at `at_ms`, in thousandths of a command.
    pub(crate) level: u64,
    pub(crate) at_ms: u64,
    /// The ledger time at which the bucket is full again and this row can be removed, in ms.
    pub(crate) full_ms: u64,
}

/// The owner of a registered key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum KeyOwner {
    /// An account, with the permanent position of its row.
    Account(AccountId, RowPosition),
    Machine(MachineId),
    Node(NodeId),
    /// The key belonged to this account, has been replaced, and can no longer sign.
    Retired(AccountId),
    /// The key was delegated to the member with this number, whose row says whether it can still sign.
    Delegate(AccountId, u32),
}

/// A key and its owner, aligned to fit into one CPU cache line.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[repr(align(64))]
pub(crate) struct KeyRow {
    pub(crate) key: Key,
    pub(crate) owner: KeyOwner,
}

impl Record for KeyRow {
    type Key = Key;
    type Value = KeyOwner;

    fn of(key: Key, owner: KeyOwner) -> Self {
        Self { key, owner }
    }

    fn key(&self) -> &Key {
        &self.key
    }

    fn value(&self) -> &KeyOwner {
        &self.owner
    }

    fn value_mut(&mut self) -> &mut KeyOwner {
        &mut self.owner
    }
}
