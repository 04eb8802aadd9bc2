//! Makes the order of a verified program rent from several owners, so that they can check each other.

use super::{offers, verified::OWNERS_WANTED};
use crate::{Client, Result};
use matrixai_proto::v1;
use std::collections::BTreeSet;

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
    let eligible = offers::eligible(client, buyer, order).await?;
    let offers: Vec<v1::Offer> = eligible.into_iter().map(|(_, offer)| offer).collect();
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
