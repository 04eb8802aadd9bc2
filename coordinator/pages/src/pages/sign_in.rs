//! The sign-in page. A closed network shows it in place of every other page to a visitor who is not a member,
//! so it uses nothing but the cluster's public status.

use super::keys;
use crate::{
    components::{self, card, collapsible, heading, note, paragraph, prose, stack, two_columns},
    html::{Html, html},
    layout::{Page, Section},
    membership::Exclusion,
    problem::Result,
    request_context::RequestContext,
};
use matrixai_protocol::ids;

/// Renders `/sign-in`.
pub(crate) async fn page(context: &RequestContext) -> Result<Page> {
    Ok(form(context))
}

/// Renders the ways to sign in, with the reason why the visitor's key is not accepted.
pub(crate) fn form(context: &RequestContext) -> Page {
    let here = Some(context.request.path()).filter(|path| *path != "/sign-in");
    let next = context.query.next(here.unwrap_or("/account"));
    let lead = match (&context.exclusion, &context.account) {
        (Some(exclusion), _) => prose(exclusion.message()),
        (None, Some(_)) => html("You are signed in. <a href=\"{}\">Continue</a>", &[&next]),
        (None, None) => html("Sign in as a member of a team, or with an account's own key.", &[]),
    };
    let (sign_on, key_file) =
        (keys::sign_on_card(context, &next), card("old", "Key file", &key_file(context, &next)));
    let content = stack([
        heading("Sign in", &lead),
        if sign_on.is_empty() { key_file } else { two_columns(&sign_on, &key_file) },
        newcomer(context, &next),
    ]);
    Page::new(Section::Unlisted, "Sign in", content).without_refresh()
}

fn key_file(context: &RequestContext, next: &str) -> Html {
    let is_local = context.site.agent.is_some();
    let sign_out = (!is_local && context.key.is_some())
        .then(|| collapsible("forget", "Sign out of this browser", &keys::sign_out_form()));
    stack([keys::restore_forms(context, next), sign_out.unwrap_or_default()])
}

/// Renders the way to an account of one's own, for which a closed network must admit the key first.
fn newcomer(context: &RequestContext, next: &str) -> Html {
    if !context.status.requires_membership {
        return match context.account.is_none() && context.exclusion.is_none() {
            true => note(&html("<a href=\"/account\">Open an account of your own</a>", &[])),
            false => Html::default(),
        };
    }
    if context.exclusion != Some(Exclusion::NotMember) {
        return Html::default();
    }
    let cluster = context.status.cluster_id.as_slice().try_into().ok();
    let key = context.key.as_deref().and_then(|key| key.try_into().ok());
    let content = match cluster.zip(key) {
        Some((cluster, key)) => stack([
            paragraph(&html(
                "Your key does not belong to this network. To open an account with it, ask an \
                 administrator to admit the account id {}.",
                &[&components::full_id(&ids::account_id(cluster, key))],
            )),
            keys::open_form(next),
        ]),
        None => {
            let form = match context.site.agent {
                Some(_) => keys::open_form(next),
                None => keys::create_form(next),
            };
            let steps = "Create a key, and ask an administrator to admit the account id that this \
                         page then shows.";
            collapsible("create", "Create a key", &stack([paragraph(&steps), form]))
        }
    };
    card("new", "An account of your own", &content)
}
