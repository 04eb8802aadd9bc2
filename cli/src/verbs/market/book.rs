//! What is offered and wanted now, and what was agreed on lately.

use super::shown::{offer_value, offers_table};
use crate::{
    client::ask,
    error::Result,
    money::wire_mai,
    output::{self, short},
    verbs::{Desk, lists, order},
};
use matrixai_coordinator::views;
use matrixai_proto::v1;
use matrixai_protocol::calendar;
use serde_json::{Value, json};

/// Both sides, the best of each first.
pub(super) async fn book(desk: &Desk, limit: usize) -> Result<()> {
    let client = desk.client().await?;
    let mut offers = lists::offers(&client, false).await?;
    let mut orders = lists::orders(&client, Vec::new(), false).await?.orders;
    let (offered, wanted) = (offers.len(), orders.len());
    offers.truncate(limit);
    orders.truncate(limit);
    let value = json!({
        "offers": offers.iter().map(offer_value).collect::<Vec<_>>(),
        "orders": orders.iter().map(order::order_value).collect::<Vec<_>>(),
        "offered": offered, "wanted": wanted,
    });
    output::show(desk.format, &value, || {
        let rows: Vec<Vec<String>> = orders.iter().map(order::order_row).collect();
        format!(
            "{}\n{} of {offered} offers that can be taken now, cheapest first\n\n{}\n{} of {wanted} waiting orders, highest limit first",
            offers_table(&offers),
            offers.len(),
            order::orders_table(&rows),
            orders.len()
        )
    });
    Ok(())
}

/// What was agreed on, newest first.
pub(super) async fn history(desk: &Desk, limit: u32) -> Result<()> {
    let client = desk.client().await?;
    let trades =
        ask!(client, market_client::MarketClient.list_trades, v1::ListTradesRequest { limit, ..Default::default() })?
            .trades;
    let values: Vec<Value> = trades.iter().map(views::trade).collect();
    output::show(desk.format, &Value::Array(values), || {
        let row = |trade: &v1::Trade| {
            vec![
                calendar::format_utc(trade.matched_ms),
                wire_mai(&trade.price_per_hour),
                short(&trade.machine),
                if trade.job.is_empty() { "machines".to_owned() } else { "a job".to_owned() },
                short(&trade.order),
                short(&trade.buyer),
                short(&trade.seller),
            ]
        };
        let head = ["agreed on (UTC)", "MAI/h", "machine", "for", "order", "buyer", "seller"];
        output::table(&head, &trades.iter().map(row).collect::<Vec<_>>())
    });
    Ok(())
}
