//! `--budget`: from an amount of money and what is on offer to the price and the time of an order.

use crate::{
    arrayfile::MARKET,
    client::{Client, ask},
    error::{CliError, Result},
    money::{mai, units},
};
use matrixai_proto::v1;

const AND: &str = " && ";
const HOUR_S: u128 = 3_600;
const BASIS_POINTS: u128 = 10_000;
/// A rent by the second is paid for so long at least, and no order is longer than the other, seconds.
const RENT_S_MIN: u64 = 60;
const RENT_S_MAX: u64 = 30 * 86_400;
/// Offers that are looked at, the best for the money first.
const OFFERS_MAX: u32 = 100;

/// Gives an order the price of the best machines for the money, and the time that its total lasts at that.
///
/// # Errors
/// When none that fits is offered, or the money lasts for none.
pub(super) async fn spend(client: &Client, buyer: &[u8], order: &mut v1::PlaceOrder) -> Result<()> {
    let fee_bp = ask!(client, cluster_client::ClusterClient.get_policy, v1::GetPolicyRequest {})?.fee_bp;
    let each = for_each(units(&order.total_limit), order.machines, fee_bp);
    let mut dearest = each.saturating_mul(HOUR_S) / u128::from(RENT_S_MIN);
    if order.price_limit != MARKET {
        dearest = dearest.min(units(&order.price_limit));
    }
    let search = |query: String| async {
        let (buyer, sort) = (buyer.to_vec(), "price-per-speed".to_owned());
        let request = v1::SearchOffersRequest { buyer, query, sort, per_page: OFFERS_MAX, ..Default::default() };
        ask!(client, market_client::MarketClient.search_offers, request.clone())
    };
    // No query has room for the largest amounts, and no machine costs them.
    let query = format!("{} && price <= {}", order.query, mai(dearest.min(u64::MAX.into())));
    let offers: Vec<v1::Offer> = search(query).await?.listings.into_iter().filter_map(|row| row.offer).collect();
    if let Some((price, duration_s)) = terms(&offers, order.machines, each, order.duration_s) {
        (order.price_limit, order.duration_s) = (price.to_string(), duration_s);
        return Ok(());
    }
    let mut why =
        "the budget pays the shortest rent of no machine that fits: `market list` shows their prices".to_owned();
    // One condition more each time, up to the one that leaves none.
    for (so_far, last) in conditions(&order.query) {
        if search(so_far.to_owned()).await?.total == 0 {
            let others = if so_far == last { "on the market" } else { "that is otherwise right" };
            why = format!("no machine {others} has `{last}`: `market list` shows what there is");
            break;
        }
    }
    Err(CliError::refused(why).named("no_machines"))
}

/// A query up to the end of each of the conditions that `&&` joins at its top, and that condition.
fn conditions(query: &str) -> Vec<(&str, &str)> {
    let (mut found, mut begun, mut depth, mut quoted) = (Vec::new(), 0, 0, false);
    for (at, character) in query.char_indices() {
        match character {
            '"' => quoted = !quoted,
            '(' if !quoted => depth += 1,
            ')' if !quoted => depth -= 1,
            _ if !quoted && depth == 0 && query[at..].starts_with(AND) => {
                found.push((&query[..at], &query[begun..at]));
                begun = at + AND.len();
            }
            _ => {}
        }
    }
    found.push((query, &query[begun..]));
    found
}

/// What is left of a budget for each machine when the fee is set aside.
fn for_each(budget: u128, machines: u32, fee_bp: u32) -> u128 {
    budget.saturating_mul(BASIS_POINTS) / (BASIS_POINTS + u128::from(fee_bp)) / u128::from(machines.max(1))
}

/// Price limit and time under which the first offers that go together take an order, each for at most so much.
fn terms(offers: &[v1::Offer], machines: u32, each: u128, longest_s: u64) -> Option<(u128, u64)> {
    let (mut price, mut least_s, mut most_s, mut taken) = (1, RENT_S_MIN.min(longest_s), longest_s.min(RENT_S_MAX), 0);
    // A machine that may be taken back is for orders that say so.
    for offer in offers.iter().filter(|offer| offer.reserve_price.is_empty()) {
        let dearest = units(&offer.price_per_hour).max(price);
        let lasts_s = u64::try_from(each.saturating_mul(HOUR_S) / dearest).unwrap_or(u64::MAX);
        let (least, most) = (least_s.max(offer.duration_min_s), most_s.min(offer.duration_max_s).min(lasts_s));
        if taken < machines && least <= most {
            (price, least_s, most_s, taken) = (dearest, least, most, taken + 1);
        }
    }
    (taken > 0).then_some((price, most_s))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn offer(price: u128, duration_min_s: u64, duration_max_s: u64) -> v1::Offer {
        v1::Offer { price_per_hour: price.to_string(), duration_min_s, duration_max_s, ..v1::Offer::default() }
    }

    #[test]
    fn no_more_than_the_budget_is_set_aside() {
        for (budget, machines, fee_bp) in [(2_000_000_000, 1, 250), (999_999_937, 3, 333), (70_000_001, 7, 0)] {
            let offers = [offer(333_333_333, 1, RENT_S_MAX), offer(400_000_007, 1, RENT_S_MAX)];
            let (price, seconds) = terms(&offers, machines, for_each(budget, machines, fee_bp), u64::MAX).unwrap();
            let held = |seconds: u64| {
                let rents = (price * u128::from(seconds)).div_ceil(HOUR_S) * u128::from(machines);
                rents + (rents * u128::from(fee_bp)).div_ceil(BASIS_POINTS)
            };
            assert!(held(seconds) <= budget && held(seconds + 2) > budget, "{budget}");
        }
    }

    #[test]
    fn offers_are_taken_on_their_own_terms() {
        let offers = [offer(3_600, 7_200, 86_400), offer(1_800, 1, 600)];
        assert_eq!(terms(&offers, 1, 10_000, u64::MAX), Some((3_600, 10_000)));
        assert_eq!(terms(&offers, 1, 1_000, u64::MAX), Some((1_800, 600)));
        assert_eq!(terms(&offers, 1, 10, u64::MAX), None, "it lasts for less than a minute");
    }
}
