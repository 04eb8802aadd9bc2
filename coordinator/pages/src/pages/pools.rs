//! The list of computing pools, and the page of one pool with its members.

use super::hardware;
use crate::{
    capability::Capabilities,
    components::{self, badge, card, definition_list, heading, stack, table, two_columns},
    html::{Html, html},
    layout::{Page, Section},
    problem::Result,
    request_context::RequestContext,
    site::ask,
    units, widgets,
};
use matrixai_proto::v1::{self, market_client::MarketClient};
use matrixai_views::fee_percent;

const LEAD: &str = "A pool sells the machines of many owners under one name and at one price, and \
                    replaces a machine that is lost during a rental.";

pub(crate) async fn page(context: &RequestContext) -> Result<Page> {
    let request = v1::ListPoolsRequest { after: context.query.text("after").to_owned() };
    let found = ask!(context.site, MarketClient.list_pools, request)?;
    let columns = [
        ("Pool", false),
        ("Price per machine-hour", true),
        ("Free machines", true),
        ("Combined speed", true),
        ("Reliability", false),
        ("Fee", true),
    ];
    let rows = found.pools.iter().map(pool_row).collect();
    let next = found.pools.last().filter(|_| found.more);
    let next = next.map(|last| html("<p><a href=\"/pools?after={}\">Next</a></p>", &[&last.name]));
    let content = stack([
        heading("Pools", &LEAD),
        card("pools", "By name", &table("Pools", &columns, &rows, "No pool has been created yet.")),
        next.unwrap_or_default(),
        card(
            "create",
            "Create a pool",
            &widgets::command("matrixai pool create NAME --price 0.5 --fee 5"),
        ),
    ]);
    Ok(Page::new(Section::Network, "Pools", content))
}

pub(crate) async fn detail_page(context: &RequestContext) -> Result<Page> {
    let request = v1::GetPoolRequest { name: context.path_param("name").to_owned() };
    let found = ask!(context.site, MarketClient.get_pool, request)?;
    let pool = found.pool.unwrap_or_default();
    let (name, title) = (&pool.name, format!("Pool {}", pool.name));
    let lead = format!(
        "The pool has {} of {}, and {} can be rented now.",
        units::count(pool.machines, "machine"),
        units::count(pool.owners, "owner"),
        pool.free
    );
    let columns = [
        ("Machine", false),
        ("Status", false),
        ("Owner", false),
        ("Income", true),
        ("Fees paid", true),
    ];
    let rows = found.members.iter().map(member_row).collect();
    let (purpose, command) = example(name, &found.members);
    let usage = stack([
        components::paragraph(&purpose),
        widgets::command(&command),
        components::paragraph(&"Add one of your machines to it:"),
        widgets::command(&format!("matrixai pool join {name} MACHINE")),
    ]);
    let content = stack([
        heading(&title, &lead),
        rent_button(name),
        two_columns(
            &card("terms", "Terms", &terms(&pool)),
            &card("capacity", "Capacity and record", &capacity(&pool)),
        ),
        card("members", "Members", &table("Members", &columns, &rows, "The pool has no machines.")),
        card("usage", "Use this pool", &usage),
    ]);
    Ok(Page::new(Section::Network, title, content))
}

/// Returns the purpose and the text of a command that the pool's machines can run for a renter.
fn example(name: &str, members: &[v1::PoolMember]) -> (&'static str, String) {
    let machines = members.iter().filter_map(|member| member.machine.as_ref());
    let all: Vec<Capabilities> = machines.map(Capabilities::for_renters).collect();
    let query = format!("--where 'pool == \"{name}\"'");
    if all.is_empty() || all.iter().any(|can| can.containers) {
        let command = format!("matrixai run --budget 1 {query} --image alpine -- nproc");
        ("Run a container on the pool:", command)
    } else if all.iter().any(|can| can.programs) {
        ("Run a program on the pool:", format!("matrixai run --budget 1 {query} -- nproc"))
    } else {
        ("Train a model on the pool:", format!("matrixai train --data FILE {query}"))
    }
}

/// Renders a link to a pool's page.
pub(super) fn link(name: &str) -> Html {
    html("<a href=\"/pools/{}\">{}</a>", &[&name, &name])
}

/// Renders the button that orders any machine of a pool. Only such an order gets a replacement.
pub(super) fn rent_button(name: &str) -> Html {
    html(
        "<p class=\"actions\"><a class=\"button\" href=\"/rent?pool={}\">Rent any machine of this \
         pool</a><span class=\"quiet small\">You get any free member, and a replacement if \
         that machine is lost.</span></p>",
        &[&name],
    )
}

/// Renders the note that a member's owner sees in place of the controls for an offer.
pub(super) fn membership(machine: &v1::Machine) -> Html {
    stack([
        html("<p>The pool {} sets this machine's price. To leave it:</p>", &[&link(&machine.pool)]),
        widgets::command(&format!("matrixai pool leave {}", units::short_hex(&machine.id))),
    ])
}

fn terms(pool: &v1::Pool) -> Html {
    let admission = match pool.admission.as_str() {
        "" => html("any machine", &[]),
        query => html("<code>{}</code>", &[&query]),
    };
    definition_list(&[
        ("Price per machine-hour", &units::mai(&pool.price_per_hour)),
        ("Longest rental", &units::seconds(pool.duration_max_s)),
        ("Operator", &components::account_link(&pool.operator)),
        ("Operator's fee", &fee_percent(pool.fee_bp)),
        ("Admission", &admission),
    ])
}

fn capacity(pool: &v1::Pool) -> Html {
    let claimed = format!("{}, {}", units::count(pool.cores, "core"), units::bytes(pool.ram_bytes));
    definition_list(&[
        ("Online", &units::count(pool.online, "machine")),
        ("Benchmarked speed", &units::speed(pool.ops_per_s)),
        ("Reported hardware", &claimed),
        ("Reliability", &hardware::reliability(pool.reliability)),
        ("Income", &units::mai(&pool.income)),
        ("Operator's part", &units::mai(&pool.fees)),
    ])
}

fn pool_row(pool: &v1::Pool) -> Html {
    html(
        "<tr><th scope=\"row\">{}</th><td class=\"num\">{}</td><td class=\"num\">{}</td><td \
         class=\"num\">{}</td><td>{}</td><td class=\"num\">{}</td></tr>",
        &[
            &link(&pool.name),
            &units::mai(&pool.price_per_hour),
            &format!("{} of {}", pool.free, pool.machines),
            &units::speed(pool.ops_per_s),
            &hardware::reliability(pool.reliability),
            &fee_percent(pool.fee_bp),
        ],
    )
}

fn member_row(member: &v1::PoolMember) -> Html {
    let machine = member.machine.clone().unwrap_or_default();
    html(
        "<tr><th scope=\"row\">{}</th><td>{}</td><td>{}</td><td class=\"num\">{}</td><td \
         class=\"num\">{}</td></tr>",
        &[
            &hardware::link(&machine),
            &badge(&machine.status),
            &components::account_link(&machine.owner),
            &units::mai(&member.income),
            &units::mai(&member.fees),
        ],
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_example_is_work_that_the_members_run_for_renters() {
        let command = |containers: &str, programs: &str| {
            let mut machine = v1::Machine { programs: programs.to_owned(), ..Default::default() };
            containers.clone_into(&mut machine.features.get_or_insert_default().containers);
            example("lab", &[v1::PoolMember { machine: Some(machine), ..Default::default() }]).1
        };
        assert_eq!(
            [command("renters", "owner"), command("none", "renters"), command("owner", "owner")],
            [
                "matrixai run --budget 1 --where 'pool == \"lab\"' --image alpine -- nproc",
                "matrixai run --budget 1 --where 'pool == \"lab\"' -- nproc",
                "matrixai train --data FILE --where 'pool == \"lab\"'",
            ]
        );
    }
}
