//! The order book and the history of trades.

use super::display::{offer_value, offers_table};
use crate::{
    commands::{CliContext, order},
    output,
};
use matrixai_client::{Result, ask, format::short_id, money::wire_mai};
use matrixai_proto::v1;
use matrixai_protocol::calendar;
use matrixai_views as views;
use serde_json::{Value, json};

/// Prints the available offers and the waiting orders, best first.
pub(super) async fn book(context: &CliContext, limit: usize) -> Result<()> {
    let client = context.client().await?;
    let mut offers = client.list_offers(false).await?;
    let mut orders = client.list_orders(Vec::new(), false).await?.orders;
    let (offered, wanted) = (offers.len(), orders.len());
    offers.truncate(limit);
    orders.truncate(limit);
    let value = json!({
        "offers": offers.iter().map(offer_value).collect::<Vec<_>>(),
        "orders": orders.iter().map(order::order_value).collect::<Vec<_>>(),
        "offered": offered, "wanted": wanted,
    });
    output::show(context.format, &value, || {
        let rows: Vec<Vec<String>> = orders.iter().map(order::order_row).collect();
        format!(
            "{}\n{} of {offered} offers that can be taken now, cheapest first\n\n{}\n{} of \
             {wanted} waiting orders, highest limit first",
            offers_table(&offers),
            offers.len(),
            order::orders_table(&rows),
            orders.len()
        )
    });
    Ok(())
}

/// Prints past trades, newest first.
pub(super) async fn history(context: &CliContext, limit: u32) -> Result<()> {
    let client = context.client().await?;
    let trades = ask!(
        client,
        market_client::MarketClient.list_trades,
        v1::ListTradesRequest { limit, ..Default::default() }
    )?
    .trades;
    let values: Vec<Value> = trades.iter().map(views::trade).collect();
    output::show(context.format, &Value::Array(values), || {
        let row = |trade: &v1::Trade| {
            vec![
                calendar::format_utc(trade.matched_ms),
                wire_mai(&trade.price_per_hour),
                short_id(&trade.machine),
                if trade.job.is_empty() { "machines".to_owned() } else { "a job".to_owned() },
                short_id(&trade.order),
                short_id(&trade.buyer),
                short_id(&trade.seller),
            ]
        };
        let head = ["agreed on (UTC)", "MAI/h", "machine", "for", "order", "buyer", "seller"];
        output::table(&head, &trades.iter().map(row).collect::<Vec<_>>())
    });
    Ok(())
}
