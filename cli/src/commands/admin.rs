//! The `admin` subcommands. Every change is a proposal in the log, which is executed once enough
//! administrators have approved it. If the threshold is one, the proposal is executed immediately.

mod history;
mod oversight;

use super::{CliContext, drill, power};
use crate::{
    args::{AdminCommand, LimitsArgs, MoneyActionArgs},
    confirm, output,
};
use matrixai_client::{
    Client, Error, Result, Signer,
    duration::format_exact,
    format::{count, short_id},
    ids::IdKind,
    money::{parse_mai, wire_mai},
};
use matrixai_proto::v1::{self, admin_action, command::Kind};
use serde_json::{Value, json};

/// The time for which an administrator's proposal remains open (7 days), in milliseconds.
const PROPOSAL_TTL_MS: u64 = 604_800_000;

pub(crate) async fn run(context: &CliContext, subcommand: AdminCommand) -> Result<()> {
    match subcommand {
        AdminCommand::List => list(context).await,
        AdminCommand::Oversight(subcommand) => oversight::run(context, subcommand).await,
        AdminCommand::Approve { proposal, yes } => {
            let (client, signer, proposal) = (
                context.client().await?,
                context.signer()?,
                context.resolve_id(IdKind::Proposal, &proposal).await?,
            );
            let open = client.policy().await?.proposals;
            let action =
                open.into_iter().find(|row| row.id == proposal).and_then(|row| row.action?.kind);
            if let Some(action) =
                action.as_ref().filter(|action| moves_money(action) && confirm::should_prompt(yes))
            {
                confirm::ask(&payment_warning(action))?;
            }
            if let Some(admin_action::Kind::PublishCampaign(campaign)) = action {
                drill::program::check(&client, &campaign).await?;
            }
            client
                .submit_one(&signer, Kind::Approve(v1::Approve { proposal: proposal.clone() }))
                .await?;
            print_status(context, &client, &proposal).await
        }
        AdminCommand::Withdraw { proposal } => {
            let proposal = context.resolve_id(IdKind::Proposal, &proposal).await?;
            context
                .submit(Kind::WithdrawProposal(v1::WithdrawProposal { proposal }), "withdrawn")
                .await
        }
        AdminCommand::Fee { basis_points } => {
            propose(context, admin_action::Kind::SetFee(v1::SetFee { fee_bp: basis_points })).await
        }
        AdminCommand::Role { account, role } => {
            let account = context.resolve_id(IdKind::Account, &account).await?;
            propose(context, admin_action::Kind::SetRole(v1::SetRole { account, role })).await
        }
        AdminCommand::Threshold { admins } => {
            propose(
                context,
                admin_action::Kind::SetThreshold(v1::SetThreshold { threshold: admins }),
            )
            .await
        }
        AdminCommand::Rules { version } => {
            propose(context, admin_action::Kind::SwitchRules(v1::SwitchRules { version })).await
        }
        AdminCommand::Disagreement { policy } => {
            propose(context, admin_action::Kind::SetDisagreement(v1::SetDisagreement { policy }))
                .await
        }
        AdminCommand::Minimum { amount } => {
            let amount = parse_mai(&amount)?.to_string();
            propose(
                context,
                admin_action::Kind::SetMinimumBalance(v1::SetMinimumBalance { amount }),
            )
            .await
        }
        AdminCommand::Power(args) => {
            let policy = Some(power::policy(&args));
            propose(context, admin_action::Kind::SetPowerPolicy(v1::SetPowerPolicy { policy }))
                .await
        }
        AdminCommand::StoragePrice { amount } => {
            let amount = parse_mai(&amount)?.to_string();
            propose(context, admin_action::Kind::SetStoragePrice(v1::SetStoragePrice { amount }))
                .await
        }
        AdminCommand::Rewards(args) => {
            propose(context, admin_action::Kind::SetRewards(super::economy::rewards(&args)?)).await
        }
        AdminCommand::Stake { amount } => {
            let amount = parse_mai(&amount)?.to_string();
            propose(context, admin_action::Kind::SetStake(v1::SetStake { amount })).await
        }
        AdminCommand::Tolerate { tolerates } => {
            if context.client().await?.status().await?.lineage.is_none() {
                return Err(Error::refused(
                    "this cluster runs an earlier version: upgrade all its coordinators",
                )
                .named("cluster_too_old"));
            }
            propose(context, admin_action::Kind::RaiseTolerance(v1::RaiseTolerance { tolerates }))
                .await
        }
        AdminCommand::Outage { outage_s } => {
            propose(
                context,
                admin_action::Kind::SetDisputeOutage(v1::SetDisputeOutage { outage_s }),
            )
            .await
        }
        AdminCommand::Pardon { machine } => {
            let machine = context.resolve_id(IdKind::Machine, &machine).await?;
            propose(context, admin_action::Kind::PardonMachine(v1::PardonMachine { machine })).await
        }
        AdminCommand::Blocks { block_bp, block_epochs } => {
            propose(
                context,
                admin_action::Kind::SetBlocks(v1::SetBlocks { block_bp, block_epochs }),
            )
            .await
        }
        AdminCommand::Limits(args) => propose(context, limits(context, args).await?).await,
        AdminCommand::Retirement(args) => {
            let policy = context.client().await?.policy().await?;
            propose(context, history::set_retirement(&policy, &args)?).await
        }
        AdminCommand::Budgets(args) => {
            let policy = context.client().await?.policy().await?;
            propose(context, history::set_budgets(&policy, &args)?).await
        }
        AdminCommand::Issue(MoneyActionArgs { amount, reference, yes }) => {
            let amount = parse_mai(&amount)?.to_string();
            propose_payment(
                context,
                admin_action::Kind::Issue(v1::Issue { amount, reference }),
                yes,
            )
            .await
        }
        AdminCommand::Redeem(MoneyActionArgs { amount, reference, yes }) => {
            let amount = parse_mai(&amount)?.to_string();
            propose_payment(
                context,
                admin_action::Kind::Redeem(v1::Redeem { amount, reference }),
                yes,
            )
            .await
        }
        AdminCommand::Grant { budget, to, deed: MoneyActionArgs { amount, reference, yes } } => {
            let (to, amount) =
                (context.resolve_id(IdKind::Account, &to).await?, parse_mai(&amount)?.to_string());
            propose_payment(
                context,
                admin_action::Kind::Grant(v1::Grant { budget, to, amount, reference }),
                yes,
            )
            .await
        }
    }
}

/// Whether an administrative action issues, redeems or grants money.
const fn moves_money(action: &admin_action::Kind) -> bool {
    use admin_action::Kind as Action;
    matches!(action, Action::Issue(_) | Action::Redeem(_) | Action::Grant(_))
}

fn payment_warning(action: &admin_action::Kind) -> String {
    let action = describe(Some(&v1::AdminAction { kind: Some(action.clone()) }));
    format!(
        "{action}. The action takes effect as soon as enough admins have approved it, including \
         you, and it cannot be undone."
    )
}

/// Submits a proposal that moves money, after asking for confirmation on a terminal.
async fn propose_payment(
    context: &CliContext,
    action: admin_action::Kind,
    yes: bool,
) -> Result<()> {
    if confirm::should_prompt(yes) {
        confirm::ask(&payment_warning(&action))?;
    }
    propose(context, action).await
}

/// Submits an administrative action as a proposal and prints the proposal's status.
pub(crate) async fn propose(context: &CliContext, action: admin_action::Kind) -> Result<()> {
    let (client, signer) = (context.client().await?, context.signer()?);
    let id = submit_proposal(&client, &signer, action).await?;
    print_status(context, &client, &id).await
}

/// Submits an administrative action as a proposal, and returns the proposal's id.
pub(crate) async fn submit_proposal(
    client: &Client,
    signer: &Signer,
    action: admin_action::Kind,
) -> Result<Vec<u8>> {
    let expires_ms = client.ledger_ms().await?.saturating_add(PROPOSAL_TTL_MS);
    let action = Some(v1::AdminAction { kind: Some(action) });
    client.submit_one(signer, Kind::Propose(v1::Propose { action, expires_ms })).await
}

/// Prints whether a proposal was executed or still needs approvals. A proposal that is no longer
/// open was executed.
pub(super) async fn print_status(context: &CliContext, client: &Client, id: &[u8]) -> Result<()> {
    let policy = client.policy().await?;
    let open = policy.proposals.iter().find(|row| row.id == id);
    let value = match open {
        None => json!({ "result": "executed", "proposal": hex::encode(id) }),
        Some(row) => json!({
            "result": "open", "proposal": hex::encode(id),
            "approvals": row.approvals.len(), "threshold": policy.admin_threshold,
        }),
    };
    output::show(context.format, &value, || match open {
        None => format!("done (proposal {})", hex::encode(id)),
        Some(row) => format!(
            "proposal {} has {} of {} approvals; another admin runs: matrixai admin approve {0}",
            hex::encode(id),
            row.approvals.len(),
            policy.admin_threshold
        ),
    });
    Ok(())
}

async fn limits(context: &CliContext, args: LimitsArgs) -> Result<admin_action::Kind> {
    let LimitsArgs { account, default, rate, burst, open_max, storage_bytes } = args;
    if account.is_none() && default {
        return Err(Error::usage(
            "--default removes an account's own limits: name the account with --account",
        ));
    }
    let account = match account {
        Some(account) => context.resolve_id(IdKind::Account, &account).await?,
        None => Vec::new(),
    };
    // New clusters have a quota, which a change of another limit must not remove.
    let policy = context.client().await?.policy().await?;
    let own = policy.account_limits.iter().find(|row| row.account == account);
    let current = own.and_then(|row| row.limits).or(policy.limits).unwrap_or_default();
    let storage_bytes = storage_bytes.unwrap_or(current.storage_bytes);
    let limits = v1::Limits { commands_per_s: rate, burst, open_max, storage_bytes };
    Ok(admin_action::Kind::SetLimits(v1::SetLimits {
        account,
        limits: (!default).then_some(limits),
    }))
}

async fn list(context: &CliContext) -> Result<()> {
    let policy = context.client().await?.policy().await?;
    let ids = |ids: &[Vec<u8>]| ids.iter().map(hex::encode).collect::<Vec<_>>();
    let mut value = json!({
        "threshold": policy.admin_threshold, "admins": ids(&policy.admins), "operators": ids(&policy.operators),
        "auditors": ids(&policy.auditors), "fee_bp": policy.fee_bp, "minimum_balance": policy.minimum_balance,
        "on_disagreement": policy.on_disagreement,
        "stake": policy.stake,
        "dispute_outage_s": policy.dispute_outage_s,
        "storage_price": policy.storage_price,
        "limits": limits_value(&policy.limits.unwrap_or_default()), "rules_version": policy.rules_version,
        "power": power::describe(policy.power.as_ref()),
        "nodes": policy.nodes.iter().map(node_value).collect::<Vec<_>>(),
        "account_limits": policy.account_limits.iter().map(|row| {
            json!({ "account": hex::encode(&row.account), "limits": limits_value(&row.limits.unwrap_or_default()) })
        }).collect::<Vec<_>>(),
        "proposals": policy.proposals.iter().map(proposal_value).collect::<Vec<_>>(),
    });
    history::add_fields(&mut value, &policy);
    oversight::add_fields(&mut value, &policy);
    output::show(context.format, &value, || {
        let limits = policy.limits.unwrap_or_default();
        let mut text = format!(
            "{} of {} admins must approve; {} operators, {} auditors\nfee {} basis points, \
             minimum balance {} MAI, stake per machine {} MAI, rules version {}\nlimits: \
             {}\npower: {}\noutage allowed in a dispute: {}\nstorage: {} MAI per GiB and day\n{}\n",
            policy.admin_threshold,
            policy.admins.len(),
            policy.operators.len(),
            policy.auditors.len(),
            policy.fee_bp,
            wire_mai(&policy.minimum_balance),
            wire_mai(&policy.stake),
            policy.rules_version,
            describe_limits(&limits),
            power::describe(policy.power.as_ref()),
            format_exact(policy.dispute_outage_s.into()),
            wire_mai(if policy.storage_price.is_empty() { "0" } else { &policy.storage_price }),
            history::lines(&policy) + &oversight::lines(&policy),
        );
        let nodes: Vec<Vec<String>> = policy
            .nodes
            .iter()
            .map(|node| {
                vec![
                    node.id.to_string(),
                    node.standing.clone(),
                    node.rules_version.to_string(),
                    node.grpc.clone(),
                ]
            })
            .collect();
        text.push_str(&output::table(&["node", "standing", "rules", "gRPC"], &nodes));
        let proposals: Vec<Vec<String>> = policy
            .proposals
            .iter()
            .map(|row| {
                let left_h = row.expires_ms.saturating_sub(policy.now_ms) / 3_600_000;
                vec![
                    hex::encode(&row.id),
                    describe(row.action.as_ref()),
                    short_id(&row.proposer),
                    row.approvals.len().to_string(),
                    format!("{left_h} h"),
                ]
            })
            .collect();
        text.push('\n');
        text.push_str(&output::table(
            &["proposal", "action", "by", "approvals", "expires in"],
            &proposals,
        ));
        text
    });
    Ok(())
}

fn limits_value(limits: &v1::Limits) -> Value {
    json!({
        "commands_per_s": limits.commands_per_s, "burst": limits.burst, "open_max": limits.open_max,
        "storage_bytes": limits.storage_bytes,
    })
}

fn node_value(node: &v1::PolicyNode) -> Value {
    json!({
        "node": node.id, "key": hex::encode(&node.key), "grpc": node.grpc, "web": node.web, "standing": node.standing,
        "rules_version": node.rules_version,
    })
}

fn proposal_value(row: &v1::Proposal) -> Value {
    json!({
        "id": hex::encode(&row.id), "proposer": hex::encode(&row.proposer), "action": describe(row.action.as_ref()),
        "approvals": row.approvals.iter().map(hex::encode).collect::<Vec<_>>(), "made_ms": row.made_ms,
        "expires_ms": row.expires_ms,
    })
}

fn describe_limits(limits: &v1::Limits) -> String {
    let limit = |limit: u64| if limit == 0 { "no limit".to_owned() } else { limit.to_string() };
    format!(
        "commands per second {}, burst {}, open offers and jobs {}, bytes of artifacts {}",
        limit(limits.commands_per_s.into()),
        limit(limits.burst.into()),
        limit(limits.open_max.into()),
        limit(limits.storage_bytes)
    )
}

/// Describes an action for an administrator to review before approving it.
fn describe(action: Option<&v1::AdminAction>) -> String {
    use admin_action::Kind as Action;
    match action.and_then(|action| action.kind.as_ref()) {
        None => "an action that this version of matrixai does not know".to_owned(),
        Some(Action::AddNode(c)) => {
            format!("add node {} at {} and {}", hex::encode(&c.key), c.grpc, c.web)
        }
        Some(Action::ReplaceNode(c)) => {
            format!(
                "replace node {} by {} at {} and {}",
                c.node,
                hex::encode(&c.key),
                c.grpc,
                c.web
            )
        }
        Some(Action::PromoteNode(c)) => format!("promote node {}", c.node),
        Some(Action::RemoveNode(c)) => format!("remove node {}", c.node),
        Some(Action::SetNodeAddress(c)) => {
            format!("node {} is at {} and {}", c.node, c.grpc, c.web)
        }
        Some(Action::SetFee(c)) => format!("fee {} basis points", c.fee_bp),
        Some(Action::SetLimits(c)) => {
            let of =
                if c.account.is_empty() { "everybody".to_owned() } else { hex::encode(&c.account) };
            let limits = c
                .limits
                .as_ref()
                .map_or_else(|| "the network's defaults".to_owned(), describe_limits);
            format!("limits of {of}: {limits}")
        }
        Some(Action::SetRole(c)) => format!("account {} is {}", hex::encode(&c.account), c.role),
        Some(Action::SetThreshold(c)) => format!("{} admins must approve", c.threshold),
        Some(Action::PublishCampaign(c)) => {
            let reward = match c.reward.as_str() {
                "" | "0" => String::new(),
                reward => format!(", {} MAI for each machine and unit", wire_mai(reward)),
            };
            let (units, kernel, machines) = (c.units, &c.kernel, c.redundancy);
            let params = drill::format_params(kernel, &c.params);
            format!(
                "campaign of {units} {kernel} units ({params}) for {machines} machines \
                 each{reward}"
            )
        }
        Some(Action::SwitchRules(c)) => format!("rules version {}", c.version),
        Some(Action::Issue(c)) => {
            format!("issue {} MAI for {:?}", wire_mai(&c.amount), c.reference)
        }
        Some(Action::Redeem(c)) => {
            format!("redeem {} MAI for {:?}", wire_mai(&c.amount), c.reference)
        }
        Some(Action::Grant(c)) => {
            let (amount, to) = (wire_mai(&c.amount), hex::encode(&c.to));
            format!("grant {amount} MAI out of {} to {to} for {:?}", c.budget, c.reference)
        }
        Some(Action::SetPowerPolicy(c)) => format!("power {}", power::describe(c.policy.as_ref())),
        Some(Action::SetDisagreement(c)) => {
            format!("where results of a drilling unit differ: {}", c.policy)
        }
        Some(Action::SetDisputeOutage(c)) => {
            format!("a party to a dispute may be offline for {}", format_exact(c.outage_s.into()))
        }
        Some(Action::PardonMachine(c)) => format!("pardon machine {}", hex::encode(&c.machine)),
        Some(Action::RaiseTolerance(c)) => {
            format!("tolerate {}", count(c.tolerates.into(), "dishonest coordinator"))
        }
        Some(Action::SetStoragePrice(c)) => {
            format!("storage at {} MAI per GiB and day", wire_mai(&c.amount))
        }
        Some(Action::SetMembership(c)) => if c.is_required {
            "close the network to outsiders"
        } else {
            "open the network to everybody"
        }
        .to_owned(),
        Some(Action::AdmitAccounts(c)) => {
            format!("admit {}", oversight::name_all(&c.accounts, "account"))
        }
        Some(Action::SuspendAccount(c)) => {
            format!(
                "{} account {}",
                if c.resumes { "resume" } else { "suspend" },
                hex::encode(&c.account)
            )
        }
        Some(Action::CancelJobs(c)) => format!("cancel {}", oversight::name_all(&c.jobs, "job")),
        Some(Action::DrainMachine(c)) => {
            format!(
                "{} machine {}",
                if c.resumes { "resume" } else { "drain" },
                hex::encode(&c.machine)
            )
        }
        Some(Action::DeleteData(c)) => format!(
            "delete the data of {} and {}",
            oversight::name_all(&c.jobs, "job"),
            oversight::name_all(&c.volumes, "volume")
        ),
        Some(Action::SetPortal(c)) if c.url.is_empty() => "remove the portal".to_owned(),
        Some(Action::SetPortal(c)) => format!("the portal is at {}", c.url),
        Some(Action::ReconcileReserve(c)) => format!(
            "reconcile the unexplained withdrawals up to event {}, {} the accounts that they name",
            c.up_to_event,
            if c.spares_accounts { "without charging" } else { "and charge" }
        ),
        Some(Action::SetRetirement(c)) => history::describe_retirement(c),
        Some(Action::SetRewards(c)) => super::economy::describe_rewards(c),
        Some(Action::SetBudgets(c)) => history::describe_budgets(c),
        Some(Action::SetStake(c)) => {
            format!("stake of {} MAI for each offered machine", wire_mai(&c.amount))
        }
        Some(Action::SetBlocks(c)) => {
            let length = if c.block_epochs == 0 {
                "ten minutes".to_owned()
            } else {
                count(c.block_epochs.into(), "epoch")
            };
            format!("blocks of {length} get {} basis points of the emission", c.block_bp)
        }
        Some(Action::SetMinimumBalance(c)) => {
            format!("minimum balance {} MAI", wire_mai(&c.amount))
        }
    }
}
