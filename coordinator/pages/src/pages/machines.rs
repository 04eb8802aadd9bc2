//! The paginated list of all machines, with online machines first.

use super::hardware;
use crate::{
    components::{self, badge, card, heading, stack, table},
    html::{Html, html},
    layout::{Page, Section},
    problem::Result,
    request_context::RequestContext,
    site::ask,
    units,
};
use matrixai_proto::v1::{self, market_client::MarketClient};

const PER_PAGE: u32 = 25;

pub(crate) async fn page(context: &RequestContext) -> Result<Page> {
    let request = v1::ListMachinesRequest {
        per_page: PER_PAGE,
        page: context.query.page(),
        ..Default::default()
    };
    let found = ask!(context.site, MarketClient.list_machines, request)?;
    let lead = format!(
        "{} of {} online. Speeds are benchmarked by the network, and the other details are \
         reported by the owners.",
        found.online,
        units::count(found.total, "machine")
    );
    let content = stack([
        heading("Machines", &lead),
        card(
            "machines",
            "Online first",
            &list(&found.machines, "No machine has been enrolled yet."),
        ),
        components::pager(
            &context.query,
            (found.machines.len(), PER_PAGE),
            Some(found.total),
            false,
        ),
    ]);
    Ok(Page::new(Section::Network, "Machines", content))
}

/// Renders a table of machines.
pub(super) fn list(machines: &[v1::Machine], empty_text: &str) -> Html {
    let row = |machine: &v1::Machine| {
        let speed = hardware::fgemm(machine)
            .map_or_else(|| "not benchmarked".to_owned(), |speed| units::speed(speed.ops_per_s));
        html(
            "<tr><th scope=\"row\">{}<div class=\"quiet small\">{}</div></th><td>{}</td><td \
             class=\"num\">{}</td><td>{}</td><td>{}</td></tr>",
            &[
                &hardware::link(machine),
                &hardware::resources(machine, 0),
                &badge(&machine.status),
                &speed,
                &hardware::reliability(machine.reliability),
                &components::account_link(&machine.owner),
            ],
        )
    };
    let columns = [
        ("Machine", false),
        ("Status", false),
        ("Speed", true),
        ("Reliability", false),
        ("Owner", false),
    ];
    table("Machines", &columns, &machines.iter().map(row).collect(), empty_text)
}
