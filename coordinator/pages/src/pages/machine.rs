//! One machine: what it claims to be and what was measured of it, told apart.

use super::{blocks, hardware, owning};
use crate::{
    capability::Capabilities,
    chart,
    frame::{Page, Section},
    html::{Html, html},
    parts::{self, badge, card, facts, halves, heading, stack, table},
    problem::Result,
    site::ask,
    units,
    visit::Visit,
};
use matrixai_proto::v1::{self, market_client::MarketClient};

/// Trades in the chart.
const TRADES: u32 = 60;

pub(crate) async fn page(visit: &Visit) -> Result<Page> {
    let id = visit.id("machine").await?;
    let found = ask!(visit.site, MarketClient.explain_machine, v1::ExplainMachineRequest { machine: id.clone() })?;
    let trades =
        ask!(visit.site, MarketClient.list_trades, v1::ListTradesRequest { limit: TRADES, machine: id })?.trades;
    let machine = found.machine.clone().unwrap_or_default();
    let own = visit.is_own(&machine.owner);
    let action = match found.offers.iter().find(|offer| offer.status == "open") {
        _ if own => card(
            "yours",
            "Yours",
            &stack([owning::controls(visit, &found).await?, owning::retirement(visit, &machine)]),
        ),
        Some(_) if !Capabilities::for_renters(&machine).is_rentable() => html(
            "<p><a class=\"button\" href=\"{}\">Train a model on it</a></p>",
            &[&hardware::training_form(&machine)],
        ),
        Some(offer) => html(
            "<p><a class=\"button\" href=\"/rent/{}\">Rent for {} an hour</a></p>",
            &[&hex::encode(&machine.id), &units::mai(&offer.price_per_hour)],
        ),
        None => Html::default(),
    };
    let done = found.done_e6.map(|done_e6| parts::progress("Its task", done_e6.into(), 1_000_000));
    // Its owner is told above.
    let rewards = if own { None } else { blocks::of_machine(visit, &machine).await? };
    let sentences: Html = found
        .sentences
        .iter()
        .filter(|sentence| !sentence.starts_with(owning::WORKER_REPORTS))
        .map(|sentence| parts::paragraph(&parts::prose(sentence)))
        .chain(done)
        .chain(rewards)
        .collect();
    let name = hardware::name(&machine);
    let content = stack([
        heading(&name, &html("{} {}", &[&badge(&machine.status), &parts::whole_id(&machine.id)])),
        action,
        halves(
            &card("measured", "Measured by the network", &measured(&machine, visit.status.now_ms)),
            &card("claimed", "What it has", &claimed(&machine)),
        ),
        halves(
            &card("doing", "What it does now", &sentences),
            &card("prices", "What it was rented for", &chart::prices(&trades)),
        ),
    ]);
    Ok(Page::new(Section::Network, format!("{name} {}", units::short_hex(&machine.id)), content)
        .busy(own && owning::is_measuring(&machine)))
}

fn measured(machine: &v1::Machine, now_ms: u64) -> Html {
    let row = |speed: &v1::Speed| {
        html(
            "<tr><th scope=\"row\">{} {}</th><td class=\"num\">{}</td><td class=\"num\">{} – {}</td></tr>",
            &[
                &speed.kernel,
                &speed.provisional.then(|| badge("provisional")),
                &units::speed(speed.ops_per_s),
                &units::speed(speed.min_ops_per_s),
                &units::speed(speed.max_ops_per_s),
            ],
        )
    };
    let columns = [("Test", false), ("Median", true), ("Slowest – fastest", true)];
    let round_trip = if machine.round_trip_us == 0 {
        "–".to_owned()
    } else {
        format!("{:.1} ms", machine.round_trip_us as f64 / 1e3)
    };
    let known = facts(&[
        ("Speed", &hardware::speed(machine, now_ms)),
        ("Tests", &format!("{} accepted, {} lost", machine.units_accepted, machine.units_lost)),
        ("Round trip", &round_trip),
        ("Record", &hardware::kept(machine.reliability)),
        (
            "Owner",
            &html(
                "{}, all machines: {}",
                &[&parts::account_link(&machine.owner), &hardware::kept(machine.owner_reliability)],
            ),
        ),
        (
            "Contribution",
            &html(
                "<a href=\"/power/{}\">{} in all by drilling</a>",
                &[&hex::encode(&machine.id), &units::ut(&machine.drilling_micro_ut)],
            ),
        ),
        ("Enrolled", &parts::moment(machine.enrolled_ms)),
    ]);
    stack([
        known,
        table("Speeds", &columns, &machine.speeds.iter().map(row).collect(), "No test has been verified yet."),
    ])
}

fn claimed(machine: &v1::Machine) -> Html {
    let claimed = machine.inventory.clone().unwrap_or_default();
    let gpus = claimed.gpus.chunk_by(|one, other| one == other);
    let gpus: Vec<String> = gpus
        .map(|alike| format!("{} × {} ({})", alike.len(), alike[0].model, units::bytes(alike[0].ram_bytes)))
        .collect();
    let or = |text: String, none: &str| if text.is_empty() { none.to_owned() } else { text };
    let said = facts(&[
        ("Processor", &hardware::processor(machine)),
        ("Instructions", &or(claimed.isa.join(", "), "–")),
        ("GPUs", &or(gpus.join(", "), "none")),
        ("System", &claimed.os),
        ("Region", &or(claimed.region, "not given")),
        ("Runs for buyers", &hardware::uses(machine)),
    ]);
    let row = |of: &v1::Quality| {
        let (name, value) = match of.name.as_str() {
            "cores" => ("Cores", of.value.to_string()),
            "ram" => ("Memory", units::bytes(of.value)),
            "gpu_ram" => ("GPU memory", units::bytes(of.value)),
            "disk" => ("Disk", units::bytes(of.value)),
            "disk.speed" => ("Disk speed", format!("{}/s", units::bytes(of.value))),
            "network" => ("Network", units::bandwidth(of.value)),
            other => (other, of.value.to_string()),
        };
        let by = (!of.by.is_empty()).then(|| html(" by {}", &[&parts::account_link(&of.by)]));
        html(
            "<tr><th scope=\"row\">{}</th><td class=\"num\">{}</td><td>{}{}</td></tr>",
            &[&name, &value, &of.provenance, &by],
        )
    };
    let columns = [("What", false), ("How much", true), ("Who says so", false)];
    let qualities = table("Sizes", &columns, &machine.qualities.iter().map(row).collect(), "");
    stack([parts::note(&"Claimed by its worker, unless something else is said."), said, qualities])
}
