//! Accounts: the visitor's own, with all that he can do with it, and what anybody sees of another's.

use super::{jobs, keys, machines, orders, statement};
use crate::{
    confirm, deeds,
    frame::{Page, Section},
    html::{Html, html},
    money,
    parts::{self, card, figures, fold, halves, heading, note, stack},
    problem::Result,
    site::ask,
    units,
    visit::Visit,
    widgets::{self, Weight, input},
};
use matrixai_proto::v1::{self, accounts_client::AccountsClient, jobs_client::JobsClient, market_client::MarketClient};

/// Machines, jobs and lines of the statement on an account's page.
const ROWS: u32 = 8;

/// `/account`.
pub(crate) async fn page(visit: &Visit) -> Result<Page> {
    let Some(account) = &visit.account else { return Ok(keys::opening(visit)) };
    let ordered =
        ask!(visit.site, MarketClient.list_orders, v1::ListOrdersRequest { account: account.id.clone(), all: true })?;
    let movements = statement::newest(visit, &account.id).await?;
    let (lines, _) = statement::lines(&movements, &ordered.agreements, ROWS as usize);
    let statement = stack([
        parts::paragraph(&statement::summary(&movements)),
        statement::list(visit, &lines).await?,
        note(&html("<a href=\"/account/statement\">The whole statement</a>", &[])),
    ]);
    let held = money::units(&account.held).saturating_sub(money::units(&account.locked));
    let content = stack([
        heading("My account", &html("Others pay you at {}", &[&parts::whole_id(&account.id)])),
        figures(&[
            ("Balance", &format!("{} MAI", money::at_least(money::units(&account.balance))), &vouched(visit)),
            ("Set aside", &units::mai(&held.to_string()), &"for rents, jobs and deposits; what is not used comes back"),
            ("Earned, not paid out yet", &units::mai(&account.locked), &"until the time for disputes is over"),
        ]),
        card("rents", "Rents and orders", &orders::open(visit, &ordered).await?),
        card("statement", "Statement", &statement),
        card("machines", "My machines", &owned(visit, &account.id, "None yet.").await?),
        halves(&card("money", "Money", &paying(visit, account)), &card("key", "My key", &keys::care(visit, account))),
    ]);
    Ok(Page::new(Section::Account, "My account", content))
}

/// `/accounts/ID`.
pub(crate) async fn anybody(visit: &Visit) -> Result<Page> {
    let account =
        ask!(visit.site, AccountsClient.get_account, v1::GetAccountRequest { account: visit.id("account").await? })?;
    let request = v1::ListJobsRequest { owner: account.id.clone(), limit: ROWS, ..Default::default() };
    let newest = ask!(visit.site, JobsClient.list_jobs, request)?.jobs;
    let title = format!("Account {}", units::short_hex(&account.id));
    let content = stack([
        heading(
            &title,
            &html("{} The ledger is public: everybody sees these figures.", &[&parts::whole_id(&account.id)]),
        ),
        figures(&[
            ("Balance", &units::mai(&account.balance), &format!("and {} set aside", units::mai(&account.held))),
            ("Role", &account.role, &html("since {}", &[&parts::moment(account.created_ms)])),
        ]),
        card("machines", "Machines", &owned(visit, &account.id, "It has none.").await?),
        card(
            "jobs",
            "Newest jobs",
            &jobs::list(&newest, &jobs::rents(visit, &newest).await?, "It has submitted none."),
        ),
    ]);
    Ok(Page::new(Section::Network, title, content))
}

/// Who vouches for the balance.
fn vouched(visit: &Visit) -> Html {
    let roots = &visit.status.roots;
    match roots.first() {
        _ if !visit.confirmed => html("not confirmed: no majority of the coordinators answers", &[]),
        Some(root) if roots.iter().all(|other| other.root == root.root) => html(
            "confirmed by a majority of the coordinators, whose last <a href=\"/network\">hashes are equal</a>",
            &[],
        ),
        Some(_) => html("the coordinators' <a href=\"/network\">hashes differ</a>", &[]),
        None => html("confirmed by a majority of the coordinators", &[]),
    }
}

async fn owned(visit: &Visit, owner: &[u8], none: &str) -> Result<Html> {
    let found = ask!(
        visit.site,
        MarketClient.list_machines,
        v1::ListMachinesRequest { owner: owner.to_vec(), per_page: ROWS, page: 1 }
    )?;
    let more = (found.total > ROWS).then(|| format!("{ROWS} of {}. ", found.total));
    let sharing = visit.is_own(owner).then(|| html("<a href=\"/share\">Share a device, and set prices</a>", &[]));
    Ok(stack([machines::list(&found.machines, none), note(&html("{}{}", &[&more, &sharing]))]))
}

fn paying(visit: &Visit, account: &v1::Account) -> Html {
    let weight = if money::units(&account.balance) == 0 { Weight::First } else { Weight::Second };
    let draw = format!("Get {} MAI of test money", money::exact(deeds::draw(&visit.genesis)));
    let income = match visit.genesis.test_network {
        true => widgets::button(visit, "draw", ("account", &account.id), (weight, &draw)),
        false => {
            parts::paragraph(&"Money comes by sharing a device, or from somebody who sends it to your account's id.")
        }
    };
    let id = "size=\"42\" class=\"id\" autocomplete=\"off\" pattern=\"\\s*[0-9a-fA-F]{40}\\s*\"";
    let sending = stack([
        input("To the account", ("account", ""), id),
        widgets::amount("MAI", ("amount", "")),
        input("What for (public)", ("memo", ""), "maxlength=\"200\""),
    ]);
    let payout = stack([
        note(
            &"What your machines earn can go to another account, such as one whose key is kept offline. Leave it empty for this one.",
        ),
        widgets::form(
            &confirm::action(visit, "payout"),
            &[],
            &input("Pay earnings to", ("account", &hex::encode(&account.payout)), id),
            (Weight::Second, "Set"),
        ),
    ]);
    stack([
        income,
        fold(
            "send",
            "Send money",
            &widgets::form(&confirm::action(visit, "send"), &[], &sending, (Weight::First, "Send")),
        ),
        fold("payout", "Where earnings go", &payout),
    ])
}
