//! Stored rows of administration.

use super::{
    accounts::{AccountRole, Limits},
    blocks::BlockPolicy,
    ledger::Deed,
};
use crate::{
    command::PublishCampaign,
    genesis::Genesis,
    ids::{AccountId, Key, NodeId, ProposalId},
    money::Money,
};
use matrixai_protocol::power::PowerPolicy;
use serde::{Deserialize, Serialize};

/// What the admins have set. Starts as genesis says.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    /// Admins that must approve a change.
    pub admin_threshold: u32,
    /// Accounts that are admins.
    pub admins: u32,
    /// Fee on what jobs pay that are submitted from now on, basis points.
    pub fee_bp: u32,
    /// Limits of accounts that have none of their own.
    pub limits: Limits,
    /// What every account must keep.
    pub minimum_balance: Money,
    /// How much of what machines earned counts.
    pub power: PowerPolicy,
    /// Where results of a drilling unit differ, those that were right are credited (`wrong_lose`); otherwise nobody is
    /// (`all_lose`).
    pub credit_the_right: bool,
    /// What each machine that is offered deposits.
    pub stake: Money,
}

impl Policy {
    /// As genesis says.
    pub(crate) fn genesis(genesis: &Genesis) -> Self {
        Self {
            admin_threshold: genesis.admin_threshold,
            admins: u32::try_from(genesis.admin_keys.len()).unwrap_or(u32::MAX),
            fee_bp: genesis.fee_bp,
            limits: genesis.limits,
            minimum_balance: genesis.minimum_balance,
            power: genesis.power,
            credit_the_right: genesis.credit_the_right,
            stake: genesis.stake,
        }
    }
}

/// An action that waits for approvals.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProposalRow {
    /// Its id.
    pub id: ProposalId,
    /// Who made it.
    pub proposer: AccountId,
    /// What is to be done.
    pub action: Action,
    /// Who approved, in order of id. Those who are no longer admins do not count.
    pub approvals: Vec<AccountId>,
    /// Ledger time of its making, ms.
    pub made_ms: u64,
    /// Ledger time at which it lapses, ms.
    pub expires_ms: u64,
}

/// A change that admins decide on. Closed; append at the end (stored by position). The numbers are those of
/// `AdminAction` in admin.proto.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// 1: a coordinator joins as a learner.
    AddNode {
        /// Its key.
        key: Key,
        /// host:port of its gRPC server.
        grpc: String,
        /// host:port of its web server.
        web: String,
    },
    /// 2: a learner becomes a voter.
    PromoteNode(NodeId),
    /// 3: a coordinator leaves for good.
    RemoveNode(NodeId),
    /// 4: a coordinator has moved.
    SetNodeAddress {
        /// Which.
        node: NodeId,
        /// host:port of its gRPC server.
        grpc: String,
        /// host:port of its web server.
        web: String,
    },
    /// 5: the fee on jobs submitted from now on, basis points.
    SetFee(u32),
    /// 6: limits of one account (none: back to the default), or the default.
    SetLimits {
        /// Whose; none for the network's default.
        account: Option<AccountId>,
        /// None takes an account's own limits away.
        limits: Option<Limits>,
    },
    /// 7: what an account may do.
    SetRole {
        /// Whose.
        account: AccountId,
        /// Any but the system's.
        role: AccountRole,
    },
    /// 8: how many admins must approve.
    SetThreshold(u32),
    /// 9: publishes drilling units.
    PublishCampaign(PublishCampaign),
    /// 10: the next rules.
    SwitchRules(u32),
    /// 11: what every account must keep.
    SetMinimumBalance(Money),
    /// 12 to 14: money is made, burned, or paid out of a budget.
    Money {
        /// Which of it.
        deed: Deed,
        /// How much.
        amount: Money,
        /// What it answers to outside.
        reference: String,
    },
    /// 15: how much of what machines earned counts.
    SetPowerPolicy(PowerPolicy),
    /// 80: whether those who were right are credited where results of a drilling unit differ.
    SetDisagreement {
        /// Policy `wrong_lose`; otherwise `all_lose`.
        credit_the_right: bool,
    },
    /// 70: what each machine that is offered deposits.
    SetStake(Money),
    /// 90: whether there are blocks, how long they are, and their share of the emission.
    SetBlocks(BlockPolicy),
}
