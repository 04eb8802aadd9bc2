//! Short descriptions of a machine, for lists and rental pages.

use crate::{
    capability::Capabilities,
    html::{Html, html},
    units,
};
use matrixai_proto::v1;

/// Describes the machine's verified GPUs, such as `2 × RTX 4090`.
fn gpus(machine: &v1::Machine) -> Option<String> {
    let features = machine
        .features
        .as_ref()
        .filter(|features| features.gpus > 0 && !features.gpu_model.is_empty())?;
    Some(format!("{} × {}", features.gpus, features.gpu_model))
}

/// Returns the machine's display name: its GPUs, or its CPU if it has none.
pub(super) fn name(machine: &v1::Machine) -> String {
    gpus(machine).unwrap_or_else(|| cpu(machine))
}

/// Describes the machine's CPU cores that are available to buyers.
fn cores(machine: &v1::Machine) -> String {
    let all = machine.inventory.as_ref().map_or(0, |claimed| claimed.cores);
    let given =
        (1..all).contains(&machine.task_cores).then(|| format!("{} of ", machine.task_cores));
    format!("{}{}", given.unwrap_or_default(), units::count(all, "core"))
}

pub(super) fn cpu(machine: &v1::Machine) -> String {
    let claimed = machine.inventory.clone().unwrap_or_default();
    let model = claimed.cpu_model.replace("(R)", "").replace("(TM)", "");
    let model = model.trim().trim_end_matches(" Processor");
    format!("{}, {}", if model.is_empty() { "Unknown CPU" } else { model }, cores(machine))
}

/// Returns a link to the machine's page, labelled with its name.
pub(super) fn link(machine: &v1::Machine) -> Html {
    html("<a href=\"/machines/{}\">{}</a>", &[&hex::encode(&machine.id), &name(machine)])
}

/// Describes the machine's memory, disk and GPU memory. `disk_gib` is an offer's disk limit, or 0
/// for none.
pub(super) fn resources(machine: &v1::Machine, disk_gib: u32) -> String {
    let claimed = machine.inventory.clone().unwrap_or_default();
    let disk = if disk_gib == 0 { claimed.disk_bytes } else { u64::from(disk_gib) << 30 };
    let capacity =
        format!("{} memory · {} disk", units::bytes(claimed.ram_bytes), units::bytes(disk));
    match (gpus(machine), &machine.features) {
        (Some(_), Some(features)) => {
            format!(
                "{} GPU memory · {} · {capacity}",
                units::bytes(features.gpu_ram_bytes),
                cores(machine)
            )
        }
        _ if claimed.gpus.is_empty() => format!("{capacity} · no GPU"),
        _ => format!("{capacity} · claims a GPU that has not been verified"),
    }
}

/// Returns the speed of the `fgemm` kernel (f32 matrix multiplication), by which machines are
/// compared.
pub(super) fn fgemm(machine: &v1::Machine) -> Option<&v1::Speed> {
    machine.speeds.iter().find(|speed| speed.kernel == "fgemm")
}

/// Renders the machine's `fgemm` speed and the time of its last benchmark.
pub(super) fn speed(machine: &v1::Machine, now_ms: u64) -> Html {
    let Some(speed) = fgemm(machine) else {
        return html("<span class=\"quiet\">not benchmarked yet</span>", &[]);
    };
    let last =
        (machine.measured_ms > 0).then(|| html(" {}", &[&units::ago(machine.measured_ms, now_ms)]));
    let (class, mark) = if speed.provisional { ("quiet", "about ") } else { ("tick", "✓ ") };
    html(
        "<span class=\"{}\">{}{}</span><div class=\"quiet small\" title=\"Verified \
         {}\">benchmarked{}</div>",
        &[
            &class,
            &mark,
            &units::speed(speed.ops_per_s),
            &units::count(machine.units_accepted, "time"),
            &last,
        ],
    )
}

/// Summarises a reliability record: the rentals and jobs completed, out of those that completed or
/// failed through this party's fault.
pub(super) fn reliability(record: Option<v1::Reliability>) -> String {
    let v1::Reliability { completed, failed } = record.unwrap_or_default();
    match completed.saturating_add(failed) {
        0 => "no rentals yet".to_owned(),
        all @ ..20 => format!("{completed} of {} completed", units::count(all, "rental")),
        // Round down, so that a record with one failure is never shown as 100 %.
        all => format!(
            "{} of {all} rentals completed",
            units::percent((u128::from(completed) * 1_000 / u128::from(all)) as u64, 1_000)
        ),
    }
}

/// Renders the machine's region and network bandwidth.
pub(super) fn location(machine: &v1::Machine) -> Html {
    let region = machine.inventory.as_ref().map_or("", |claimed| claimed.region.as_str());
    let network = machine.qualities.iter().find(|quality| quality.name == "network");
    let network =
        network.map(|network| html("<br>network {}", &[&units::bandwidth(network.value)]));
    html("{}{}", &[&if region.is_empty() { "region not specified" } else { region }, &network])
}

/// Describes the kinds of work that buyers can run on a machine.
pub(super) fn capabilities(machine: &v1::Machine) -> &'static str {
    Capabilities::for_renters(machine).summary()
}

/// Returns the URL of the form that trains a model on this machine.
pub(super) fn training_form(machine: &v1::Machine) -> String {
    format!("/jobs/new?kind=table&machine={}", hex::encode(&machine.id))
}

/// Whether the machine's worker is connected and allowed to earn.
pub(super) fn is_online(machine: &v1::Machine) -> bool {
    !matches!(machine.status.as_str(), "offline" | "revoked" | "suspended")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gpu_is_named_only_once_verified() {
        let inventory = v1::Inventory {
            cpu_model: "Xeon(R)".to_owned(),
            cores: 1,
            gpus: vec![v1::Gpu::default(); 4],
            ..Default::default()
        };
        let mut machine = v1::Machine { inventory: Some(inventory), ..Default::default() };
        assert_eq!(name(&machine), "Xeon, 1 core");
        assert!(resources(&machine, 0).ends_with("has not been verified"));
        machine.features = Some(v1::Features {
            gpus: 4,
            gpu_model: "A100".to_owned(),
            gpu_ram_bytes: 80 << 30,
            ..Default::default()
        });
        assert_eq!(name(&machine), "4 × A100");
        assert_eq!(
            resources(&machine, 100),
            "80 GiB GPU memory · 1 core · 0 B memory · 100 GiB disk"
        );
    }

    #[test]
    fn one_failure_among_many_rentals_still_shows() {
        let of = |completed, failed| reliability(Some(v1::Reliability { completed, failed }));
        assert_eq!(
            [of(1, 0), of(99_999, 1)],
            ["1 of 1 rental completed", "99.9 % of 100000 rentals completed"]
        );
    }
}
