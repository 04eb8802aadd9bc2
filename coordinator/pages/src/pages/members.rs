//! The members of the visitor's account, and the terms of the member that is signed in.

use super::{job_filters, keys};
use crate::{
    components::{self, card, collapsible, definition_list, heading, note, prose, stack, table},
    confirm,
    html::{Html, html},
    layout::{Page, Section},
    problem::Result,
    request_context::RequestContext,
    roles::{self, Role},
    site::ask,
    units,
    widgets::{self, NONCE_FIELD, current_value, input},
};
use matrixai_proto::v1::{self, teams_client::TeamsClient};
use matrixai_protocol::money;
use matrixai_views::member_expiry_ms;

const PER_PAGE: usize = 50;
const TITLE: &str = "Members";

/// Renders `/account/members`.
pub(crate) async fn page(context: &RequestContext) -> Result<Page> {
    let Some(account) = &context.account else {
        return Ok(keys::signed_out_page(context, TITLE, "see your team"));
    };
    let query = &context.query;
    let request = v1::ListMembersRequest {
        account: account.id.clone(),
        after: query.raw("after").to_owned(),
        // The extra member shows whether there is a further page.
        limit: PER_PAGE as u32 + 1,
        name: query.raw("name").to_owned(),
    };
    let mut found = ask!(context.site, TeamsClient.list_members, request.clone())?;
    let last = found.members.get(PER_PAGE - 1).filter(|_| found.members.len() > PER_PAGE);
    let pager = last.map(|last| {
        note(&html("<a href=\"{}\">Next members</a>", &[&query.with("after", &last.name)]))
    });
    found.members.truncate(PER_PAGE);
    let empty_text = match request.name.is_empty() && request.after.is_empty() {
        true => "This account has no members.",
        false => "No member matches.",
    };
    let can_revoke = context.permits(Role::Admin);
    let action = can_revoke.then(|| confirm::action(context, "revoke"));
    let adding = match can_revoke {
        true => stack([
            components::paragraph(&prose(
                "This command adds a member and writes its key file, which the member can use \
                 here or with `--key`.",
            )),
            widgets::command("matrixai access add NAME --role submit --out NAME.key"),
        ]),
        false => Role::Admin.needed_to("add and revoke members"),
    };
    let name = input("Exact name", current_value(query, "name"), "size=\"16\" placeholder=\"any\"");
    let members = list(&found, &account.id, action.as_deref(), empty_text);
    let content = stack([
        heading(
            TITLE,
            &"Members act for this account with keys of their own, within a role and a daily \
              budget. Days start at midnight UTC.",
        ),
        widgets::filters("/account/members", &name, "Show"),
        card("members", "By name", &members),
        pager.unwrap_or_default(),
        card("add", "Adding a member", &adding),
    ]);
    Ok(Page::new(Section::Account, TITLE, content))
}

/// Renders the card on the account's page that describes the member that is signed in.
pub(super) fn own_card(context: &RequestContext, member: &v1::Member) -> Html {
    let terms = member.terms.clone().unwrap_or_default();
    let own_key = member.keys.iter().find(|key| Some(&key.key) == context.key.as_ref());
    let rights = match Role::of(Some(member)) {
        Role::Read => "You can read the account's jobs and their results.",
        Role::Submit => "You can start jobs and rent machines, and manage what you have started.",
        Role::Admin | Role::Owner => "You can manage the account's members and all of its jobs.",
    };
    let facts = definition_list(&[
        ("Member", &member.name),
        ("Role", &format!("{}. {rights}", terms.role)),
        ("Budget used today", &budget(member)),
        ("Available today", &mai(&member.available_today)),
        ("Limits", &limits(&terms)),
        ("Sellers", &sellers(&terms)),
        ("Key expires", &own_key.map(|key| expiry(key.expires_ms, context.status.now_ms))),
    ]);
    let again = context.portal().map(|_| {
        let form = keys::sign_on_form("/account");
        collapsible("sign-on", "Sign in again or change the team", &form)
    });
    card("member", "My membership", &stack([facts, again.unwrap_or_default()]))
}

/// Renders the table of members. With the URL of the `revoke` action, each row has a button for it.
fn list(
    found: &v1::ListMembersReply,
    account: &[u8],
    revoke: Option<&str>,
    empty_text: &str,
) -> Html {
    let row = |member: &v1::Member| {
        let terms = member.terms.clone().unwrap_or_default();
        html(
            "<tr id=\"m{}\"><th scope=\"row\">{}</th><td>{}</td><td \
             class=\"num\">{}</td><td>{}</td><td>{}</td><td>{}</td><td><span \
             class=\"untrusted\">{}</span></td>{}</tr>",
            &[
                // The id keeps a live update from moving a button to another member's row.
                &hex::encode(&member.name),
                &job_filters::link(account, ("member", &member.name)),
                &roles::name(member),
                &budget(member),
                &limits(&terms),
                &sellers(&terms),
                &expiry(member_expiry_ms(member).unwrap_or(0), found.now_ms),
                &if member.sponsor.is_empty() { "the account's key" } else { &member.sponsor },
                &revoke.map(|action| html("<td>{}</td>", &[&revoke_form(action, &member.name)])),
            ],
        )
    };
    let mut columns = vec![
        ("Member", false),
        ("Role", false),
        ("Budget used today", true),
        ("Limits", false),
        ("Sellers", false),
        ("Expires", false),
        ("Added by", false),
    ];
    columns.extend(revoke.map(|_| ("Access", false)));
    table(TITLE, &columns, &found.members.iter().map(row).collect(), empty_text)
}

fn revoke_form(action: &str, name: &str) -> Html {
    html(
        "<form class=\"deed\" method=\"post\" action=\"{}\">{}{}<button class=\"grave\" \
         aria-label=\"Revoke {}\">Revoke</button></form>",
        &[&action, &html(NONCE_FIELD, &[]), &widgets::hidden_input("member", name), &name],
    )
}

/// Formats minor units, which the protocol leaves empty if there are none.
fn mai(minor: &str) -> String {
    format!("{} MAI", money::rounded(money::units(minor)))
}

fn budget(member: &v1::Member) -> String {
    let daily = member.terms.as_ref().map_or("", |terms| &terms.daily_budget);
    match (money::units(&member.spent_today), money::units(daily)) {
        (0, 0) => "free jobs only".to_owned(),
        (spent, _) => format!("{} of {}", money::rounded(spent), mai(daily)),
    }
}

fn limits(terms: &v1::MemberTerms) -> String {
    let limits = [
        (terms.cores_max > 0).then(|| units::count(terms.cores_max, "core")),
        (terms.gpus_max > 0).then(|| units::count(terms.gpus_max, "GPU")),
        (terms.weight > 1).then(|| format!("weight {}", terms.weight)),
    ];
    let limits: Vec<String> = limits.into_iter().flatten().collect();
    if limits.is_empty() { "none".to_owned() } else { limits.join(", ") }
}

fn sellers(terms: &v1::MemberTerms) -> Html {
    if terms.sellers.is_empty() {
        return html("any", &[]);
    }
    terms.sellers.iter().map(|seller| html("{} ", &[&components::account_link(seller)])).collect()
}

fn expiry(expires_ms: u64, now_ms: u64) -> Html {
    match expires_ms {
        0 => html("never", &[]),
        _ if expires_ms <= now_ms => {
            html("{} {}", &[&components::badge("expired"), &components::timestamp(expires_ms)])
        }
        _ => components::timestamp(expires_ms),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(member: v1::Member, revoke: Option<&str>) -> String {
        let found = v1::ListMembersReply { members: vec![member], now_ms: 5_000 };
        list(&found, &[1; 20], revoke, "").into_string()
    }

    #[test]
    fn names_stay_text() {
        let name = "\"><script>x&project=y".to_owned();
        let member = v1::Member { name: name.clone(), sponsor: name, ..Default::default() };
        let text = shown(member, Some("/do/revoke"));
        assert!(!text.contains("<script") && !text.contains("&amp;project=y\">&"), "{text}");
        assert!(text.contains("member=%22%3E%3Cscript%3Ex%26project%3Dy\""), "{text}");
    }

    #[test]
    fn a_member_expires_with_its_last_key() {
        let expires = |times: &[u64]| {
            let key = |ms: &u64| v1::DelegatedKey { expires_ms: *ms, ..Default::default() };
            shown(v1::Member { keys: times.iter().map(key).collect(), ..Default::default() }, None)
        };
        assert!(expires(&[1_000, 0, 9_000]).contains(">never<"));
        assert!(!expires(&[9_000, 1_000]).contains("expired"));
        assert!(expires(&[1_000, 5_000]).contains("expired"));
    }
}
