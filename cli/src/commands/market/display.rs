//! Formatting of offers, machines and prices for tables and JSON.

use crate::output;
use matrixai_client::{duration, format::short_id, money::wire_mai};
use matrixai_proto::v1;
use matrixai_protocol::calendar;
use matrixai_views as views;
use serde_json::{Value, json};

fn prices(of: &v1::PriceQuantiles) -> [Option<String>; 5] {
    [&of.p10, &of.p25, &of.p50, &of.p75, &of.p90].map(|price| optional_amount(price))
}

pub(crate) fn quantiles(of: &v1::PriceQuantiles) -> Value {
    let [p10, p25, p50, p75, p90] = prices(of);
    json!({ "count": of.count, "p10": p10, "p25": p25, "p50": p50, "p75": p75, "p90": p90 })
}

pub(crate) fn quantiles_row(name: &str, of: &v1::PriceQuantiles) -> Vec<String> {
    let prices = prices(of).map(|price| price.unwrap_or_else(|| "–".to_owned()));
    [name.to_owned(), of.count.to_string()].into_iter().chain(prices).collect()
}

/// Formats a reliability score such as `98.51 % of 67`, or `--` if there is no record yet.
pub(crate) fn reliability_text(of: Option<v1::Reliability>) -> String {
    let v1::Reliability { completed, failed } = of.unwrap_or_default();
    match completed.saturating_add(failed) {
        0 => "--".to_owned(),
        all => format!("{:.2} % of {all}", completed as f64 * 100.0 / all as f64),
    }
}

/// Formats a wire amount as MAI; `None` if the field is empty.
pub(crate) fn optional_amount(amount: &str) -> Option<String> {
    (!amount.is_empty()).then(|| wire_mai(amount))
}

pub(crate) fn offer_value(offer: &v1::Offer) -> Value {
    let mut value = views::offer(offer);
    // "The whole disk" is null here but 0 in the web API, and programs may rely on either.
    value["disk_gib"] = (offer.disk_gib > 0).then_some(offer.disk_gib).into();
    value
}

pub(crate) fn offers_table(offers: &[v1::Offer]) -> String {
    let row = |offer: &v1::Offer| {
        vec![
            hex::encode(&offer.id),
            short_id(&offer.machine),
            wire_mai(&offer.price_per_hour),
            rent_text(offer),
            calendar::format_utc(offer.expires_ms),
            terms_text(offer),
            disk_text(offer),
            offer.status.clone(),
            reliability_text(offer.reliability),
            short_id(&offer.owner),
        ]
    };
    let rows: Vec<Vec<String>> = offers.iter().map(row).collect();
    output::table_by(
        &[
            "offer",
            "machine",
            "MAI/h",
            "rent",
            "until (UTC)",
            "terms",
            "disk",
            "status",
            "reliability",
            "owner",
        ],
        &rows,
        &["offer", "machine", "MAI/h", "status", "until (UTC)", "rent"].map(|head| (head, head)),
    )
}

pub(crate) fn rent_text(offer: &v1::Offer) -> String {
    format!(
        "{}–{}",
        duration::format_exact(offer.duration_min_s),
        duration::format_exact(offer.duration_max_s)
    )
}

/// Formats an offer's terms: on demand or interruptible (`back for 0.8 MAI/h, 30min`), the billing
/// unit, and any conditions on buyers.
pub(crate) fn terms_text(offer: &v1::Offer) -> String {
    let terms = match optional_amount(&offer.reserve_price) {
        Some(price) => format!(
            "back for {price} MAI/h, {}",
            duration::format_exact(u64::from(offer.grace_min) * 60)
        ),
        None => "on demand".to_owned(),
    };
    let terms = format!("{terms}, by the {}", if offer.by_second { "second" } else { "hour" });
    if offer.buyers.is_empty() { terms } else { format!("{terms}; buyers: {}", offer.buyers) }
}

fn disk_text(offer: &v1::Offer) -> String {
    if offer.disk_gib == 0 { "all".to_owned() } else { format!("{} GiB", offer.disk_gib) }
}
