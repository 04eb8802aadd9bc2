//! Searches the market for the offers that the order of an array job could take.

use super::spec::{MARKET_PRICE, is_budget};
use crate::{
    Client, Result,
    market::{OfferSearch, OfferedMachine, Offers, Ranking},
    money::{mai, units},
};
use matrixai_proto::v1;

/// The conditions that a machine runs renters' programs outside and inside containers.
const PROGRAMS: &str = "programs == \"renters\"";
const CONTAINERS: &str = "containers == \"renters\"";
/// The remedy for an order for which [`needs_image`] holds.
pub(super) const IMAGE_HINT: &str = ": add a container image, such as `--image python:3.12`";
/// The minimum billed time of a per-second rental, in seconds.
pub(super) const RENTAL_S_MIN: u64 = 60;

/// Describes a search for offers of any duration that match `queries`, ranked as the market ranks
/// them for this order.
fn search_for<'a>(buyer: &'a [u8], order: &v1::PlaceOrder, queries: &[&str]) -> OfferSearch<'a> {
    let ranking = if is_budget(order) { Ranking::Value } else { Ranking::Price };
    let search = OfferSearch::new(buyer, ranking, queries.iter().copied());
    OfferSearch { is_interruptible: order.interruptible, ..search }
}

/// Returns the number of machines that are offered to an order's buyer and match `query`.
pub(super) async fn count_matching(
    client: &Client,
    buyer: &[u8],
    order: &v1::PlaceOrder,
    query: &str,
) -> Result<u32> {
    Ok(client.search_offers(&search_for(buyer, order, &[query])).await?.total)
}

/// Returns the best offers that match `queries` and allow an order's duration. The duration of an
/// order with a budget is derived from the offers, so these only have to allow a short rental.
pub(super) async fn search(
    client: &Client,
    buyer: &[u8],
    order: &v1::PlaceOrder,
    queries: &[&str],
) -> Result<Offers> {
    let mut search = search_for(buyer, order, queries);
    if is_budget(order) {
        search.conditions.push(format!("rent_max >= {}", RENTAL_S_MIN.min(order.duration_s)));
    } else {
        // The ledger refuses an order without a duration, with a better reason than a shortage.
        search.duration_s = Some(order.duration_s).filter(|duration_s| *duration_s > 0);
    }
    client.search_offers(&search).await
}

/// Returns the best offers that match `queries` and that an order could take within its price
/// limit.
pub(super) async fn affordable(
    client: &Client,
    buyer: &[u8],
    order: &v1::PlaceOrder,
    queries: &[&str],
) -> Result<Vec<OfferedMachine>> {
    let limit = price_up_to(price_limit(order));
    Ok(search(client, buyer, order, &[queries, &[limit.as_str()]].concat()).await?.machines)
}

/// Returns whether an order that matches no machine would match one if its job ran in a container.
pub(super) async fn needs_image(
    client: &Client,
    buyer: &[u8],
    order: &v1::PlaceOrder,
) -> Result<bool> {
    let query = order.query.replace(PROGRAMS, CONTAINERS);
    let is_plain = query != order.query && !order.query.contains(CONTAINERS);
    Ok(is_plain && count_matching(client, buyer, order, &query).await? > 0)
}

/// Returns an order's price limit in minor units per hour. The market price is no limit.
pub(super) fn price_limit(order: &v1::PlaceOrder) -> u128 {
    if order.price_limit == MARKET_PRICE { u128::MAX } else { units(&order.price_limit) }
}

/// Returns the condition that an offer costs at most this many minor units per hour.
pub(super) fn price_up_to(price: u128) -> String {
    // The price is clamped because queries cannot express larger amounts, which no machine costs
    // anyway.
    format!("price <= {}", mai(price.min(u64::MAX.into())))
}
