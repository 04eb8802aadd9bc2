//! Orders for machines, and the agreements that they lead to.

mod ending;

use super::{
    Desk,
    ids::Of,
    lists,
    market::capabilities::{self, Capabilities},
    own_account, plan,
};
use crate::{
    args::{OrderArgs, OrderVerb},
    arrayfile::{MARKET, RENTERS},
    client::{Client, ask},
    duration,
    error::{CliError, Code, Result},
    money::{parse_mai, units, wire_mai},
    output::{self, short},
    question,
};
use matrixai_coordinator::views;
use matrixai_proto::{
    envelope::Signer,
    v1::{self, command::Kind},
};
use matrixai_protocol::calendar;
use serde_json::{Value, json};
use std::collections::BTreeSet;

pub(crate) async fn run(desk: &Desk, verb: OrderVerb) -> Result<()> {
    match verb {
        OrderVerb::Place(args) => place(desk, args).await,
        OrderVerb::Amend { order, machines, price, total, waits, minutes } => {
            let amend = v1::AmendOrder {
                order: desk.id(Of::Order, &order).await?,
                machines: machines.unwrap_or(0),
                price_limit: price.map(|price| mai(&price)).transpose()?.unwrap_or_default(),
                total_limit: total.map(|total| mai(&total)).transpose()?.unwrap_or_default(),
                expires_ms: match waits.or(minutes) {
                    Some(wait_s) => after(desk, wait_s).await?,
                    None => 0,
                },
            };
            let id = amend.order.clone();
            let (client, signer) = (desk.client().await?, desk.signer()?);
            client.submit_one(&signer, Kind::AmendOrder(amend)).await?;
            came(desk, &client, &signer, &id, "amended").await.map(drop)
        }
        OrderVerb::Cancel { order } => {
            desk.submit(Kind::CancelOrder(v1::CancelOrder { order: desk.id(Of::Order, &order).await? }), "cancelled")
                .await
        }
        OrderVerb::End { agreement, yes } => {
            let agreement = desk.id(Of::Agreement, &agreement).await?;
            if question::is_due(yes)
                && let Some(consequences) = ending::consequences(desk, &agreement).await?
            {
                question::ask(&consequences)?;
            }
            let end = Kind::EndAgreement(v1::EndAgreement { agreement: agreement.clone() });
            change(desk, &agreement, end, |row| {
                let (earned, held) = (wire_mai(&row.earned), wire_mai(&row.held));
                // The fee is charged with each payment, and that of what is locked not before it is paid.
                let fee = match row.pay_ms {
                    0 => String::new(),
                    until_ms => {
                        format!(
                            "; the fee stays on hold until {} UTC, when disputes are over",
                            calendar::format_utc(until_ms)
                        )
                    }
                };
                format!(
                    "ended: it costs the buyer {earned} MAI, which the seller earns, and the fee on that; what is left of {held} MAI that were set aside is the buyer's again{fee}"
                )
            })
            .await
        }
        OrderVerb::Renew { agreement, for_s } => {
            let agreement = desk.id(Of::Agreement, &agreement).await?;
            let renew = v1::RenewAgreement { agreement: agreement.clone(), duration_s: for_s };
            let renewed = change(desk, &agreement, Kind::RenewAgreement(renew), |row| {
                format!("renewed until {} UTC, for {} MAI in all", calendar::format_utc(row.end_ms), wire_mai(&row.held))
            })
            .await;
            let option = ("bad_duration", format!("--for {}", duration::written(for_s)));
            renewed.map_err(|error| error.about(&[option]))
        }
        OrderVerb::Explain { order } => explain(desk, &order).await,
        OrderVerb::List { everybody, all } => list(desk, everybody, all).await,
    }
}

async fn place(desk: &Desk, args: OrderArgs) -> Result<()> {
    let at_once = args.now || args.offer.is_some();
    let offer = match &args.offer {
        Some(offer) => desk.id(Of::Offer, offer).await?,
        None => Vec::new(),
    };
    let mut order = v1::PlaceOrder {
        machines: args.machines,
        least: args.least,
        price_limit: if args.price == MARKET { args.price.clone() } else { mai(&args.price)? },
        total_limit: mai(&args.total)?,
        duration_s: args.for_s,
        expires_ms: if at_once { 0 } else { after(desk, args.minutes.unwrap_or(args.waits)).await? },
        immediate: args.now,
        offer,
        query: args.query,
        start_deadline_s: args.start_s,
        away_s: args.away_s,
        interruptible: args.interruptible,
        prefer: args.prefer,
    };
    let (client, signer) = (desk.client().await?, desk.signer()?);
    // Clusters from before private jobs know no containers either.
    let knows_containers = client.check_keeps_private("").await.is_ok();
    let query = capabilities::usable(&order.query, knows_containers).filter(|_| !args.any_programs);
    let usable = query.is_some();
    order.query = query.unwrap_or(order.query);
    if order.price_limit == MARKET {
        plan::at_market(&client, &own_account(&client, &signer).await?, &mut order).await?;
    }
    let options = [
        ("bad_duration", args.for_s, "--for"),
        ("zero_duration", args.for_s, "--for"),
        ("bad_start_deadline", args.start_s, "--start"),
        ("bad_away", args.away_s, "--away"),
        ("bad_order_expiry", args.minutes.unwrap_or(args.waits), "--waits"),
    ];
    let options = options.map(|(refusal, time, option)| (refusal, format!("{option} {}", duration::written(time))));
    let placed = client.submit_one(&signer, Kind::PlaceOrder(order)).await;
    let id = placed.map_err(|error| error.about(&options))?;
    let had = came(desk, &client, &signer, &id, "ordered").await.map_err(|mut error| {
        if usable && error.code == Code::Refused {
            error.message.push_str(
                ". Machines that would run no program of yours were left out: --any-programs takes them, too",
            );
        }
        error
    })?;
    if !args.any_programs {
        say_what_runs_nothing(&client, &had).await;
    }
    Ok(())
}

/// Names the rented machines that run no plain programs of whoever rents them, if somebody answers.
async fn say_what_runs_nothing(client: &Client, had: &[v1::Agreement]) {
    if had.is_empty() {
        return;
    }
    let machines = lists::machines(client).await.unwrap_or_default();
    for row in had {
        let found = machines.iter().find(|machine| machine.id == row.machine).map(Capabilities::of);
        let Some(runs) = found.filter(|runs| !runs.programs) else { continue };
        let (machine, agreement) = (short(&row.machine), short(&row.id));
        if runs.containers {
            output::note(&format!("machine {machine} runs your programs only in containers: use `run --image`"));
            continue;
        }
        output::note(&format!(
            "machine {machine} runs no program of yours, and is paid all the same: `order end {agreement}` gives it back, and \
             --where 'programs == \"{RENTERS}\"' asks for others"
        ));
    }
}

/// Says what came of an order so far; answers the agreements that it led to.
async fn came(desk: &Desk, client: &Client, signer: &Signer, id: &[u8], done: &str) -> Result<Vec<v1::Agreement>> {
    // It is in the book, whether or not somebody answers now.
    let came = own_orders(client, signer).await.ok();
    let waits = came.as_ref().map(|came| came.orders.iter().any(|row| row.id == id));
    let mut agreements = came.map(|came| came.agreements).unwrap_or_default();
    agreements.retain(|row| row.order == id);
    let value = json!({
        "result": "done", "id": hex::encode(id), "waits": waits,
        "agreements": agreements.iter().map(views::agreement).collect::<Vec<_>>(),
    });
    if waits == Some(false) && agreements.is_empty() {
        return Err(CliError::refused(
            "nothing that fits can be had now; nothing is paid. An order that waits (without --now and --offer) can be asked what \
             for: `matrixai order explain`",
        ));
    }
    output::show(desk.format, &value, || came_text(done, &hex::encode(id), waits, &agreements));
    Ok(agreements)
}

/// Changes an agreement and says how it stands then.
async fn change(desk: &Desk, id: &[u8], command: Kind, says: impl FnOnce(&v1::Agreement) -> String) -> Result<()> {
    let (client, signer) = (desk.client().await?, desk.signer()?);
    client.submit_one(&signer, command).await?;
    // It is done, whether or not somebody answers now.
    let all = own_orders(&client, &signer).await.map(|reply| reply.agreements).unwrap_or_default();
    let row = all.iter().find(|row| row.id == id);
    output::show(desk.format, &json!({ "result": "done", "agreement": row.map(views::agreement) }), || {
        row.map_or_else(|| "done".to_owned(), says)
    });
    Ok(())
}

async fn own_orders(client: &Client, signer: &Signer) -> Result<v1::ListOrdersReply> {
    lists::orders(client, own_account(client, signer).await?, true).await
}

/// How many machines an order led to, with those that took the place of lost ones, and what they earned, MAI.
pub(super) async fn rented(client: &Client, signer: &Signer, order: &[u8]) -> Result<(usize, String)> {
    let agreements = own_orders(client, signer).await?.agreements;
    let (mut orders, mut machines, mut earned) = (vec![order], 0usize, 0u128);
    while let Some(order) = orders.pop() {
        for row in agreements.iter().filter(|row| row.order == order) {
            machines += 1;
            earned += units(&row.earned);
            orders.extend(Some(row.again.as_slice()).filter(|again| !again.is_empty()));
        }
    }
    Ok((machines, wire_mai(&earned.to_string())))
}

fn came_text(done: &str, order: &str, waits: Option<bool>, agreements: &[v1::Agreement]) -> String {
    let rented = agreements.iter().map(|row| {
        let (machine, price) = (hex::encode(&row.machine), wire_mai(&row.price_per_hour));
        let when = if row.waits { ", as soon as the notice of whoever has it is over" } else { "" };
        format!("\nagreement {}: machine {machine} at {price} MAI an hour{when}", hex::encode(&row.id))
    });
    let then = match waits {
        Some(true) => format!(
            "\nIt waits for machines, and pays its limit to the first that are offered for it or less: `matrixai order explain {order}` says what it lacks."
        ),
        Some(false) | None => String::new(),
    };
    format!("{done}: {order}{}{then}", rented.collect::<String>())
}

/// An order for machines and programs.
pub(crate) fn order_value(order: &v1::Order) -> Value {
    json!({
        "order": hex::encode(&order.id), "job": hex::encode(&order.job), "buyer": hex::encode(&order.buyer),
        "machines": order.machines, "least": order.least, "price_limit": wire_mai(&order.price_limit),
        "total_limit": wire_mai(&order.total_limit), "seconds": order.duration_s, "where": order.query,
        "expires_ms": order.expires_ms, "interruptible": order.interruptible, "prefer": order.prefer,
    })
}

/// An order as a row.
pub(crate) fn order_row(order: &v1::Order) -> Vec<String> {
    vec![
        hex::encode(&order.id),
        if order.job.is_empty() { "machines".to_owned() } else { "a job".to_owned() },
        format!("{} (least {})", order.machines, order.least),
        wire_mai(&order.price_limit),
        wire_mai(&order.total_limit),
        duration::written(order.duration_s),
        order.query.clone(),
    ]
}

/// Orders as a table.
pub(crate) fn orders_table(rows: &[Vec<String>]) -> String {
    let first = ["order", "machines", "MAI/h", "total MAI", "rent", "where"].map(|head| (head, head));
    output::table_by(&ORDER_HEAD, rows, &first)
}

/// What stands over [`order_row`].
const ORDER_HEAD: [&str; 7] = ["order", "for", "machines", "MAI/h", "total MAI", "rent", "where"];

async fn list(desk: &Desk, everybody: bool, all: bool) -> Result<()> {
    let client = desk.client().await?;
    let account = match everybody {
        true => Vec::new(),
        false => own_account(&client, &desk.signer()?).await?,
    };
    let reply = lists::orders(&client, account, all).await?;
    let away = away(&client, &reply.agreements).await?;
    let is_away = |row: &v1::Agreement| runs(row) && away.contains(&row.machine);
    let agreement = |row: &v1::Agreement| {
        let mut value = views::agreement(row);
        value["away"] = is_away(row).into();
        value
    };
    let value = json!({
        "orders": reply.orders.iter().map(order_value).collect::<Vec<_>>(),
        "agreements": reply.agreements.iter().map(agreement).collect::<Vec<_>>(),
    });
    output::show(desk.format, &value, || {
        let orders: Vec<Vec<String>> = reply.orders.iter().map(order_row).collect();
        let row = |row: &v1::Agreement| agreement_row(row, is_away(row));
        let agreements: Vec<Vec<String>> = reply.agreements.iter().map(row).collect();
        let head = [
            "agreement",
            "machine",
            "buyer",
            "seller",
            "MAI/h",
            "online",
            "earned",
            "locked",
            "set aside",
            "until (UTC)",
            "state",
        ];
        let first = ["agreement", "machine", "MAI/h", "earned", "until (UTC)", "state"].map(|head| (head, head));
        format!("{}\n{}", orders_table(&orders), output::table_by(&head, &agreements, &first))
    });
    Ok(())
}

/// Whether an agreement has begun and is not over.
fn runs(agreement: &v1::Agreement) -> bool {
    agreement.closed.is_empty() && agreement.started_ms > 0
}

/// Those of the rented machines that are not there now, for which nobody pays meanwhile.
async fn away(client: &Client, agreements: &[v1::Agreement]) -> Result<BTreeSet<Vec<u8>>> {
    if !agreements.iter().any(runs) {
        return Ok(BTreeSet::new());
    }
    let machines = lists::machines(client).await?;
    Ok(machines.into_iter().filter(|machine| machine.status == "offline").map(|machine| machine.id).collect())
}

fn agreement_row(agreement: &v1::Agreement, away: bool) -> Vec<String> {
    vec![
        hex::encode(&agreement.id),
        short(&agreement.machine),
        short(&agreement.buyer),
        short(&agreement.seller),
        wire_mai(&agreement.price_per_hour),
        duration::about(agreement.online_ms / 1_000),
        wire_mai(&agreement.earned),
        wire_mai(&agreement.locked),
        wire_mai(&agreement.held),
        calendar::format_utc(if agreement.closed_ms > 0 { agreement.closed_ms } else { agreement.end_ms }),
        match (agreement.closed.as_str(), agreement.started_ms) {
            ("", _) if agreement.notice_ms > 0 => "is taken back".to_owned(),
            ("", _) if agreement.waits => "waits for the notice".to_owned(),
            ("", 0) => "has not begun".to_owned(),
            ("", _) if away => "away, and not paid meanwhile".to_owned(),
            ("", _) if agreement.by_second => "runs, by the second".to_owned(),
            ("", _) => "runs".to_owned(),
            (closed, _) if !agreement.again.is_empty() => {
                format!("{}; order {} is for the rest", ended(closed), short(&agreement.again))
            }
            (closed, _) => ended(closed).to_owned(),
        },
    ]
}

/// How an agreement ended, as a person says it.
fn ended(closed: &str) -> &str {
    match closed {
        "buyer" => "ended by the buyer",
        "seller" => "ended by the seller",
        "provider_lost" => "its machine was lost",
        "never_started" => "its machine never began",
        "proof_rejected" => "its machine was proven wrong",
        "revoked" => "its machine was revoked",
        "interrupted" => "its machine was taken back",
        // Completed, or of a newer coordinator.
        other => other,
    }
}

/// Why an order waits.
pub(crate) async fn explain(desk: &Desk, order: &str) -> Result<()> {
    let (client, order) = (desk.client().await?, desk.id(Of::Order, order).await?);
    let request = v1::ExplainOrderRequest { order };
    let found = ask!(client, market_client::MarketClient.explain_order, request.clone())?;
    let to = match found.change.as_str() {
        "price_limit" | "total_limit" => wire_mai(&found.to),
        _ => found.to.clone(),
    };
    let value = json!({
        "offers": found.offers, "fitting": found.fitting, "machines": found.machines, "needed": found.needed,
        "conditions": found.conditions.iter().map(|one| json!({
            "condition": one.condition, "fail": one.offers, "undefined": one.undefined, "fail_only_this": one.alone,
        })).collect::<Vec<_>>(),
        "change": found.change, "to": to, "cost": if found.cost.is_empty() { Value::Null } else { wire_mai(&found.cost).into() },
    });
    output::show(desk.format, &value, || {
        let rows: Vec<Vec<String>> = found
            .conditions
            .iter()
            .filter(|one| one.offers > 0)
            .map(|one| {
                vec![one.condition.clone(), one.offers.to_string(), one.undefined.to_string(), one.alone.to_string()]
            })
            .collect();
        let table = output::table(&["condition", "offers fail it", "undefined", "fail only this"], &rows);
        let change = match found.change.as_str() {
            "" => "No single change would match now.".to_owned(),
            change => {
                format!("It would match now with {}, for {} MAI.", change_text(change, &to), wire_mai(&found.cost))
            }
        };
        let (offers, fitting, needed) = (found.offers, found.fitting, found.needed);
        let few = match found.machines {
            machines if fitting >= needed.into() && machines < needed => {
                let machines = output::count(machines.into(), "machine");
                format!(" They are of {machines}: each counts once, and for a training one of each owner.")
            }
            _ => String::new(),
        };
        format!(
            "{fitting} of {} fit; the order takes at least {}.{few}\n{table}\n{change}",
            output::count(offers, "open offer"),
            output::count(needed.into(), "machine")
        )
    });
    Ok(())
}

/// What would have to be different, as a person says it. Some of it cannot be amended.
fn change_text(change: &str, to: &str) -> String {
    let anew = "(another order: `order amend` cannot change that)";
    match change {
        "price_limit" => format!("a price limit of {to} MAI an hour"),
        "total_limit" => format!("a total limit of {to} MAI"),
        "duration" => format!("a rent of {} {anew}", time(to)),
        "interruptible" => format!("machines that may be taken back {anew}"),
        "start_deadline" => format!("{} for a machine to begin {anew}", time(to)),
        "where" if to.is_empty() => format!("no condition {anew}"),
        "where" => format!("the condition '{to}' {anew}"),
        "machines" => format!("machines wanted: {to} at most"),
        // Of a newer coordinator.
        other => format!("{other} = {to}"),
    }
}

/// Seconds on the wire as options take them.
fn time(seconds: &str) -> String {
    seconds.parse().map_or_else(|_| seconds.to_owned(), duration::written)
}

fn mai(text: &str) -> Result<String> {
    Ok(parse_mai(text)?.to_string())
}

pub(super) async fn in_minutes(desk: &Desk, minutes: u64) -> Result<u64> {
    after(desk, minutes.saturating_mul(60)).await
}

/// Ledger time after so many seconds from now, ms.
pub(super) async fn after(desk: &Desk, seconds: u64) -> Result<u64> {
    let now_ms = desk.client().await?.ledger_ms().await?;
    Ok(now_ms.saturating_add(seconds.saturating_mul(1_000)))
}
