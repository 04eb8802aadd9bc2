//! Explains why an order is waiting: how many open offers fail each of its conditions, and the
//! cheapest single change with which it would match now.
//!
//! The explanation scans every open offer in a read-only view and predicts matching without using
//! the engine. A change is found by dropping one condition and taking the cheapest machines that
//! satisfy the others. The candidates are the price and total limits, the duration (moved to the
//! bounds of offers), and each clause of the query (a bound is relaxed only as far as those
//! machines need). The last resorts are the longest affordable duration and fewer machines. An
//! amended order is newer than every offer, so it pays the asking prices. For an order with a
//! preference, the reported cost is that of the cheapest machines, although it would get the
//! preferred ones.

use super::{
    attributes::OfferRows,
    buyer::Buyer,
    index_sync::bid,
    pricing,
    query::{
        Query,
        attributes::TextAttribute,
        condition::{Comparison, Condition, Numeric, Operator, Values},
        eval::{AttributeSource, Truth},
    },
    scan,
};
use crate::{
    ids::{AccountId, MachineId, OrderId},
    money::{InMai, Money},
    rows::market::{OfferRow, OrderRow},
    state::State,
};
use std::collections::BTreeSet;

/// The maximum number of shorter and of longer durations that are tried, nearest first.
const DURATIONS_MAX: usize = 64;
/// The maximum number of conditions that are tracked separately. Further clauses of a long query
/// share the last bit.
const CONDITIONS_MAX: usize = 64;
/// The maximum number of clauses that a suggested change may drop, which are those with their own
/// bit.
const CLAUSES_MAX: usize = CONDITIONS_MAX - 1 - REQUIREMENTS.len();

/// An order's requirements other than its query, in display order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Requirement {
    Available,
    OtherAccount,
    Memory,
    Duration,
    OnDemand,
    GracePeriod,
    BuyerAccepted,
    Price,
}

pub(super) const REQUIREMENTS: [Requirement; 8] = [
    Requirement::Available,
    Requirement::OtherAccount,
    Requirement::Memory,
    Requirement::Duration,
    Requirement::OnDemand,
    Requirement::GracePeriod,
    Requirement::BuyerAccepted,
    Requirement::Price,
];

impl Requirement {
    pub(super) const fn bit(self) -> u64 {
        1 << self as u64
    }

    /// Describes the requirement from the point of view of an offer's owner.
    pub(super) const fn describe_for_seller(self) -> &'static str {
        match self {
            // For a single offer, `outlook.rs` gives the exact reason.
            Requirement::Available => "its machine is available",
            Requirement::OtherAccount => "the buyer is neither the owner nor the current renter",
            Requirement::Memory => "its machine has the requested memory",
            Requirement::Duration => "it allows the requested duration",
            Requirement::OnDemand => "it is on demand, or the order accepts interruptible offers",
            Requirement::GracePeriod => "it is free, or the order can wait for the grace period",
            Requirement::BuyerAccepted => "it accepts the buyer",
            Requirement::Price => "it asks no more than the limit",
        }
    }

    fn describe(self, order: &OrderRow) -> String {
        match self {
            Requirement::Available => {
                "its machine is online, not paused, measured, and free or preemptible".to_owned()
            }
            Requirement::OtherAccount => {
                "you are neither its owner nor its current renter".to_owned()
            }
            Requirement::Memory => {
                format!("its machine has {} bytes of memory", order.memory_bytes)
            }
            Requirement::Duration => format!("it may be rented for {} s", order.duration_s),
            Requirement::OnDemand if order.interruptible => {
                "it is on demand or interruptible".to_owned()
            }
            Requirement::OnDemand => "it is on demand".to_owned(),
            Requirement::GracePeriod => {
                format!("it is free, or can be preempted within {} s", order.start_s)
            }
            Requirement::BuyerAccepted => "it accepts you as a buyer".to_owned(),
            Requirement::Price => {
                format!("it asks at most {} MAI an hour", InMai(order.price_limit))
            }
        }
    }
}

/// One condition of an order, with the number of offers that fail it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConditionFailures {
    /// The condition, either as a clause of the query or as a description.
    pub condition: String,
    /// The number of offers that fail this condition, regardless of other conditions.
    pub offers: u64,
    /// The number of offers that fail this condition because it is undefined for them.
    pub undefined: u64,
    /// The number of offers that fail this condition of the order and no other.
    pub alone: u64,
}

/// A change to one term of an order that would let it match.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OrderChange {
    /// The suggested change sets a new maximum price per machine for the order, in minor units per
    /// hour.
    PriceLimit(Money),
    /// The suggested change sets a new limit on the total cost of the order's rentals.
    TotalLimit(Money),
    /// The suggested change sets a new rental duration for the order, in seconds.
    Duration(u64),
    /// The suggested change makes the order accept preemptible machines too.
    Interruptible,
    /// The suggested change sets a new time limit for a rented machine to start, in seconds.
    StartDeadline(u64),
    /// The suggested change replaces the order's machine query with this less strict one.
    Query(Query),
    /// The suggested change reduces the order to this number of machines, which must still all be
    /// rented together.
    Machines(u32),
}

/// The explanation of why an order is waiting.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Explanation {
    /// The number of offers that are open or preemptible.
    pub offers: u64,
    /// The number of offers that satisfy every condition.
    pub fitting: u64,
    /// The number of distinct machines among the fitting offers, up to `needed`. For a job, each
    /// owner counts once.
    pub machines: u32,
    /// The minimum number of machines that the order accepts in one fill.
    pub needed: u32,
    /// The order's own conditions, followed by the clauses of its query.
    pub conditions: Vec<ConditionFailures>,
    /// The change with which the order would match now, and the resulting cost including fees.
    pub change: Option<(OrderChange, Money)>,
}

/// An offer that a single change to the order could make acceptable.
struct Candidate<'a> {
    row: &'a OfferRow,
    party: AccountId,
    /// The offer's current hourly price.
    price: Money,
    /// The grace period that the machine's current renter gets before being preempted, in seconds.
    notice_s: u64,
    /// A bit mask of the conditions that the offer fails.
    fails: u64,
}

impl State {
    /// Explains why an order is waiting. Returns `None` if the order is not waiting.
    pub fn explain(&self, order: OrderId) -> Option<Explanation> {
        let order = self.market.orders.get(&order)?;
        let clauses = clauses_of(order);
        let mut conditions: Vec<ConditionFailures> =
            REQUIREMENTS.iter().map(|requirement| failing(requirement.describe(order))).collect();
        conditions.extend(clauses.iter().map(|clause| failing(clause.to_string())));
        let (mut offers, mut fitting) = (0u64, 0u64);
        let mut candidates = Vec::new();
        scan::open_offers(self, |rows| {
            offers = offers.saturating_add(1);
            let fails = self.failed_conditions(order, clauses, &rows, &mut conditions);
            fitting = fitting.saturating_add(u64::from(fails == 0));
            if fails.is_power_of_two()
                && let Some(only) = conditions.get_mut(fails.trailing_zeros() as usize)
            {
                only.alone = only.alone.saturating_add(1);
            }
            // No single change to the order can fix two failed conditions, or any of these.
            let unfixable = Requirement::Available.bit()
                | Requirement::OtherAccount.bit()
                | Requirement::Memory.bit()
                | Requirement::BuyerAccepted.bit();
            if fails & unfixable == 0 && (fails == 0 || fails.is_power_of_two()) {
                let notice_s = rows.preemption.map_or(0, |back| back.notice_s);
                candidates.push(Candidate {
                    row: rows.offer,
                    party: self.party_of_owner(rows.offer.owner),
                    price: rows.price(),
                    notice_s,
                    fails,
                });
            }
        });
        // Sort the candidate offers in the order book's price-time priority.
        candidates.sort_unstable_by_key(|candidate| (candidate.price, candidate.row.sequence));
        let needed = needed(order);
        let search = ChangeSearch { state: self, order, needed, candidates: &candidates };
        let machines =
            u32::try_from(search.distinct(|candidate| candidate.fails == 0, needed).len())
                .unwrap_or(needed);
        Some(Explanation {
            offers,
            fitting,
            machines,
            needed,
            conditions,
            change: search.cheapest(clauses),
        })
    }

    /// Returns a bit mask of the conditions that an offer fails, and adds them to `counts`.
    pub(super) fn failed_conditions(
        &self,
        order: &OrderRow,
        clauses: &[Condition],
        rows: &OfferRows<'_>,
        counts: &mut [ConditionFailures],
    ) -> u64 {
        let offer = rows.offer;
        let unless =
            |requirement: Requirement, holds: bool| if holds { 0 } else { requirement.bit() };
        let durations = offer.duration_min_s..=offer.duration_max_s;
        let accepts_buyer =
            || offer.buyers.accepts_all() || offer.buyers.accepts(&Buyer::of(&bid(order)));
        let mut fails = unless(
            Requirement::Available,
            rows.available() && offer.expires_ms > self.head.now_ms(),
        ) | unless(
            Requirement::OtherAccount,
            offer.owner != order.buyer
                && rows.preemption.is_none_or(|back| back.tenant != order.buyer),
        ) | unless(
            Requirement::Memory,
            order.memory_bytes == 0 || rows.memory_bytes() >= order.memory_bytes,
        ) | unless(Requirement::Duration, durations.contains(&order.duration_s))
            | unless(Requirement::OnDemand, order.interruptible || rows.interruption().is_none())
            | unless(
                Requirement::GracePeriod,
                rows.preemption.is_none_or(|back| back.notice_s <= order.start_s),
            )
            | unless(Requirement::BuyerAccepted, accepts_buyer())
            | unless(Requirement::Price, rows.price() <= order.price_limit);
        let (requirement, of_clauses) = counts.split_at_mut(REQUIREMENTS.len().min(counts.len()));
        for (index, count) in requirement.iter_mut().enumerate() {
            count.offers = count.offers.saturating_add((fails >> index) & 1);
        }
        for (index, (clause, count)) in clauses.iter().zip(of_clauses).enumerate() {
            let truth = clause.truth(rows);
            if truth != Truth::True {
                fails |= bit(index.saturating_add(REQUIREMENTS.len()));
                count.offers = count.offers.saturating_add(1);
                count.undefined =
                    count.undefined.saturating_add(u64::from(truth == Truth::Undefined));
            }
        }
        fails
    }
}

/// Returns the clauses of an order's query, or none if the query accepts everything.
pub(super) fn clauses_of(order: &OrderRow) -> &[Condition] {
    if order.query.accepts_all() { &[] } else { order.query.condition().clauses() }
}

/// Returns the minimum number of machines that an order accepts in one fill.
pub(super) fn needed(order: &OrderRow) -> u32 {
    if order.job.is_some() { order.wanted } else { order.least.max(1) }
}

pub(super) fn failing(condition: String) -> ConditionFailures {
    ConditionFailures { condition, offers: 0, undefined: 0, alone: 0 }
}

fn bit(condition: usize) -> u64 {
    1 << condition.min(CONDITIONS_MAX - 1)
}

/// The search for the cheapest change that would let an order match.
struct ChangeSearch<'a> {
    state: &'a State,
    order: &'a OrderRow,
    needed: u32,
    /// The candidate offers in price-time priority.
    candidates: &'a [Candidate<'a>],
}

impl ChangeSearch<'_> {
    fn cheapest(&self, clauses: &[Condition]) -> Option<(OrderChange, Money)> {
        let OrderRow { duration_s, money, .. } = *self.order;
        let mut found: Vec<(OrderChange, Money)> = Vec::new();
        let within_budget = |cost: &Money| *cost <= money;
        // An order with a preference must hold enough money for any machine within its limit
        // (`market/orders.rs`).
        let is_funded = |limit: Money, duration_s: u64, money: Money| {
            let cost_max = pricing::price_of([limit], duration_s, self.order.fee_bp)
                .and_then(|each| each.times(self.order.wanted.into()));
            self.order.prefer.is_none() || cost_max.is_some_and(|cost_max| cost_max <= money)
        };
        let limit_now = self.order.price_limit;
        // First, try a higher total limit with the offers that already fit.
        let (_, cost) =
            self.take(|candidate| candidate.fails == 0, duration_s, self.needed).unzip();
        found.extend(
            cost.filter(|cost| is_funded(limit_now, duration_s, *cost))
                .map(|cost| (OrderChange::TotalLimit(cost), cost)),
        );
        let without = |bits: u64| {
            self.take(move |candidate| candidate.fails & !bits == 0, duration_s, self.needed)
        };
        if let Some((taken, cost)) =
            without(Requirement::Price.bit()).filter(|(_, cost)| within_budget(cost))
        {
            let limit = taken.iter().map(|candidate| candidate.price).max();
            let limit = limit.filter(|limit| is_funded(*limit, duration_s, money));
            found.extend(limit.map(|limit| (OrderChange::PriceLimit(limit), cost)));
        }
        for duration_s in self.durations() {
            let fits = |candidate: &Candidate<'_>| {
                candidate.fails & !Requirement::Duration.bit() == 0
                    && (candidate.row.duration_min_s..=candidate.row.duration_max_s)
                        .contains(&duration_s)
            };
            let taken =
                self.take(fits, duration_s, self.needed).filter(|(_, cost)| within_budget(cost));
            let taken = taken.filter(|_| is_funded(limit_now, duration_s, money));
            found.extend(taken.map(|(_, cost)| (OrderChange::Duration(duration_s), cost)));
        }
        // An order that belongs to a job never rents preemptible machines, so that change is
        // suggested only for other orders.
        if self.order.job.is_none() {
            let taken =
                without(Requirement::OnDemand.bit()).filter(|(_, cost)| within_budget(cost));
            found.extend(taken.map(|(_, cost)| (OrderChange::Interruptible, cost)));
            if let Some((taken, cost)) =
                without(Requirement::GracePeriod.bit()).filter(|(_, cost)| within_budget(cost))
            {
                let start_s = taken.iter().map(|candidate| candidate.notice_s).max();
                found.extend(start_s.map(|start_s| (OrderChange::StartDeadline(start_s), cost)));
            }
        }
        for (index, clause) in clauses
            .iter()
            .enumerate()
            .take(CLAUSES_MAX)
            .filter(|(_, clause)| !self.is_essential(clause))
        {
            let taken = without(bit(index.saturating_add(REQUIREMENTS.len())))
                .filter(|(_, cost)| within_budget(cost));
            if let Some((taken, cost)) = taken
                && let Some(query) = self.relaxed_query(clauses, index, clause, &taken)
            {
                found.push((OrderChange::Query(query), cost));
            }
        }
        let found = found.into_iter().min_by_key(|(_, cost)| *cost);
        let affordable = || {
            let (duration_s, cost) =
                self.affordable(|duration_s| is_funded(limit_now, duration_s, money))?;
            Some((OrderChange::Duration(duration_s), cost))
        };
        if let Some(change) = found.or_else(affordable) {
            return Some(change);
        }
        (1..self.needed).rev().find_map(|fewer| {
            let (_, cost) = self.take(|candidate| candidate.fails == 0, duration_s, fewer)?;
            within_budget(&cost).then_some((OrderChange::Machines(fewer), cost))
        })
    }

    /// Whether a clause must never be dropped. A renter needs machines that run the renter's
    /// programs; only training jobs do not.
    fn is_essential(&self, clause: &Condition) -> bool {
        (self.order.array.is_some() || self.order.job.is_none())
            && matches!(clause, Condition::In { values: Values::Texts(of, _), .. } if *of == TextAttribute::Programs)
    }

    /// Returns the `count` cheapest fitting machines, as matching would choose them, with their
    /// total cost.
    fn take(
        &self,
        fits: impl Fn(&Candidate<'_>) -> bool,
        duration_s: u64,
        count: u32,
    ) -> Option<(Vec<&Candidate<'_>>, Money)> {
        let taken = self.distinct(fits, count);
        if taken.len() < count as usize {
            return None;
        }
        let prices: Vec<Money> = taken.iter().map(|candidate| candidate.price).collect();
        let cost = cost_of(&prices, self.order, duration_s)?;
        Some((taken, cost))
    }

    /// Returns the first `count` fitting candidates with distinct machines and, for a job, distinct
    /// owners.
    fn distinct(&self, fits: impl Fn(&Candidate<'_>) -> bool, count: u32) -> Vec<&Candidate<'_>> {
        let mut machines: BTreeSet<MachineId> = BTreeSet::new();
        let mut owners: BTreeSet<AccountId> = BTreeSet::new();
        let mut taken = Vec::new();
        for candidate in self.candidates.iter().filter(|candidate| fits(candidate)) {
            if taken.len() >= count as usize {
                break;
            }
            let row = candidate.row;
            let duplicate = machines.contains(&row.machine)
                || (self.order.job.is_some() && owners.contains(&candidate.party));
            if !duplicate {
                machines.insert(row.machine);
                owners.insert(candidate.party);
                taken.push(candidate);
            }
        }
        taken
    }

    /// Returns the longest duration below the requested one for which the order can afford enough
    /// machines, with its cost.
    fn affordable(&self, is_funded: impl Fn(u64) -> bool) -> Option<(u64, Money)> {
        let OrderRow { duration_s: wanted, money, .. } = *self.order;
        let others_hold =
            |candidate: &Candidate<'_>| candidate.fails & !Requirement::Duration.bit() == 0;
        let durations = |row: &OfferRow| row.duration_min_s.max(1)..=row.duration_max_s;
        let fitting = self.candidates.iter().filter(|candidate| others_hold(candidate));
        let shortest: BTreeSet<u64> =
            fitting.map(|candidate| *durations(candidate.row).start()).collect();
        // Only minimum durations need to be tried: machines that share any valid duration also
        // share the longest of their minimums, which costs no more.
        let take = |duration_s: u64| {
            let fits = |candidate: &Candidate<'_>| {
                others_hold(candidate) && durations(candidate.row).contains(&duration_s)
            };
            self.take(fits, duration_s, self.needed)
        };
        let longest = shortest.range(..wanted).rev().take(DURATIONS_MAX).filter_map(|from| {
            let (taken, _) = take(*from)?;
            let prices: Vec<Money> = taken.iter().map(|candidate| candidate.price).collect();
            let cost = |duration_s| {
                cost_of(&prices, self.order, duration_s)
                    .filter(|cost| *cost <= money && is_funded(duration_s))
            };
            cost(*from)?;
            let (mut good, shortest_max) =
                (*from, taken.iter().map(|candidate| candidate.row.duration_max_s).min()?);
            let mut beyond = shortest_max.min(wanted).saturating_add(1);
            while beyond.saturating_sub(good) > 1 {
                let middle = good.midpoint(beyond);
                if cost(middle).is_some() { good = middle } else { beyond = middle }
            }
            // Cheaper machines may be available for that duration.
            take(good).map(|(_, cost)| (good, cost))
        });
        longest.max()
    }

    /// Returns alternative durations that would admit offers that reject the requested one, nearest
    /// first.
    fn durations(&self) -> Vec<u64> {
        let wanted = self.order.duration_s;
        let failing = self
            .candidates
            .iter()
            .filter(|candidate| candidate.fails == Requirement::Duration.bit());
        let (mut shorter, mut longer) = (BTreeSet::new(), BTreeSet::new());
        for Candidate { row, .. } in failing {
            if row.duration_max_s < wanted {
                shorter.insert(row.duration_max_s);
            } else {
                longer.insert(row.duration_min_s);
            }
        }
        let shorter = shorter.into_iter().rev().take(DURATIONS_MAX);
        shorter.chain(longer.into_iter().take(DURATIONS_MAX)).collect()
    }

    /// Returns the query with one clause relaxed just enough for the `taken` machines, or with that
    /// clause removed.
    fn relaxed_query(
        &self,
        clauses: &[Condition],
        index: usize,
        clause: &Condition,
        taken: &[&Candidate<'_>],
    ) -> Option<Query> {
        let mut clauses = clauses.to_vec();
        match self.relaxed_clause(clause, taken) {
            Some(relaxed_clause) => *clauses.get_mut(index)? = relaxed_clause,
            None => {
                clauses.remove(index);
            }
        }
        let text = match clauses.as_slice() {
            [] => String::new(),
            [one] => one.to_string(),
            _ => Condition::And(clauses).to_string(),
        };
        Query::parse(&text).ok()
    }

    fn relaxed_clause(&self, clause: &Condition, taken: &[&Candidate<'_>]) -> Option<Condition> {
        let Condition::Compare(compare) = clause else { return None };
        let Comparison {
            left: Numeric::Attribute(attribute),
            operator,
            right: Numeric::Literal(_),
        } = &**compare
        else {
            return None;
        };
        let values = taken
            .iter()
            .map(|candidate| OfferRows::of(self.state, candidate.row).number(*attribute));
        let values: Vec<_> = values.collect::<Option<_>>()?;
        let (operator, bound) = match operator {
            Operator::Greater | Operator::AtLeast => (Operator::AtLeast, values.iter().min()?),
            Operator::Less | Operator::AtMost => (Operator::AtMost, values.iter().max()?),
            Operator::Equal | Operator::Unequal => return None,
        };
        let compare = Comparison {
            left: Numeric::Attribute(*attribute),
            operator,
            right: Numeric::Literal(*bound),
        };
        Some(Condition::Compare(Box::new(compare)))
    }
}

/// Returns what machines at these prices cost an order. A job pays one fee on the total; otherwise
/// each agreement holds its own fee.
pub(super) fn cost_of(prices: &[Money], order: &OrderRow, duration_s: u64) -> Option<Money> {
    if order.job.is_some() {
        return pricing::price_of(prices.iter().copied(), duration_s, order.fee_bp);
    }
    let each = |price: &Money| pricing::price_of([*price], duration_s, order.fee_bp);
    prices.iter().try_fold(Money::ZERO, |sum, price| sum.checked_add(each(price)?))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
pub(super) mod tests;
