//! Stored rows of administration.

use super::{
    accounts::{AccountRole, Limits},
    blocks::BlockPolicy,
    ledger::{DailyRewards, MonetaryOperation},
};
use super::{budgets::Budgets, records::RetirementPolicy};
use crate::{
    command::drilling::PublishCampaign,
    genesis::Genesis,
    ids::{AccountId, JobId, Key, MachineId, NodeId, ProposalId, VolumeId},
    money::Money,
};
use matrixai_protocol::power::PowerPolicy;
use serde::{Deserialize, Serialize};

/// The network policy, which the genesis initialises and the administrators change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    /// The number of administrators that must approve a proposal.
    pub admin_threshold: u32,
    /// The number of administrators.
    pub admins: u32,
    /// The fee on the payments of jobs that are submitted from now on, in basis points.
    pub fee_bp: u32,
    /// The limits of accounts that have no custom limits.
    pub limits: Limits,
    /// The minimum balance that every account must maintain.
    pub minimum_balance: Money,
    /// The policy by which machines' earned credit counts towards computing power.
    pub power: PowerPolicy,
    /// Whether the correct machines are credited when the results of a drilling work unit differ
    /// (`wrong_lose`). Otherwise no machine is credited (`all_lose`).
    pub credit_correct: bool,
    /// The deposit required for each machine that is offered.
    pub stake: Money,
}

impl Policy {
    /// Returns the initial policy that a genesis specifies.
    pub(crate) fn genesis(genesis: &Genesis) -> Self {
        Self {
            admin_threshold: genesis.admin_threshold,
            admins: u32::try_from(genesis.admin_keys.len()).unwrap_or(u32::MAX),
            fee_bp: genesis.fee_bp,
            limits: genesis.limits,
            minimum_balance: genesis.minimum_balance,
            power: genesis.power,
            credit_correct: genesis.credit_correct,
            stake: genesis.stake,
        }
    }
}

/// A proposed action that is waiting for approvals.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProposalRow {
    /// The proposal's id.
    pub id: ProposalId,
    /// The account that made the proposal.
    pub proposer: AccountId,
    /// The proposed action.
    pub action: Action,
    /// The accounts that have approved, in order of id. Those that are no longer administrators do
    /// not count.
    pub approvals: Vec<AccountId>,
    /// The ledger time at which the proposal was made, in ms.
    pub created_ms: u64,
    /// The ledger time at which the proposal expires, in ms.
    pub expires_ms: u64,
}

/// An administrative action. Variants are stored by position, so add new ones only at the end. The
/// numbers are those of `AdminAction` in admin.proto.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// Action 1 adds a coordinator as a non-voting Raft member (learner).
    AddNode {
        /// The new coordinator's key.
        key: Key,
        /// The `host:port` of the coordinator's gRPC server.
        grpc: String,
        /// The `host:port` of the coordinator's web server.
        web: String,
    },
    /// Action 2 promotes a non-voting coordinator (learner) to a voting Raft member.
    PromoteNode(NodeId),
    /// Action 3 removes a coordinator permanently.
    RemoveNode(NodeId),
    /// Action 4 changes a coordinator's addresses.
    SetNodeAddress {
        /// The coordinator whose addresses change.
        node: NodeId,
        /// The `host:port` of the coordinator's gRPC server.
        grpc: String,
        /// The `host:port` of the coordinator's web server.
        web: String,
    },
    /// Action 5 sets the fee on jobs that are submitted from now on, in basis points.
    SetFee(u32),
    /// Action 6 sets or removes one account's custom limits, or sets the network's default limits.
    SetLimits {
        /// The account whose limits change, or `None` for the network's defaults.
        account: Option<AccountId>,
        /// The new limits, or `None` to remove the account's custom limits.
        limits: Option<Limits>,
    },
    /// Action 7 sets an account's role.
    SetRole {
        /// The account whose role changes.
        account: AccountId,
        /// The new role, which cannot be the system role.
        role: AccountRole,
    },
    /// Action 8 sets the number of administrators that must approve a proposal.
    SetThreshold(u32),
    /// Action 9 publishes a campaign of benchmark (drilling) work units.
    PublishCampaign(PublishCampaign),
    /// Action 10 switches the cluster to the next version of the state machine's rules.
    SwitchRules(u32),
    /// Action 11 sets the minimum account balance.
    SetMinimumBalance(Money),
    /// Actions 12 to 14 issue money, redeem it, or grant it from a budget.
    Money {
        /// The kind of monetary operation.
        operation: MonetaryOperation,
        /// The amount to issue, redeem or grant.
        amount: Money,
        /// The reference to the external transaction that the operation corresponds to.
        reference: String,
    },
    /// Action 15 sets how machines' earned credit counts towards computing power.
    SetPowerPolicy(PowerPolicy),
    /// Action 80 sets whether correct machines are credited when the results of a benchmark
    /// (drilling) work unit differ.
    SetDisagreement {
        /// Whether only the wrong machines lose their credit when benchmark results differ
        /// (`wrong_lose`), rather than all of them (`all_lose`).
        credit_correct: bool,
    },
    /// Action 70 sets the deposit required for each machine that is offered.
    SetStake(Money),
    /// Action 90 sets whether blocks are produced, how long they are, and their share of the
    /// emission.
    SetBlocks(BlockPolicy),
    /// Action 100 sets the time for which a party to a dispute may be offline, in seconds.
    SetDisputeOutage(u32),
    /// Action 110 raises the number of dishonest coordinators that the cluster tolerates.
    RaiseTolerance(u32),
    /// Action 120 sets the price of storing one GiB for one day.
    SetStoragePrice(Money),
    /// Action 101 lifts the suspension of a machine that was proven wrong.
    PardonMachine(MachineId),
    /// Action 16 adds a coordinator that takes the place of a voter.
    ReplaceNode {
        /// The voter that is removed once the new coordinator votes.
        node: NodeId,
        /// The new coordinator's key.
        key: Key,
        /// The `host:port` of the new coordinator's gRPC server.
        grpc: String,
        /// The `host:port` of the new coordinator's web server.
        web: String,
    },
    /// Action 130 sets when closed jobs leave the state.
    SetRetirement(RetirementPolicy),
    /// Action 131 sets the limits on the size of the state and on the growth of the log.
    SetBudgets(Budgets),
    /// Action 140 stops an account's keys from acting, or lets them act again.
    SuspendAccount {
        /// The account.
        account: AccountId,
        /// Whether the suspension ends.
        resumes: bool,
    },
    /// Action 141 lets the holders of these account ids open them.
    AdmitAccounts(Vec<AccountId>),
    /// Action 142 sets whether only members may open accounts and read the ledger.
    SetMembership(bool),
    /// Action 143 cancels jobs of any owners.
    CancelJobs(Vec<JobId>),
    /// Action 144 keeps new work from a machine of any owner, or ends that.
    DrainMachine {
        /// The machine.
        machine: MachineId,
        /// Whether the drain ends.
        resumes: bool,
    },
    /// Action 145 deletes stored data of any owners.
    DeleteData {
        /// The closed jobs whose data is deleted.
        jobs: Vec<JobId>,
        /// The volumes that are deleted.
        volumes: Vec<VolumeId>,
    },
    /// Action 146 sets the URL of the service for single sign-on and notifications.
    SetPortal(String),
    /// Action 151 sets those daily rewards of a backed network that have an amount.
    SetRewards(DailyRewards<Option<Money>>),
    /// Action 150 accepts withdrawals that the chain has and the ledger lacks.
    ReconcileReserve {
        /// The number of the last event of the reserve contract that the administrators have reviewed.
        up_to_event: u64,
        /// Whether the named accounts keep their money.
        spares_accounts: bool,
    },
}
