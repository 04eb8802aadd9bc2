//! A machine in a few words, as lists and rents describe it.

use crate::{
    capability::Capabilities,
    html::{Html, html},
    units,
};
use matrixai_proto::v1;

/// Its GPUs as far as the ledger believes them: `2 × RTX 4090`.
fn gpus(machine: &v1::Machine) -> Option<String> {
    let features = machine.features.as_ref().filter(|features| features.gpus > 0 && !features.gpu_model.is_empty())?;
    Some(format!("{} × {}", features.gpus, features.gpu_model))
}

/// What it is called: by its GPUs, or else by its processor.
pub(super) fn name(machine: &v1::Machine) -> String {
    gpus(machine).unwrap_or_else(|| processor(machine))
}

/// Its cores, as far as buyers get them.
fn cores(machine: &v1::Machine) -> String {
    let all = machine.inventory.as_ref().map_or(0, |claimed| claimed.cores);
    let given = (1..all).contains(&machine.task_cores).then(|| format!("{} of ", machine.task_cores));
    format!("{}{}", given.unwrap_or_default(), units::count(all, "core"))
}

pub(super) fn processor(machine: &v1::Machine) -> String {
    let claimed = machine.inventory.clone().unwrap_or_default();
    let model = claimed.cpu_model.replace("(R)", "").replace("(TM)", "");
    let model = model.trim().trim_end_matches(" Processor");
    format!("{}, {}", if model.is_empty() { "Unnamed processor" } else { model }, cores(machine))
}

/// Its name as the way to its page.
pub(super) fn link(machine: &v1::Machine) -> Html {
    html("<a href=\"/machines/{}\">{}</a>", &[&hex::encode(&machine.id), &name(machine)])
}

/// What else it has; `disk_gib` is what an offer limits its disk to, or 0.
pub(super) fn fittings(machine: &v1::Machine, disk_gib: u32) -> String {
    let claimed = machine.inventory.clone().unwrap_or_default();
    let disk = if disk_gib == 0 { claimed.disk_bytes } else { u64::from(disk_gib) << 30 };
    let room = format!("{} memory · {} disk", units::bytes(claimed.ram_bytes), units::bytes(disk));
    match (gpus(machine), &machine.features) {
        (Some(_), Some(features)) => {
            format!("{} GPU memory · {} · {room}", units::bytes(features.gpu_ram_bytes), cores(machine))
        }
        _ if claimed.gpus.is_empty() => format!("{room} · no GPU"),
        _ => format!("{room} · claims a GPU that is not borne out"),
    }
}

/// The speed that machines are compared by.
pub(super) fn fgemm(machine: &v1::Machine) -> Option<&v1::Speed> {
    machine.speeds.iter().find(|speed| speed.kernel == "fgemm")
}

/// That speed, and what it rests on.
pub(super) fn speed(machine: &v1::Machine, now_ms: u64) -> Html {
    let Some(speed) = fgemm(machine) else { return html("<span class=\"quiet\">not measured yet</span>", &[]) };
    let last = (machine.measured_ms > 0).then(|| html("<br>the last {}", &[&units::ago(machine.measured_ms, now_ms)]));
    let (class, mark) = if speed.provisional { ("quiet", "about ") } else { ("tick", "✓ ") };
    html(
        "<span class=\"{}\">{}{}</span><div class=\"quiet small\">measured {}{}</div>",
        &[&class, &mark, &units::speed(speed.ops_per_s), &units::count(machine.units_accepted, "time"), &last],
    )
}

/// Of the rents and jobs that were completed or failed by its side's fault.
pub(super) fn kept(of: Option<v1::Reliability>) -> String {
    let v1::Reliability { completed, failed } = of.unwrap_or_default();
    match completed.saturating_add(failed) {
        0 => "new: no rents yet".to_owned(),
        all @ ..20 => format!("kept {completed} of {}", units::count(all, "rent")),
        // Rounded down: who has failed once is not shown as perfect.
        all => format!(
            "kept {} of {all} rents",
            units::percent((u128::from(completed) * 1_000 / u128::from(all)) as u64, 1_000)
        ),
    }
}

/// Its region, and how fast it is reached.
pub(super) fn place(machine: &v1::Machine) -> Html {
    let region = machine.inventory.as_ref().map_or("", |claimed| claimed.region.as_str());
    let network = machine.qualities.iter().find(|quality| quality.name == "network");
    let network = network.map(|network| html("<br>network {}", &[&units::bandwidth(network.value)]));
    html("{}{}", &[&if region.is_empty() { "region not given" } else { region }, &network])
}

/// The kinds of work that buyers can run on a machine.
pub(super) fn uses(machine: &v1::Machine) -> &'static str {
    Capabilities::for_renters(machine).summary()
}

/// The address of the form that trains a model on it.
pub(super) fn training_form(machine: &v1::Machine) -> String {
    format!("/jobs/new?kind=table&machine={}", hex::encode(&machine.id))
}

/// Whether its worker is connected and it may earn.
pub(super) fn is_online(machine: &v1::Machine) -> bool {
    !matches!(machine.status.as_str(), "offline" | "revoked" | "suspended")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gpu_is_named_only_where_the_ledger_believes_it() {
        let inventory = v1::Inventory {
            cpu_model: "Xeon(R)".to_owned(),
            cores: 1,
            gpus: vec![v1::Gpu::default(); 4],
            ..Default::default()
        };
        let mut machine = v1::Machine { inventory: Some(inventory), ..Default::default() };
        assert_eq!(name(&machine), "Xeon, 1 core");
        assert!(fittings(&machine, 0).ends_with("not borne out"));
        machine.features =
            Some(v1::Features { gpus: 4, gpu_model: "A100".to_owned(), gpu_ram_bytes: 80 << 30, ..Default::default() });
        assert_eq!(name(&machine), "4 × A100");
        assert_eq!(fittings(&machine, 100), "80 GiB GPU memory · 1 core · 0 B memory · 100 GiB disk");
    }

    #[test]
    fn one_failure_among_many_rents_still_shows() {
        let of = |completed, failed| kept(Some(v1::Reliability { completed, failed }));
        assert_eq!([of(1, 0), of(99_999, 1)], ["kept 1 of 1 rent", "kept 99.9 % of 100000 rents"]);
    }
}
