//! Makes the order of a verified program rent from several owners, so that they can check each other.

use super::{
    spec::{MARKET_PRICE, is_budget},
    verified::OWNERS_WANTED,
};
use crate::{Client, Result, ask, money::units};
use matrixai_proto::v1;
use std::collections::BTreeSet;

/// The number of offers that are examined.
const OFFERS_MAX: u32 = 100;
/// The maximum number of machines that fit into a query.
const NAMED_MAX: u32 = 16;

/// Restricts an order to machines that include three owners, if its best offers have fewer. Any
/// other order stays as it is, so that every machine can replace a lost one.
pub(super) async fn diversify(
    client: &Client,
    buyer: &[u8],
    order: &mut v1::PlaceOrder,
) -> Result<()> {
    if order.machines > NAMED_MAX {
        return Ok(());
    }
    let request = v1::SearchOffersRequest {
        buyer: buyer.to_vec(),
        query: order.query.clone(),
        sort: if is_budget(order) { "price-per-speed" } else { "price" }.to_owned(),
        per_page: OFFERS_MAX,
        ..Default::default()
    };
    let listings =
        ask!(client, market_client::MarketClient.search_offers, request.clone())?.listings;
    let is_eligible = |offer: &v1::Offer| {
        let is_affordable = order.price_limit == MARKET_PRICE
            || units(&offer.price_per_hour) <= units(&order.price_limit);
        is_affordable && offer.reserve_price.is_empty() && offer.owner != buyer
    };
    let offers: Vec<v1::Offer> =
        listings.into_iter().filter_map(|of| of.offer).filter(is_eligible).collect();
    let chosen = choose(offers.iter().map(v1::Offer::party), order.machines as usize);
    if chosen.iter().any(|position| *position >= chosen.len()) {
        let names: Vec<String> =
            chosen.iter().map(|at| format!("{:?}", hex::encode(&offers[*at].machine))).collect();
        order.query = format!("{} && machine in [{}]", order.query, names.join(", "));
    }
    Ok(())
}

/// Returns the positions of `count` offers, which are given by their owners, best first. The best
/// offers of the first three owners have priority.
fn choose<T: Ord>(owners: impl Iterator<Item = T>, count: usize) -> Vec<usize> {
    let (mut seen, mut firsts, mut others) = (BTreeSet::new(), Vec::new(), Vec::new());
    for (position, owner) in owners.enumerate() {
        let is_needed = seen.len() < OWNERS_WANTED as usize && seen.insert(owner);
        if is_needed { &mut firsts } else { &mut others }.push(position);
    }
    firsts.into_iter().chain(others).take(count).collect()
}

#[cfg(test)]
mod tests {
    use super::choose;

    #[test]
    fn one_owner_with_the_best_offers_does_not_get_the_whole_job() {
        assert_eq!(choose("aaaabcd".chars(), 4), [0, 4, 5, 1]);
        assert_eq!(choose("aab".chars(), 2), [0, 2]);
        assert_eq!(choose("aa".chars(), 3), [0, 1]);
    }
}
