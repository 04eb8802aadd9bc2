//! The contribution pages, which rank machines and accounts by power (recent verified work per day)
//! and show its history.

use super::hardware;
use crate::{
    components::{self, card, heading, short_id, table},
    html::{Html, html},
    layout::{Page, Section},
    problem::Result,
    request_context::{RequestContext, optional},
    site::ask,
    units,
};
use matrixai_proto::v1::{self, market_client::MarketClient, power_client::PowerClient};

/// The number of entries in each ranking of machines or accounts by computing power.
const ROWS: u32 = 25;

/// Renders `/power`, which ranks machines and accounts by contributed computing power.
pub(crate) async fn page(context: &RequestContext) -> Result<Page> {
    let machines = ask!(
        context.site,
        PowerClient.list_power,
        v1::ListPowerRequest { accounts: false, limit: ROWS }
    )?;
    let accounts = ask!(
        context.site,
        PowerClient.list_power,
        v1::ListPowerRequest { accounts: true, limit: ROWS }
    )?;
    Ok(Page::new(Section::Network, "Contribution", power(&machines, &accounts)))
}

/// Renders `/power/ID`, which shows the computing power of one machine or account.
pub(crate) async fn detail_page(context: &RequestContext) -> Result<Page> {
    let id = match context.id("machine").await {
        Ok(id) => id,
        Err(_) => context.id("account").await?,
    };
    let title = format!("Contribution of {}", units::short_hex(&id));
    let request = v1::ExplainMachineRequest { machine: id.clone() };
    let machine = optional(ask!(context.site, MarketClient.explain_machine, request))?
        .and_then(|found| found.machine);
    let speed = machine.as_ref().and_then(hardware::fgemm).map(|speed| speed.ops_per_s);
    let shown = ask!(context.site, PowerClient.get_power, v1::GetPowerRequest { id })?;
    Ok(Page::new(Section::Network, title, contribution(&shown, speed)))
}

/// Renders the rankings of accounts and machines by computing power.
fn power(machines: &v1::ListPowerReply, accounts: &v1::ListPowerReply) -> Html {
    let all = match machines.power_micro_ut {
        0 => components::paragraph(
            &"Power is calculated at the end of each hour, so the current hour's work is not \
              included yet.",
        ),
        power => {
            components::paragraph(&format!("All machines together contribute {}.", per_day(power)))
        }
    };
    html(
        "{}{}{}{}",
        &[
            &heading(
                "Contribution",
                &"Verified work is credited in ut, where 1 ut is 1/200 of a day of computing at 1 \
                  GFLOPS. Power is the recent average of that credit per day, and it halves with \
                  every week without work. Power builds up over weeks, so it does not indicate \
                  the speed of a new machine.",
            ),
            &card("power", "The network", &all),
            &card("power-accounts", "Accounts", &ranking(accounts, "Account")),
            &card("power-machines", "Machines", &ranking(machines, "Machine")),
        ],
    )
}

fn ranking(listed: &v1::ListPowerReply, subject: &'static str) -> Html {
    let rows: Html = listed
        .leaders
        .iter()
        .map(|entry| {
            html(
                "<tr><td class=\"num\">{}</td><th scope=\"row\"><a \
                 href=\"/power/{}\">{}</a></th><td class=\"num\">{}</td><td \
                 class=\"num\">{}</td><td class=\"num\">{}</td></tr>",
                &[
                    &entry.rank,
                    &hex::encode(&entry.id),
                    &short_id(&entry.id),
                    &per_day(entry.power_micro_ut),
                    &units::ut(&entry.total_micro_ut),
                    &entry.machines,
                ],
            )
        })
        .collect();
    let columns = [
        ("Rank", true),
        (subject, false),
        ("Power", true),
        ("Total earned", true),
        ("Machines", true),
    ];
    table("Ranking by power", &columns, &rows, "Nobody has earned anything yet.")
}

/// Renders one machine's or account's contribution. `speed` is a machine's benchmarked
/// floating-point operations per second.
fn contribution(shown: &v1::GetPowerReply, speed: Option<u64>) -> Html {
    let entry = shown.contribution.clone().unwrap_or_default();
    let subject = if entry.owner.is_empty() { "Account" } else { "Machine" };
    let rank = if entry.rank == 0 { "none yet".to_owned() } else { entry.rank.to_string() };
    let known = components::definition_list(&[
        (
            subject,
            &if entry.owner.is_empty() {
                components::account_link(&entry.id)
            } else {
                components::machine_link(&entry.id)
            },
        ),
        ("Rank", &rank),
        ("Power", &per_day(entry.power_micro_ut)),
        ("From benchmarking", &per_day(entry.drilling_micro_ut)),
        ("From training", &per_day(entry.training_micro_ut)),
        ("Total earned", &units::ut(&entry.total_micro_ut)),
    ]);
    let speed = speed.map(|speed| {
        components::note(&format!(
            "The machine's benchmarked speed is {}. Power is an average of past work, which \
             builds up over weeks.",
            units::speed(speed)
        ))
    });
    let known = components::stack([known, speed.unwrap_or_default()]);
    let rows: Html = shown
        .days
        .iter()
        .rev()
        .map(|day| {
            let date = units::moment(day.end_ms.saturating_sub(1));
            html(
                "<tr><th scope=\"row\">{}</th><td class=\"num\">{}</td><td \
                 class=\"num\">{}</td><td class=\"num\">{}</td></tr>",
                &[
                    &date.get(..10).unwrap_or(&date),
                    &per_day(day.power_micro_ut),
                    &per_day(day.drilling_micro_ut),
                    &per_day(day.training_micro_ut),
                ],
            )
        })
        .collect();
    let columns = [
        ("Day (UTC)", false),
        ("Power", true),
        ("From benchmarking", true),
        ("From training", true),
    ];
    let days = table(
        "At the end of each day",
        &columns,
        &rows,
        "The history begins at the end of the first day with verified work.",
    );
    html(
        "{}{}{}",
        &[
            &heading(
                "Contribution",
                &"Power is the recent average of verified work per day. Work is credited in ut, \
                  where 1 ut is 1/200 of a day of computing at 1 GFLOPS.",
            ),
            &card("power", "Now", &known),
            &card("power-days", "History", &days),
        ],
    )
}

fn per_day(micro_ut: u64) -> String {
    if micro_ut == 0 {
        return "none yet".to_owned();
    }
    format!("{} per day", units::ut(&micro_ut.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranks_and_days_are_shown() {
        let entry = v1::Contribution {
            id: vec![7; 20],
            owner: vec![8; 20],
            rank: 1,
            power_micro_ut: 200_000_000,
            ops_per_s: 1_000_000_000,
            total_micro_ut: "400000000".to_owned(),
            machines: 1,
            ..Default::default()
        };
        let listed = v1::ListPowerReply {
            leaders: vec![entry.clone()],
            total: 1,
            power_micro_ut: 200_000_000,
        };
        let text = power(&listed, &v1::ListPowerReply::default()).into_string();
        assert!(
            text.contains("200 ut per day")
                && !text.contains("1 GFLOPS<")
                && text.contains("/power/0707"),
            "{text}"
        );
        assert!(text.contains("Nobody has earned anything yet."), "{text}");
        let day = v1::PowerDay {
            end_ms: 951_868_800_000,
            power_micro_ut: 1_000_000,
            ..Default::default()
        };
        let reply =
            v1::GetPowerReply { contribution: Some(entry), days: vec![day], ..Default::default() };
        let text = contribution(&reply, Some(4_660_000_000)).into_string();
        assert!(text.contains("4.66 GFLOPS") && !text.contains("speed is 1 GFLOPS"), "{text}");
        assert!(
            text.contains("2000-02-29") && text.contains("1 ut per day") && text.contains("400 ut"),
            "{text}"
        );
    }
}
