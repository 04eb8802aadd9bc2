//! The drilling (verified benchmarking) page, which lists campaigns and the outcome of recent work
//! units.

use crate::{
    components::{badge, card, full_id, heading, machine_link, note, short_id, stack, table},
    html::{Html, html},
    layout::{Page, Section},
    problem::Result,
    request_context::RequestContext,
    site::ask,
    units,
};
use matrixai_proto::v1::{self, drilling_client::DrillingClient};

/// The maximum number of work units, and of campaigns, on the page.
const ROWS: u32 = 20;

pub(crate) async fn page(context: &RequestContext) -> Result<Page> {
    let mut reply =
        ask!(context.site, DrillingClient.get_drilling, v1::GetDrillingRequest { units: ROWS })?;
    reply.campaigns.sort_by_key(|campaign| campaign.drawn >= campaign.units);
    reply.campaigns.truncate(ROWS as usize);
    let lead = "The network measures speeds by drilling (verified benchmarking): several machines \
                compute the same small work unit. Each commits to its result before any result is \
                revealed, and only bit-identical results count. Verified work earns credit in ut, \
                where 1 ut is 1/200 of a day of computing at 1 GFLOPS.";
    let beacon = note(&html(
        "Work units are sampled with a random beacon that nobody can influence. Its value in \
         round {} is {}",
        &[&reply.beat, &full_id(&reply.beacon)],
    ));
    let content = stack([
        heading("Benchmarking", &lead),
        card("campaigns", "Campaigns", &campaigns(&reply.campaigns)),
        card("units", "Latest work units", &stack([beacon, unit_table(&reply.units)])),
    ]);
    Ok(Page::new(Section::Network, "Benchmarking", content))
}

fn campaigns(campaigns: &[v1::Campaign]) -> Html {
    let rows: Html = campaigns
        .iter()
        .map(|campaign| {
            html(
                "<tr><th scope=\"row\">{}</th><td>{}</td><td class=\"num\">{}</td><td \
                 class=\"num\">{}</td><td class=\"num\">{} of {}</td><td class=\"num\">{}</td><td \
                 class=\"num\">{}</td><td class=\"num\">{}</td></tr>",
                &[
                    &short_id(&campaign.id),
                    &campaign.kernel,
                    &units::operations(campaign.difficulty_ops),
                    &campaign.redundancy,
                    &campaign.drawn,
                    &campaign.units,
                    &campaign.accepted,
                    &campaign.rejected,
                    &units::duration(campaign.interval_ms),
                ],
            )
        })
        .collect();
    let columns = [
        ("Campaign", false),
        ("Kernel", false),
        ("Work per unit", true),
        ("Machines per unit", true),
        ("Units issued", true),
        ("Accepted", true),
        ("Rejected", true),
        ("Minimum interval", true),
    ];
    table("Campaigns", &columns, &rows, "No campaign has been published yet.")
}

fn unit_table(drawn: &[v1::Unit]) -> Html {
    let rows: Html = drawn
        .iter()
        .map(|unit| {
            let replicas: Html = unit
                .replicas
                .iter()
                .map(|replica| {
                    html(
                        "<div>{} {}{}</div>",
                        &[
                            &machine_link(&replica.machine),
                            &badge(&replica.state),
                            &elapsed(replica),
                        ],
                    )
                })
                .collect();
            html(
                "<tr><th scope=\"row\">{}</th><td>{}</td><td>{}</td><td \
                 class=\"num\">{}</td><td>{}</td><td class=\"num\">{}</td></tr>",
                &[
                    &short_id(&unit.id),
                    &unit.kernel,
                    &badge(&unit.state),
                    &unit.beat,
                    &replicas,
                    &units::ut(&unit.micro_ut),
                ],
            )
        })
        .collect();
    let columns = [
        ("Work unit", false),
        ("Kernel", false),
        ("State", false),
        ("Beacon round", true),
        ("Machines and their times", false),
        ("Credit per machine", true),
    ];
    table("Work units, newest first", &columns, &rows, "No work unit has been issued yet.")
}

fn elapsed(replica: &v1::Replica) -> String {
    match replica.committed_ms.checked_sub(replica.granted_ms) {
        Some(ms) if replica.committed_ms != 0 => format!(" {}", units::duration(ms)),
        _ => String::new(),
    }
}
