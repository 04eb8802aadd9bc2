//! Drilling: the campaigns, and why each unit was decided as it was.

use crate::{
    frame::{Page, Section},
    html::{Html, html},
    parts::{badge, card, heading, machine_link, note, short_id, stack, table, whole_id},
    problem::Result,
    site::ask,
    units,
    visit::Visit,
};
use matrixai_proto::v1::{self, drilling_client::DrillingClient};

/// Units, and campaigns, on the page.
const ROWS: u32 = 20;

pub(crate) async fn page(visit: &Visit) -> Result<Page> {
    let mut shown = ask!(visit.site, DrillingClient.get_drilling, v1::GetDrillingRequest { units: ROWS })?;
    shown.campaigns.sort_by_key(|campaign| campaign.drawn >= campaign.units);
    shown.campaigns.truncate(ROWS as usize);
    let lead = "How speeds are measured: small tests that several machines compute. Each commits to its result before any is revealed, and \
                only results that are equal to the bit count.";
    let beacon = note(&html(
        "Drawn by a beacon that nobody can choose. Its beat {} is {}",
        &[&shown.beat, &whole_id(&shown.beacon)],
    ));
    let content = stack([
        heading("Drilling", &lead),
        card("campaigns", "Campaigns", &campaigns(&shown.campaigns)),
        card("units", "Latest units", &stack([beacon, drilled(&shown.units)])),
    ]);
    Ok(Page::new(Section::Network, "Drilling", content))
}

fn campaigns(campaigns: &[v1::Campaign]) -> Html {
    let rows: Html = campaigns
        .iter()
        .map(|campaign| {
            html(
                "<tr><th scope=\"row\">{}</th><td>{}</td><td class=\"num\">{}</td><td class=\"num\">{}</td>\
                 <td class=\"num\">{} of {}</td><td class=\"num\">{}</td><td class=\"num\">{}</td><td class=\"num\">{}</td></tr>",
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
        ("Work of a unit", true),
        ("Machines each", true),
        ("Drawn", true),
        ("Accepted", true),
        ("Rejected", true),
        ("Least interval", true),
    ];
    table("Campaigns", &columns, &rows, "No campaign has been published yet.")
}

fn drilled(drawn: &[v1::Unit]) -> Html {
    let rows: Html = drawn
        .iter()
        .map(|unit| {
            let replicas: Html = unit
                .replicas
                .iter()
                .map(|replica| {
                    html(
                        "<div>{} {}{}</div>",
                        &[&machine_link(&replica.machine), &badge(&replica.state), &took(replica)],
                    )
                })
                .collect();
            html(
                "<tr><th scope=\"row\">{}</th><td>{}</td><td>{}</td><td class=\"num\">{}</td><td>{}</td>\
                 <td class=\"num\">{}</td></tr>",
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
        ("Unit", false),
        ("Kernel", false),
        ("State", false),
        ("Drawn at beat", true),
        ("Machines and their times", false),
        ("Credit each", true),
    ];
    table("Units, newest first", &columns, &rows, "No unit has been drawn yet.")
}

fn took(replica: &v1::Replica) -> String {
    match replica.committed_ms.checked_sub(replica.granted_ms) {
        Some(ms) if replica.committed_ms != 0 => format!(" {}", units::duration(ms)),
        _ => String::new(),
    }
}
