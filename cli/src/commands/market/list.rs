//! `market list`: the machines available for rent, ranked and filtered, or all machines.

use super::{
    capabilities::Capabilities,
    display::{optional_amount, reliability_text, rent_text, terms_text},
};
use crate::{
    args::ListArgs,
    commands::CliContext,
    output::{self, Format},
};
use matrixai_client::{
    Result, ask,
    format::{self, count, short_id},
    money::wire_mai,
    training::split_speed,
};
use matrixai_proto::v1;
use matrixai_views as views;
use serde_json::Value;

const OFFER_COLUMNS: [&str; 15] = [
    "offer",
    "MAI/h",
    "MAI/10¹⁵ operations",
    "fgemm (measured)",
    "class (measured)",
    "reliability",
    "rent",
    "terms",
    "renters run",
    "CPU (claimed)",
    "memory",
    "region",
    "machine",
    "owner",
    "system",
];

const MACHINE_COLUMNS: [&str; 12] = [
    "machine",
    "status",
    "fgemm (measured)",
    "class (measured)",
    "ut a day",
    "reliability",
    "MAI/h",
    "renters run",
    "CPU (claimed)",
    "memory",
    "owner",
    "system",
];

/// The columns most relevant to a buyer, which a terminal shows first, with their short headers.
const OFFER_COLUMNS_FIRST: [(&str, &str); 6] = [
    ("offer", "offer"),
    ("MAI/h", "MAI/h"),
    ("fgemm (measured)", "speed"),
    ("CPU (claimed)", "CPU"),
    ("memory", "memory"),
    ("renters run", "renters run"),
];

/// The columns most relevant to an owner, which a terminal shows first, with their short headers.
const MACHINE_COLUMNS_FIRST: [(&str, &str); 6] = [
    ("machine", "machine"),
    ("status", "status"),
    ("MAI/h", "MAI/h"),
    ("fgemm (measured)", "speed"),
    ("reliability", "reliability"),
    ("CPU (claimed)", "CPU"),
];

/// Prints one page of the machines available for rent.
pub(super) async fn search(context: &CliContext, args: &ListArgs) -> Result<()> {
    let client = context.client().await?;
    // Without a key, only offers that are open to every buyer are listed.
    let buyer = match context.signer() {
        Ok(signer) => client.own_account(&signer).await?,
        Err(_) => Vec::new(),
    };
    let request = v1::SearchOffersRequest {
        buyer,
        query: args.query.clone(),
        gpus: args.gpus,
        model: args.model.clone(),
        region: args.region.clone().unwrap_or_default(),
        sort: args.sort.clone(),
        page: args.page,
        per_page: args.per_page,
        group_pools: !args.expand_pools && context.format != Format::Json,
    };
    let reply = ask!(client, market_client::MarketClient.search_offers, request.clone())?;
    let values = reply.listings.iter().map(|listing| {
        let machine = &listing.machine.clone().unwrap_or_default();
        let offer = listing.offer.clone().unwrap_or_default();
        let mut value = machine_value(machine, Some(&offer.price_per_hour));
        value["offer"] = hex::encode(&offer.id).into();
        value["price_of_speed"] = optional_amount(&listing.price_of_speed).into();
        value["reserve_price"] = optional_amount(&offer.reserve_price).into();
        value["renters_run"] = Capabilities::of(machine).names().into();
        value["grace_min"] = offer.grace_min.into();
        value["disk_gib"] = (offer.disk_gib > 0).then_some(offer.disk_gib).into();
        value
    });
    output::show(context.format, &Value::Array(values.collect()), || {
        let rows: Vec<Vec<String>> = reply.listings.iter().map(listing_row).collect();
        let pages = reply.total_listings.unwrap_or(reply.total).div_ceil(args.per_page).max(1);
        let table = output::table_by(&OFFER_COLUMNS, &rows, &OFFER_COLUMNS_FIRST);
        let hint = if reply.total == 0 && !args.query.is_empty() {
            "\nAn unknown value, such as the reliability of a machine that was never rented, meets \
             no condition."
        } else if reply.listings.iter().any(|listing| listing.pool.is_some()) {
            "\nA pool's price is for each machine. --expand-pools lists its machines."
        } else {
            ""
        };
        format!(
            "{table}\n{}, page {} of {pages}{hint}",
            count(reply.total.into(), "machine"),
            args.page
        )
    });
    Ok(())
}

/// Prints every machine of the cluster, with its verified measurements and its price if it is
/// offered.
pub(super) async fn all(context: &CliContext) -> Result<()> {
    let client = context.client().await?;
    show(context, &client.list_machines().await?, &client.list_offers(false).await?);
    Ok(())
}

/// Prints machines with their verified measurements, and their prices if they are offered.
pub(in crate::commands) fn show(
    context: &CliContext,
    machines: &[v1::Machine],
    offers: &[v1::Offer],
) {
    let prices = views::prices(offers);
    let price = |machine: &v1::Machine| prices.get(machine.id.as_slice()).copied();
    let values: Vec<Value> =
        machines.iter().map(|machine| machine_value(machine, price(machine))).collect();
    output::show(context.format, &Value::Array(values), || {
        let rows: Vec<Vec<String>> = machines
            .iter()
            .map(|machine| {
                machine_row(machine, price(machine).map_or_else(|| "–".to_owned(), wire_mai))
            })
            .collect();
        output::table_by(&MACHINE_COLUMNS, &rows, &MACHINE_COLUMNS_FIRST)
    });
}

/// Returns the table row of an offer: its id and the properties that a buyer chooses by.
fn listing_row(listing: &v1::Listing) -> Vec<String> {
    let machine = &listing.machine.clone().unwrap_or_default();
    let offer = &listing.offer.clone().unwrap_or_default();
    if let Some(pool) = &listing.pool {
        return pool_row(&machine.pool, pool, offer);
    }
    let region =
        machine.inventory.as_ref().map(|inventory| inventory.region.clone()).unwrap_or_default();
    vec![
        hex::encode(&offer.id),
        wire_mai(&offer.price_per_hour),
        or_dash(&optional_amount(&listing.price_of_speed).unwrap_or_default()),
        speed(machine),
        or_dash(&machine.class),
        reliability_text(machine.reliability),
        rent_text(offer),
        terms_text(offer),
        Capabilities::of(machine).names().join(", "),
        cpu_and_gpus(machine),
        memory(machine),
        or_dash(&region),
        short_id(&machine.id),
        short_id(&machine.owner),
        or_dash(views::operating_system(machine)),
    ]
}

/// Returns the table row of a pool. All members have the same terms, so any `offer` gives them.
fn pool_row(name: &str, pool: &v1::PoolCapacity, offer: &v1::Offer) -> Vec<String> {
    let gpus = if pool.gpus > 0 { format!(", {}", count(pool.gpus, "GPU")) } else { String::new() };
    let speed = match pool.ops_per_s {
        0 => "unmeasured".to_owned(),
        total => format!("{} total", format::speed(total)),
    };
    vec![
        format!("pool {name}"),
        wire_mai(&offer.price_per_hour),
        or_dash(&optional_amount(&pool.min_price_of_speed).unwrap_or_default()),
        speed,
        "–".to_owned(),
        reliability_text(pool.reliability),
        rent_text(offer),
        terms_text(offer),
        views::pool_workloads(pool),
        format!("{}, {}{gpus}", count(pool.machines.into(), "machine"), count(pool.cores, "core")),
        format!("{:.1} GiB, claimed", pool.ram_bytes as f64 / f64::from(1 << 30)),
        "–".to_owned(),
        "–".to_owned(),
        short_id(offer.party()),
        "–".to_owned(),
    ]
}

fn machine_row(machine: &v1::Machine, price: String) -> Vec<String> {
    vec![
        hex::encode(&machine.id),
        machine.status.clone(),
        speed(machine),
        or_dash(&machine.class),
        format!("{:.6}", machine.power_micro_ut as f64 / 1e6),
        reliability_text(machine.reliability),
        price,
        Capabilities::of(machine).names().join(", "),
        cpu_and_gpus(machine),
        memory(machine),
        short_id(&machine.owner),
        or_dash(views::operating_system(machine)),
    ]
}

fn or_dash(text: &str) -> String {
    if text.is_empty() { "–" } else { text }.to_owned()
}

fn speed(machine: &v1::Machine) -> String {
    split_speed(machine).map_or_else(
        || "unmeasured".to_owned(),
        |speed| {
            format!(
                "{}{}",
                format::speed(speed.ops_per_s),
                if speed.provisional { ", provisional" } else { "" }
            )
        },
    )
}

pub(in crate::commands) fn cpu_and_gpus(machine: &v1::Machine) -> String {
    let inventory = machine.inventory.clone().unwrap_or_default();
    let gpus = match machine.features.as_ref().filter(|features| features.gpus > 0) {
        Some(features) if features.gpu_model.is_empty() => format!(", {} × GPU", features.gpus),
        Some(features) => format!(", {} × {} (claimed)", features.gpus, features.gpu_model),
        None => String::new(),
    };
    format!("{} × {}{gpus}", inventory.cores, inventory.cpu_model)
}

/// Returns a machine as JSON. `price_per_hour` is its asking price in minor units, if it is
/// offered.
pub(in crate::commands) fn machine_value(
    machine: &v1::Machine,
    price_per_hour: Option<&str>,
) -> Value {
    let mut value = views::machine(machine, price_per_hour);
    // An absent class is null here but an empty string in the web API, and programs may rely on
    // either.
    value["class"] = (!machine.class.is_empty()).then_some(machine.class.as_str()).into();
    value
}

/// Formats a machine's memory and its provenance, such as `15.6 GiB, claimed` or
/// `…, attested by 3fa2…`.
fn memory(machine: &v1::Machine) -> String {
    let Some(of) = machine.qualities.iter().find(|of| of.name == "ram") else {
        return "–".to_owned();
    };
    let by = if of.by.is_empty() { String::new() } else { format!(" by {}", short_id(&of.by)) };
    format!("{:.1} GiB, {}{by}", of.value as f64 / f64::from(1 << 30), of.provenance)
}
