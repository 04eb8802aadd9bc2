//! The `order` subcommands: orders for machines, and the rental agreements that result from them.

mod ending;

use super::{
    CliContext,
    market::capabilities::{self, Capabilities},
    paging,
};
use crate::{
    args::{OrderArgs, OrderCommand},
    confirm, output,
};
use matrixai_client::{
    Client, Error, ErrorKind, Result,
    array::{MARKET_PRICE, RENTERS},
    ask, duration,
    format::{count, short_id},
    ids::IdKind,
    money::{parse_mai, units, wire_mai},
};
use matrixai_proto::{
    envelope::Signer,
    v1::{self, command::Kind},
};
use matrixai_protocol::calendar;
use matrixai_views as views;
use serde_json::{Value, json};
use std::collections::BTreeSet;

pub(crate) async fn run(context: &CliContext, subcommand: OrderCommand) -> Result<()> {
    match subcommand {
        OrderCommand::Place(args) => place_order(context, args).await,
        OrderCommand::Amend { order, machines, price, total, waits, minutes } => {
            let amend = v1::AmendOrder {
                order: context.resolve_id(IdKind::Order, &order).await?,
                machines: machines.unwrap_or(0),
                price_limit: price.map(|price| mai(&price)).transpose()?.unwrap_or_default(),
                total_limit: total.map(|total| mai(&total)).transpose()?.unwrap_or_default(),
                expires_ms: match waits.or(minutes) {
                    Some(wait_s) => ledger_time_after(context, wait_s).await?,
                    None => 0,
                },
            };
            let id = amend.order.clone();
            let (client, signer) = (context.client().await?, context.signer()?);
            client.submit_one(&signer, Kind::AmendOrder(amend)).await?;
            report_order(context, &client, &signer, &id, "amended").await.map(drop)
        }
        OrderCommand::Cancel { order } => {
            context
                .submit(
                    Kind::CancelOrder(v1::CancelOrder {
                        order: context.resolve_id(IdKind::Order, &order).await?,
                    }),
                    "cancelled",
                )
                .await
        }
        OrderCommand::End { agreement, yes } => {
            let agreement = context.resolve_id(IdKind::Agreement, &agreement).await?;
            if confirm::should_prompt(yes)
                && let Some(consequences) = ending::consequences(context, &agreement).await?
            {
                confirm::ask(&consequences)?;
            }
            let end = Kind::EndAgreement(v1::EndAgreement { agreement: agreement.clone() });
            change_agreement(context, &agreement, end, |row| {
                let (earned, held) = (wire_mai(&row.earned), wire_mai(&row.held));
                // The fee is charged with each payment, so the fee on locked earnings is not
                // charged until they are paid.
                let fee = match row.pay_ms {
                    0 => String::new(),
                    until_ms => {
                        format!(
                            "; the fee stays on hold until {} UTC, when the dispute period ends",
                            calendar::format_utc(until_ms)
                        )
                    }
                };
                format!(
                    "ended: it costs the buyer {earned} MAI, which the seller earns, plus the \
                     fee; the rest of the {held} MAI reserved is refunded to the buyer{fee}"
                )
            })
            .await
        }
        OrderCommand::Renew { agreement, for_s } => {
            let agreement = context.resolve_id(IdKind::Agreement, &agreement).await?;
            let renew = v1::RenewAgreement {
                agreement: agreement.clone(),
                duration_s: for_s,
                cost_limit: String::new(),
            };
            let renewed =
                change_agreement(context, &agreement, Kind::RenewAgreement(renew), |row| {
                    format!(
                        "renewed until {} UTC, for {} MAI in total",
                        calendar::format_utc(row.end_ms),
                        wire_mai(&row.held)
                    )
                })
                .await;
            let option = ("bad_duration", format!("--for {}", duration::format_exact(for_s)));
            renewed.map_err(|error| crate::error::blame_option(error, &[option]))
        }
        OrderCommand::Explain { order } => explain(context, &order).await,
        OrderCommand::List { everybody, all, cursor } => {
            list(context, everybody, all, paging::decode(cursor.as_deref())?).await
        }
    }
}

async fn place_order(context: &CliContext, args: OrderArgs) -> Result<()> {
    let immediate = args.now || args.offer.is_some();
    let offer = match &args.offer {
        Some(offer) => context.resolve_id(IdKind::Offer, offer).await?,
        None => Vec::new(),
    };
    let mut order = v1::PlaceOrder {
        machines: args.machines,
        least: args.least,
        price_limit: if args.price == MARKET_PRICE {
            args.price.clone()
        } else {
            mai(&args.price)?
        },
        total_limit: mai(&args.total)?,
        duration_s: args.for_s,
        expires_ms: if immediate {
            0
        } else {
            ledger_time_after(context, args.minutes.unwrap_or(args.waits)).await?
        },
        immediate: args.now,
        offer,
        query: args.query,
        start_deadline_s: args.start_s,
        away_s: args.away_s,
        interruptible: args.interruptible,
        prefer: args.prefer,
    };
    let (client, signer) = (context.client().await?, context.signer()?);
    // Clusters that predate private jobs do not support containers either.
    let knows_containers = client.require_private_jobs("").await.is_ok();
    let query = capabilities::usable_machine_query(&order.query, knows_containers)
        .filter(|_| !args.any_programs);
    let usable = query.is_some();
    order.query = query.unwrap_or(order.query);
    if order.price_limit == MARKET_PRICE {
        client.resolve_market_price(&client.own_account(&signer).await?, &mut order).await?;
    }
    let options = [
        ("bad_duration", args.for_s, "--for"),
        ("zero_duration", args.for_s, "--for"),
        ("bad_start_deadline", args.start_s, "--start"),
        ("bad_away", args.away_s, "--away"),
        ("bad_order_expiry", args.minutes.unwrap_or(args.waits), "--waits"),
    ];
    let options = options.map(|(refusal, time, option)| {
        (refusal, format!("{option} {}", duration::format_exact(time)))
    });
    let placed = client.submit_one(&signer, Kind::PlaceOrder(order)).await;
    let id = placed.map_err(|error| crate::error::blame_option(error, &options))?;
    let agreements =
        report_order(context, &client, &signer, &id, "ordered").await.map_err(|error| {
            if usable && error.kind() == ErrorKind::Refused {
                return error.with_hint(
                    ". Machines that cannot run your programs were excluded: --any-programs \
                     includes them",
                );
            }
            error
        })?;
    if !args.any_programs {
        warn_about_unusable_machines(&client, &agreements).await;
    }
    Ok(())
}

/// Warns about rented machines that do not run renters' plain programs. A failed read is ignored.
async fn warn_about_unusable_machines(client: &Client, agreements: &[v1::Agreement]) {
    if agreements.is_empty() {
        return;
    }
    let machines = client.list_machines().await.unwrap_or_default();
    for row in agreements {
        let found = machines.iter().find(|machine| machine.id == row.machine).map(Capabilities::of);
        let Some(capabilities) = found.filter(|capabilities| !capabilities.programs) else {
            continue;
        };
        let (machine, agreement) = (short_id(&row.machine), short_id(&row.id));
        if capabilities.containers {
            output::note(&format!(
                "machine {machine} runs your programs only in containers: use `run --image`"
            ));
            continue;
        }
        let query = format!("programs == \"{RENTERS}\"");
        let query = matrixai_platform::console::quote(&query);
        output::note(&format!(
            "machine {machine} runs no program of yours, but you still pay for it: `order end \
             {agreement}` ends the rental, and --where {query} selects machines that do"
        ));
    }
}

/// Prints the current state of an order, and returns the agreements that it has produced.
async fn report_order(
    context: &CliContext,
    client: &Client,
    signer: &Signer,
    id: &[u8],
    success_text: &str,
) -> Result<Vec<v1::Agreement>> {
    // The order has been placed, so a failure of this read is ignored.
    let orders = own_orders(client, signer).await.ok();
    let waits = orders.as_ref().map(|orders| orders.orders.iter().any(|row| row.id == id));
    let mut agreements = orders.map(|orders| orders.agreements).unwrap_or_default();
    agreements.retain(|row| row.order == id);
    let value = json!({
        "result": "done", "id": hex::encode(id), "waits": waits,
        "agreements": agreements.iter().map(views::agreement).collect::<Vec<_>>(),
    });
    if waits == Some(false) && agreements.is_empty() {
        return Err(Error::refused(
            "no matching machine is available now, and nothing is paid. To see what is missing, \
             place a waiting order (without --now and --offer) and run `matrixai order explain`",
        ));
    }
    output::show(context.format, &value, || {
        order_result_text(success_text, &hex::encode(id), waits, &agreements)
    });
    Ok(agreements)
}

/// Submits a command that changes an agreement, and prints the agreement's new state.
async fn change_agreement(
    context: &CliContext,
    id: &[u8],
    command: Kind,
    describe: impl FnOnce(&v1::Agreement) -> String,
) -> Result<()> {
    let (client, signer) = (context.client().await?, context.signer()?);
    client.submit_one(&signer, command).await?;
    // The command has succeeded, so a failure of this read is ignored.
    let all = own_orders(&client, &signer).await.map(|reply| reply.agreements).unwrap_or_default();
    let row = all.iter().find(|row| row.id == id);
    output::show(
        context.format,
        &json!({ "result": "done", "agreement": row.map(views::agreement) }),
        || row.map_or_else(|| "done".to_owned(), describe),
    );
    Ok(())
}

async fn own_orders(client: &Client, signer: &Signer) -> Result<v1::ListOrdersReply> {
    client.list_orders(client.own_account(signer).await?, true).await
}

/// Returns how many machines an order rented, including replacements for lost ones, and their total
/// earnings in MAI.
pub(super) async fn rental_totals(
    client: &Client,
    signer: &Signer,
    order: &[u8],
) -> Result<(usize, String)> {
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

fn order_result_text(
    success_text: &str,
    order: &str,
    waits: Option<bool>,
    agreements: &[v1::Agreement],
) -> String {
    let rentals = agreements.iter().map(|row| {
        let (machine, price) = (hex::encode(&row.machine), wire_mai(&row.price_per_hour));
        let when =
            if row.waits { ", as soon as its current renter's grace period is over" } else { "" };
        format!(
            "\nagreement {}: machine {machine} at {price} MAI an hour{when}",
            hex::encode(&row.id)
        )
    });
    let waiting_note = match waits {
        Some(true) => format!(
            "\nThe order waits for machines, and pays its price limit to the first ones offered \
             at or below it: `matrixai order explain {order}` shows what is missing."
        ),
        Some(false) | None => String::new(),
    };
    format!("{success_text}: {order}{}{waiting_note}", rentals.collect::<String>())
}

/// Returns an order for machines as JSON.
pub(crate) fn order_value(order: &v1::Order) -> Value {
    json!({
        "order": hex::encode(&order.id), "job": hex::encode(&order.job), "buyer": hex::encode(&order.buyer),
        "machines": order.machines, "least": order.least, "price_limit": wire_mai(&order.price_limit),
        "total_limit": wire_mai(&order.total_limit), "seconds": order.duration_s, "where": order.query,
        "expires_ms": order.expires_ms, "interruptible": order.interruptible, "prefer": order.prefer,
    })
}

/// Returns an order for machines as a table row.
pub(crate) fn order_row(order: &v1::Order) -> Vec<String> {
    vec![
        hex::encode(&order.id),
        if order.job.is_empty() { "machines".to_owned() } else { "a job".to_owned() },
        format!("{} (at least {})", order.machines, order.least),
        wire_mai(&order.price_limit),
        wire_mai(&order.total_limit),
        duration::format_exact(order.duration_s),
        order.query.clone(),
    ]
}

/// Renders rows that describe market orders as a table.
pub(crate) fn orders_table(rows: &[Vec<String>]) -> String {
    let first =
        ["order", "machines", "MAI/h", "total MAI", "rent", "where"].map(|head| (head, head));
    output::table_by(&ORDER_COLUMNS, rows, &first)
}

/// The column headers for [`order_row`].
const ORDER_COLUMNS: [&str; 7] =
    ["order", "for", "machines", "MAI/h", "total MAI", "rent", "where"];

async fn list(context: &CliContext, everybody: bool, all: bool, cursor: Vec<u8>) -> Result<()> {
    let client = context.client().await?;
    let account = match everybody {
        true => Vec::new(),
        false => client.own_account(&context.signer()?).await?,
    };
    let request = v1::ListOrdersRequest { account, all, cursor, ..Default::default() };
    let reply = client.orders_page(request).await?;
    let offline = offline_machines(&client, &reply.agreements).await?;
    let is_offline = |row: &v1::Agreement| is_active(row) && offline.contains(&row.machine);
    let agreement = |row: &v1::Agreement| {
        let mut value = views::agreement(row);
        value["away"] = is_offline(row).into();
        value
    };
    let value = json!({
        "orders": reply.orders.iter().map(order_value).collect::<Vec<_>>(),
        "agreements": reply.agreements.iter().map(agreement).collect::<Vec<_>>(),
    });
    output::show(context.format, &value, || {
        let orders: Vec<Vec<String>> = reply.orders.iter().map(order_row).collect();
        let row = |row: &v1::Agreement| agreement_row(row, is_offline(row));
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
            "reserved",
            "until (UTC)",
            "state",
        ];
        let first = ["agreement", "machine", "MAI/h", "earned", "until (UTC)", "state"]
            .map(|head| (head, head));
        format!("{}\n{}", orders_table(&orders), output::table_by(&head, &agreements, &first))
    });
    if all {
        paging::warn_if_incomplete(&client).await;
    }
    paging::print_next("agreements", &hex::encode(&reply.next_cursor));
    Ok(())
}

/// Whether a rental agreement has started and has not closed.
fn is_active(agreement: &v1::Agreement) -> bool {
    agreement.closed.is_empty() && agreement.started_ms > 0
}

/// Returns the machines that are offline, and hence not billed, if any of the agreements is active.
async fn offline_machines(
    client: &Client,
    agreements: &[v1::Agreement],
) -> Result<BTreeSet<Vec<u8>>> {
    if !agreements.iter().any(is_active) {
        return Ok(BTreeSet::new());
    }
    let machines = client.list_machines().await?;
    Ok(machines
        .into_iter()
        .filter(|machine| machine.status == "offline")
        .map(|machine| machine.id)
        .collect())
}

fn agreement_row(agreement: &v1::Agreement, is_offline: bool) -> Vec<String> {
    vec![
        hex::encode(&agreement.id),
        short_id(&agreement.machine),
        short_id(&agreement.buyer),
        short_id(&agreement.seller),
        wire_mai(&agreement.price_per_hour),
        duration::format_approx(agreement.online_ms / 1_000),
        wire_mai(&agreement.earned),
        wire_mai(&agreement.locked),
        wire_mai(&agreement.held),
        calendar::format_utc(if agreement.closed_ms > 0 {
            agreement.closed_ms
        } else {
            agreement.end_ms
        }),
        match (agreement.closed.as_str(), agreement.started_ms) {
            ("", _) if agreement.notice_ms > 0 => "being preempted".to_owned(),
            ("", _) if agreement.waits => "waits for the grace period".to_owned(),
            ("", 0) => "has not begun".to_owned(),
            ("", _) if is_offline => "offline, and not paid meanwhile".to_owned(),
            ("", _) if agreement.by_second => "runs, by the second".to_owned(),
            ("", _) => "runs".to_owned(),
            (closed, _) if !agreement.again.is_empty() => {
                format!(
                    "{}; order {} is for the rest",
                    close_reason(closed),
                    short_id(&agreement.again)
                )
            }
            (closed, _) => close_reason(closed).to_owned(),
        },
    ]
}

/// Describes the reason why a rental agreement closed.
fn close_reason(closed: &str) -> &str {
    match closed {
        "buyer" => "ended by the buyer",
        "seller" => "ended by the seller",
        "provider_lost" => "its machine was lost",
        "never_started" => "its machine never started",
        "proof_rejected" => "its machine's proof was rejected",
        "revoked" => "its machine was revoked",
        "interrupted" => "it was preempted",
        // This is "completed", or a reason that only a newer coordinator knows.
        other => other,
    }
}

/// Prints why an order is waiting, and the cheapest change that would fill it.
pub(crate) async fn explain(context: &CliContext, order: &str) -> Result<()> {
    let (client, order) =
        (context.client().await?, context.resolve_id(IdKind::Order, order).await?);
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
    output::show(context.format, &value, || {
        let rows: Vec<Vec<String>> = found
            .conditions
            .iter()
            .filter(|one| one.offers > 0)
            .map(|one| {
                vec![
                    one.condition.clone(),
                    one.offers.to_string(),
                    one.undefined.to_string(),
                    one.alone.to_string(),
                ]
            })
            .collect();
        let table =
            output::table(&["condition", "offers fail it", "undefined", "fail only this"], &rows);
        let suggestion = match found.change.as_str() {
            "" => "Changing a single limit would not make the order match now.".to_owned(),
            suggestion => {
                format!(
                    "It would match now with {}, for {} MAI.",
                    change_text(suggestion, &to),
                    wire_mai(&found.cost)
                )
            }
        };
        let (offers, fitting, needed) = (found.offers, found.fitting, found.needed);
        let owner_note = match found.machines {
            machines if fitting >= needed.into() && machines < needed => {
                let machines = count(machines.into(), "machine");
                format!(
                    " They belong to {machines}: each machine counts once, and a training job \
                     takes one per owner."
                )
            }
            _ => String::new(),
        };
        format!(
            "{fitting} of {} fit; the order takes at least {}.{owner_note}\n{table}\n{suggestion}",
            count(offers, "open offer"),
            count(needed.into(), "machine")
        )
    });
    Ok(())
}

/// Describes the change that would make an order match. Some changes cannot be made with
/// `order amend`.
fn change_text(kind: &str, to: &str) -> String {
    let new_order_note = "(this needs a new order: `order amend` cannot change it)";
    match kind {
        "price_limit" => format!("a price limit of {to} MAI an hour"),
        "total_limit" => format!("a total limit of {to} MAI"),
        "duration" => format!("a rental of {} {new_order_note}", time(to)),
        "interruptible" => format!("interruptible machines {new_order_note}"),
        "start_deadline" => format!("{} for a machine to start {new_order_note}", time(to)),
        "where" if to.is_empty() => format!("no condition {new_order_note}"),
        "where" => format!("the condition '{to}' {new_order_note}"),
        "machines" => format!("machines wanted: {to} at most"),
        // This kind of suggested change to the order is known only to newer coordinators.
        other => format!("{other} = {to}"),
    }
}

/// Formats a wire value in seconds in the syntax that options accept.
fn time(seconds: &str) -> String {
    seconds.parse().map_or_else(|_| seconds.to_owned(), duration::format_exact)
}

fn mai(text: &str) -> Result<String> {
    Ok(parse_mai(text)?.to_string())
}

/// Returns the ledger time `seconds` from now, in milliseconds.
pub(super) async fn ledger_time_after(context: &CliContext, seconds: u64) -> Result<u64> {
    let now_ms = context.client().await?.ledger_ms().await?;
    Ok(now_ms.saturating_add(seconds.saturating_mul(1_000)))
}
