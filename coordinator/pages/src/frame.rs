//! What every page has around its content: where the reader is, his balance, and whose view it all is.

use crate::{
    assets,
    html::{Html, html},
    money, parts,
    visit::Visit,
};

/// The parts of the site.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Section {
    Market,
    Jobs,
    Share,
    Network,
    Account,
    /// Nowhere in the navigation.
    Elsewhere,
}

/// How often a browser fetches a page again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Liveness {
    /// Never.
    Still,
    /// When something has happened, and once a minute.
    Calm,
    /// Also every second or two: what it shows changes without events.
    Busy,
}

/// A page without its frame.
#[derive(Debug)]
pub(crate) struct Page {
    pub(crate) section: Section,
    pub(crate) title: String,
    pub(crate) content: Html,
    pub(crate) liveness: Liveness,
    /// A cookie that comes with it.
    pub(crate) cookie: Option<String>,
}

const SECTIONS: [(Section, &str, &str); 4] = [
    (Section::Market, "/", "Market"),
    (Section::Jobs, "/jobs", "Jobs"),
    (Section::Share, "/share", "Share a device"),
    (Section::Network, "/network", "Network"),
];

const NETWORK: [(&str, &str); 7] = [
    ("/network", "Coordinators"),
    ("/machines", "Machines"),
    ("/drilling", "Drilling"),
    ("/power", "Contribution"),
    ("/blocks", "Blocks"),
    ("/economy", "Economy"),
    ("/check", "Check a receipt"),
];

impl Page {
    pub(crate) fn new(section: Section, title: impl Into<String>, content: Html) -> Self {
        Self { section, title: title.into(), content, liveness: Liveness::Calm, cookie: None }
    }

    pub(crate) fn busy(self, busy: bool) -> Self {
        Self { liveness: if busy { Liveness::Busy } else { self.liveness }, ..self }
    }

    pub(crate) fn still(self) -> Self {
        Self { liveness: Liveness::Still, ..self }
    }

    /// The document up to its footer, which alone changes with every entry of the log. Without a visit it names no cluster.
    pub(crate) fn body(&self, visit: Option<&Visit>) -> String {
        let link = |(section, path, name): &(Section, &str, &str)| parts::tab(path, name, *section == self.section);
        let below = visit.filter(|_| self.section == Section::Network).map(|visit| {
            let tab = |(path, name): &(&str, &str)| parts::tab(path, name, visit.request.path().starts_with(path));
            parts::tabs("Network", &NETWORK.iter().map(tab).collect())
        });
        let liveness = match self.liveness {
            Liveness::Still => "still",
            Liveness::Calm => "calm",
            Liveness::Busy => "busy",
        };
        html(
            "<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\">\
             <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\
             <title>{} · MatrixAI</title><link rel=\"stylesheet\" href=\"{}\"><link rel=\"icon\" href=\"data:,\">\
             <script type=\"module\" src=\"{}\"></script></head><body data-cluster=\"{}\" data-signer=\"{}\">\
             <a class=\"skip\" href=\"#content\">Skip to content</a>\
             <header class=\"site\"><div class=\"bar\"><a class=\"brand\" href=\"/\">MatrixAI</a>\
             <nav aria-label=\"Pages\"><ul>{}</ul></nav><span id=\"live\" role=\"status\"></span>\
             <div id=\"who\">{}</div></div>{}</header><main id=\"content\" data-liveness=\"{}\">{}{}</main>",
            &[
                &self.title,
                &assets::address("style.css"),
                &assets::address("site.js"),
                &visit.map(|visit| hex::encode(&visit.status.cluster_id)),
                &if visit.is_some_and(|visit| visit.site.keeper.is_some()) { "program" } else { "browser" },
                &SECTIONS.iter().map(link).collect::<Html>(),
                &visit.map(who),
                &visit.map(others),
                &liveness,
                &below,
                &self.content,
            ],
        )
        .into_string()
    }
}

/// The rest of the document.
pub(crate) fn footer(visit: Option<&Visit>) -> String {
    let view = visit.map(|Visit { status, site, genesis, .. }| {
        let figures = html(" Exact figures: <a href=\"/api/status\">JSON</a>, <a href=\"/metrics\">metrics</a>.", &[]);
        html(
            "{}As coordinator {} had applied the log up to entry {}, at {}.{} ",
            &[
                &genesis.test_network.then_some("A test network: its money has no value. "),
                &status.node,
                &status.applied,
                &parts::moment(status.now_ms),
                &site.keeper.is_none().then_some(figures),
            ],
        )
    });
    html("<footer id=\"view\"><p>{}Version {}.</p></footer></body></html>\n", &[&view, &env!("CARGO_PKG_VERSION")])
        .into_string()
}

fn who(visit: &Visit) -> Html {
    match &visit.account {
        Some(account) => html(
            "<span><span class=\"quiet\">Balance</span> <b>{}</b> MAI{}</span><a class=\"button second\" href=\"/account\">My account</a>",
            &[&money::at_least(money::units(&account.balance)), &(!visit.confirmed).then_some(" (not confirmed)")],
        ),
        None => html("<a class=\"button second\" href=\"/account\">Open an account</a>", &[]),
    }
}

/// What a page shows once its server has fallen silent.
fn others(visit: &Visit) -> Html {
    if visit.site.keeper.is_some() {
        return html(
            "<p id=\"lost\" hidden>These figures may be old. Does <code>matrixai open</code> still run?</p>",
            &[],
        );
    }
    let others = visit.status.nodes.iter().filter(|node| node.id != visit.status.node && !node.web.is_empty());
    let links: Html = others.map(|node| html(" <a href=\"//{}/\">{}</a>", &[&node.web, &node.web])).collect();
    let more = if links.is_empty() { "" } else { " Other coordinators:" };
    html(
        "<p id=\"lost\" hidden>This coordinator does not answer, so these figures may be old.{}{}</p>",
        &[&more, &links],
    )
}
