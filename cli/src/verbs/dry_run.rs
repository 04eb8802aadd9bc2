//! `run --plan`: where a program would run, what that costs and what goes along. Nothing is stored, submitted or paid.

use super::{Desk, array, bundle, market::shown::split_speed, own_account, plan};
use crate::{
    arrayfile::{self, Array},
    client::{Client, ask},
    duration::about,
    error::{CliError, Code, Result},
    money::{mai, units, wire_mai},
    output::{self, count, short},
};
use indicatif::HumanBytes;
use matrixai_proto::v1;
use serde_json::{Value, json};

/// Offers that are looked at, and machines that are named.
const OFFERS_MAX: u32 = 100;
const NAMED_MAX: usize = 8;
const HOUR_S: u128 = 3_600;
const BASIS_POINTS: u128 = 10_000;

/// A plan as it grows: for scripts, and in sentences.
struct Plan {
    value: Value,
    lines: Vec<String>,
}

/// Ends as the run would where that is refused, with the plan beside the error.
pub(super) async fn run(desk: &Desk, mut array: Array) -> Result<()> {
    let (client, signer) = (desk.client().await?, desk.signer()?);
    let account = own_account(&client, &signer).await?;
    bundle::check_cluster(&client, std::slice::from_ref(&array)).await?;
    let v1::SubmitArray { name, tasks, .. } = &array.command;
    let value =
        json!({ "name": name, "tasks": tasks, "has_machines": false, "places": [], "rent": null, "image": null });
    let mut plan = Plan { value, lines: Vec::new() };
    let verdict = match plan.machines(desk, &client, &account, &mut array.command).await {
        Err(error) if error.code != Code::Refused => return Err(error),
        verdict => verdict,
    };
    if let Err(error) = &verdict {
        plan.lines.push(why_not(error, &array.command));
    }
    plan.luggage(&array);
    let summary = plan.lines.iter().map(|line| output::one_line(line)).collect::<Vec<_>>().join("\n");
    plan.value["summary"] = summary.as_str().into();
    desk.conclude(plan.value, verdict, || summary)
}

impl Plan {
    async fn machines(
        &mut self,
        desk: &Desk,
        client: &Client,
        account: &[u8],
        command: &mut v1::SubmitArray,
    ) -> Result<()> {
        if let Some(order) = &mut command.rent {
            array::price(desk, client, account, order).await?;
            self.rent(order, &offered(client, account, order).await?);
        }
        let reply = plan::would(client, account, vec![command.clone()]).await?.pop().unwrap_or_default();
        self.value["places"] = plan::places(&reply);
        self.value["reason"] = reply.reason.as_str().into();
        let place = |place: &v1::Place| {
            let busy = if place.idle { "" } else { ", busy now" };
            format!("{} ({} at once{busy})", short(&place.machine), count(place.at_once.into(), "task"))
        };
        let places = reply.places.iter().take(NAMED_MAX).map(place).collect::<Vec<_>>().join(", ");
        let more = (reply.fit as usize).saturating_sub(NAMED_MAX);
        let more = if more > 0 { format!(" and {more} more") } else { String::new() };
        if !places.is_empty() {
            self.value["has_machines"] = true.into();
            self.lines.push(match command.rent {
                Some(_) => format!("It also runs on machines that you have already: {places}{more}."),
                None => format!("It runs on machines that you have already, and rents none: {places}{more}."),
            });
        } else if command.rent.is_none() {
            self.lines.push(match reply.machines {
                0 => {
                    "It would wait: none of your own, rented or borrowed machines is free. With a budget it rents one."
                        .to_owned()
                }
                _ => format!("It would wait, since none of your machines takes it. {}", reply.reason),
            });
        }
        Ok(())
    }

    fn rent(&mut self, order: &v1::PlaceOrder, offered: &[(v1::Machine, u128)]) {
        let (total, limit, time) =
            (wire_mai(&order.total_limit), wire_mai(&order.price_limit), about(order.duration_s));
        let value = |(machine, price): &(v1::Machine, u128)| {
            let id = hex::encode(&machine.id);
            json!({ "machine": id, "what": described(machine), "price_per_hour": mai(*price) })
        };
        self.value["rent"] = json!({
            "wanted": order.machines, "machines": offered.iter().map(value).collect::<Value>(), "price_limit": limit,
            "duration_s": order.duration_s, "total_limit": total,
        });
        self.value["has_machines"] = (!offered.is_empty()).into();
        let wanted = count(order.machines.into(), "machine");
        self.lines.push(match offered.len() {
            0 => format!("It would wait for up to {wanted}: none that fits is offered for {time} within your limits."),
            all if all == order.machines as usize => format!("It rents {wanted} until it ends, for {time} at most:"),
            some => format!("It rents {some} of {wanted} now and the others as they come, each for {time} at most:"),
        });
        for (machine, price) in offered.iter().take(NAMED_MAX) {
            self.lines.push(format!(
                "{}: {}, for {} MAI an hour.",
                short(&machine.id),
                described(machine),
                mai(*price)
            ));
        }
        if offered.len() > NAMED_MAX {
            self.lines.push(format!("And {} more, for {limit} MAI an hour or less.", offered.len() - NAMED_MAX));
        }
        self.lines.push(format!(
            "{total} MAI are set aside, fees included, and what is not used comes back. Machines are {}.",
            array::billing(order)
        ));
    }

    /// The image and the files.
    fn luggage(&mut self, array: &Array) {
        let unsent = array.unsent.as_ref();
        if let Some(image) = unsent.and_then(|unsent| unsent.bundle.container.as_ref()?.image.as_ref()) {
            let bytes = image.layers.iter().map(|layer| layer.bytes).fold(0, u64::saturating_add);
            let (digest, copied) = (format!("sha256:{}", hex::encode(&image.digest)), image.registry.is_empty());
            self.value["image"] = json!({ "name": image.name, "digest": digest, "bytes": bytes, "uploaded": copied });
            let way = if copied { "is uploaded with the job" } else { "is pulled by the machines" };
            self.lines.push(format!("The image {} ({digest:.19}, {}) {way}.", image.name, HumanBytes(bytes)));
        }
        // Those of a public job without a bundle are among its artifacts.
        let (files, bytes) = match unsent {
            Some(unsent) => (unsent.files.len(), unsent.files.iter().map(|file| file.bytes).sum()),
            None => match array.command.program.as_ref().map_or(0, |program| program.inputs.len()) {
                0 => (0, 0),
                inputs => (inputs, array.bytes()),
            },
        };
        self.value["files"] = json!({ "count": files, "bytes": bytes });
        self.value["uploads_bytes"] = array.bytes().into();
        self.lines.push(match files {
            0 => "No files go along.".to_owned(),
            1 => format!("1 file goes along, {}.", HumanBytes(bytes)),
            _ => format!("{files} files go along, {} together.", HumanBytes(bytes)),
        });
    }
}

/// The machines that an order would get now, with their prices an hour: as the market takes them, the best first while its money lasts.
async fn offered(client: &Client, buyer: &[u8], order: &v1::PlaceOrder) -> Result<Vec<(v1::Machine, u128)>> {
    let fee_bp = ask!(client, cluster_client::ClusterClient.get_policy, v1::GetPolicyRequest {})?.fee_bp;
    let request = v1::SearchOffersRequest {
        buyer: buyer.to_vec(),
        // No query has room for the largest amounts, and no machine costs them.
        query: format!("{} && price <= {}", order.query, mai(units(&order.price_limit).min(u64::MAX.into()))),
        sort: if arrayfile::is_budget(order) { "price-per-speed" } else { "price" }.to_owned(),
        per_page: OFFERS_MAX,
        ..Default::default()
    };
    let listings = ask!(client, market_client::MarketClient.search_offers, request.clone())?.listings;
    let takes = |offer: &v1::Offer| {
        let lasts = (offer.duration_min_s..=offer.duration_max_s).contains(&order.duration_s);
        lasts && offer.reserve_price.is_empty() && offer.owner != buyer
    };
    let mut left = units(&order.total_limit);
    let is_covered = |(_, price): &(v1::Machine, u128)| {
        let rent = price.saturating_mul(order.duration_s.into()).div_ceil(HOUR_S);
        let held = rent.saturating_add(rent.saturating_mul(fee_bp.into()).div_ceil(BASIS_POINTS));
        left.checked_sub(held).map(|rest| left = rest).is_some()
    };
    let priced = |listing: v1::Listing| Some((listing.machine?, units(&listing.offer.filter(takes)?.price_per_hour)));
    Ok(listings.into_iter().filter_map(priced).take_while(is_covered).take(order.machines as usize).collect())
}

/// `8 × Ryzen 7, 1 × RTX 4090, 31.20 GiB of memory, measured at 412.00 Gop/s`
fn described(machine: &v1::Machine) -> String {
    let memory = HumanBytes(machine.inventory.as_ref().map_or(0, |inventory| inventory.ram_bytes));
    let speed = split_speed(machine).map(|speed| format!(", measured at {}", output::speed(speed.ops_per_s)));
    format!("{}, {memory} of memory{}", super::market::list::processor(machine), speed.unwrap_or_default())
}

/// A refusal as a sentence that needs no terminal.
fn why_not(error: &CliError, command: &v1::SubmitArray) -> String {
    match (error.name.as_ref(), &command.rent) {
        ("insufficient_funds", Some(order)) => {
            format!("It cannot start: your account has less than {} MAI to set aside.", wire_mai(&order.total_limit))
        }
        // Shared computers keep renters off their systems.
        ("no_machines", _) if error.message.contains("`programs == ") => {
            "It cannot start: no machine that fits is offered for programs without a container image.".to_owned()
        }
        ("no_machines", _) if error.message.contains("`containers == ") => {
            "It cannot start: no machine that fits and runs containers is offered now.".to_owned()
        }
        // What follows the colon names verbs.
        ("no_machines", _) => {
            format!(
                "It cannot start: {}.",
                error.message.rsplit_once(": ").map_or(error.message.as_str(), |(why, _)| why)
            )
        }
        _ => format!("It cannot start: {}.", error.message.trim_end_matches('.')),
    }
}
