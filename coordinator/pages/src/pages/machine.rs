//! The page of one machine, which separates verified measurements from the hardware that its worker
//! claims.

use super::{blocks, disputes::Disputes, hardware, owner_controls, pools};
use crate::{
    capability::Capabilities,
    chart,
    components::{self, badge, card, definition_list, heading, stack, table, two_columns},
    html::{Html, html},
    layout::{Page, Section},
    problem::Result,
    request_context::RequestContext,
    site::ask,
    units,
};
use matrixai_proto::v1::{self, market_client::MarketClient};

/// The number of past trades that the machine's price chart shows.
const TRADES: u32 = 60;

pub(crate) async fn page(context: &RequestContext) -> Result<Page> {
    let id = context.id("machine").await?;
    let found = ask!(
        context.site,
        MarketClient.explain_machine,
        v1::ExplainMachineRequest { machine: id.clone() }
    )?;
    let trades = ask!(
        context.site,
        MarketClient.list_trades,
        v1::ListTradesRequest { limit: TRADES, machine: id }
    )?
    .trades;
    let machine = found.machine.clone().unwrap_or_default();
    let disputes = Disputes::of_machine(context, &machine.id).await?;
    let own = context.is_own(&machine.owner);
    let action = match found.offers.iter().find(|offer| offer.status == "open") {
        _ if own => card(
            "yours",
            "Manage your machine",
            &stack([
                owner_controls::controls(context, &found).await?,
                owner_controls::removal_form(context, &machine),
            ]),
        ),
        Some(_) if !Capabilities::for_renters(&machine).is_rentable() => html(
            "<p><a class=\"button\" href=\"{}\">Train a model on it</a></p>",
            &[&hardware::training_form(&machine)],
        ),
        Some(offer) => html(
            "<p><a class=\"button\" href=\"/rent/{}\">Rent for {} per hour</a></p>",
            &[&hex::encode(&machine.id), &units::mai(&offer.price_per_hour)],
        ),
        None => Html::default(),
    };
    let done = found
        .done_e6
        .map(|done_e6| components::progress("Task progress", done_e6.into(), 1_000_000));
    // The machine's owner already sees its block rewards among the controls above.
    let rewards = if own { None } else { blocks::machine_rewards(context, &machine).await? };
    let pool = (!machine.pool.is_empty())
        .then(|| html("<p>It is offered through the pool {}.</p>", &[&pools::link(&machine.pool)]));
    let sentences: Html = found
        .sentences
        .iter()
        .filter(|sentence| !sentence.starts_with(owner_controls::WORKER_REPORTS))
        .map(|sentence| components::paragraph(&components::prose(sentence)))
        .chain(done)
        .chain(rewards)
        .chain(pool)
        .collect();
    let name = hardware::name(&machine);
    let content = stack([
        heading(
            &name,
            &html("{} {}", &[&badge(&machine.status), &components::full_id(&machine.id)]),
        ),
        action,
        two_columns(
            &card(
                "measured",
                "Measured by the network",
                &measured(&machine, context.status.now_ms),
            ),
            &card("claimed", "Hardware", &claimed(&machine)),
        ),
        two_columns(
            &card("doing", "Current activity", &sentences),
            &card("prices", "Price history", &chart::prices(&trades)),
        ),
        disputes.section(),
    ]);
    Ok(Page::new(Section::Network, format!("{name} {}", units::short_hex(&machine.id)), content)
        .refresh_often(own && owner_controls::is_benchmarking(&machine) || disputes.is_pending()))
}

fn measured(machine: &v1::Machine, now_ms: u64) -> Html {
    let row = |speed: &v1::Speed| {
        html(
            "<tr><th scope=\"row\">{} {}</th><td class=\"num\">{}</td><td class=\"num\">{} – \
             {}</td></tr>",
            &[
                &speed.kernel,
                &speed.provisional.then(|| badge("provisional")),
                &units::kernel_speed(&speed.kernel, speed.ops_per_s),
                &units::kernel_speed(&speed.kernel, speed.min_ops_per_s),
                &units::kernel_speed(&speed.kernel, speed.max_ops_per_s),
            ],
        )
    };
    let columns = [("Benchmark", false), ("Median", true), ("Slowest – fastest", true)];
    let round_trip = if machine.round_trip_us == 0 {
        "–".to_owned()
    } else {
        format!("{:.1} ms", machine.round_trip_us as f64 / 1e3)
    };
    let known = definition_list(&[
        ("Speed", &hardware::speed(machine, now_ms)),
        (
            "Benchmark runs",
            &format!("{} accepted, {} lost", machine.units_accepted, machine.units_lost),
        ),
        ("Round-trip time", &round_trip),
        ("Reliability", &hardware::reliability(machine.reliability)),
        (
            "Owner",
            &html(
                "{}, all machines: {}",
                &[
                    &components::account_link(&machine.owner),
                    &hardware::reliability(machine.owner_reliability),
                ],
            ),
        ),
        (
            "Contribution",
            &html(
                "<a href=\"/power/{}\">{} earned by benchmarking</a> (1 ut is 1/200 of a day at 1 \
                 GFLOPS)",
                &[&hex::encode(&machine.id), &units::ut(&machine.drilling_micro_ut)],
            ),
        ),
        ("Enrolled", &components::timestamp(machine.enrolled_ms)),
    ]);
    stack([
        known,
        table(
            "Speeds",
            &columns,
            &machine.speeds.iter().map(row).collect(),
            "No benchmark has been verified yet.",
        ),
    ])
}

fn claimed(machine: &v1::Machine) -> Html {
    let claimed = machine.inventory.clone().unwrap_or_default();
    let gpus = claimed.gpus.chunk_by(|one, other| one == other);
    let gpus: Vec<String> = gpus
        .map(|alike| {
            format!("{} × {} ({})", alike.len(), alike[0].model, units::bytes(alike[0].ram_bytes))
        })
        .collect();
    let or =
        |text: String, empty_text: &str| if text.is_empty() { empty_text.to_owned() } else { text };
    let disputes = match machine.features.as_ref().is_some_and(|features| features.disputes) {
        true => "refereed by the coordinators",
        false => "decided by vote, because the worker is older",
    };
    let reported = definition_list(&[
        ("CPU", &hardware::cpu(machine)),
        ("Instruction sets", &or(claimed.isa.join(", "), "–")),
        ("GPUs", &or(gpus.join(", "), "none")),
        ("Operating system", &claimed.os),
        ("Region", &or(claimed.region, "not specified")),
        ("Runs for buyers", &hardware::capabilities(machine)),
        ("Contested results", &disputes),
    ]);
    let row = |quality: &v1::Quality| {
        let (name, value) = match quality.name.as_str() {
            "cores" => ("Cores", quality.value.to_string()),
            "ram" => ("Memory", units::bytes(quality.value)),
            "gpu_ram" => ("GPU memory", units::bytes(quality.value)),
            "disk" => ("Disk", units::bytes(quality.value)),
            "disk.speed" => ("Disk speed", format!("{}/s", units::bytes(quality.value))),
            "network" => ("Network", units::bandwidth(quality.value)),
            other => (other, quality.value.to_string()),
        };
        let by = (!quality.by.is_empty())
            .then(|| html(" by {}", &[&components::account_link(&quality.by)]));
        html(
            "<tr><th scope=\"row\">{}</th><td class=\"num\">{}</td><td>{}{}</td></tr>",
            &[&name, &value, &quality.provenance, &by],
        )
    };
    let columns = [("Resource", false), ("Amount", true), ("Source", false)];
    let qualities = table("Resources", &columns, &machine.qualities.iter().map(row).collect(), "");
    stack([
        components::note(
            &"These values are reported by the machine's worker, unless another source is given.",
        ),
        reported,
        qualities,
    ])
}
