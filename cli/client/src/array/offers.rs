//! Searches the market for the offers that the order of an array job could take.

use super::spec::{MARKET_PRICE, is_budget};
use crate::{
    Client, Result, ask,
    money::{mai, units},
};
use matrixai_proto::v1;

/// The maximum number of offers that are examined for an order.
const OFFERS_MAX: u32 = 100;
/// The conditions that a machine runs renters' programs outside and inside containers.
const PROGRAMS: &str = "programs == \"renters\"";
const CONTAINERS: &str = "containers == \"renters\"";
/// The remedy for an order for which [`needs_image`] holds.
pub(super) const IMAGE_HINT: &str = ": add a container image, such as `--image python:3.12`";

/// Returns the best offers that match `query`, ranked as the market ranks them for this order.
pub(super) async fn search(
    client: &Client,
    buyer: &[u8],
    order: &v1::PlaceOrder,
    query: &str,
) -> Result<v1::SearchOffersReply> {
    let request = v1::SearchOffersRequest {
        buyer: buyer.to_vec(),
        query: query.to_owned(),
        sort: if is_budget(order) { "price-per-speed" } else { "price" }.to_owned(),
        per_page: OFFERS_MAX,
        ..Default::default()
    };
    ask!(client, market_client::MarketClient.search_offers, request.clone())
}

/// Returns the best offers that an order could take within its price limit. The
/// market gives a job neither interruptible machines nor the buyer's own.
pub(super) async fn eligible(
    client: &Client,
    buyer: &[u8],
    order: &v1::PlaceOrder,
) -> Result<Vec<(v1::Machine, v1::Offer)>> {
    let query = query_up_to(order, price_limit(order));
    let listings = search(client, buyer, order, &query).await?.listings;
    let offers = listings.into_iter().filter_map(|listing| listing.machine.zip(listing.offer));
    Ok(offers.filter(|(_, of)| of.reserve_price.is_empty() && of.owner != buyer).collect())
}

/// Returns whether an order that matches no machine would match one if its job ran in a container.
pub(super) async fn needs_image(
    client: &Client,
    buyer: &[u8],
    order: &v1::PlaceOrder,
) -> Result<bool> {
    let query = order.query.replace(PROGRAMS, CONTAINERS);
    let is_plain = query != order.query && !order.query.contains(CONTAINERS);
    Ok(is_plain && search(client, buyer, order, &query).await?.total > 0)
}

/// Returns an order's price limit in minor units per hour. The market price is no limit.
pub(super) fn price_limit(order: &v1::PlaceOrder) -> u128 {
    if order.price_limit == MARKET_PRICE { u128::MAX } else { units(&order.price_limit) }
}

/// Returns an order's query with a limit on the price, in minor units per hour.
pub(super) fn query_up_to(order: &v1::PlaceOrder, price: u128) -> String {
    // The price is clamped because queries cannot express larger amounts, which no machine costs
    // anyway.
    format!("{} && price <= {}", order.query, mai(price.min(u64::MAX.into())))
}
