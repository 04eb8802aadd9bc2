//! The `power` subcommands: contributions of computing power, and a local calculation of effective
//! power from earned credit.

use super::CliContext;
use crate::{
    args::{PowerCommand, PowerPolicyArgs},
    output::{self, Format},
};
use matrixai_client::{
    Error, Result, ask,
    format::{self, short_id},
    ids::IdKind,
    text,
};
use matrixai_proto::v1;
use matrixai_protocol::{
    calendar::DAY_MS,
    power::{UT, after_hour, from_micro},
};
use matrixai_views as views;
use serde_json::{Value, json};
use std::path::Path;

/// The maximum number of hours in one replay, which is more than a century.
const HOURS_MAX: u64 = 1_000_000;
/// The number of decimal places to which ut (the unit of computing power) can be given, since it is
/// stored in millionths.
const DECIMALS: usize = 6;

pub(crate) async fn run(context: &CliContext, subcommand: PowerCommand) -> Result<()> {
    match subcommand {
        PowerCommand::List { accounts, limit } => list(context, accounts, limit).await,
        PowerCommand::Show { id } => show(context, id).await,
        PowerCommand::Replay { file } => replay(context.format, &file),
    }
}

/// Builds the power policy of a genesis or a proposal from the options.
pub(crate) fn policy(args: &PowerPolicyArgs) -> v1::PowerPolicy {
    let PowerPolicyArgs { combination, training_times, training_free_ut } = args.clone();
    v1::PowerPolicy { combination, training_times, training_free_ut }
}

/// Describes the cluster's policy for computing power.
pub(crate) fn describe(policy: Option<&v1::PowerPolicy>) -> String {
    let Some(v1::PowerPolicy { combination, training_times, training_free_ut }) = policy else {
        return "unknown".to_owned();
    };
    format!(
        "{combination}, training up to {training_times} × drilling + {training_free_ut} ut a day"
    )
}

async fn list(context: &CliContext, accounts: bool, limit: u32) -> Result<()> {
    let client = context.client().await?;
    let request = v1::ListPowerRequest { accounts, limit };
    let reply = ask!(client, power_client::PowerClient.list_power, request)?;
    let value = json!({
        "leaders": reply.leaders.iter().map(value).collect::<Vec<_>>(),
        "total": reply.total, "ut_a_day": ut(reply.power_micro_ut),
    });
    output::show(context.format, &value, || {
        let rows: Vec<Vec<String>> = reply.leaders.iter().map(row).collect();
        let what = if accounts { "account" } else { "machine" };
        let table = output::table(
            &["rank", what, "ut a day", "CPS", "total ut", "machines", "owner"],
            &rows,
        );
        format!("{table}\n{} in all, {:.6} ut a day", reply.total, ut(reply.power_micro_ut))
    });
    Ok(())
}

async fn show(context: &CliContext, id: Option<String>) -> Result<()> {
    let client = context.client().await?;
    let id = match id {
        Some(id) => context.resolve_id(IdKind::Contributor, &id).await?,
        None => client.own_account(&context.signer()?).await?,
    };
    let reply =
        ask!(client, power_client::PowerClient.get_power, v1::GetPowerRequest { id: id.clone() })?;
    let of = reply.contribution.unwrap_or_default();
    let days: Vec<Value> = reply
        .days
        .iter()
        .map(|day| {
            json!({ "end_ms": day.end_ms, "ut_a_day": ut(day.power_micro_ut),
                "drilling": ut(day.drilling_micro_ut), "training": ut(day.training_micro_ut) })
        })
        .collect();
    let mut shown = value(&of);
    shown["machine_list"] = reply.machines.iter().map(value).collect();
    shown["days"] = days.into();
    output::show(context.format, &shown, || {
        let what = if of.owner.is_empty() { "account" } else { "machine" };
        let place =
            if of.rank == 0 { "not ranked yet".to_owned() } else { format!("rank {}", of.rank) };
        let mut text = format!(
            "{what} {}, {place}\n{:.6} ut a day: {:.6} by drilling, {:.6} by training ({})\nworth \
             {} (CPS); {:.6} ut in total\n",
            hex::encode(&of.id),
            ut(of.power_micro_ut),
            ut(of.drilling_micro_ut),
            ut(of.training_micro_ut),
            describe(reply.policy.as_ref()),
            format::speed(of.ops_per_s),
            views::ut(&of.total_micro_ut),
        );
        if !reply.machines.is_empty() {
            let rows: Vec<Vec<String>> = reply.machines.iter().map(row).collect();
            let head = ["rank", "machine", "ut a day", "CPS", "total ut", "machines", "owner"];
            text = format!("{text}\n{}", output::table(&head, &rows));
        }
        if !reply.days.is_empty() {
            let rows: Vec<Vec<String>> = reply.days.iter().map(day_row).collect();
            text = format!(
                "{text}\n{}",
                output::table(&["days ago", "ut a day", "drilling", "training"], &rows)
            );
        }
        text
    });
    Ok(())
}

fn ut(micro_ut: u64) -> f64 {
    micro_ut as f64 / 1e6
}

fn value(of: &v1::Contribution) -> Value {
    json!({
        "id": hex::encode(&of.id), "owner": hex::encode(&of.owner), "place": of.rank, "machines": of.machines,
        "ut_a_day": ut(of.power_micro_ut), "drilling": ut(of.drilling_micro_ut), "training": ut(of.training_micro_ut),
        "cps": of.ops_per_s, "ut_ever": views::ut(&of.total_micro_ut),
    })
}

fn row(of: &v1::Contribution) -> Vec<String> {
    vec![
        of.rank.to_string(),
        hex::encode(&of.id),
        format!("{:.6}", ut(of.power_micro_ut)),
        format::speed(of.ops_per_s),
        format!("{:.6}", views::ut(&of.total_micro_ut)),
        of.machines.to_string(),
        short_id(&of.owner),
    ]
}

fn day_row(day: &v1::PowerDay) -> Vec<String> {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    let now_ms = now.map_or(0, |elapsed| u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX));
    let values = [day.power_micro_ut, day.drilling_micro_ut, day.training_micro_ut]
        .map(|of| format!("{:.6}", ut(of)));
    [(now_ms.saturating_sub(day.end_ms) / DAY_MS).to_string()].into_iter().chain(values).collect()
}

/// Prints `hour value` for each hour from the first to the last.
fn replay(format: Format, file: &Path) -> Result<()> {
    let text = text::read(file, text::TEXT_FILE_BYTES_MAX)?;
    let hours = effective_power(&parse_earnings(&text)?);
    let value = json!({ "hours": hours.iter().map(|(hour, average)| {
        json!({ "hour": hour, "ut_a_day": ut_of(*average), "q20": average })
    }).collect::<Vec<_>>() });
    output::show(format, &value, || {
        let lines = hours.iter().map(|(hour, average)| format!("{hour} {:.6}\n", ut_of(*average)));
        lines.collect()
    });
    Ok(())
}

fn ut_of(average: u64) -> f64 {
    average as f64 / UT as f64
}

/// Parses a file into hours and the credit earned in each, in micro-ut.
fn parse_earnings(text: &str) -> Result<Vec<(u64, u64)>> {
    let mut hours: Vec<(u64, u64)> = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        let line = line.split('#').next().unwrap_or_default().trim();
        if line.is_empty() {
            continue;
        }
        let invalid = |what: &str| Error::usage(format!("line {number}: {what}"));
        let mut words = line.split_whitespace();
        let (Some(hour), Some(ut), None) = (words.next(), words.next(), words.next()) else {
            return Err(invalid("expected `hour ut`"));
        };
        let hour: u64 = hour.parse().map_err(|_| invalid("the hour must be a whole number"))?;
        let micro_ut = parse_micro_ut(ut)
            .ok_or_else(|| invalid("ut must be a decimal number with at most six decimals"))?;
        let first = hours.first().map_or(hour, |(first, _)| *first);
        if hours.last().is_some_and(|(last, _)| *last >= hour) {
            return Err(invalid("hours must ascend"));
        }
        if hour - first >= HOURS_MAX {
            return Err(invalid("the hour is more than a century after the first one"));
        }
        hours.push((hour, micro_ut));
    }
    Ok(hours)
}

/// Parses a decimal amount of ut (the unit of computing power) exactly into micro-ut.
fn parse_micro_ut(text: &str) -> Option<u64> {
    let (whole, part) = text.split_once('.').unwrap_or((text, ""));
    let digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    if part.len() > DECIMALS || whole.len() + part.len() == 0 || !digits(whole) || !digits(part) {
        return None;
    }
    format!("{whole}{part:0<DECIMALS$}").parse().ok()
}

/// Returns the moving average at the end of each hour, from the first to the last.
fn effective_power(earnings: &[(u64, u64)]) -> Vec<(u64, u64)> {
    let (mut average, mut next) = (0, earnings.first().map_or(0, |(hour, _)| *hour));
    let mut all = Vec::new();
    for (hour, micro_ut) in earnings {
        while next <= *hour {
            let now = if next == *hour { from_micro(*micro_ut) } else { 0 };
            average = after_hour(average, now);
            all.push((next, average));
            next += 1;
        }
    }
    all
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_replayed_with_its_gaps() {
        let worked: String = (1..=336).map(|hour| format!("{hour} 1\n")).collect();
        let hours = effective_power(
            &parse_earnings(&format!("# hour ut\n\n{worked}672 0.0 # idle since\n")).unwrap(),
        );
        let of = |hour: usize| hours[hour - 1];
        assert_eq!(hours.len(), 672);
        assert_eq!(
            [of(1), of(168), of(336), of(672)],
            [(1, 103_617), (168, 12_582_889), (336, 18_874_343), (672, 4_718_590)]
        );
        assert!(effective_power(&parse_earnings("").unwrap()).is_empty());
    }

    #[test]
    fn amounts_are_exact_and_errors_name_their_line() {
        assert_eq!(
            [
                parse_micro_ut("1"),
                parse_micro_ut(".5"),
                parse_micro_ut("0.000001"),
                parse_micro_ut("2.")
            ],
            [Some(1_000_000), Some(500_000), Some(1), Some(2_000_000)]
        );
        assert_eq!(
            [
                parse_micro_ut("0.0000001"),
                parse_micro_ut("-1"),
                parse_micro_ut("."),
                parse_micro_ut("1e3"),
                parse_micro_ut("99999999999999999999")
            ],
            [None; 5]
        );
        for (text, invalid) in [
            ("1 1\nx 1", "line 2: the hour"),
            ("1", "line 1: expected"),
            ("2 1\n1 1", "line 2: hours must ascend"),
            ("0 1\n2000000 1", "century"),
        ] {
            assert!(parse_earnings(text).unwrap_err().to_string().contains(invalid), "{text}");
        }
    }
}
