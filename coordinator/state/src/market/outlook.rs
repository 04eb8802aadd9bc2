//! The seller's view of an offer: which conditions of the waiting orders it fails, the highest
//! price at which it would be rented now, and what similar machines earn per day.
//!
//! The analysis scans every waiting order in a read-only view, as `explain.rs` scans every offer. A
//! resting order sets the price and pays its limit. An offer that fails only an order's price can
//! therefore win the order by asking at most that limit, provided that the order finds any other
//! machines it needs and has enough money.

use super::{
    attributes::OfferRows,
    explain::{ConditionFailures, REQUIREMENTS, Requirement, clauses_of, cost_of, failing, needed},
    index_sync,
    listing::scale,
    preemptible::preemption_cost,
};
use crate::{
    ids::{MachineId, OfferId, OrderId, agreement_id},
    money::Money,
    power::speeds,
    rows::market::{OfferRow, OfferStatus, OrderRow, TRADES_MAX, TradeRow},
    state::State,
};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

/// The maximum number of orders listed, starting with those whose conditions the offer fails least.
pub const ORDERS_SHOWN_MAX: usize = 20;
/// The maximum number of conditions listed, starting with those that are most often the only
/// failure.
pub const CONDITIONS_SHOWN_MAX: usize = 64;
/// The maximum number of multi-machine orders that are checked for whether this machine would
/// complete them. Each check scans the book.
const GANGS_MAX: usize = 4;
/// The period of trades from which daily earnings are estimated, in ms (one week).
pub const EARNED_WITHIN_MS: u64 = 604_800_000;
/// The minimum time in ms since enrolment for a machine to count in the estimate of daily earnings.
pub const PRESENT_MS_MIN: u64 = 3_600_000;
const DAY_MS: u128 = 86_400_000;

/// A waiting order, with the conditions that an offer fails.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MissedOrder {
    /// The order's id.
    pub order: OrderId,
    /// The order's price limit, in minor units per hour.
    pub price_limit: Money,
    /// The order's conditions that the offer fails; empty if the order is only waiting for other
    /// machines or for its turn.
    pub conditions: Vec<String>,
}

/// An order that went to a cheaper competing machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UndercutTrade {
    /// The order's id.
    pub order: OrderId,
    /// The trade price in minor units per hour, at which this offer might have won the order.
    pub price_per_hour: Money,
    /// The ledger time of the match, in ms.
    pub matched_ms: u64,
}

/// The conditions of one order that an offer fails.
struct OrderFailures {
    /// The failed conditions as a bit mask. The order's budget has no bit, because that depends on
    /// the price.
    fails: u64,
    /// Each failed condition as text, and whether it is undefined for the offer.
    conditions: Vec<(String, bool)>,
}

/// The description of the condition that fails when an order has too little money.
const BUDGET_CONDITION: &str =
    "the order's total limit covers its price for the requested duration";

/// An analysis of an offer's prospects in the current market.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OfferOutlook {
    /// The number of waiting orders.
    pub orders: u64,
    /// Each condition that the offer fails for any waiting order. Here the `offers` field counts
    /// orders.
    pub conditions: Vec<ConditionFailures>,
    /// The orders with the fewest failed conditions, with ties broken by the highest limit.
    pub lost: Vec<MissedOrder>,
    /// Orders that similar machines of other owners have won at a lower price since this offer was
    /// made, newest first. Only retained trades are covered, and those orders' other conditions are
    /// not known.
    pub taken: Vec<UndercutTrade>,
    /// The highest price that a waiting order would pay for the offer now, and that order.
    pub winning: Option<(Money, OrderId)>,
    /// The daily earnings of each similar machine, scaled to this machine's speed, in minor units
    /// and ascending order.
    pub daily: Vec<Money>,
}

impl State {
    /// Analyses an open or rented offer. Returns `None` for an offer that has ended.
    pub fn outlook(&self, offer: OfferId) -> Option<OfferOutlook> {
        let offer = self.market.offers.get(&offer).filter(|row| !row.status.ended())?;
        let mut conditions: BTreeMap<String, ConditionFailures> = BTreeMap::new();
        let mut judged: Vec<(usize, Reverse<Money>, u64, &OrderRow)> = Vec::new();
        let mut would_pay: Vec<(Reverse<Money>, u64, &OrderRow)> = Vec::new();
        for (_, order) in self.market.orders.iter() {
            let OrderFailures { fails, conditions: failed } = self.order_failures(order, offer);
            let (count, alone) = (failed.len(), u64::from(failed.len() == 1));
            for (condition, undefined) in failed {
                let count = conditions
                    .entry(condition)
                    .or_insert_with_key(|condition| failing(condition.clone()));
                count.offers = count.offers.saturating_add(1);
                count.undefined = count.undefined.saturating_add(u64::from(undefined));
                count.alone = count.alone.saturating_add(alone);
            }
            judged.push((count, Reverse(order.price_limit), order.sequence, order));
            if fails & !Requirement::Price.bit() == 0 {
                would_pay.push((Reverse(order.price_limit), order.sequence, order));
            }
        }
        judged.sort_unstable_by_key(|(failed, limit, sequence, _)| (*failed, *limit, *sequence));
        would_pay.sort_unstable_by_key(|(limit, sequence, _)| (*limit, *sequence));
        let lost = judged.iter().take(ORDERS_SHOWN_MAX).map(|(_, _, _, order)| MissedOrder {
            order: order.id,
            price_limit: order.price_limit,
            conditions: self
                .order_failures(order, offer)
                .conditions
                .into_iter()
                .map(|(condition, _)| condition)
                .collect(),
        });
        let (lost, orders) = (lost.collect(), judged.len() as u64);
        let mut conditions: Vec<ConditionFailures> = conditions.into_values().collect();
        conditions.sort_by_key(|one| (Reverse(one.alone), Reverse(one.offers)));
        conditions.truncate(CONDITIONS_SHOWN_MAX);
        // No price change can win an order for a rented machine, because an order that paid enough
        // would already have preempted it.
        let open = offer.status == OfferStatus::Open;
        let winning =
            self.winning(offer, would_pay.into_iter().filter(|_| open).map(|(_, _, order)| order));
        let (taken, daily) = (self.undercut_trades(offer), self.daily_earnings(offer.machine));
        Some(OfferOutlook { orders, conditions, lost, taken, winning, daily })
    }

    /// Whether a single-machine order accepts the offer's hourly price but cannot afford it for the
    /// requested duration.
    fn exceeds_budget(&self, order: &OrderRow, offer: &OfferRow, fails: u64) -> bool {
        let price = preemption_cost(self, offer).map_or(offer.price_per_hour, |back| back.price);
        let pays = fails & Requirement::Price.bit() == 0 && needed(order) == 1;
        pays && cost_of(&[price], order, order.duration_s).is_none_or(|cost| cost > order.money)
    }

    /// Returns the first availability condition that an offer's machine does not meet.
    fn unmet_availability(&self, offer: &OfferRow) -> Option<&'static str> {
        let machine = self.machine(offer.machine)?;
        let conditions = [
            (machine.online, "its machine is online"),
            (
                !machine.is_unresponsive(),
                "its machine has uploaded the row digests of its drilling results",
            ),
            (!machine.is_paused(), "its machine is not paused"),
            (speeds::has_fgemm(self, machine.id), "its machine has been measured"),
            (offer.status == OfferStatus::Open && machine.may_be_hired(), "its machine is free"),
        ];
        conditions.into_iter().find(|(holds, _)| !holds).map(|(_, condition)| condition)
    }

    fn undercut_trades(&self, offer: &OfferRow) -> Vec<UndercutTrade> {
        let Some(speed) = speeds::measured_fgemm(self, offer.machine).filter(|speed| *speed > 0)
        else {
            return Vec::new();
        };
        let since = self.market.trades.iter().rev().map(|(_, trade)| trade);
        let since: Vec<&TradeRow> =
            since.take_while(|trade| trade.matched_ms >= offer.created_ms).collect();
        // Exclude multi-machine orders that also rented this machine.
        let mut seen: BTreeSet<OrderId> = since
            .iter()
            .filter(|trade| trade.machine == offer.machine)
            .map(|trade| trade.order)
            .collect();
        let cheaper = since.into_iter().filter(|trade| {
            let other = trade.seller != offer.owner && trade.buyer != offer.owner;
            other
                && trade.price_per_hour < offer.price_per_hour
                && self.speed_if_similar(speed, trade.machine).is_some()
        });
        let taken = cheaper.filter(|trade| seen.insert(trade.order)).map(|trade| UndercutTrade {
            order: trade.order,
            price_per_hour: trade.price_per_hour,
            matched_ms: trade.matched_ms,
        });
        taken.take(ORDERS_SHOWN_MAX).collect()
    }

    fn order_failures(&self, order: &OrderRow, offer: &OfferRow) -> OrderFailures {
        let clauses = clauses_of(order);
        let mut counts =
            vec![failing(String::new()); REQUIREMENTS.len().saturating_add(clauses.len())];
        let fails =
            self.failed_conditions(order, clauses, &OfferRows::of(self, offer), &mut counts);
        let words = REQUIREMENTS.iter().map(|asked| {
            let exactly = if *asked == Requirement::Available {
                self.unmet_availability(offer)
            } else {
                None
            };
            exactly.unwrap_or(asked.describe_for_seller()).to_owned()
        });
        let words = words.map(Some).chain(clauses.iter().map(|_| None));
        let clauses = REQUIREMENTS.iter().map(|_| None).chain(clauses.iter().map(Some));
        let failed = counts.iter().zip(words.zip(clauses)).filter(|(count, _)| count.offers > 0);
        let failed = failed.map(|(count, (words, clause))| {
            let text = words.or_else(|| clause.map(ToString::to_string)).unwrap_or_default();
            (text, count.undefined > 0)
        });
        let short =
            self.exceeds_budget(order, offer, fails).then(|| (BUDGET_CONDITION.to_owned(), false));
        OrderFailures { fails, conditions: failed.chain(short).collect() }
    }

    /// Returns the first of `orders` (highest limit first) that would take the offer at its limit,
    /// with that limit.
    fn winning<'a>(
        &self,
        offer: &OfferRow,
        orders: impl Iterator<Item = &'a OrderRow>,
    ) -> Option<(Money, OrderId)> {
        let mut gangs = 0usize;
        for order in orders {
            let other_count = needed(order).saturating_sub(1) as usize;
            gangs = gangs.saturating_add(usize::from(other_count > 0));
            if gangs > GANGS_MAX {
                return None;
            }
            let prices = self.other_machine_prices(offer, order, other_count);
            let complete = prices.len() == other_count;
            let prices: Vec<Money> = prices.into_iter().chain([order.price_limit]).collect();
            if complete
                && cost_of(&prices, order, order.duration_s).is_some_and(|cost| cost <= order.money)
            {
                return Some((order.price_limit, order.id));
            }
        }
        None
    }

    /// Returns the prices that an order would pay for the `count` cheapest acceptable machines
    /// other than the offer's.
    fn other_machine_prices(&self, offer: &OfferRow, order: &OrderRow, count: usize) -> Vec<Money> {
        let (mut machines, mut owners) =
            (BTreeSet::from([offer.machine]), BTreeSet::from([self.party_of_owner(offer.owner)]));
        let mut prices = Vec::new();
        for (price, _, row) in self.rentable_offers() {
            if prices.len() >= count || price > order.price_limit {
                break;
            }
            let party = self.party_of_owner(row.owner);
            let duplicate =
                machines.contains(&row.machine) || (order.job.is_some() && owners.contains(&party));
            if !duplicate && self.order_failures(order, row).fails == 0 {
                machines.insert(row.machine);
                owners.insert(party);
                // Whichever of the offer and the order entered the order book first sets the trade
                // price.
                let older = row.sequence < order.sequence;
                prices.push(if older { price } else { order.price_limit });
            }
        }
        prices
    }

    /// Returns the open and the preemptible offers in price-time priority, each with its price and
    /// sequence number.
    fn rentable_offers(&self) -> impl Iterator<Item = (Money, u64, &OfferRow)> {
        let rented =
            self.market.rented.iter().filter_map(|(_, offer)| self.market.offers.get(offer));
        let mut rented: Vec<_> = rented
            .filter_map(|row| Some((preemption_cost(self, row)?.price, row.sequence, row)))
            .collect();
        rented.sort_unstable_by_key(|(price, sequence, _)| (*price, *sequence));
        let mut open =
            self.open_offers().map(|row| (row.price_per_hour, row.sequence, row)).peekable();
        let mut rented = rented.into_iter().peekable();
        std::iter::from_fn(move || {
            let next = rented.peek().map(|(price, sequence, _)| (*price, *sequence));
            let earlier =
                |open: &(Money, u64, &OfferRow)| next.is_none_or(|next| (open.0, open.1) < next);
            open.next_if(earlier).or_else(|| rented.next())
        })
    }

    /// Returns the daily earnings of similar machines of other owners, scaled to this machine's
    /// speed, in ascending order. The estimate uses the retained trades of the last week, and
    /// includes offered machines that earned nothing.
    fn daily_earnings(&self, machine: MachineId) -> Vec<Money> {
        let Some(speed) = speeds::measured_fgemm(self, machine).filter(|speed| *speed > 0) else {
            return Vec::new();
        };
        let Some(owner) = self.machines.get(&machine).map(|row| row.owner) else {
            return Vec::new();
        };
        let now_ms = self.head.now_ms();
        let truncated = self.market.trades.len() >= TRADES_MAX;
        let oldest_ms = self
            .market
            .trades
            .first()
            .filter(|_| truncated)
            .map_or(0, |(_, trade)| trade.matched_ms);
        let since_ms = now_ms.saturating_sub(EARNED_WITHIN_MS).max(oldest_ms);
        let mut earned: BTreeMap<MachineId, Money> = BTreeMap::new();
        for (number, trade) in
            self.market.trades.iter().filter(|(_, trade)| trade.matched_ms >= since_ms)
        {
            let paid = match trade.job {
                Some(job) => self
                    .jobs
                    .get(&job)
                    .filter(|_| !self.is_recalled(job))
                    .and_then(|row| row.member(trade.machine))
                    .map(|member| member.paid()),
                None => {
                    self.agreements.get(&agreement_id(trade.order, *number)).map(|row| {
                        match row.closed {
                            Some(_) => row.paid,
                            None => row.earned(now_ms),
                        }
                    })
                }
            };
            let sum = earned.entry(trade.machine).or_default();
            *sum = sum.checked_add(paid.unwrap_or_default()).unwrap_or(Money::MAX);
        }
        for ((_, of), paid) in self.market.retired_pay.range((since_ms, MachineId([0; 20]))..) {
            let sum = earned.entry(*of).or_default();
            *sum = sum.checked_add(*paid).unwrap_or(Money::MAX);
        }
        let mut daily = Vec::new();
        for row in self.machines().filter(|row| row.id != machine && row.owner != owner) {
            let Some(of) = self.speed_if_similar(speed, row.id) else { continue };
            let present_ms = now_ms.saturating_sub(row.enrolled_ms.max(since_ms));
            let offered = index_sync::offers_of(self, row.id).next().is_some();
            if present_ms < PRESENT_MS_MIN || !(offered || earned.contains_key(&row.id)) {
                continue;
            }
            let units = earned.get(&row.id).copied().unwrap_or_default().units();
            let per_day = units
                .checked_mul(DAY_MS)
                .and_then(|product| product.checked_div(present_ms.into()));
            daily.extend(
                per_day.and_then(Money::minor).and_then(|per_day| scale(per_day, speed, of)),
            );
        }
        daily.sort_unstable();
        daily
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::arithmetic_side_effects)]
mod tests;
