//! `offer explain`: how an offer compares with waiting orders and competing offers.

use super::display::{optional_amount, quantiles, quantiles_row};
use crate::{commands::CliContext, output};
use matrixai_client::{Result, ask, format::short_id, ids::IdKind, money::wire_mai};
use matrixai_proto::v1;
use matrixai_protocol::calendar;
use serde_json::json;

/// Prints which conditions make the offer miss waiting orders, the price that would win one, and
/// what similar machines earn per day.
pub(super) async fn explain(context: &CliContext, offer: &str) -> Result<()> {
    let client = context.client().await?;
    let request =
        v1::ExplainOfferRequest { offer: context.resolve_id(IdKind::Offer, offer).await? };
    let found = ask!(client, market_client::MarketClient.explain_offer, request.clone())?;
    let (winning, earned) =
        (optional_amount(&found.winning_price), found.earned_a_day.clone().unwrap_or_default());
    let value = json!({
        "orders": found.orders,
        "conditions": found.conditions.iter().map(|one| json!({
            "condition": one.condition, "fail": one.offers, "undefined": one.undefined, "fail_only_this": one.alone,
        })).collect::<Vec<_>>(),
        "lost": found.lost.iter().map(|one| json!({
            "order": hex::encode(&one.order), "price_limit": wire_mai(&one.price_limit), "conditions": one.conditions,
        })).collect::<Vec<_>>(),
        "taken": found.taken.iter().map(|one| json!({
            "order": hex::encode(&one.order), "price_per_hour": wire_mai(&one.price_per_hour), "matched_ms": one.matched_ms,
        })).collect::<Vec<_>>(),
        "winning_price": winning, "winning_order": hex::encode(&found.winning_order), "earned_a_day": quantiles(&earned),
    });
    output::show(context.format, &value, || {
        let rows = found.conditions.iter().map(|one| {
            vec![
                one.condition.clone(),
                one.offers.to_string(),
                one.undefined.to_string(),
                one.alone.to_string(),
            ]
        });
        let head = ["condition", "orders it excludes", "undefined", "orders only it excludes"];
        let conditions = output::table(&head, &rows.collect::<Vec<_>>());
        let rows = found.lost.iter().map(|one| {
            let reason = if one.conditions.is_empty() {
                "none: the order waits for other machines, or for its turn".to_owned()
            } else {
                one.conditions.join("; ")
            };
            vec![short_id(&one.order), wire_mai(&one.price_limit), reason]
        });
        let lost =
            output::table(&["order", "up to MAI/h", "unmet conditions"], &rows.collect::<Vec<_>>());
        let rows = found.taken.iter().map(|one| {
            vec![
                short_id(&one.order),
                wire_mai(&one.price_per_hour),
                calendar::format_utc(one.matched_ms),
            ]
        });
        let head = ["order that went to a similar machine for less", "at MAI/h", "on (UTC)"];
        let taken = output::table(&head, &rows.collect::<Vec<_>>());
        let price = match &winning {
            Some(price) => {
                format!(
                    "Order {} would take it now at {price} MAI an hour or less.",
                    short_id(&found.winning_order)
                )
            }
            None => "No waiting order would take it at any price.".to_owned(),
        };
        let head = [
            "daily earnings at this speed, MAI",
            "machines",
            "10 %",
            "25 %",
            "50 %",
            "75 %",
            "90 %",
        ];
        let earned = output::table(
            &head,
            &[quantiles_row("by similar machines, online for an hour or more", &earned)],
        );
        format!("{} orders wait.\n{conditions}\n{lost}\n{taken}\n{price}\n{earned}", found.orders)
    });
    Ok(())
}
