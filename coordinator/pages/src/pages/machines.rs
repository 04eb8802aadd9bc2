//! All machines, a page at a time: those that work come first.

use super::hardware;
use crate::{
    frame::{Page, Section},
    html::{Html, html},
    parts::{self, badge, card, heading, stack, table},
    problem::Result,
    site::ask,
    units,
    visit::Visit,
};
use matrixai_proto::v1::{self, market_client::MarketClient};

const PER_PAGE: u32 = 25;

pub(crate) async fn page(visit: &Visit) -> Result<Page> {
    let request = v1::ListMachinesRequest { owner: Vec::new(), per_page: PER_PAGE, page: visit.query.page() };
    let found = ask!(visit.site, MarketClient.list_machines, request)?;
    let lead = format!(
        "{} of {} online. Speeds are measured; the rest is what the owners say.",
        found.online,
        units::count(found.total, "machine")
    );
    let content = stack([
        heading("Machines", &lead),
        card("machines", "Online first", &list(&found.machines, "No machine has been enrolled yet.")),
        parts::pager(&visit.query, (found.machines.len(), PER_PAGE), Some(found.total), false),
    ]);
    Ok(Page::new(Section::Network, "Machines", content))
}

/// A table of machines.
pub(super) fn list(machines: &[v1::Machine], none: &str) -> Html {
    let row = |machine: &v1::Machine| {
        let speed =
            hardware::fgemm(machine).map_or_else(|| "not measured".to_owned(), |speed| units::speed(speed.ops_per_s));
        html(
            "<tr><th scope=\"row\">{}<div class=\"quiet small\">{}</div></th><td>{}</td><td class=\"num\">{}</td><td>{}</td><td>{}</td></tr>",
            &[
                &hardware::link(machine),
                &hardware::fittings(machine, 0),
                &badge(&machine.status),
                &speed,
                &hardware::kept(machine.reliability),
                &parts::account_link(&machine.owner),
            ],
        )
    };
    let columns = [("Machine", false), ("Status", false), ("Speed", true), ("Record", false), ("Owner", false)];
    table("Machines", &columns, &machines.iter().map(row).collect(), none)
}
