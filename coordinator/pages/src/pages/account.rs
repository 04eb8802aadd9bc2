//! Account pages: the visitor's own account with its actions, and the public view of any other
//! account.

use super::{jobs, keys, machines, members, newcomer, orders, reserve, sign_in, statement};
use crate::{
    actions,
    components::{self, card, collapsible, heading, note, stack, stat_cards, two_columns},
    confirm,
    html::{Html, html},
    layout::{Page, Section},
    problem::Result,
    request_context::RequestContext,
    roles::Role,
    site::ask,
    units,
    widgets::{self, ButtonStyle, input},
};
use matrixai_proto::v1::{
    self, accounts_client::AccountsClient, jobs_client::JobsClient, market_client::MarketClient,
};
use matrixai_protocol::money;

/// The maximum number of machines, jobs and statement lines on an account's page.
const ROWS: u32 = 8;

/// Renders `/account`, the page of the visitor's own account.
pub(crate) async fn page(context: &RequestContext) -> Result<Page> {
    if context.exclusion.is_some() {
        return Ok(sign_in::form(context));
    }
    let Some(account) = &context.account else { return newcomer::page(context).await };
    let chain = reserve::account_cards(context, account).await?;
    let ordered = ask!(
        context.site,
        MarketClient.list_orders,
        v1::ListOrdersRequest { account: account.id.clone(), all: true, ..Default::default() }
    )?;
    let movements = statement::newest(context, &account.id).await?;
    let (lines, _) = statement::lines(&movements, &ordered.agreements, ROWS as usize);
    let statement = stack([
        components::paragraph(&statement::summary(&movements)),
        statement::list(context, &lines).await?,
        note(&html("<a href=\"/account/statement\">View the full statement</a>", &[])),
    ]);
    let held = money::units(&account.held).saturating_sub(money::units(&account.locked));
    let payments = context.restricted(Role::Owner, "move money", payment_forms(context, account));
    let content = stack([
        heading(
            "My account",
            &html(
                "Your {}account id, for receiving payments: {}",
                &[&context.member().map(|_| "team's "), &components::full_id(&account.id)],
            ),
        ),
        stat_cards(&[
            (
                "Balance",
                &format!("{} MAI", money::at_least(money::units(&account.balance))),
                &confirmation(context),
            ),
            (
                "Reserved",
                &units::mai(&held.to_string()),
                &"for rentals, jobs and deposits; unused funds are refunded",
            ),
            (
                "Pending earnings",
                &units::mai(&account.locked),
                &"paid out after the dispute period",
            ),
        ]),
        context.member().map(|member| members::own_card(context, member)).unwrap_or_default(),
        card("rents", "Rentals and orders", &orders::active_list(context, &ordered).await?),
        chain.content,
        card("statement", "Statement", &statement),
        card(
            "machines",
            "My machines",
            &machine_list(context, &account.id, "You have no machines yet.").await?,
        ),
        two_columns(
            &card("money", "Payments", &payments),
            &card("key", "My key", &keys::key_management(context, account)),
        ),
    ]);
    Ok(Page::new(Section::Account, "My account", content).refresh_often(chain.is_pending))
}

/// Renders `/accounts/ID`, the public view of an account.
pub(crate) async fn public_page(context: &RequestContext) -> Result<Page> {
    let account = ask!(
        context.site,
        AccountsClient.get_account,
        v1::GetAccountRequest { account: context.id("account").await? }
    )?;
    let request =
        v1::ListJobsRequest { owner: account.id.clone(), limit: ROWS, ..Default::default() };
    let newest = ask!(context.site, JobsClient.list_jobs, request)?.jobs;
    let audience = match context.status.requires_membership {
        true => "All members of the network",
        false => "The ledger is public, so anyone",
    };
    let title = format!("Account {}", units::short_hex(&account.id));
    let content = stack([
        heading(
            &title,
            &html(
                "{} {} can see this information.",
                &[&components::full_id(&account.id), &audience],
            ),
        ),
        stat_cards(&[
            (
                "Balance",
                &units::mai(&account.balance),
                &format!("and {} reserved", units::mai(&account.held)),
            ),
            (
                "Role",
                &account.role,
                &html("since {}", &[&components::timestamp(account.created_ms)]),
            ),
        ]),
        card(
            "machines",
            "Machines",
            &machine_list(context, &account.id, "This account has no machines.").await?,
        ),
        card(
            "jobs",
            "Recent jobs",
            &jobs::list(
                &newest,
                &jobs::rentals(context, &newest).await?,
                "This account has not submitted any jobs.",
            ),
        ),
        note(&html(
            "<a href=\"/jobs?account={}\">View all jobs of this account</a>",
            &[&hex::encode(&account.id)],
        )),
    ]);
    Ok(Page::new(Section::Network, title, content))
}

/// Describes whether a majority of the coordinators has confirmed the account's balance.
fn confirmation(context: &RequestContext) -> Html {
    let roots = &context.status.roots;
    match roots.first() {
        _ if !context.confirmed => {
            html("Not confirmed, because a majority of the coordinators is not responding", &[])
        }
        Some(root) if roots.iter().all(|other| other.root == root.root) => html(
            "<a href=\"/network\" title=\"A majority of the coordinators confirms this balance, \
             and their state hashes match\">Confirmed</a>",
            &[],
        ),
        Some(_) => {
            html("Warning: the coordinators' <a href=\"/network\">state hashes differ</a>", &[])
        }
        None => html("Confirmed", &[]),
    }
}

async fn machine_list(context: &RequestContext, owner: &[u8], empty_text: &str) -> Result<Html> {
    let found = ask!(
        context.site,
        MarketClient.list_machines,
        v1::ListMachinesRequest { owner: owner.to_vec(), per_page: ROWS, ..Default::default() }
    )?;
    let more = (found.total > ROWS).then(|| format!("{ROWS} of {}. ", found.total));
    let sharing = (context.is_own(owner) && context.permits(Role::Owner))
        .then(|| html("<a href=\"/share\">Share a device and set prices</a>", &[]));
    Ok(stack([
        machines::list(&found.machines, empty_text),
        note(&html("{}{}", &[&more, &sharing])),
    ]))
}

fn payment_forms(context: &RequestContext, account: &v1::Account) -> Html {
    let weight = if money::units(&account.balance) == 0 {
        ButtonStyle::Primary
    } else {
        ButtonStyle::Secondary
    };
    let draw =
        format!("Get {} MAI of test money", money::exact(actions::faucet_draw(&context.genesis)));
    let income = match context.genesis.test_network {
        true => widgets::button(context, "draw", ("account", &account.id), (weight, &draw)),
        false if context.genesis.backing.is_some() => components::paragraph(&html(
            "To add funds, <a href=\"#pay-in\">pay in</a>, share a device or have someone send MAI \
             to your account id.",
            &[],
        )),
        false => components::paragraph(
            &"To add funds, share a device or have someone send MAI to your account id.",
        ),
    };
    let id = "size=\"42\" class=\"id\" autocomplete=\"off\" pattern=\"\\s*[0-9a-fA-F]{40}\\s*\"";
    let sending = stack([
        input("Recipient account", ("account", ""), id),
        widgets::amount("MAI", ("amount", "")),
        input("Memo (public)", ("memo", ""), "maxlength=\"200\""),
    ]);
    let payout = stack([
        note(
            &"Your machines' earnings can be paid to another account, such as one whose key is \
              kept offline. Leave the field empty to use this account.",
        ),
        widgets::form(
            &confirm::action(context, "payout"),
            &[],
            &input("Pay earnings to", ("account", &hex::encode(&account.payout)), id),
            (ButtonStyle::Secondary, "Set"),
        ),
    ]);
    stack([
        income,
        collapsible(
            "send",
            "Send money",
            &widgets::form(
                &confirm::action(context, "send"),
                &[],
                &sending,
                (ButtonStyle::Primary, "Send"),
            ),
        ),
        collapsible("payout", "Payout account", &payout),
    ])
}
