//! The layout shared by all pages: navigation, the visitor's balance, and a footer that says when
//! the data was read.

use crate::{
    assets, components,
    html::{Html, html},
    request_context::RequestContext,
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
        let subnavigation = context.filter(|_| self.section == Section::Network).map(|context| {
            let tab = |(path, name): &(&str, &str)| {
                components::tab(path, name, context.request.path().starts_with(path))
            };
            components::tabs("Network", &NETWORK.iter().map(tab).collect())
        });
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
             data-cluster=\"{}\" data-signer=\"{}\"><a class=\"skip\" href=\"#content\">Skip to \
             content</a><header class=\"site\"><div class=\"bar\"><a class=\"brand\" \
             href=\"/\">MatrixAI</a><nav aria-label=\"Pages\"><ul>{}</ul></nav><span id=\"live\" \
             role=\"status\"></span><div id=\"who\">{}</div></div>{}</header><main id=\"content\" \
             data-liveness=\"{}\">{}{}</main>",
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
                &SECTIONS.iter().map(link).collect::<Html>(),
                &context.map(account_summary),
                &context.map(others),
                &refresh,
                &subnavigation,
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

fn account_summary(context: &RequestContext) -> Html {
    match &context.account {
        Some(account) => html(
            "<span><span class=\"quiet\">Balance</span> <b>{}</b> MAI{}</span><a class=\"button \
             second\" href=\"/account\">My account</a>",
            &[
                &money::at_least(money::units(&account.balance)),
                &(!context.confirmed).then_some(" (not confirmed)"),
            ],
        ),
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
