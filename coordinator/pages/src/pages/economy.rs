//! The economy page, which shows how all MAI was created and where it is now.

use super::reserve;
use crate::{
    components::{card, definition_list, heading, note, stack, stat_cards, two_columns},
    html::{Html, html},
    layout::{Page, Section},
    problem::Result,
    request_context::RequestContext,
    site::ask,
    units::{self, mai},
};
use matrixai_proto::v1::{self, accounts_client::AccountsClient, cluster_client::ClusterClient};
use matrixai_protocol::money;

pub(crate) async fn page(context: &RequestContext) -> Result<Page> {
    let economy = ask!(context.site, AccountsClient.get_economy, v1::GetEconomyRequest::default())?;
    let policy = ask!(context.site, ClusterClient.get_policy, v1::GetPolicyRequest {})?;
    let share = |basis_points: u32| units::percent(basis_points.into(), 10_000);
    let supply = money::units(&economy.minted).saturating_sub(money::units(&economy.burned));
    let solvency = match &context.genesis.backing {
        Some(backing) => Some(reserve::solvency(context, backing).await?),
        None => None,
    };
    let origins = origins(&economy, context.genesis.backing.as_ref());
    // A backed network has daily amounts instead of shares of an emission.
    let daily = economy.daily_rewards.as_ref();
    let source = |amount: Option<&String>, basis_points| match amount {
        Some(amount) => format!("at most {} per day", mai(amount)),
        None => format!("{} of each emission", share(basis_points)),
    };
    let block_source =
        daily.map_or_else(|| source(None, economy.block_bp), |_| "paid by the treasury".to_owned());
    let budgets = definition_list(&[
        ("Treasury", &mai(&economy.treasury)),
        (
            "Block rewards",
            &html(
                "<a href=\"/blocks\">{} per day</a>; {}",
                &[&mai(&economy.daily_block_rewards), &block_source],
            ),
        ),
        (
            "Work subsidies",
            &format!(
                "{}; {}",
                mai(&economy.subsidy),
                source(daily.map(|of| &of.subsidy), economy.subsidy_bp)
            ),
        ),
        (
            "Benchmarking rewards",
            &format!(
                "{}; {}",
                mai(&economy.campaigns),
                source(daily.map(|of| &of.campaigns), economy.campaign_bp)
            ),
        ),
    ]);
    let content = stack([
        heading(
            "Economy",
            &"Every MAI is accounted for: the amount minted, minus the amount burned, equals the \
              total of all accounts.",
        ),
        stat_cards(&[
            (
                "Total supply",
                &mai(&supply.to_string()),
                &format!("{} minted, {} burned", mai(&economy.minted), mai(&economy.burned)),
            ),
            (
                "Fee",
                &share(policy.fee_bp),
                &format!(
                    "added to the buyer's price; {} of the fee is burned",
                    share(economy.burn_bp)
                ),
            ),
            ("Deposit", &mai(&policy.stake), &"for each machine on offer"),
            (
                "Dispute period",
                &units::seconds(economy.dispute_s),
                &if daily.is_some() {
                    "before earnings are paid out"
                } else {
                    "before rental earnings are paid out"
                },
            ),
        ]),
        solvency.unwrap_or_default(),
        two_columns(
            &card("origins", "Sources of MAI", &origins),
            &card("budgets", "Network funds", &budgets),
        ),
        state_limits(&policy).unwrap_or_default(),
    ]);
    Ok(Page::new(Section::Network, "Economy", content))
}

/// Renders the ways in which MAI has been created.
fn origins(economy: &v1::GetEconomyReply, backing: Option<&v1::Backing>) -> Html {
    let Some(backing) = backing else {
        return definition_list(&[
            ("Test money", &mai(&economy.from_faucet)),
            ("Issued by the emission schedule", &mai(&economy.emitted)),
            (
                "Issued by the administrators",
                &format!(
                    "{}, of which {} were redeemed",
                    mai(&economy.issued),
                    mai(&economy.redeemed)
                ),
            ),
            ("Emission in the next epoch", &mai(&economy.next_emission)),
        ]);
    };
    stack([
        definition_list(&[
            ("Paid in", &mai(&economy.paid_in)),
            ("Withdrawn", &mai(&economy.withdrawn)),
        ]),
        note(&format!("Only pay-ins create MAI, one for each {}.", backing.symbol)),
    ])
}

/// Renders the limits on the coordinators' memory and log, which an older cluster does not have.
fn state_limits(policy: &v1::GetPolicyReply) -> Option<Html> {
    let (retirement, budgets) = policy.retirement.as_ref().zip(policy.budgets.as_ref())?;
    let limit = |bytes: u64| if bytes == 0 { "unlimited".to_owned() } else { units::bytes(bytes) };
    let usage = |used, bytes| format!("{}; {} in use", limit(bytes), units::bytes(used));
    let limits = definition_list(&[
        ("State of all accounts", &usage(policy.used_state_bytes, budgets.total_state_bytes)),
        ("State of one account", &limit(budgets.account_state_bytes)),
        ("Daily log of one key", &limit(budgets.daily_log_bytes)),
        (
            "State of all unfunded accounts",
            &usage(policy.unfunded_state_bytes, budgets.unfunded_state_bytes),
        ),
        ("Daily log of all unfunded accounts", &limit(budgets.unfunded_daily_log_bytes)),
        ("Least balance of a funded account", &mai(&budgets.funded_balance)),
    ]);
    let closed_jobs = definition_list(&[
        ("Longest time in memory", &units::seconds(retirement.after_s.into())),
        ("Greatest number in memory", &units::count(retirement.count_max, "job")),
        ("Greatest size in memory", &units::bytes(retirement.bytes_max)),
    ]);
    Some(two_columns(
        &card("state-budgets", "Budgets for state and log", &limits),
        &card("retirement", "Retirement of closed jobs to disk", &closed_jobs),
    ))
}
