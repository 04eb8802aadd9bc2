//! Blocks: which machines wrote them, and what machines earn by their weight.

use super::hardware;
use crate::{
    frame::{Page, Section},
    html::{Html, html},
    money,
    parts::{self, badge, card, figures, heading, note, paragraph, stack, table},
    problem::Result,
    site::ask,
    units::{self, mai},
    visit::Visit,
};
use matrixai_proto::v1::{
    self, accounts_client::AccountsClient, blocks_client::BlocksClient, market_client::MarketClient,
};
use matrixai_protocol::power::to_micro;

const BLOCKS: u32 = 12;
const MACHINES: u32 = 50;
/// Machines whose status is looked up for the table of earnings.
const ONLINE_MAX: u32 = 100;

pub(crate) async fn page(visit: &Visit) -> Result<Page> {
    let site = &visit.site;
    let economy = ask!(site, AccountsClient.get_economy, v1::GetEconomyRequest::default())?;
    let blocks = ask!(site, BlocksClient.list_blocks, v1::ListBlocksRequest { number: 0, limit: BLOCKS })?.blocks;
    let weights =
        ask!(site, BlocksClient.list_weights, v1::ListWeightsRequest { machine: Vec::new(), limit: MACHINES })?;
    let request = v1::ListMachinesRequest { owner: Vec::new(), per_page: ONLINE_MAX, page: 1 };
    let listed = ask!(site, MarketClient.list_machines, request)?;
    // Online machines are listed first. On a larger network a machine that is not in the list may be online too.
    let is_offline = |id: &[u8]| {
        listed.online <= ONLINE_MAX
            && !listed.machines.iter().any(|machine| machine.id == id && hardware::is_online(machine))
    };
    let terms = match economy.block_bp {
        0 => paragraph(&parts::prose(
            "This network makes no blocks now. Its admins begin them with `matrixai admin blocks`.",
        )),
        share => figures(&[
            (
                "Rewards a day",
                &mai(&economy.daily_block_rewards),
                &format!("{} of the emission", units::percent(share.into(), 10_000)),
            ),
            (
                "A block every",
                &units::duration(economy.block_ms),
                &"a tenth to each of four writers, the rest to all by weight",
            ),
            ("Weight of all machines", &weight(weights.total_weight), &"a day, averaged over weeks"),
        ]),
    };
    let content = stack([
        heading(
            "Blocks",
            &"Machines that compute are drawn to check the coordinators' log and sign it. They are paid for both.",
        ),
        terms,
        card("earnings", "What machines earn", &earnings(&weights, is_offline)),
        card("blocks", "Latest blocks", &latest(&blocks)),
    ]);
    Ok(Page::new(Section::Network, "Blocks", content))
}

/// A machine's weight and rewards; none for one that never had a weight.
pub(super) async fn weight_of(visit: &Visit, machine: &[u8]) -> Result<Option<v1::MachineWeight>> {
    let request = v1::ListWeightsRequest { machine: machine.to_vec(), limit: 1 };
    Ok(ask!(visit.site, BlocksClient.list_weights, request)?.machines.pop())
}

/// A machine's expected and received block rewards; nothing for one that never had a weight.
pub(super) async fn of_machine(visit: &Visit, machine: &v1::Machine) -> Result<Option<Html>> {
    let found = weight_of(visit, &machine.id).await?.filter(|of| of.weight > 0 || money::units(&of.earned) > 0);
    Ok(found.map(|of| rewards(&of, hardware::is_online(machine))))
}

/// The rewards that are in the owner's statement. `earned` also counts those that have accrued since the weight last changed.
fn booked(of: &v1::MachineWeight) -> String {
    mai(&money::units(&of.earned).saturating_sub(money::units(&of.unsettled)).to_string())
}

fn rewards(of: &v1::MachineWeight, is_online: bool) -> Html {
    let accrued = (money::units(&of.unsettled) > 0)
        .then(|| format!(" Another {} has accrued, and reaches the statement within two hours.", mai(&of.unsettled)));
    let outlook = match is_online {
        true => format!("While it stays connected, it may expect {} a day.", mai(&of.expected_daily)),
        false => "It is not connected, so it writes no blocks and its share of the rewards shrinks.".to_owned(),
    };
    html("<p>By <a href=\"/blocks\">blocks</a> it has earned <b>{}</b>.{} {}</p>", &[&booked(of), &accrued, &outlook])
}

fn weight(weight: u64) -> String {
    units::ut(&to_micro(weight).to_string())
}

fn earnings(weights: &v1::ListWeightsReply, is_offline: impl Fn(&[u8]) -> bool) -> Html {
    let row = |of: &v1::MachineWeight| {
        html(
            "<tr><th scope=\"row\">{}</th><td class=\"num\">{}</td><td class=\"num\">{}</td><td class=\"num\">{}</td>\
             <td class=\"num\">{}</td><td class=\"num\">{}</td></tr>",
            &[
                &parts::machine_link(&of.machine),
                &units::percent(of.weight, weights.total_weight),
                &if is_offline(&of.machine) { "not connected".to_owned() } else { mai(&of.expected_daily) },
                &of.seats,
                &booked(of),
                &mai(&of.unsettled),
            ],
        )
    };
    let columns = [
        ("Machine", false),
        ("Of all weight", true),
        ("May expect a day", true),
        ("Seats", true),
        ("Has earned", true),
        ("Accrued, not paid yet", true),
    ];
    let more = weights.machines.len() >= MACHINES as usize;
    stack([
        table("Earnings", &columns, &weights.machines.iter().map(row).collect(), "No machine has a weight yet."),
        if more {
            note(&format!("The {MACHINES} heaviest. Every machine's page has its own figures."))
        } else {
            Html::default()
        },
    ])
}

fn latest(blocks: &[v1::Block]) -> Html {
    let row = |block: &v1::Block| {
        let header = block.header.clone().unwrap_or_default();
        let mut seats: Vec<&v1::BlockSeat> = block.seats.iter().collect();
        seats.sort_by_key(|seat| &seat.machine);
        let writer = |same: &[&v1::BlockSeat]| {
            let times = (same.len() > 1).then(|| format!("\u{a0}×\u{a0}{}", same.len()));
            let verdict = (same[0].verdict == "wrong" || same[0].verdict == "silent" && block.stage != "writing")
                .then(|| badge(&same[0].verdict));
            html("{}{} {} ", &[&parts::machine_link(&same[0].machine), &times, &verdict])
        };
        let writers: Html = seats.chunk_by(|one, other| one.machine == other.machine).map(writer).collect();
        html(
            "<tr><th scope=\"row\">{} {}</th><td>{}</td><td class=\"num\">{}</td><td class=\"num\">{}</td><td class=\"num\">{}</td>\
             <td><span>{}</span></td></tr>",
            &[
                &header.number,
                &badge(&block.stage),
                &parts::moment(block.ended_ms),
                &header.through.saturating_sub(header.behind),
                &header.receipts,
                &mai(&block.reward),
                &writers,
            ],
        )
    };
    let columns = [
        ("Block", false),
        ("Ended", false),
        ("Entries", true),
        ("Receipts", true),
        ("Reward", true),
        ("Writers", false),
    ];
    table("Blocks", &columns, &blocks.iter().map(row).collect(), "There is none yet.")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rewards_agree_with_the_statement_and_an_offline_machine_is_promised_nothing() {
        let [earned, unsettled, expected_daily] = ["25000000", "11200000", "14880000000"].map(str::to_owned);
        let weight = v1::MachineWeight { earned, unsettled, expected_daily, ..Default::default() };
        let online = rewards(&weight, true).into_string();
        assert!(
            online.contains("<b>0.0138 MAI</b>. Another 0.0112 MAI") && online.contains("14.88 MAI a day"),
            "{online}"
        );
        assert!(!rewards(&weight, false).into_string().contains("14.88"));
    }
}
