//! The network page: the coordinators, whether their states match, and recent events.

use crate::{
    components::{
        self, badge, card, heading, note, short_id, stack, stat_cards, table, two_columns,
    },
    html::{Html, html},
    layout::{Page, Section},
    problem::Result,
    request_context::RequestContext,
    site::ask,
    units,
};
use matrixai_proto::v1::{self, cluster_client::ClusterClient, market_client::MarketClient};

const EVENTS: u32 = 20;

/// The event filters, each with its query value, label and topics. The default excludes drilling
/// and blocks, whose events would displace all others within a minute.
const KINDS: [(&str, &str, &[&str]); 7] = [
    (
        "",
        "All except benchmarking and blocks",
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
    (
        "rules",
        "Coordinators and policy",
        &["economy", "node", "policy", "proposal", "root", "segment"],
    ),
    ("drilling", "Benchmarking", &["campaign", "unit"]),
    ("blocks", "Blocks", &["block"]),
];

pub(crate) async fn page(context: &RequestContext) -> Result<Page> {
    let RequestContext { site, status, genesis, query, .. } = context;
    let (chosen, _, topics) =
        KINDS.iter().find(|(name, ..)| *name == query.text("events")).unwrap_or(&KINDS[0]);
    let request = v1::ListEventsRequest {
        topics: topics.iter().map(|topic| (*topic).to_owned()).collect(),
        limit: EVENTS,
    };
    let newest = ask!(site, ClusterClient.list_events, request)?.events;
    let machines = ask!(
        site,
        MarketClient.list_machines,
        v1::ListMachinesRequest { per_page: 1, ..Default::default() }
    )?;
    let tabs = KINDS.iter().map(|(name, title, _)| {
        components::tab(&format!("?events={name}#events"), title, name == chosen)
    });
    let leader = if status.leader == 0 {
        "no leader at the moment".to_owned()
    } else {
        format!("coordinator {} is the leader", status.leader)
    };
    let title = if genesis.network.is_empty() {
        "Network".to_owned()
    } else {
        format!("Network {}", genesis.network)
    };
    let content = stack([
        heading(
            &title,
            &"The coordinators maintain one replicated ledger and check each other's state. You \
              can verify their records yourself.",
        ),
        html("<p><a class=\"button\" href=\"/check\">Check a receipt</a></p>", &[]),
        stat_cards(&[
            ("Coordinators", &status.nodes.len(), &leader),
            ("Tolerates", &status.tolerates, &"dishonest coordinators"),
            ("Machines online", &machines.online, &format!("of {} enrolled", machines.total)),
            (
                "Log entries",
                &status.applied,
                &format!("{} committed, term {}", status.committed, status.term),
            ),
        ]),
        two_columns(
            &card("nodes", "Coordinators", &nodes(status)),
            &card("roots", "State consistency", &roots(status)),
        ),
        card(
            "events",
            "Latest events",
            &stack([components::tabs("Event types", &tabs.collect()), events(&newest)]),
        ),
    ]);
    Ok(Page::new(Section::Network, "Network", content))
}

fn nodes(status: &v1::GetStatusReply) -> Html {
    let row = |node: &v1::NodeStatus| {
        let last_contact = match node.heard_ms {
            _ if node.id == status.node => "this coordinator".to_owned(),
            u64::MAX => "never".to_owned(),
            ..5_000 => "just now".to_owned(),
            ms => format!("{} ago", units::seconds(ms / 1_000)),
        };
        let web = match status.public_url.strip_prefix("https://") {
            Some(public) if node.id == status.node => public,
            Some(_) | None => node.web.as_str(),
        };
        let standing = if node.id == status.leader { "leader" } else { &node.standing };
        html(
            "<tr><th scope=\"row\">{} {}</th><td>{}</td><td><a \
             href=\"//{}/\">{}</a></td><td>{}</td></tr>",
            &[&node.id, &badge(standing), &node.grpc, &web, &web, &last_contact],
        )
    };
    let columns =
        [("Coordinator", false), ("gRPC", false), ("Web address", false), ("Last contact", false)];
    stack([
        table("Coordinators", &columns, &status.nodes.iter().map(row).collect(), ""),
        note(&html("Cluster {}", &[&components::full_id(&status.cluster_id)])),
    ])
}

fn roots(status: &v1::GetStatusReply) -> Html {
    let row = |root: &v1::AttestedRoot| {
        html(
            "<tr><th scope=\"row\">{}</th><td class=\"num\">{}</td><td \
             class=\"num\">{}</td><td>{}</td></tr>",
            &[&root.node, &root.epoch, &root.index, &short_id(&root.root)],
        )
    };
    let columns = [("Coordinator", false), ("Epoch", true), ("Entry", true), ("State hash", false)];
    let verdict = match status.roots.windows(2).all(|pair| pair[0].root == pair[1].root) {
        _ if status.roots.is_empty() => Html::default(),
        true => html("<p>{} All coordinators hold the same state.</p>", &[&badge("equal")]),
        false => html("<p>{} The coordinators' states differ.</p>", &[&badge("unequal")]),
    };
    stack([
        verdict,
        table(
            "Hashes",
            &columns,
            &status.roots.iter().map(row).collect(),
            "No epoch has been attested by all coordinators yet.",
        ),
    ])
}

fn events(events: &[v1::Event]) -> Html {
    let row = |event: &v1::Event| {
        html(
            "<li>{}<span>{}</span></li>",
            &[&components::timestamp(event.now_ms), &components::prose(&event.text)],
        )
    };
    match events {
        [] => {
            html("<p class=\"empty\">This coordinator has no recent events of this type.</p>", &[])
        }
        _ => html("<ul class=\"events\">{}</ul>", &[&events.iter().map(row).collect::<Html>()]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn differing_hashes_are_reported() {
        let of = |roots: [u8; 3]| {
            let roots = roots
                .map(|byte| v1::AttestedRoot { root: vec![byte; 32], ..Default::default() })
                .to_vec();
            super::roots(&v1::GetStatusReply { roots, ..Default::default() }).into_string()
        };
        assert!(
            of([1, 1, 1]).contains("hold the same state")
                && of([1, 1, 2]).contains("states differ")
        );
    }
}
