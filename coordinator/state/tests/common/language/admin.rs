//! Scenario syntax for limits, economy settings and proposed actions.

use super::{
    super::{World, key},
    Args,
    commands::campaign,
    expand_amount,
};
use matrixai_proto::v1;

pub(super) fn limits(args: &Args<'_>) -> v1::Limits {
    v1::Limits {
        commands_per_s: args.number("rate", 0) as u32,
        burst: args.number("burst", 0) as u32,
        open_max: args.number("open_max", 0) as u32,
        storage_bytes: args.number("storage", 0),
    }
}

/// Parses the economy settings, as in `genesis emission=100 halving=3 subsidy_bp=2500
/// campaign_bp=2500 burn_bp=5000 issuer=bank issue_max=10MAI dispute=60 block_bp=5000
/// block_epochs=2`.
pub(super) fn economy(args: &Args<'_>) -> Option<v1::Economy> {
    let economy = v1::Economy {
        emission: args.get("emission").map(expand_amount).unwrap_or_default(),
        halving_epochs: args.number("halving", 0),
        subsidy_bp: args.number("subsidy_bp", 0) as u32,
        campaign_bp: args.number("campaign_bp", 0) as u32,
        burn_bp: args.number("burn_bp", 0) as u32,
        issuer: args.get("issuer").map_or_else(Vec::new, |name| key(name).to_vec()),
        issue_max: args.get("issue_max").map(expand_amount).unwrap_or_default(),
        dispute_s: args.number("dispute", 0),
        block_bp: args.number("block_bp", 0) as u32,
        block_epochs: args.number("block_epochs", 0) as u32,
    };
    (economy != v1::Economy::default()).then_some(economy)
}

/// Parses a policy for combining computing power, as in `power=additive times=10 free=2000`.
pub(super) fn power(args: &Args<'_>) -> v1::PowerPolicy {
    v1::PowerPolicy {
        combination: args.get("power").unwrap_or("additive").to_owned(),
        training_times: args.number("times", 10) as u32,
        training_free_ut: args.number("free", 2_000) as u32,
    }
}

/// Parses a proposed action, as in `propose do=add_node key=n4 port=1004`.
pub(super) fn action(world: &World, args: &Args<'_>) -> v1::admin_action::Kind {
    use v1::admin_action::Kind;
    let node = args.number("node", 0);
    let address = |name: &str, base: u64| match args.get(name) {
        Some(address) => address.to_owned(),
        None => format!("127.0.0.1:{}", base + args.number("port", node)),
    };
    let (grpc, web) = (address("grpc", 1000), address("web", 2000));
    match args.required("do") {
        "add_node" => {
            Kind::AddNode(v1::AddNode { key: key(args.required("key")).to_vec(), grpc, web })
        }
        "replace" => {
            let key = key(args.required("key")).to_vec();
            Kind::ReplaceNode(v1::ReplaceNode { node, key, grpc, web })
        }
        "promote" => Kind::PromoteNode(v1::PromoteNode { node }),
        "tolerate" => {
            Kind::RaiseTolerance(v1::RaiseTolerance { tolerates: args.number("of", 0) as u32 })
        }
        "remove" => Kind::RemoveNode(v1::RemoveNode { node }),
        "move" => Kind::SetNodeAddress(v1::SetNodeAddress { node, grpc, web }),
        "fee" => Kind::SetFee(v1::SetFee { fee_bp: args.number("bp", 0) as u32 }),
        "limits" => Kind::SetLimits(v1::SetLimits {
            account: args.get("of").map_or_else(Vec::new, |name| world.account(name).0.to_vec()),
            limits: args.get("default").is_none().then(|| limits(args)),
        }),
        "role" => Kind::SetRole(v1::SetRole {
            account: world.account(args.required("of")).0.to_vec(),
            role: args.required("role").to_owned(),
        }),
        "threshold" => {
            Kind::SetThreshold(v1::SetThreshold { threshold: args.number("of", 0) as u32 })
        }
        "campaign" => Kind::PublishCampaign(campaign(args)),
        "rules" => Kind::SwitchRules(v1::SwitchRules { version: args.number("version", 2) as u32 }),
        "minimum" => {
            Kind::SetMinimumBalance(v1::SetMinimumBalance { amount: args.money("amount", "0") })
        }
        "power" => Kind::SetPowerPolicy(v1::SetPowerPolicy { policy: Some(power(args)) }),
        "disagreement" => Kind::SetDisagreement(v1::SetDisagreement {
            policy: args.required("policy").to_owned(),
        }),
        "pardon" => Kind::PardonMachine(v1::PardonMachine {
            machine: world.machine(args.required("machine")).0.into(),
        }),
        "outage" => Kind::SetDisputeOutage(v1::SetDisputeOutage {
            outage_s: args.number("seconds", 0) as u32,
        }),
        "storage_price" => {
            Kind::SetStoragePrice(v1::SetStoragePrice { amount: args.money("amount", "0") })
        }
        "rewards" => {
            let amount = |name| args.get(name).map(expand_amount).unwrap_or_default();
            let [subsidy, campaigns, blocks] = ["subsidy", "campaigns", "blocks"].map(amount);
            Kind::SetRewards(v1::DailyRewards { subsidy, campaigns, blocks })
        }
        "retirement" => super::records::retirement(args),
        "budgets" => super::records::budgets(args),
        "stake" => Kind::SetStake(v1::SetStake { amount: args.money("amount", "0") }),
        "blocks" => Kind::SetBlocks(v1::SetBlocks {
            block_bp: args.number("bp", 0) as u32,
            block_epochs: args.number("epochs", 0) as u32,
        }),
        "issue" => {
            Kind::Issue(v1::Issue { amount: args.money("amount", "0"), reference: reference(args) })
        }
        "redeem" => Kind::Redeem(v1::Redeem {
            amount: args.money("amount", "0"),
            reference: reference(args),
        }),
        "grant" => Kind::Grant(v1::Grant {
            budget: args.get("from").unwrap_or("treasury").to_owned(),
            to: world.account(args.required("to")).0.to_vec(),
            amount: args.money("amount", "0"),
            reference: reference(args),
        }),
        other => super::access::action(world, other, args)
            .or_else(|| super::reserve::action(world, other, args))
            .unwrap_or_else(|| panic!("{}: there is no action {other:?}", args.location)),
    }
}

/// Parses an external reference, as in `ref=wire-7`. A plain number generates a reference of that
/// many bytes.
fn reference(args: &Args<'_>) -> String {
    let text = args.get("ref").unwrap_or_default();
    text.parse().map_or_else(|_| text.to_owned(), |bytes| "r".repeat(bytes))
}
