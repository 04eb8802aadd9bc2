//! The commands for computing pools.

use crate::{ids::MachineId, market::query::Query, money::Money, rows::pools::MemberLimits};

/// A command about a pool, signed by an account.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PoolCommand {
    /// Creates a pool that the signer operates.
    Create(CreatePool),
    /// Changes the terms of the signer's pool.
    Update(UpdatePool),
    /// Adds one of the signer's machines to a pool, or changes a member's limits.
    Join(JoinPool),
    /// Removes a machine from its pool, at the request of its owner or of the operator.
    Leave(MachineId),
}

impl PoolCommand {
    /// Returns the command's field number on the wire.
    pub(crate) const fn number(&self) -> u32 {
        match self {
            Self::Create(_) => 160,
            Self::Update(_) => 161,
            Self::Join(_) => 162,
            Self::Leave(_) => 163,
        }
    }
}

/// The name and terms of a new pool.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreatePool {
    /// The pool's name.
    pub name: String,
    /// The price of each machine, in minor units per hour.
    pub price_per_hour: Money,
    /// The operator's share of the income, in basis points.
    pub fee_bp: u32,
    /// The query that a machine must satisfy to join.
    pub admission: Query,
    /// The maximum rental duration, in seconds.
    pub duration_max_s: u64,
}

/// The changes to a pool's terms. A field that is `None` stays as it is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UpdatePool {
    /// The pool's name.
    pub name: String,
    /// The new price, in minor units per hour.
    pub price_per_hour: Option<Money>,
    /// The new fee, in basis points.
    pub fee_bp: Option<u32>,
    /// The new admission query.
    pub admission: Option<Query>,
}

/// A machine's application to a pool.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinPool {
    /// The pool's name.
    pub name: String,
    /// The joining machine.
    pub machine: MachineId,
    /// The worst terms that the machine's owner accepts.
    pub limits: MemberLimits,
}
