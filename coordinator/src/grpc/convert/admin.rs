//! Converts the administrators' policy and proposals to protobuf messages.

use matrixai_proto::v1::{self, admin_action::Kind};
use matrixai_state::{
    State,
    accounts::AccountRole,
    admin::{Action, ProposalRow},
    budgets::Budgets,
    ids::AccountId,
    ledger::supply::MonetaryOperation,
    limits::Limits,
    nodes::NodeRow,
    records::RetirementPolicy,
};

/// The maximum number of per-account limit overrides in one response.
const LIMITS_LISTED_MAX: usize = 1_000;

/// Returns the cluster's administrators, policy, nodes and open proposals.
pub(crate) fn policy(state: &State) -> v1::GetPolicyReply {
    let policy = state.policy();
    let staff = |wanted: AccountRole| {
        state
            .staff()
            .filter(|(_, role)| *role == wanted)
            .map(|(account, _)| account.0.to_vec())
            .collect()
    };
    v1::GetPolicyReply {
        admin_threshold: policy.admin_threshold,
        admins: staff(AccountRole::Admin),
        operators: staff(AccountRole::Operator),
        auditors: staff(AccountRole::Auditor),
        fee_bp: policy.fee_bp,
        limits: Some(limits(policy.limits)),
        minimum_balance: policy.minimum_balance.to_string(),
        stake: policy.stake.to_string(),
        dispute_outage_s: state.dispute_outage_s(),
        storage_price: state.storage_price().to_string(),
        retirement: Some(retirement(state.retirement_policy())),
        budgets: Some(budgets(&state.budgets())),
        used_state_bytes: state.used_state_bytes().0,
        unfunded_state_bytes: state.used_state_bytes().1,
        requires_membership: state.requires_membership(),
        suspended: state.suspended_accounts().take(1_000).map(|id| id.0.into()).collect(),
        drained: state.drained_machines().take(1_000).map(|id| id.0.into()).collect(),
        portal: state.portal().to_owned(),
        rules_version: state.rules_version(),
        nodes: state.nodes().map(node).collect(),
        proposals: state.proposals().map(proposal).collect(),
        now_ms: state.now_ms(),
        power: Some(super::power::policy(policy.power)),
        on_disagreement: disagreement(policy.credit_correct).to_owned(),
        account_limits: state.custom_limits().take(LIMITS_LISTED_MAX).map(account_limits).collect(),
    }
}

/// Returns the protobuf name of the policy for benchmark (drilling) work units whose results
/// disagree.
const fn disagreement(credit_the_right: bool) -> &'static str {
    if credit_the_right { "wrong_lose" } else { "all_lose" }
}

fn account_limits((account, own): (AccountId, Limits)) -> v1::AccountLimits {
    v1::AccountLimits { account: account.0.to_vec(), limits: Some(limits(own)) }
}

fn limits(limits: Limits) -> v1::Limits {
    let Limits { commands_per_s, burst, open_max, storage_bytes } = limits;
    v1::Limits { commands_per_s, burst, open_max, storage_bytes }
}

fn node(row: &NodeRow) -> v1::PolicyNode {
    v1::PolicyNode {
        id: row.id.0,
        key: row.key.to_vec(),
        grpc: row.grpc.clone(),
        web: row.web.clone(),
        standing: row.status.as_str().to_owned(),
        rules_version: row.rules_version,
    }
}

fn proposal(row: &ProposalRow) -> v1::Proposal {
    v1::Proposal {
        id: row.id.0.to_vec(),
        proposer: row.proposer.0.to_vec(),
        action: Some(v1::AdminAction { kind: Some(action(&row.action)) }),
        approvals: row.approvals.iter().map(|account| account.0.to_vec()).collect(),
        made_ms: row.created_ms,
        expires_ms: row.expires_ms,
    }
}

fn action(action: &Action) -> Kind {
    match action {
        Action::AddNode { key, grpc, web } => {
            Kind::AddNode(v1::AddNode { key: key.to_vec(), grpc: grpc.clone(), web: web.clone() })
        }
        Action::ReplaceNode { node, key, grpc, web } => Kind::ReplaceNode(v1::ReplaceNode {
            node: node.0,
            key: key.to_vec(),
            grpc: grpc.clone(),
            web: web.clone(),
        }),
        Action::PromoteNode(node) => Kind::PromoteNode(v1::PromoteNode { node: node.0 }),
        Action::RemoveNode(node) => Kind::RemoveNode(v1::RemoveNode { node: node.0 }),
        Action::SetNodeAddress { node, grpc, web } => Kind::SetNodeAddress(v1::SetNodeAddress {
            node: node.0,
            grpc: grpc.clone(),
            web: web.clone(),
        }),
        Action::SetFee(fee_bp) => Kind::SetFee(v1::SetFee { fee_bp: *fee_bp }),
        Action::SetLimits { account, limits: own } => Kind::SetLimits(v1::SetLimits {
            account: account.map(|account| account.0.to_vec()).unwrap_or_default(),
            limits: own.map(limits),
        }),
        Action::SetRole { account, role } => Kind::SetRole(v1::SetRole {
            account: account.0.to_vec(),
            role: role.as_str().to_owned(),
        }),
        Action::SetThreshold(threshold) => {
            Kind::SetThreshold(v1::SetThreshold { threshold: *threshold })
        }
        Action::PublishCampaign(campaign) => Kind::PublishCampaign(v1::PublishCampaign {
            kernel: campaign.kernel.to_string(),
            params: campaign.params.to_vec(),
            units: campaign.units,
            redundancy: campaign.redundancy,
            interval_ms: campaign.interval_ms,
            adaptive: campaign.adaptive,
            reward: campaign.reward.to_string(),
            program: campaign.program.map(Vec::from).unwrap_or_default(),
        }),
        Action::SwitchRules(version) => Kind::SwitchRules(v1::SwitchRules { version: *version }),
        Action::SetDisagreement { credit_correct: credit_the_right } => {
            Kind::SetDisagreement(v1::SetDisagreement {
                policy: disagreement(*credit_the_right).to_owned(),
            })
        }
        Action::SetMinimumBalance(amount) => {
            Kind::SetMinimumBalance(v1::SetMinimumBalance { amount: amount.to_string() })
        }
        Action::SetPowerPolicy(policy) => {
            Kind::SetPowerPolicy(v1::SetPowerPolicy { policy: Some(super::power::policy(*policy)) })
        }
        Action::SetBlocks(policy) => Kind::SetBlocks(v1::SetBlocks {
            block_bp: policy.block_bp,
            block_epochs: policy.epochs,
        }),
        Action::RaiseTolerance(tolerates) => {
            Kind::RaiseTolerance(v1::RaiseTolerance { tolerates: *tolerates })
        }
        Action::SetStoragePrice(price) => {
            Kind::SetStoragePrice(v1::SetStoragePrice { amount: price.to_string() })
        }
        Action::SetRewards(change) => {
            let [subsidy, campaigns, blocks] = [change.subsidy, change.campaigns, change.blocks]
                .map(|amount| amount.map(|amount| amount.to_string()).unwrap_or_default());
            Kind::SetRewards(v1::DailyRewards { subsidy, campaigns, blocks })
        }
        Action::SetRetirement(policy) => Kind::SetRetirement(retirement(*policy)),
        Action::SetBudgets(limits) => Kind::SetBudgets(budgets(limits)),
        Action::SuspendAccount { account, resumes } => Kind::SuspendAccount(v1::SuspendAccount {
            account: account.0.into(),
            resumes: *resumes,
        }),
        Action::AdmitAccounts(accounts) => Kind::AdmitAccounts(v1::AdmitAccounts {
            accounts: accounts.iter().map(|id| id.0.into()).collect(),
        }),
        Action::SetMembership(is_required) => {
            Kind::SetMembership(v1::SetMembership { is_required: *is_required })
        }
        Action::CancelJobs(jobs) => {
            Kind::CancelJobs(v1::CancelJobs { jobs: jobs.iter().map(|id| id.0.into()).collect() })
        }
        Action::DrainMachine { machine, resumes } => {
            Kind::DrainMachine(v1::DrainMachine { machine: machine.0.into(), resumes: *resumes })
        }
        Action::DeleteData { jobs, volumes } => Kind::DeleteData(v1::DeleteData {
            jobs: jobs.iter().map(|id| id.0.into()).collect(),
            volumes: volumes.iter().map(|id| id.0.into()).collect(),
        }),
        &Action::ReconcileReserve { up_to_event, spares_accounts } => {
            Kind::ReconcileReserve(v1::ReconcileReserve { up_to_event, spares_accounts })
        }
        Action::SetPortal(url) => Kind::SetPortal(v1::SetPortal { url: url.clone() }),
        Action::PardonMachine(machine) => {
            Kind::PardonMachine(v1::PardonMachine { machine: machine.0.into() })
        }
        Action::SetDisputeOutage(outage_s) => {
            Kind::SetDisputeOutage(v1::SetDisputeOutage { outage_s: *outage_s })
        }
        Action::SetStake(amount) => Kind::SetStake(v1::SetStake { amount: amount.to_string() }),
        Action::Money { operation: deed, amount, reference } => {
            let (amount, reference) = (amount.to_string(), reference.clone());
            match deed {
                MonetaryOperation::Issue => Kind::Issue(v1::Issue { amount, reference }),
                MonetaryOperation::Redeem => Kind::Redeem(v1::Redeem { amount, reference }),
                MonetaryOperation::Grant { from, to } => {
                    let budget = from.as_str().to_owned();
                    Kind::Grant(v1::Grant { budget, to: to.0.to_vec(), amount, reference })
                }
            }
        }
    }
}

const fn retirement(policy: RetirementPolicy) -> v1::RetirementPolicy {
    let RetirementPolicy { after_s, count_max, bytes_max } = policy;
    v1::RetirementPolicy { after_s, count_max, bytes_max }
}

fn budgets(of: &Budgets) -> v1::Budgets {
    v1::Budgets {
        total_state_bytes: of.total_state_bytes,
        account_state_bytes: of.account_state_bytes,
        daily_log_bytes: of.daily_log_bytes,
        unfunded_state_bytes: of.unfunded_state_bytes,
        unfunded_daily_log_bytes: of.unfunded_daily_log_bytes,
        funded_balance: of.funded_balance.to_string(),
    }
}
