//! The economy's genesis settings, and `cluster economy`, which shows the sources and uses of all
//! money.

use super::{CliContext, block};
use crate::{
    args::{EconomyArgs, RewardsArgs},
    output,
};
use matrixai_client::{
    Error, Result, ask, convert, duration,
    money::{parse_mai, wire_mai},
};
use matrixai_proto::v1;
use serde_json::{Value, json};

/// The number of machines whose block rewards are shown. `block weights` lists the others.
const TOP_MACHINES: u32 = 5;

/// Builds the economy section of the genesis; `None` if all options have their empty defaults.
pub(super) fn of_genesis(args: &EconomyArgs) -> Result<Option<v1::Economy>> {
    let issuer = args.issuer.as_deref().map(|text| {
        convert::hash(text)
            .map_err(|_| Error::usage(format!("--issuer {text}: a public key has 64 hex digits")))
    });
    let economy = v1::Economy {
        emission: amount(&args.emission)?,
        halving_epochs: args.halving_epochs,
        subsidy_bp: args.subsidy_bp,
        campaign_bp: args.campaign_bp,
        burn_bp: args.burn_bp,
        issuer: issuer.transpose()?.unwrap_or_default(),
        issue_max: amount(&args.issue_max)?,
        dispute_s: args.dispute_s,
        block_bp: args.blocks.block_bp,
        block_epochs: args.blocks.block_epochs,
    };
    Ok((economy != v1::Economy::default()).then_some(economy))
}

/// Converts an amount in MAI to its wire form, which is empty if the option is absent.
fn amount(text: &Option<String>) -> Result<String> {
    text.as_deref().map_or(Ok(String::new()), |text| parse_mai(text).map(|of| of.to_string()))
}

/// Builds the action of `admin rewards`.
pub(super) fn rewards(args: &RewardsArgs) -> Result<v1::DailyRewards> {
    Ok(v1::DailyRewards {
        subsidy: amount(&args.subsidy)?,
        campaigns: amount(&args.campaigns)?,
        blocks: amount(&args.blocks)?,
    })
}

/// Describes a proposal of daily rewards, without the amounts that it leaves unchanged.
pub(super) fn describe_rewards(change: &v1::DailyRewards) -> String {
    let v1::DailyRewards { subsidy, campaigns, blocks } = change;
    let all = [(subsidy, "subsidies"), (campaigns, "drilling"), (blocks, "blocks")];
    let given = all.into_iter().filter(|(amount, _)| !amount.is_empty());
    let parts: Vec<String> =
        given.map(|(amount, name)| format!("{} MAI for {name}", wire_mai(amount))).collect();
    if parts.is_empty() {
        "leave the daily rewards unchanged".to_owned()
    } else {
        format!("daily rewards of {}", parts.join(", "))
    }
}

/// Returns the line with which `account show` reports a debt, or nothing if the account has none.
pub(super) fn debt_line(account: &v1::Account) -> String {
    if matches!(account.debt.as_str(), "" | "0") {
        return String::new();
    }
    let debt = wire_mai(&account.debt);
    format!("\ndebt     {debt} MAI for lost disputes, withheld from your machines' pay")
}

pub(super) async fn show(context: &CliContext, reference: Option<String>) -> Result<()> {
    let client = context.client().await?;
    let request = v1::GetEconomyRequest { reference: reference.clone().unwrap_or_default() };
    let economy = ask!(client, accounts_client::AccountsClient.get_economy, request.clone())?;
    if let (Some(reference), None) = (&reference, &economy.external) {
        return Err(Error::refused(format!(
            "no issue, redemption or grant has the reference {reference}"
        )));
    }
    let mut value = value(&economy);
    if economy.block_bp == 0 || reference.is_some() {
        output::show(context.format, &value, || text(&economy));
        return Ok(());
    }
    let request = v1::ListWeightsRequest { machine: Vec::new(), limit: TOP_MACHINES };
    let weights = ask!(client, blocks_client::BlocksClient.list_weights, request)?;
    value["heaviest"] = block::weights_value(&weights);
    output::show(context.format, &value, || {
        format!("{}\n\n{}", text(&economy), block::weights_text(&weights))
    });
    Ok(())
}

fn value(economy: &v1::GetEconomyReply) -> Value {
    json!({
        "minted": wire_mai(&economy.minted), "burned": wire_mai(&economy.burned),
        "from_faucet": wire_mai(&economy.from_faucet), "emitted": wire_mai(&economy.emitted),
        "issued": wire_mai(&economy.issued), "redeemed": wire_mai(&economy.redeemed),
        "issue_max": wire_mai(&economy.issue_max), "issuer": hex::encode(&economy.issuer),
        "treasury": wire_mai(&economy.treasury), "subsidy": wire_mai(&economy.subsidy),
        "campaigns": wire_mai(&economy.campaigns),
        "next_epoch": economy.next_epoch, "next_emission": wire_mai(&economy.next_emission),
        "halving_epochs": economy.halving_epochs, "subsidy_bp": economy.subsidy_bp, "campaign_bp": economy.campaign_bp,
        "burn_bp": economy.burn_bp, "dispute_s": economy.dispute_s,
        "subsidy_left": wire_mai(&economy.subsidy_left), "drilled_micro_ut": economy.drilled_micro_ut,
        "block_bp": economy.block_bp, "block_ms": economy.block_ms,
        "daily_block_rewards": wire_mai(&economy.daily_block_rewards), "owed_for_blocks": wire_mai(&economy.owed_for_blocks),
        "daily_rewards": economy.daily_rewards.as_ref().map(|daily| json!({
            "subsidy": wire_mai(&daily.subsidy), "campaigns": wire_mai(&daily.campaigns), "blocks": wire_mai(&daily.blocks),
        })),
        "external": economy.external.as_ref().map(|external| json!({
            "kind": external.kind, "amount": wire_mai(&external.amount), "account": hex::encode(&external.account),
            "proposal": hex::encode(&external.proposal), "index": external.index, "at_ms": external.at_ms,
        })),
    })
}

fn text(economy: &v1::GetEconomyReply) -> String {
    let row =
        |name: &str, amount: &str, note: String| vec![name.to_owned(), wire_mai(amount), note];
    let issuer = if economy.issuer.is_empty() {
        "no issuer is configured".to_owned()
    } else {
        format!(
            "to {}, at most {} outstanding",
            hex::encode(&economy.issuer),
            wire_mai(&economy.issue_max)
        )
    };
    let rows = [
        row("minted", &economy.minted, String::new()),
        row("  faucet", &economy.from_faucet, String::new()),
        row(
            "  emitted",
            &economy.emitted,
            match economy.halving_epochs {
                0 => "nothing is emitted".to_owned(),
                epochs => format!(
                    "epoch {} emits {}; half as much every {epochs} epochs",
                    economy.next_epoch,
                    wire_mai(&economy.next_emission)
                ),
            },
        ),
        row("  issued", &economy.issued, issuer),
        row("burned", &economy.burned, format!("{} basis points of every fee", economy.burn_bp)),
        row("  redeemed", &economy.redeemed, String::new()),
        row("treasury", &economy.treasury, String::new()),
        row(
            "  blocks",
            &economy.owed_for_blocks,
            match economy.block_bp {
                0 => "none are made".to_owned(),
                _ if economy.daily_rewards.is_some() => format!(
                    "at most {} a day; one every {}",
                    wire_mai(&economy.daily_block_rewards),
                    duration::format_exact(economy.block_ms.div_ceil(1_000))
                ),
                share => format!(
                    "{share} basis points of the emission, {} a day; one every {}",
                    wire_mai(&economy.daily_block_rewards),
                    duration::format_exact(economy.block_ms.div_ceil(1_000))
                ),
            },
        ),
        row(
            "subsidy",
            &economy.subsidy,
            match &economy.daily_rewards {
                Some(daily) => format!(
                    "at most {} a day; {} MAI of that are left today",
                    wire_mai(&daily.subsidy),
                    wire_mai(&economy.subsidy_left)
                ),
                None => format!(
                    "{} basis points of the emission; {} MAI left for this epoch",
                    economy.subsidy_bp,
                    wire_mai(&economy.subsidy_left)
                ),
            },
        ),
        row(
            "campaigns",
            &economy.campaigns,
            match &economy.daily_rewards {
                Some(daily) => format!("at most {} a day", wire_mai(&daily.campaigns)),
                None => format!("{} basis points of the emission", economy.campaign_bp),
            },
        ),
    ];
    let table = output::table(&["", "MAI", ""], &rows);
    let locked = if economy.daily_rewards.is_some() {
        "rent, the pay for trainings and royalties on use"
    } else {
        "earnings under agreements"
    };
    let table =
        format!("{table}\n{locked} are locked for {}", duration::format_exact(economy.dispute_s));
    match &economy.external {
        None => table,
        Some(external) => format!(
            "{} of {} MAI, account {}, by proposal {}, entry {}",
            external.kind,
            wire_mai(&external.amount),
            hex::encode(&external.account),
            hex::encode(&external.proposal),
            external.index
        ),
    }
}
