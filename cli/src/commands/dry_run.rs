//! `run --plan`: shows where a program would run, what it would cost and which files would be
//! uploaded. Nothing is stored, submitted or paid.

use super::{CliContext, array, plan};
use crate::output;
use indicatif::HumanBytes;
use matrixai_client::{
    Error, Result,
    array::{DryRun, MarketShortage, PreparedArray, UploadSummary},
    duration::format_approx,
    format::{self, count, short_id},
    money::{mai, wire_mai},
    training::split_speed,
};
use matrixai_proto::v1;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The maximum number of machines that a job's dry run lists by name.
const NAMED_MAX: usize = 8;

/// A dry run rendered as JSON and as lines of text.
pub(crate) struct DryRunReport {
    value: Value,
    lines: Vec<String>,
}

/// Prints the plan. If the real run would be refused, this fails with the same error after
/// printing.
pub(super) async fn run(context: &CliContext, array: PreparedArray) -> Result<()> {
    let (client, signer) = (context.client().await?, context.signer()?);
    let dry_run = client.dry_run(&signer, array).await?;
    let mut report = DryRunReport::of(&dry_run);
    let summary = report.summary();
    report.value["summary"] = summary.as_str().into();
    context.print_result(report.value, dry_run.placement.map(drop), || summary)
}

impl DryRunReport {
    pub(crate) fn of(dry_run: &DryRun) -> Self {
        let command = &dry_run.array.command;
        let value = json!({ "name": command.name, "tasks": command.tasks, "has_machines": false, "places": [], "rent": null, "image": null });
        let mut report = Self { value, lines: Vec::new() };
        if let Some((order, offers)) = command.rent.as_ref().zip(dry_run.offers.as_ref()) {
            report.rent(command, order, offers);
        }
        match &dry_run.placement {
            Ok(reply) => report.machines(command, reply),
            Err(error) => report.lines.push(refusal_sentence(error, dry_run)),
        }
        report.lines.extend(array::describe_terms(&dry_run.array));
        report.value["royalty_limit"] = mai(dry_run.array.royalty_limit()).into();
        report.uploads(dry_run);
        report
    }

    /// Returns the dry run's plan as text, with one sentence per line.
    pub(crate) fn summary(&self) -> String {
        self.lines.iter().map(|line| output::one_line(line)).collect::<Vec<_>>().join("\n")
    }

    fn machines(&mut self, command: &v1::SubmitArray, reply: &v1::ExplainArrayReply) {
        self.value["places"] = plan::places(reply);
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
    }

    fn rent(
        &mut self,
        command: &v1::SubmitArray,
        order: &v1::PlaceOrder,
        matching_offers: &[(v1::Machine, u128)],
    ) {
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
        let owners = BTreeSet::from_iter(matching_offers.iter().map(|(of, _)| of.party()));
        if command.reruns.is_some() && owners.len() == 1 {
            let warning = "The rented machines belong to one owner or pool, so they cannot verify each other. With --require-check, such a job is refused.";
            self.lines.push(warning.to_owned());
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
            array::billing(command)
        ));
    }

    /// Adds the container image and the files that would be uploaded to the dry run's report.
    fn uploads(&mut self, dry_run: &DryRun) {
        if let Some(image) = dry_run.image() {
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
        let UploadSummary { files, bytes } = dry_run.uploads();
        self.value["files"] = json!({ "count": files, "bytes": bytes });
        self.value["uploads_bytes"] = dry_run.array.upload_bytes().into();
        self.lines.push(match files {
            0 => "No files are uploaded.".to_owned(),
            1 => format!("1 file is uploaded, {}.", HumanBytes(bytes)),
            _ => format!("{files} files are uploaded, {} in total.", HumanBytes(bytes)),
        });
    }
}

/// Describes a machine, for example `8 × Ryzen 7, 1 × RTX 4090, 31.20 GiB of memory, measured at
/// 412.00 Gop/s`.
fn describe_machine(machine: &v1::Machine) -> String {
    let memory = HumanBytes(machine.inventory.as_ref().map_or(0, |inventory| inventory.ram_bytes));
    let speed = split_speed(machine)
        .map(|speed| format!(", measured at {}", format::speed(speed.ops_per_s)));
    format!(
        "{}, {memory} of memory{}",
        super::market::list::cpu_and_gpus(machine),
        speed.unwrap_or_default()
    )
}

/// Rewords a refusal as a sentence without command-line advice, so that web pages can show it too.
fn refusal_sentence(error: &Error, dry_run: &DryRun) -> String {
    let attribute = dry_run.shortage.as_ref().and_then(MarketShortage::attribute);
    match (error.name(), &dry_run.array.command.rent) {
        ("insufficient_funds", Some(order)) => {
            format!(
                "It cannot start: your account has less than the {} MAI that must be reserved.",
                wire_mai(&order.total_limit)
            )
        }
        // Computers installed with `share` do not let renters run programs outside containers.
        ("no_machines", _) if attribute == Some("programs") => {
            "It cannot start: no machine that fits is offered for programs without a container \
             image."
                .to_owned()
        }
        ("no_machines", _) if attribute == Some("containers") => {
            "It cannot start: no machine that fits and runs containers is offered now.".to_owned()
        }
        ("no_machines", _) => format!("It cannot start: {}.", error.message()),
        _ => format!("It cannot start: {}.", error.message_with_hint().trim_end_matches('.')),
    }
}
