//! The network: its coordinators, whether they hold the same state, and what happened last.

use crate::{
    frame::{Page, Section},
    html::{Html, html},
    parts::{self, badge, card, figures, halves, heading, note, short_id, stack, table},
    problem::Result,
    site::ask,
    units,
    visit::Visit,
};
use matrixai_proto::v1::{self, cluster_client::ClusterClient, market_client::MarketClient};

const EVENTS: u32 = 20;

/// Kinds of events: how an address names them, how people do, and their topics. Drilling and blocks would push all others out within a minute.
const KINDS: [(&str, &str, &[&str]); 7] = [
    (
        "",
        "All but drilling and blocks",
        &[
            "account",
            "agreement",
            "campaign",
            "economy",
            "job",
            "machine",
            "node",
            "offer",
            "order",
            "policy",
            "proposal",
            "root",
            "segment",
            "stake",
        ],
    ),
    ("jobs", "Jobs", &["job"]),
    ("market", "Market", &["agreement", "offer", "order"]),
    ("machines", "Machines", &["machine", "stake"]),
    ("rules", "Coordinators and rules", &["economy", "node", "policy", "proposal", "root", "segment"]),
    ("drilling", "Drilling", &["campaign", "unit"]),
    ("blocks", "Blocks", &["block"]),
];

pub(crate) async fn page(visit: &Visit) -> Result<Page> {
    let Visit { site, status, genesis, query, .. } = visit;
    let (chosen, _, topics) = KINDS.iter().find(|(name, ..)| *name == query.text("events")).unwrap_or(&KINDS[0]);
    let request =
        v1::ListEventsRequest { topics: topics.iter().map(|topic| (*topic).to_owned()).collect(), limit: EVENTS };
    let newest = ask!(site, ClusterClient.list_events, request)?.events;
    let machines =
        ask!(site, MarketClient.list_machines, v1::ListMachinesRequest { per_page: 1, ..Default::default() })?;
    let tabs =
        KINDS.iter().map(|(name, title, _)| parts::tab(&format!("?events={name}#events"), title, name == chosen));
    let leader =
        if status.leader == 0 { "none leads now".to_owned() } else { format!("coordinator {} leads", status.leader) };
    let title = if genesis.network.is_empty() { "Network".to_owned() } else { format!("Network {}", genesis.network) };
    let content = stack([
        heading(
            &title,
            &"Coordinators keep one ledger together and check each other. You need not believe any of them.",
        ),
        html("<p><a class=\"button\" href=\"/check\">Check it yourself</a></p>", &[]),
        figures(&[
            ("Coordinators", &status.nodes.len(), &leader),
            ("Machines online", &machines.online, &format!("of {} enrolled", machines.total)),
            ("Entries of the log", &status.applied, &format!("{} committed, term {}", status.committed, status.term)),
        ]),
        halves(
            &card("nodes", "Coordinators", &nodes(status)),
            &card("roots", "Do they hold the same state?", &roots(status)),
        ),
        card("events", "Latest events", &stack([parts::tabs("Kinds of events", &tabs.collect()), events(&newest)])),
    ]);
    Ok(Page::new(Section::Network, "Network", content))
}

fn nodes(status: &v1::GetStatusReply) -> Html {
    let row = |node: &v1::NodeStatus| {
        let heard = match node.heard_ms {
            _ if node.id == status.node => "this one".to_owned(),
            u64::MAX => "never".to_owned(),
            ..5_000 => "just now".to_owned(),
            ms => format!("{} ago", units::seconds(ms / 1_000)),
        };
        let standing = if node.id == status.leader { "leader" } else { &node.standing };
        html(
            "<tr><th scope=\"row\">{} {}</th><td>{}</td><td><a href=\"//{}/\">{}</a></td><td>{}</td></tr>",
            &[&node.id, &badge(standing), &node.grpc, &node.web, &node.web, &heard],
        )
    };
    let columns = [("Coordinator", false), ("gRPC", false), ("Pages", false), ("Heard", false)];
    stack([
        table("Coordinators", &columns, &status.nodes.iter().map(row).collect(), ""),
        note(&html("Cluster {}", &[&parts::whole_id(&status.cluster_id)])),
    ])
}

fn roots(status: &v1::GetStatusReply) -> Html {
    let row = |root: &v1::AttestedRoot| {
        html(
            "<tr><th scope=\"row\">{}</th><td class=\"num\">{}</td><td class=\"num\">{}</td><td>{}</td></tr>",
            &[&root.node, &root.epoch, &root.index, &short_id(&root.root)],
        )
    };
    let columns = [("Coordinator", false), ("Epoch", true), ("Entry", true), ("Hash of its state", false)];
    let verdict = match status.roots.windows(2).all(|pair| pair[0].root == pair[1].root) {
        _ if status.roots.is_empty() => Html::default(),
        true => html("<p>{} All coordinators hold the same state.</p>", &[&badge("equal")]),
        false => html("<p>{} The coordinators' states differ.</p>", &[&badge("unequal")]),
    };
    stack([
        verdict,
        table("Hashes", &columns, &status.roots.iter().map(row).collect(), "No epoch has been attested by all yet."),
    ])
}

fn events(events: &[v1::Event]) -> Html {
    let row = |event: &v1::Event| {
        html("<li>{}<span>{}</span></li>", &[&parts::moment(event.now_ms), &parts::prose(&event.text)])
    };
    match events {
        [] => html("<p class=\"empty\">This coordinator remembers none.</p>", &[]),
        _ => html("<ul class=\"events\">{}</ul>", &[&events.iter().map(row).collect::<Html>()]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_that_differ_are_said_to() {
        let of = |roots: [u8; 3]| {
            let roots = roots.map(|byte| v1::AttestedRoot { root: vec![byte; 32], ..Default::default() }).to_vec();
            super::roots(&v1::GetStatusReply { roots, ..Default::default() }).into_string()
        };
        assert!(of([1, 1, 1]).contains("hold the same state") && of([1, 1, 2]).contains("states differ"));
    }
}
