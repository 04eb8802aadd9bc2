//! The blocks page, which shows the writers of recent blocks and the rewards that machines earn by
//! weight.

use super::hardware;
use crate::{
    components::{self, badge, card, heading, note, paragraph, stack, stat_cards, table},
    html::{Html, html},
    layout::{Page, Section},
    problem::Result,
    request_context::RequestContext,
    site::ask,
    units::{self, mai},
};
use matrixai_proto::v1::{
    self, accounts_client::AccountsClient, blocks_client::BlocksClient, market_client::MarketClient,
};
use matrixai_protocol::{money, power::to_micro};

const BLOCKS: u32 = 12;
const MACHINES: u32 = 50;
/// The maximum number of machines whose online status is looked up for the earnings table.
const ONLINE_MAX: u32 = 100;

pub(crate) async fn page(context: &RequestContext) -> Result<Page> {
    let site = &context.site;
    let economy = ask!(site, AccountsClient.get_economy, v1::GetEconomyRequest::default())?;
    let blocks =
        ask!(site, BlocksClient.list_blocks, v1::ListBlocksRequest { number: 0, limit: BLOCKS })?
            .blocks;
    let weights = ask!(
        site,
        BlocksClient.list_weights,
        v1::ListWeightsRequest { machine: Vec::new(), limit: MACHINES }
    )?;
    let request = v1::ListMachinesRequest { per_page: ONLINE_MAX, ..Default::default() };
    let listed = ask!(site, MarketClient.list_machines, request)?;
    // Online machines are listed first. On a larger network a machine that is not in the list may
    // be online too.
    let is_offline = |id: &[u8]| {
        listed.online <= ONLINE_MAX
            && !listed
                .machines
                .iter()
                .any(|machine| machine.id == id && hardware::is_online(machine))
    };
    let terms = match economy.block_bp {
        0 => paragraph(&components::prose(
            "Blocks are disabled on this network. Its administrators can enable them with \
             `matrixai admin blocks`.",
        )),
        share => stat_cards(&[
            (
                "Rewards per day",
                &mai(&economy.daily_block_rewards),
                &if economy.daily_rewards.is_some() {
                    "paid by the treasury".to_owned()
                } else {
                    format!("{} of newly issued MAI", units::percent(share.into(), 10_000))
                },
            ),
            (
                "Block interval",
                &units::duration(economy.block_ms),
                &"Each of four writers gets 10 % of the reward, and all machines share the rest \
                  by weight.",
            ),
            (
                "Total weight",
                &weight(weights.total_weight),
                &"verified work per day, averaged over weeks (1 ut is 1/200 of a day at 1 GFLOPS)",
            ),
        ]),
    };
    let content = stack([
        heading(
            "Blocks",
            &"Machines are randomly elected, in proportion to their recent work, to verify and \
              sign the coordinators' log in blocks. They earn network rewards for both the work \
              and the blocks.",
        ),
        terms,
        card("earnings", "Earnings by machine", &earnings(&weights, is_offline)),
        card("blocks", "Latest blocks", &latest(&blocks)),
    ]);
    Ok(Page::new(Section::Network, "Blocks", content))
}

/// Returns a machine's weight and rewards, or `None` if it has never had a weight.
pub(super) async fn weight_of(
    context: &RequestContext,
    machine: &[u8],
) -> Result<Option<v1::MachineWeight>> {
    let request = v1::ListWeightsRequest { machine: machine.to_vec(), limit: 1 };
    Ok(ask!(context.site, BlocksClient.list_weights, request)?.machines.pop())
}

/// Describes a machine's expected and received block rewards. Returns `None` if it has neither
/// weight nor rewards.
pub(super) async fn machine_rewards(
    context: &RequestContext,
    machine: &v1::Machine,
) -> Result<Option<Html>> {
    let found = weight_of(context, &machine.id)
        .await?
        .filter(|entry| entry.weight > 0 || money::units(&entry.earned) > 0);
    Ok(found.map(|entry| rewards(&entry, hardware::is_online(machine))))
}

/// Formats the rewards that already appear in the owner's statement. `earned` also includes those
/// accrued since the weight last changed.
fn booked(entry: &v1::MachineWeight) -> String {
    mai(&money::units(&entry.earned).saturating_sub(money::units(&entry.unsettled)).to_string())
}

fn rewards(entry: &v1::MachineWeight, is_online: bool) -> Html {
    let accrued = (money::units(&entry.unsettled) > 0).then(|| {
        format!(
            " Another {} has accrued and will appear in the statement within two hours.",
            mai(&entry.unsettled)
        )
    });
    let outlook = match is_online {
        true => format!(
            "While the machine stays online, it can expect {} per day.",
            mai(&entry.expected_daily)
        ),
        false => "The machine is offline, so it writes no blocks and its share of the rewards is \
                  shrinking."
            .to_owned(),
    };
    html(
        "<p><a href=\"/blocks\">Network rewards</a> so far: <b>{}</b>.{} {}</p>",
        &[&booked(entry), &accrued, &outlook],
    )
}

fn weight(weight: u64) -> String {
    units::ut(&to_micro(weight).to_string())
}

fn earnings(weights: &v1::ListWeightsReply, is_offline: impl Fn(&[u8]) -> bool) -> Html {
    let row = |entry: &v1::MachineWeight| {
        html(
            "<tr><th scope=\"row\">{}</th><td class=\"num\">{}</td><td class=\"num\">{}</td><td \
             class=\"num\">{}</td><td class=\"num\">{}</td><td class=\"num\">{}</td></tr>",
            &[
                &components::machine_link(&entry.machine),
                &units::percent(entry.weight, weights.total_weight),
                &if is_offline(&entry.machine) {
                    "offline".to_owned()
                } else {
                    mai(&entry.expected_daily)
                },
                &entry.seats,
                &booked(entry),
                &mai(&entry.unsettled),
            ],
        )
    };
    let columns = [
        ("Machine", false),
        ("Share of weight", true),
        ("Expected per day", true),
        ("Paid writer seats", true),
        ("Earned", true),
        ("Accrued, not paid yet", true),
    ];
    let more = weights.machines.len() >= MACHINES as usize;
    stack([
        table(
            "Earnings",
            &columns,
            &weights.machines.iter().map(row).collect(),
            "No machine has a weight yet.",
        ),
        if more {
            note(&format!(
                "This table shows the {MACHINES} machines with the most weight. Each machine's \
                 page shows its own rewards."
            ))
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
            let verdict = (same[0].verdict == "wrong"
                || same[0].verdict == "silent" && block.stage != "writing")
                .then(|| badge(&same[0].verdict));
            html("{}{} {} ", &[&components::machine_link(&same[0].machine), &times, &verdict])
        };
        let writers: Html =
            seats.chunk_by(|one, other| one.machine == other.machine).map(writer).collect();
        html(
            "<tr><th scope=\"row\">{} {}</th><td>{}</td><td class=\"num\">{}</td><td \
             class=\"num\">{}</td><td class=\"num\">{}</td><td><span>{}</span></td></tr>",
            &[
                &header.number,
                &badge(&block.stage),
                &components::timestamp(block.ended_ms),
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
    table("Blocks", &columns, &blocks.iter().map(row).collect(), "No block has been written yet.")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rewards_agree_with_the_statement_and_an_offline_machine_is_promised_nothing() {
        let [earned, unsettled, expected_daily] =
            ["25000000", "11200000", "14880000000"].map(str::to_owned);
        let weight = v1::MachineWeight { earned, unsettled, expected_daily, ..Default::default() };
        let online = rewards(&weight, true).into_string();
        assert!(
            online.contains("<b>0.0138 MAI</b>. Another 0.0112 MAI")
                && online.contains("14.88 MAI per day"),
            "{online}"
        );
        assert!(!rewards(&weight, false).into_string().contains("14.88"));
    }
}
