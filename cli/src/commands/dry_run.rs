//! `run --plan`: shows where a program would run, what it would cost and which files would be
//! uploaded. Nothing is stored, submitted or paid.

use super::{CliContext, array, bundle, market::display::split_speed, plan};
use crate::{
    arrayfile::{self, PreparedArray},
    output,
};
use indicatif::HumanBytes;
use matrixai_client::{
    Client, Error, ErrorKind, Result, ask,
    duration::format_approx,
    format::{count, short_id},
    money::{mai, units, wire_mai},
};
use matrixai_proto::v1;
use serde_json::{Value, json};

/// The number of offers examined and, below, the number of machines listed by name.
const OFFERS_MAX: u32 = 100;
const NAMED_MAX: usize = 8;

/// The plan under construction, as JSON and as lines of text.
struct DryRunReport {
    value: Value,
    lines: Vec<String>,
}

/// Prints the plan. If the real run would be refused, this fails with the same error after
/// printing.
pub(super) async fn run(context: &CliContext, mut array: PreparedArray) -> Result<()> {
    let (client, signer) = (context.client().await?, context.signer()?);
    let account = client.own_account(&signer).await?;
    bundle::check_cluster(&client, std::slice::from_ref(&array)).await?;
    let v1::SubmitArray { name, tasks, .. } = &array.command;
    let value = json!({ "name": name, "tasks": tasks, "has_machines": false, "places": [], "rent": null, "image": null });
    let mut plan = DryRunReport { value, lines: Vec::new() };
    let verdict = match plan.machines(context, &client, &account, &mut array.command).await {
        Err(error) if error.kind() != ErrorKind::Refused => return Err(error),
        verdict => verdict,
    };
    if let Err(error) = &verdict {
        plan.lines.push(refusal_sentence(error, &array.command));
    }
    plan.uploads(&array);
    let summary =
        plan.lines.iter().map(|line| output::one_line(line)).collect::<Vec<_>>().join("\n");
    plan.value["summary"] = summary.as_str().into();
    context.print_result(plan.value, verdict, || summary)
}

impl DryRunReport {
    async fn machines(
        &mut self,
        context: &CliContext,
        client: &Client,
        account: &[u8],
        command: &mut v1::SubmitArray,
    ) -> Result<()> {
        if let Some(order) = &mut command.rent {
            array::complete_order(context, client, account, order).await?;
            self.rent(order, &matching_offers(client, account, order).await?);
        }
        let reply = plan::plan_arrays(client, account, vec![command.clone()])
            .await?
            .pop()
            .unwrap_or_default();
        self.value["places"] = plan::places(&reply);
        self.value["reason"] = reply.reason.as_str().into();
        let place = |place: &v1::Place| {
            let busy = if place.idle { "" } else { ", busy now" };
            format!(
                "{} ({} at once{busy})",
                short_id(&place.machine),
                count(place.at_once.into(), "task")
            )
        };
        let places = reply.places.iter().take(NAMED_MAX).map(place).collect::<Vec<_>>().join(", ");
        let more = (reply.fit as usize).saturating_sub(NAMED_MAX);
        let more = if more > 0 { format!(" and {more} more") } else { String::new() };
        if !places.is_empty() {
            self.value["has_machines"] = true.into();
            self.lines.push(match command.rent {
                Some(_) => {
                    format!("It also runs on machines that you have already: {places}{more}.")
                }
                None => format!(
                    "It runs on machines that you have already, and rents none: {places}{more}."
                ),
            });
        } else if command.rent.is_none() {
            self.lines.push(match reply.machines {
                0 => "It would wait: none of your own, rented or borrowed machines is free. With \
                      --budget it would rent one."
                    .to_owned(),
                _ => format!(
                    "It would wait, since none of your machines can run it. {}",
                    reply.reason
                ),
            });
        }
        Ok(())
    }

    fn rent(&mut self, order: &v1::PlaceOrder, matching_offers: &[(v1::Machine, u128)]) {
        let (total, limit, time) = (
            wire_mai(&order.total_limit),
            wire_mai(&order.price_limit),
            format_approx(order.duration_s),
        );
        let value = |(machine, price): &(v1::Machine, u128)| {
            let id = hex::encode(&machine.id);
            json!({ "machine": id, "what": describe_machine(machine), "price_per_hour": mai(*price) })
        };
        self.value["rent"] = json!({
            "wanted": order.machines, "machines": matching_offers.iter().map(value).collect::<Value>(), "price_limit": limit,
            "duration_s": order.duration_s, "total_limit": total,
        });
        self.value["has_machines"] = (!matching_offers.is_empty()).into();
        let wanted = count(order.machines.into(), "machine");
        self.lines.push(match matching_offers.len() {
            0 => format!(
                "The job would wait for up to {wanted}: no matching machine is offered for {time} \
                 within your limits."
            ),
            all if all == order.machines as usize => {
                format!("The job rents {wanted} until it ends, for {time} at most:")
            }
            some => format!(
                "It rents {some} of {wanted} now and the others as they become available, each \
                 for {time} at most:"
            ),
        });
        for (machine, price) in matching_offers.iter().take(NAMED_MAX) {
            self.lines.push(format!(
                "{}: {}, for {} MAI an hour.",
                short_id(&machine.id),
                describe_machine(machine),
                mai(*price)
            ));
        }
        if matching_offers.len() > NAMED_MAX {
            self.lines.push(format!(
                "And {} more, for {limit} MAI an hour or less.",
                matching_offers.len() - NAMED_MAX
            ));
        }
        self.lines.push(format!(
            "{total} MAI are reserved, fees included, and the unused part is refunded. Machines \
             are {}.",
            array::billing(order)
        ));
    }

    /// Adds the image and the files to the plan.
    fn uploads(&mut self, array: &PreparedArray) {
        let pending = array.unsent.as_ref();
        if let Some(image) =
            pending.and_then(|pending| pending.bundle.container.as_ref()?.image.as_ref())
        {
            let bytes = image.layers.iter().map(|layer| layer.bytes).fold(0, u64::saturating_add);
            let (digest, copied) =
                (format!("sha256:{}", hex::encode(&image.digest)), image.registry.is_empty());
            self.value["image"] =
                json!({ "name": image.name, "digest": digest, "bytes": bytes, "uploaded": copied });
            let delivery =
                if copied { "is uploaded with the job" } else { "is pulled by the machines" };
            self.lines.push(format!(
                "The image {} ({digest:.19}, {}) {delivery}.",
                image.name,
                HumanBytes(bytes)
            ));
        }
        // The inputs of a public job without a bundle are among its artifacts.
        let (files, bytes) = match pending {
            Some(pending) => {
                (pending.files.len(), pending.files.iter().map(|file| file.bytes).sum())
            }
            None => {
                match array.command.program.as_ref().map_or(0, |program| program.inputs.len()) {
                    0 => (0, 0),
                    inputs => (inputs, array.upload_bytes()),
                }
            }
        };
        self.value["files"] = json!({ "count": files, "bytes": bytes });
        self.value["uploads_bytes"] = array.upload_bytes().into();
        self.lines.push(match files {
            0 => "No files are uploaded.".to_owned(),
            1 => format!("1 file is uploaded, {}.", HumanBytes(bytes)),
            _ => format!("{files} files are uploaded, {} in total.", HumanBytes(bytes)),
        });
    }
}

/// Returns the machines that an order would get now, with their hourly prices. Like the market, it
/// takes the best first until the order's total is used up.
async fn matching_offers(
    client: &Client,
    buyer: &[u8],
    order: &v1::PlaceOrder,
) -> Result<Vec<(v1::Machine, u128)>> {
    let fee_bp =
        ask!(client, cluster_client::ClusterClient.get_policy, v1::GetPolicyRequest {})?.fee_bp;
    let request = v1::SearchOffersRequest {
        buyer: buyer.to_vec(),
        // The price is clamped because queries cannot express larger amounts, which no machine
        // costs anyway.
        query: format!(
            "{} && price <= {}",
            order.query,
            mai(units(&order.price_limit).min(u64::MAX.into()))
        ),
        sort: if arrayfile::is_budget(order) { "price-per-speed" } else { "price" }.to_owned(),
        per_page: OFFERS_MAX,
        ..Default::default()
    };
    let listings =
        ask!(client, market_client::MarketClient.search_offers, request.clone())?.listings;
    let is_eligible = |offer: &v1::Offer| {
        let lasts = (offer.duration_min_s..=offer.duration_max_s).contains(&order.duration_s);
        lasts && offer.reserve_price.is_empty() && offer.owner != buyer
    };
    let mut remaining = units(&order.total_limit);
    let is_covered = |(_, price): &(v1::Machine, u128)| {
        let held = matrixai_protocol::money::reserved_amount(*price, order.duration_s, fee_bp);
        remaining.checked_sub(held).map(|rest| remaining = rest).is_some()
    };
    let priced = |listing: v1::Listing| {
        Some((listing.machine?, units(&listing.offer.filter(is_eligible)?.price_per_hour)))
    };
    Ok(listings
        .into_iter()
        .filter_map(priced)
        .take_while(is_covered)
        .take(order.machines as usize)
        .collect())
}

/// Describes a machine, for example `8 × Ryzen 7, 1 × RTX 4090, 31.20 GiB of memory, measured at
/// 412.00 Gop/s`.
fn describe_machine(machine: &v1::Machine) -> String {
    let memory = HumanBytes(machine.inventory.as_ref().map_or(0, |inventory| inventory.ram_bytes));
    let speed = split_speed(machine)
        .map(|speed| format!(", measured at {}", output::speed(speed.ops_per_s)));
    format!(
        "{}, {memory} of memory{}",
        super::market::list::cpu_and_gpus(machine),
        speed.unwrap_or_default()
    )
}

/// Rewords a refusal as a sentence without command-line advice, so that web pages can show it too.
fn refusal_sentence(error: &Error, command: &v1::SubmitArray) -> String {
    match (error.name(), &command.rent) {
        ("insufficient_funds", Some(order)) => {
            format!(
                "It cannot start: your account has less than the {} MAI that must be reserved.",
                wire_mai(&order.total_limit)
            )
        }
        // Computers installed with `share` do not let renters run programs outside containers.
        ("no_machines", _) if error.message_with_hint().contains("`programs == ") => {
            "It cannot start: no machine that fits is offered for programs without a container \
             image."
                .to_owned()
        }
        ("no_machines", _) if error.message_with_hint().contains("`containers == ") => {
            "It cannot start: no machine that fits and runs containers is offered now.".to_owned()
        }
        // The text after the colon suggests subcommands, so it is dropped.
        ("no_machines", _) => {
            format!(
                "It cannot start: {}.",
                error
                    .message_with_hint()
                    .rsplit_once(": ")
                    .map_or(error.message_with_hint().as_str(), |(reason, _)| reason)
            )
        }
        _ => format!("It cannot start: {}.", error.message_with_hint().trim_end_matches('.')),
    }
}
