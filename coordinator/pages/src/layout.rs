//! The layout shared by all pages: navigation, the visitor's balance, and a footer that says when
//! the data was read.

use crate::{
    assets, components,
    html::{Html, html},
    request_context::RequestContext,
    roles,
};
use matrixai_protocol::money;

/// The sections of the site's navigation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Section {
    Market,
    Jobs,
    Share,
    Network,
    Account,
    /// A web page that belongs to no section of the navigation.
    Unlisted,
}

/// How often the browser refetches a page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RefreshMode {
    /// The browser never refetches the web page.
    Never,
    /// The page is refetched after a cluster event, and once a minute.
    OnChange,
    /// The page is also refetched every second or two, because its content changes without events.
    Frequent,
}

/// A page's content and metadata, without the shared layout.
#[derive(Debug)]
pub(crate) struct Page {
    pub(crate) section: Section,
    pub(crate) title: String,
    pub(crate) content: Html,
    pub(crate) refresh: RefreshMode,
    /// A cookie to set with the response.
    pub(crate) cookie: Option<String>,
}

const SECTIONS: [(Section, &str, &str); 4] = [
    (Section::Market, "/", "Market"),
    (Section::Jobs, "/jobs", "Jobs"),
    (Section::Share, "/share", "Share a device"),
    (Section::Network, "/network", "Network"),
];

const NETWORK: [(&str, &str); 9] = [
    ("/network", "Coordinators"),
    ("/machines", "Machines"),
    ("/pools", "Pools"),
    ("/catalog", "Catalog"),
    ("/drilling", "Benchmarking"),
    ("/power", "Contribution"),
    ("/blocks", "Blocks"),
    ("/economy", "Economy"),
    ("/check", "Check a receipt"),
];

const ACCOUNT: [(&str, &str); 5] = [
    ("/account", "Overview"),
    ("/account/statement", "Statement"),
    ("/account/usage", "Usage"),
    ("/account/members", "Members"),
    ("/account/storage", "Storage"),
];

impl Page {
    pub(crate) fn new(section: Section, title: impl Into<String>, content: Html) -> Self {
        Self { section, title: title.into(), content, refresh: RefreshMode::OnChange, cookie: None }
    }

    pub(crate) fn refresh_often(self, busy: bool) -> Self {
        Self { refresh: if busy { RefreshMode::Frequent } else { self.refresh }, ..self }
    }

    pub(crate) fn without_refresh(self) -> Self {
        Self { refresh: RefreshMode::Never, ..self }
    }

    /// Renders the document up to the footer, which is separate because it changes with every log
    /// entry. Without a request context, the page shows no cluster data.
    pub(crate) fn body(&self, context: Option<&RequestContext>) -> String {
        let link = |(section, path, name): &(Section, &str, &str)| {
            components::tab(path, name, *section == self.section)
        };
        let refresh = match self.refresh {
            RefreshMode::Never => "still",
            RefreshMode::OnChange => "calm",
            RefreshMode::Frequent => "busy",
        };
        html(
            "<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\"><meta \
             name=\"viewport\" content=\"width=device-width, initial-scale=1\"><title>{} · \
             MatrixAI</title><link rel=\"stylesheet\" href=\"{}\"><link rel=\"icon\" \
             href=\"data:,\"><script type=\"module\" src=\"{}\"></script></head><body \
             data-cluster=\"{}\" data-signer=\"{}\" data-membership=\"{}\" data-portal=\"{}\"><a \
             class=\"skip\" href=\"#content\">Skip to \
             content</a><header class=\"site\"><div class=\"bar\"><a class=\"brand\" \
             href=\"/\">MatrixAI</a><nav aria-label=\"Pages\"><ul>{}</ul></nav><span id=\"live\" \
             role=\"status\"></span><div id=\"who\">{}</div></div>{}</header><main id=\"content\" \
             data-liveness=\"{}\">{}{}{}</main>",
            &[
                &self.title,
                &assets::url("style.css"),
                &assets::url("site.js"),
                &context.map(|context| hex::encode(&context.status.cluster_id)),
                &if context.is_some_and(|context| context.site.agent.is_some()) {
                    "program"
                } else {
                    "browser"
                },
                &context.map(membership_state),
                &context.and_then(RequestContext::portal),
                &SECTIONS.iter().map(link).collect::<Html>(),
                &context.map(account_summary),
                &context.map(others),
                &refresh,
                &context.filter(|_| self.section != Section::Unlisted).map(access_notice),
                &context.map(|context| subnavigation(self.section, context)),
                &self.content,
            ],
        )
        .into_string()
    }
}

/// Renders the footer and the end of the document.
pub(crate) fn footer(context: Option<&RequestContext>) -> String {
    let view = context.map(|RequestContext { status, site, genesis, .. }| {
        let raw_links = html(
            " Raw data: <a href=\"/api/status\">JSON</a>, <a href=\"/metrics\">metrics</a>.",
            &[],
        );
        html(
            "{}<span title=\"Read from coordinator {} at log entry {}\">Updated {}.</span>{} ",
            &[
                &genesis
                    .test_network
                    .then_some("This is a test network, and its money has no value. "),
                &status.node,
                &status.applied,
                &components::timestamp(status.now_ms),
                &site.agent.is_none().then_some(raw_links),
            ],
        )
    });
    html(
        "<footer id=\"view\"><p>{}Version {}.</p></footer></body></html>\n",
        &[&view, &env!("CARGO_PKG_VERSION")],
    )
    .into_string()
}

fn subnavigation(section: Section, context: &RequestContext) -> Html {
    let here = context.request.path();
    match section {
        Section::Network => {
            let tab = |(path, name)| components::tab(path, name, here.starts_with(path));
            components::tabs("Network", &NETWORK.into_iter().map(tab).collect())
        }
        Section::Account if context.account.is_some() => {
            let tab = |(path, name)| components::tab(path, name, here == path);
            components::tabs("Account", &ACCOUNT.into_iter().map(tab).collect())
        }
        _ => Html::default(),
    }
}

/// Tells the wallet whether the network needs a membership claim, and what became of this request's claim.
fn membership_state(context: &RequestContext) -> &'static str {
    match context.is_excluded() {
        _ if !context.status.requires_membership => "",
        false => "accepted",
        true if context.cookie("member").is_some() => "refused",
        true => "missing",
    }
}

/// Renders the notice for a visitor whose key can no longer act.
fn access_notice(context: &RequestContext) -> Html {
    match (&context.exclusion, &context.account) {
        (Some(exclusion), _) => html(
            "<p class=\"notice\">{} <a href=\"/sign-in\">Go to the sign-in page</a></p>",
            &[&exclusion.message()],
        ),
        (None, Some(account)) if account.suspended => html(
            "<p class=\"notice\">The network's administrators have suspended this account. It \
             can stop its jobs and rentals, but cannot start anything or send money.</p>",
            &[],
        ),
        _ => Html::default(),
    }
}

fn account_summary(context: &RequestContext) -> Html {
    match &context.account {
        Some(account) => html(
            "{}<span><span class=\"quiet\">Balance</span> <b>{}</b> MAI{}</span><a class=\"button \
             second\" href=\"/account\">My account</a>",
            &[
                &account.member.as_ref().map(|member| {
                    html(
                        "<span class=\"member\"><b>{}</b> ({})</span>",
                        &[&member.name, &roles::name(member)],
                    )
                }),
                &money::at_least(money::units(&account.balance)),
                &(!context.confirmed).then_some(" (not confirmed)"),
            ],
        ),
        None if context.expects_sign_in() => {
            html("<a class=\"button second\" href=\"/sign-in\">Sign in</a>", &[])
        }
        None => html("<a class=\"button second\" href=\"/account\">Open an account</a>", &[]),
    }
}

/// Renders the hidden notice that appears when the server stops responding.
fn others(context: &RequestContext) -> Html {
    if context.site.agent.is_some() {
        return html(
            "<p id=\"lost\" hidden>This page may be out of date. Check that <code>matrixai \
             open</code> is still running.</p>",
            &[],
        );
    }
    // Visitors of a public URL may be unable to reach the coordinators' own addresses.
    let peers = context
        .status
        .nodes
        .iter()
        .filter(|_| context.status.public_url.is_empty())
        .filter(|node| node.id != context.status.node && !node.web.is_empty());
    let links: Html =
        peers.map(|node| html(" <a href=\"//{}/\">{}</a>", &[&node.web, &node.web])).collect();
    let more = if links.is_empty() { "" } else { " Other coordinators:" };
    html(
        "<p id=\"lost\" hidden>This coordinator is not responding, so this page may be out of \
         date.{}{}</p>",
        &[&more, &links],
    )
}
