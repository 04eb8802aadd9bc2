//! Power: who contributes most, and how that went.

use super::hardware;
use crate::{
    frame::{Page, Section},
    html::{Html, html},
    parts::{self, card, heading, short_id, table},
    problem::Result,
    site::ask,
    units,
    visit::{Visit, optional},
};
use matrixai_proto::v1::{self, market_client::MarketClient, power_client::PowerClient};

/// Places in each list.
const ROWS: u32 = 25;

/// `/power`.
pub(crate) async fn page(visit: &Visit) -> Result<Page> {
    let machines = ask!(visit.site, PowerClient.list_power, v1::ListPowerRequest { accounts: false, limit: ROWS })?;
    let accounts = ask!(visit.site, PowerClient.list_power, v1::ListPowerRequest { accounts: true, limit: ROWS })?;
    Ok(Page::new(Section::Network, "Contribution", power(&machines, &accounts)))
}

/// `/power/ID`, of a machine or an account.
pub(crate) async fn one(visit: &Visit) -> Result<Page> {
    let id = match visit.id("machine").await {
        Ok(id) => id,
        Err(_) => visit.id("account").await?,
    };
    let title = format!("Contribution of {}", units::short_hex(&id));
    let request = v1::ExplainMachineRequest { machine: id.clone() };
    let machine = optional(ask!(visit.site, MarketClient.explain_machine, request))?.and_then(|found| found.machine);
    let speed = machine.as_ref().and_then(hardware::fgemm).map(|speed| speed.ops_per_s);
    let shown = ask!(visit.site, PowerClient.get_power, v1::GetPowerRequest { id })?;
    Ok(Page::new(Section::Network, title, contribution(&shown, speed)))
}

/// Both lists, first places first.
fn power(machines: &v1::ListPowerReply, accounts: &v1::ListPowerReply) -> Html {
    let all = match machines.power_micro_ut {
        0 => parts::paragraph(
            &"Power is worked out at the end of each hour, so what was earned in this one is not in it yet.",
        ),
        power => parts::paragraph(&format!("All machines together contribute {}.", a_day(power))),
    };
    html(
        "{}{}{}{}",
        &[
            &heading(
                "Contribution",
                &"Verified work is counted in ut. Power is what was earned lately, a day: it halves every week without work. It builds up over weeks, so it says nothing about the speed of a new machine.",
            ),
            &card("power", "The network", &all),
            &card("power-accounts", "Accounts", &ranking(accounts, "Account")),
            &card("power-machines", "Machines", &ranking(machines, "Machine")),
        ],
    )
}

fn ranking(listed: &v1::ListPowerReply, what: &'static str) -> Html {
    let rows: Html = listed
        .leaders
        .iter()
        .map(|of| {
            html(
                "<tr><td class=\"num\">{}</td><th scope=\"row\"><a href=\"/power/{}\">{}</a></th><td class=\"num\">{}</td>\
                 <td class=\"num\">{}</td><td class=\"num\">{}</td></tr>",
                &[
                    &of.rank,
                    &hex::encode(&of.id),
                    &short_id(&of.id),
                    &a_day(of.power_micro_ut),
                    &units::ut(&of.total_micro_ut),
                    &of.machines,
                ],
            )
        })
        .collect();
    let columns = [("Place", true), (what, false), ("Power", true), ("Ever earned", true), ("Machines", true)];
    table("Most power first", &columns, &rows, "Nobody has earned anything yet.")
}

/// One machine's or account's page; `speed` is a machine's measured operations a second.
fn contribution(shown: &v1::GetPowerReply, speed: Option<u64>) -> Html {
    let of = shown.contribution.clone().unwrap_or_default();
    let what = if of.owner.is_empty() { "Account" } else { "Machine" };
    let place = if of.rank == 0 { "none yet".to_owned() } else { of.rank.to_string() };
    let known = parts::facts(&[
        (what, &if of.owner.is_empty() { parts::account_link(&of.id) } else { parts::machine_link(&of.id) }),
        ("Place", &place),
        ("Power", &a_day(of.power_micro_ut)),
        ("By drilling", &a_day(of.drilling_micro_ut)),
        ("By training", &a_day(of.training_micro_ut)),
        ("Ever earned", &units::ut(&of.total_micro_ut)),
    ]);
    let speed = speed.map(|speed| {
        parts::note(&format!(
            "Its measured speed is {}. Power is an average of past work, which builds up over weeks.",
            units::speed(speed)
        ))
    });
    let known = parts::stack([known, speed.unwrap_or_default()]);
    let rows: Html = shown
        .days
        .iter()
        .rev()
        .map(|day| {
            let date = units::moment(day.end_ms.saturating_sub(1));
            html(
                "<tr><th scope=\"row\">{}</th><td class=\"num\">{}</td><td class=\"num\">{}</td><td class=\"num\">{}</td></tr>",
                &[
                    &date.get(..10).unwrap_or(&date),
                    &a_day(day.power_micro_ut),
                    &a_day(day.drilling_micro_ut),
                    &a_day(day.training_micro_ut),
                ],
            )
        })
        .collect();
    let columns = [("Day (UTC)", false), ("Power", true), ("By drilling", true), ("By training", true)];
    let days = table("At the end of each day", &columns, &rows, "No day has ended since it earned something.");
    html(
        "{}{}{}",
        &[
            &heading("Contribution", &"What verified work has earned lately, and how that went."),
            &card("power", "Now", &known),
            &card("power-days", "History", &days),
        ],
    )
}

fn a_day(micro_ut: u64) -> String {
    if micro_ut == 0 {
        return "none yet".to_owned();
    }
    format!("{} a day", units::ut(&micro_ut.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_and_days_are_shown() {
        let of = v1::Contribution {
            id: vec![7; 20],
            owner: vec![8; 20],
            rank: 1,
            power_micro_ut: 200_000_000,
            ops_per_s: 1_000_000_000,
            total_micro_ut: "400000000".to_owned(),
            machines: 1,
            ..Default::default()
        };
        let listed = v1::ListPowerReply { leaders: vec![of.clone()], total: 1, power_micro_ut: 200_000_000 };
        let text = power(&listed, &v1::ListPowerReply::default()).into_string();
        assert!(text.contains("200 ut a day") && !text.contains("op/s") && text.contains("/power/0707"), "{text}");
        assert!(text.contains("Nobody has earned anything yet."), "{text}");
        let day = v1::PowerDay { end_ms: 951_868_800_000, power_micro_ut: 1_000_000, ..Default::default() };
        let reply = v1::GetPowerReply { contribution: Some(of), days: vec![day], ..Default::default() };
        let text = contribution(&reply, Some(4_660_000_000)).into_string();
        assert!(text.contains("4.66 Gop/s") && !text.contains("1 Gop/s"), "{text}");
        assert!(text.contains("2000-02-29") && text.contains("1 ut a day") && text.contains("400 ut"), "{text}");
    }
}
