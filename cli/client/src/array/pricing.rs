//! Prices the order with which an array job rents machines, from the offers on the market.

use super::{
    budget::{MarketShortage, fit_order_to_budget},
    offers::{self, IMAGE_HINT},
    spec::{MARKET_PRICE, is_budget},
};
use crate::{
    Client, Error, Result, ask, duration::format_exact, format::count, market::OfferedMachine,
    money::units,
};
use matrixai_proto::v1;
use matrixai_protocol::money::reserved_amount;

/// How long the order of an array job waits for machines, in milliseconds.
const ORDER_WAIT_MS: u64 = 24 * 3_600_000;

/// The machines that would be rented for an array job on the current market.
#[derive(Debug, Clone)]
pub struct RentalForecast {
    /// The market order with which the job rents machines.
    pub order: v1::PlaceOrder,
    /// The cores and the hourly price of each machine that the order would get, best first.
    pub offered: Vec<(u32, u128)>,
    /// The number of offers that match the order's query, at any price.
    pub all: u32,
}

impl RentalForecast {
    pub(super) async fn of(client: &Client, buyer: &[u8], order: &v1::PlaceOrder) -> Result<Self> {
        let found = offers::search(client, buyer, order, &[&order.query]).await?;
        let row = |of: &OfferedMachine| {
            (of.machine.inventory.as_ref().map_or(0, |inventory| inventory.cores), of.price())
        };
        let best = found.machines.iter().take(order.machines.max(1) as usize).map(row);
        let offered = best.filter(|(_, price)| *price <= offers::price_limit(order)).collect();
        Ok(Self { order: order.clone(), offered, all: found.total })
    }

    /// Returns how many tasks the offered machines would run at once, judging by their cores.
    pub(super) fn at_once(&self, command: &v1::SubmitArray) -> u64 {
        self.offered.iter().map(|(cores, _)| u64::from(cores / command.cores.max(1))).sum()
    }

    /// Returns the total hourly price of the offered machines in minor units of money, without the
    /// network fee.
    pub fn price_per_hour(&self) -> u128 {
        self.offered.iter().map(|(_, price)| price).sum()
    }
}

impl Client {
    /// If an order's price limit is "market", replaces it with the highest price among the machines
    /// that the order would get.
    ///
    /// # Errors
    /// Fails if no matching machine is offered.
    pub async fn resolve_market_price(
        &self,
        buyer: &[u8],
        order: &mut v1::PlaceOrder,
    ) -> Result<()> {
        if order.price_limit != MARKET_PRICE {
            return Ok(());
        }
        let offered = RentalForecast::of(self, buyer, order).await?.offered;
        let highest_price = offered.iter().map(|(_, price)| *price).max();
        if let Some(highest_price) = highest_price {
            order.price_limit = highest_price.to_string();
            return Ok(());
        }
        if offers::count_matching(self, buyer, order, &order.query).await? > 0 {
            let time = format_exact(order.duration_s);
            return Err(Error::refused(format!("no matching machine is offered for {time}"))
                .with_hint(": choose another time with --for"));
        }
        let reason = match offers::count_matching(self, buyer, order, "").await? {
            0 => "no machine is offered now".to_owned(),
            all => format!(
                "none of the {} on the market matches `{}`",
                count(all.into(), "machine"),
                order.query
            ),
        };
        let hint = match offers::needs_image(self, buyer, order).await? {
            true => IMAGE_HINT,
            false => ": give a --price and wait for one, or use a machine of yours",
        };
        Err(Error::refused(reason).with_hint(hint))
    }
}

/// Sets the expiry of an array job's order, and fills in the price and duration that depend
/// on the market. The inner error is returned if a budget rents no machine.
pub(super) async fn complete_order(
    client: &Client,
    buyer: &[u8],
    order: &mut v1::PlaceOrder,
) -> Result<Result<(), MarketShortage>> {
    order.expires_ms = client.ledger_ms().await?.saturating_add(ORDER_WAIT_MS);
    if is_budget(order) {
        fit_order_to_budget(client, buyer, order).await
    } else {
        client.resolve_market_price(buyer, order).await.map(Ok)
    }
}

/// Returns the machines that an order would get now, with their hourly prices. Like the market, it
/// takes the best first until the order's total is used up.
pub(super) async fn matching_offers(
    client: &Client,
    buyer: &[u8],
    order: &v1::PlaceOrder,
) -> Result<Vec<(v1::Machine, u128)>> {
    let fee_bp =
        ask!(client, cluster_client::ClusterClient.get_policy, v1::GetPolicyRequest {})?.fee_bp;
    let mut remaining = units(&order.total_limit);
    let is_covered = |(_, price): &(v1::Machine, u128)| {
        let held = reserved_amount(*price, order.duration_s, fee_bp);
        remaining.checked_sub(held).map(|rest| remaining = rest).is_some()
    };
    let priced = |of: OfferedMachine| {
        let price = of.price();
        of.allows(order.duration_s).then_some((of.machine, price))
    };
    Ok(offers::affordable(client, buyer, order, &[&order.query])
        .await?
        .into_iter()
        .filter_map(priced)
        .take_while(is_covered)
        .take(order.machines as usize)
        .collect())
}
