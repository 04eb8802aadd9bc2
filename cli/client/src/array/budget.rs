//! Derives an order's price limit and duration from an amount of money and the current
//! offers.

use super::offers::{self, IMAGE_HINT, RENTAL_S_MIN};
use crate::{
    Client, Error, Result, ask,
    market::{OfferedMachine, Offers, Unmet, first_unmet},
    money::units,
};
use matrixai_proto::v1;
use matrixai_protocol::money::rent_within_budget;

const AND: &str = " && ";
const HOUR_S: u128 = 3_600;

/// The maximum duration of an order, in seconds.
const RENTAL_S_MAX: u64 = 30 * 86_400;

/// The reason why a budget rents no machine. As an [`Error`], it has the name `no_machines`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MarketShortage {
    /// Matching machines are offered, but the budget does not cover the shortest rental of any.
    BudgetTooLow,
    /// No machine at all is offered to the buyer.
    NoOffers,
    /// The job has no container image, and the machines that fit it run only containers.
    ContainersOnly,
    /// No offered machine meets this condition of the order's query and all conditions before it.
    UnmetCondition {
        /// The condition that the machines must satisfy, such as `cores >= 8`.
        condition: String,
        /// Whether the condition is the query's first, so that it excludes every machine by itself.
        is_first: bool,
    },
}

impl MarketShortage {
    /// Returns the machine attribute that the unmet condition compares, such as `cores`.
    pub fn attribute(&self) -> Option<&str> {
        match self {
            Self::BudgetTooLow | Self::NoOffers => None,
            Self::ContainersOnly => Some("programs"),
            Self::UnmetCondition { condition, .. } => condition.split(' ').next(),
        }
    }
}

impl From<MarketShortage> for Error {
    fn from(shortage: MarketShortage) -> Self {
        let error = match shortage {
            MarketShortage::BudgetTooLow => Self::refused(
                "the budget does not cover the shortest rental of any matching machine",
            )
            .with_hint(": `market list` shows their prices"),
            MarketShortage::NoOffers => Self::refused("no machine on the market is free now")
                .with_hint(
                    ": try again later, or give --rent, --price and --total to wait for one",
                ),
            MarketShortage::ContainersOnly => {
                Self::refused("the offered machines that fit run programs only in containers")
                    .with_hint(IMAGE_HINT)
            }
            MarketShortage::UnmetCondition { condition, is_first } => {
                let others =
                    if is_first { "on the market" } else { "that meets the other conditions" };
                Self::refused(format!("no machine {others} has `{condition}`"))
                    .with_hint(": `market list` shows what is available")
            }
        };
        error.named("no_machines")
    }
}

/// Sets an order's price limit to that of the best-value machines, and its duration to how long its
/// total lasts at that price.
///
/// The inner error is returned if no matching machine is offered, or the budget covers none.
pub(super) async fn fit_order_to_budget(
    client: &Client,
    buyer: &[u8],
    order: &mut v1::PlaceOrder,
) -> Result<Result<(), MarketShortage>> {
    let fee_bp =
        ask!(client, cluster_client::ClusterClient.get_policy, v1::GetPolicyRequest {})?.fee_bp;
    let per_machine = budget_per_machine(units(&order.total_limit), order.machines, fee_bp);
    let max_price = per_machine.saturating_mul(HOUR_S) / u128::from(RENTAL_S_MIN);
    let max_price = max_price.min(offers::price_limit(order));
    let limit = offers::price_up_to(max_price);
    let found = offers::search(client, buyer, order, &[&order.query, &limit]).await?;
    if fit(order, found, per_machine, max_price).is_ok() {
        return Ok(Ok(()));
    }
    if let Some(shortage) = unmet_condition(client, buyer, order).await? {
        return Ok(Err(shortage));
    }
    // A machine may have become free since the first search, so only another one can blame the budget.
    let found = offers::search(client, buyer, order, &[&order.query]).await?;
    let cheapest = found.machines.iter().map(OfferedMachine::price).min();
    if max_price == offers::price_limit(order) && cheapest.is_some_and(|price| price > max_price) {
        // The user's own price limit excludes every machine, so a larger budget would not help.
        return Ok(Err(MarketShortage::UnmetCondition { condition: limit, is_first: false }));
    }
    Ok(fit(order, found, per_machine, max_price))
}

/// Adds the conditions of an order's query one at a time, to find the one that excludes the last machine.
async fn unmet_condition(
    client: &Client,
    buyer: &[u8],
    order: &v1::PlaceOrder,
) -> Result<Option<MarketShortage>> {
    let mut steps = conditions(&order.query);
    steps.insert(0, ("", ""));
    let count = |index: usize| offers::count_matching(client, buyer, order, steps[index].0);
    let Some(Unmet { index, .. }) = first_unmet(steps.len(), count, |found| *found > 0).await?
    else {
        return Ok(None);
    };
    Ok(Some(if index == 0 {
        MarketShortage::NoOffers
    } else if offers::needs_image(client, buyer, order).await? {
        MarketShortage::ContainersOnly
    } else {
        let condition = steps[index].1.to_owned();
        MarketShortage::UnmetCondition { condition, is_first: index == 1 }
    }))
}

/// Sets an order's price limit and duration for those of the found offers that cost at most `max_price` per hour.
fn fit(
    order: &mut v1::PlaceOrder,
    found: Offers,
    per_machine: u128,
    max_price: u128,
) -> Result<(), MarketShortage> {
    if found.machines.is_empty() {
        return Err(MarketShortage::NoOffers);
    }
    let offers = found.machines.into_iter().map(|of| of.offer);
    let offers = Vec::from_iter(offers.filter(|of| units(&of.price_per_hour) <= max_price));
    let (price, duration_s) = terms(&offers, order.machines, per_machine, order.duration_s)
        .ok_or(MarketShortage::BudgetTooLow)?;
    (order.price_limit, order.duration_s) = (price.to_string(), duration_s);
    Ok(())
}

/// Splits a query at its top-level `&&`. Each entry is the query up to the end of a condition, and
/// that condition.
fn conditions(query: &str) -> Vec<(&str, &str)> {
    let (mut found, mut start, mut depth, mut quoted) = (Vec::new(), 0, 0, false);
    for (at, character) in query.char_indices() {
        match character {
            '"' => quoted = !quoted,
            '(' if !quoted => depth += 1,
            ')' if !quoted => depth -= 1,
            _ if !quoted && depth == 0 && query[at..].starts_with(AND) => {
                found.push((&query[..at], &query[start..at]));
                start = at + AND.len();
            }
            _ => {}
        }
    }
    found.push((query, &query[start..]));
    found
}

/// Returns the budget per rented machine after setting aside the network fee.
fn budget_per_machine(budget: u128, machines: u32, fee_bp: u32) -> u128 {
    rent_within_budget(budget, fee_bp) / u128::from(machines.max(1))
}

/// Returns the price limit and duration at which the first mutually compatible offers accept an
/// order, costing at most `per_machine` each.
fn terms(
    offers: &[v1::Offer],
    machines: u32,
    per_machine: u128,
    longest_s: u64,
) -> Option<(u128, u64)> {
    let (mut price, mut min_s, mut max_s, mut taken) =
        (1, RENTAL_S_MIN.min(longest_s), longest_s.min(RENTAL_S_MAX), 0);
    for offer in offers {
        let max_price = units(&offer.price_per_hour).max(price);
        let lasts_s =
            u64::try_from(per_machine.saturating_mul(HOUR_S) / max_price).unwrap_or(u64::MAX);
        let (min, max) =
            (min_s.max(offer.duration_min_s), max_s.min(offer.duration_max_s).min(lasts_s));
        if taken < machines && min <= max {
            (price, min_s, max_s, taken) = (max_price, min, max, taken + 1);
        }
    }
    (taken > 0).then_some((price, max_s))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn offer(price: u128, duration_min_s: u64, duration_max_s: u64) -> v1::Offer {
        v1::Offer {
            price_per_hour: price.to_string(),
            duration_min_s,
            duration_max_s,
            ..v1::Offer::default()
        }
    }

    #[test]
    fn no_more_than_the_budget_is_reserved() {
        for (budget, machines, fee_bp) in
            [(2_000_000_000, 1, 250), (999_999_937, 3, 333), (70_000_001, 7, 0)]
        {
            let offers = [offer(333_333_333, 1, RENTAL_S_MAX), offer(400_000_007, 1, RENTAL_S_MAX)];
            let (price, seconds) =
                terms(&offers, machines, budget_per_machine(budget, machines, fee_bp), u64::MAX)
                    .unwrap();
            let held = |seconds: u64| {
                let cost = (price * u128::from(seconds)).div_ceil(HOUR_S) * u128::from(machines);
                cost + (cost * u128::from(fee_bp)).div_ceil(10_000)
            };
            assert!(held(seconds) <= budget && held(seconds + 2) > budget, "{budget}");
        }
    }

    #[test]
    fn the_budget_is_blamed_only_for_offers_that_it_does_not_cover() {
        let fitted = |prices: &[u128], max_price| {
            let offered = |price: &u128| OfferedMachine {
                offer: offer(*price, 1, 600),
                ..Default::default()
            };
            let machines = prices.iter().map(offered).collect();
            let mut order = v1::PlaceOrder { machines: 2, duration_s: 600, ..Default::default() };
            let found = Offers { machines, total: prices.len() as u32, is_complete: true };
            fit(&mut order, found, 10_000, max_price).map(|()| order.price_limit)
        };
        assert_eq!(fitted(&[], 3_600), Err(MarketShortage::NoOffers));
        assert_eq!(fitted(&[3_601], 3_600), Err(MarketShortage::BudgetTooLow));
        assert_eq!(fitted(&[3_601, 1_800], 3_600), Ok("1800".to_owned()));
    }

    #[test]
    fn offers_are_taken_on_their_own_terms() {
        let offers = [offer(3_600, 7_200, 86_400), offer(1_800, 1, 600)];
        assert_eq!(terms(&offers, 1, 10_000, u64::MAX), Some((3_600, 10_000)));
        assert_eq!(terms(&offers, 1, 1_000, u64::MAX), Some((1_800, 600)));
        assert_eq!(
            terms(&offers, 1, 10, u64::MAX),
            None,
            "the budget would last for less than a minute"
        );
    }
}
