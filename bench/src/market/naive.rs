//! The reference implementation of matching, which keeps two lists and compares every order with
//! every offer after each command. It shares only data types with the engine and evaluates queries
//! independently.

use super::{Command, Trade};
use matrixai_state::{
    ids::MachineId,
    market::{
        engine::{Ask, Bid},
        query::{
            Attribute, Attributes, Condition, Number, NumberAttribute, Numeric, Operator,
            Preference, Provenance, Query, TextAttribute, Values,
        },
    },
};

#[derive(Debug)]
struct Offer {
    id: u32,
    ask: Ask,
    attributes: Attributes,
    buyers: Query,
}

#[derive(Debug)]
struct Order {
    id: u32,
    bid: Bid,
    query: usize,
    prefer: Option<Preference>,
}

/// A slow but obviously correct market, used as the oracle for the engine.
#[derive(Debug, Default)]
pub struct NaiveMarket {
    queries: Vec<Query>,
    offers: Vec<Offer>,
    orders: Vec<Order>,
    sequence: u64,
}

impl NaiveMarket {
    /// Creates an empty market whose orders select machines with these queries.
    pub fn new(queries: &[Query]) -> Self {
        Self { queries: queries.to_vec(), ..Self::default() }
    }

    /// Applies a command and appends the resulting trades to `trades`.
    pub fn apply(&mut self, command: &Command, trades: &mut Vec<Trade>) {
        self.sequence += 1;
        let sequence = self.sequence;
        match command {
            Command::Place { id, bid, query, rests, prefer } => {
                let (bid, prefer) = (Bid { sequence, ..*bid }, prefer.clone());
                self.orders.push(Order { id: *id, bid, query: *query as usize, prefer });
                self.match_all(trades);
                if !rests {
                    self.orders.retain(|order| order.id != *id);
                }
            }
            Command::AmendOrder { id, limit, wanted } => {
                if let Some(order) = self.orders.iter_mut().find(|order| order.id == *id) {
                    order.bid = Bid { limit: *limit, wanted: *wanted, sequence, ..order.bid };
                }
            }
            Command::Cancel { id } => self.orders.retain(|order| order.id != *id),
            Command::Offer { id, ask, attributes, buyers, .. } => {
                let (ask, buyers) = (Ask { sequence, ..*ask }, buyers.clone());
                let mut offer = Offer { id: *id, ask, attributes: (**attributes).clone(), buyers };
                offer.price();
                self.offers.push(offer);
            }
            Command::AmendOffer { id, price, quantity } => {
                if let Some(offer) = self.offers.iter_mut().find(|offer| offer.id == *id) {
                    offer.ask = Ask {
                        price: *price,
                        quantity: *quantity,
                        sequence,
                        open: true,
                        ..offer.ask
                    };
                    offer.price();
                }
            }
            Command::Withdraw { id } => {
                if let Some(offer) = self.offers.iter_mut().find(|offer| offer.id == *id) {
                    offer.ask.open = false;
                }
            }
            Command::Describe { id, attributes } => {
                if let Some(offer) = self.offers.iter_mut().find(|offer| offer.id == *id) {
                    offer.attributes = (**attributes).clone();
                    offer.price();
                }
            }
        }
        self.match_all(trades);
    }

    /// Matches every order against every offer in price-time priority.
    fn match_all(&mut self, trades: &mut Vec<Trade>) {
        self.orders.sort_by_key(|order| (std::cmp::Reverse(order.bid.limit), order.bid.sequence));
        self.offers.sort_by_key(|offer| (offer.ask.price, offer.ask.sequence));
        for order in &mut self.orders {
            let bid = &mut order.bid;
            let found = matching_offers(
                &self.offers,
                bid,
                &self.queries[order.query],
                order.prefer.as_ref(),
            );
            let got: u32 = found.iter().map(|(_, quantity)| quantity).sum();
            let least = if bid.distinct_owners { bid.wanted } else { bid.min_fill };
            if found.is_empty() || got < least {
                continue;
            }
            for (at, quantity) in found {
                let Offer { id, ask, .. } = &mut self.offers[at];
                let (id, machine) = (*id, ask.machine);
                let price = if ask.sequence < bid.sequence { ask.price } else { bid.limit };
                trades.push(Trade { order: order.id, offer: id, price, quantity });
                ask.quantity -= quantity;
                for sibling in self
                    .offers
                    .iter_mut()
                    .filter(|other| other.ask.machine == machine && other.id != id)
                {
                    sibling.ask.open = false;
                }
            }
            (bid.wanted, bid.min_fill) = (bid.wanted - got, 1);
        }
        self.orders.retain(|order| order.bid.wanted > 0);
    }

    /// Closes all offers for a machine.
    pub fn close(&mut self, machine: MachineId) {
        for offer in self.offers.iter_mut().filter(|offer| offer.ask.machine == machine) {
            offer.ask.open = false;
        }
    }

    /// Returns the offers that a new order would receive, cheapest first, ignoring its total
    /// budget.
    pub fn would_get(&mut self, bid: &Bid, query: &Query) -> Vec<Ask> {
        self.offers.sort_by_key(|offer| (offer.ask.price, offer.ask.sequence));
        matching_offers(&self.offers, bid, query, None)
            .into_iter()
            .map(|(at, _)| self.offers[at].ask)
            .collect()
    }
}

/// Returns the indices of the offers that an order can take in order of preference, with the number
/// of machines taken from each.
fn matching_offers(
    offers: &[Offer],
    bid: &Bid,
    query: &Query,
    prefer: Option<&Preference>,
) -> Vec<(usize, u32)> {
    let mut found: Vec<(usize, u32)> = Vec::new();
    let mut wanted = bid.wanted;
    let mut order: Vec<usize> = (0..offers.len()).collect();
    if let Some(prefer) = prefer {
        // The sort is stable, so offers with equal scores keep their order. Offers without a score
        // come last.
        order
            .sort_by_key(|at| std::cmp::Reverse(number(prefer.numeric(), &offers[*at].attributes)));
    }
    let buyer = buyer(bid);
    for at in order {
        let offer = &offers[at];
        let Ask { owner, machine, price, quantity, open, .. } = offer.ask;
        let same_owner = found.iter().any(|(other, _)| offers[*other].ask.owner == owner);
        let same_machine = found.iter().any(|(other, _)| offers[*other].ask.machine == machine);
        let fits = open
            && quantity > 0
            && wanted > 0
            && price <= bid.limit
            && owner != bid.buyer
            && !same_machine
            && !(bid.distinct_owners && same_owner)
            && offer.ask.duration_min_s <= bid.duration_s
            && bid.duration_s <= offer.ask.duration_max_s
            && bid.memory_bytes <= offer.ask.memory_bytes
            && (bid.interruptible || !offer.ask.interruptible)
            // A rented machine can be preempted only by a different buyer who can wait for the
            // grace period.
            && offer.ask.tenant != Some(bid.buyer)
            && offer.ask.notice_s <= bid.start_s;
        let welcome =
            offer.buyers.accepts_all() || evaluate(offer.buyers.condition(), &buyer) == Some(true);
        if fits && welcome && evaluate(query.condition(), &offer.attributes) == Some(true) {
            let most = if bid.distinct_owners { 1 } else { quantity };
            found.push((at, wanted.min(most)));
            wanted -= wanted.min(most);
        }
    }
    found
}

/// Returns the buyer's attributes that an offer's condition can test.
fn buyer(bid: &Bid) -> Attributes {
    let mut of = Attributes::default();
    of.set_number(NumberAttribute::Age, Number::whole(bid.standing.age_s), Provenance::Ledger);
    if let Some(share) = bid.standing.reliability.share() {
        of.set_number(NumberAttribute::Reliability, share, Provenance::Ledger);
    }
    of.set_text(TextAttribute::Owner, bid.buyer.to_string().into(), Provenance::Ledger);
    of
}

impl Offer {
    fn price(&mut self) {
        self.attributes.set_number(
            NumberAttribute::Price,
            Number::money(self.ask.price),
            Provenance::Ledger,
        );
    }
}

/// Evaluates a condition in three-valued logic, where `None` means undefined.
fn evaluate(condition: &Condition, of: &Attributes) -> Option<bool> {
    match condition {
        Condition::Const(value) => Some(*value),
        Condition::Compare(compare) => {
            let (left, right) = (number(&compare.left, of)?, number(&compare.right, of)?);
            Some(match compare.operator {
                Operator::Less => left < right,
                Operator::AtMost => left <= right,
                Operator::Greater => left > right,
                Operator::AtLeast => left >= right,
                Operator::Equal => left == right,
                Operator::Unequal => left != right,
            })
        }
        Condition::In { values: Values::Numbers(attribute, values), equal } => {
            let value = of.number(*attribute)?;
            Some(values.contains(&value) == *equal)
        }
        Condition::In { values: Values::Texts(attribute, values), equal } => {
            let value = of.text(*attribute)?;
            Some(values.contains(value) == *equal)
        }
        Condition::Defined(Attribute::Number(attribute)) => Some(of.number(*attribute).is_some()),
        Condition::Defined(Attribute::Text(attribute)) => Some(of.text(*attribute).is_some()),
        Condition::Provenance { of: attribute, is, equal } => {
            Some((of.provenance(*attribute)? == *is) == *equal)
        }
        Condition::Not(inner) => evaluate(inner, of).map(|value| !value),
        Condition::And(all) => {
            let values: Vec<_> = all.iter().map(|one| evaluate(one, of)).collect();
            if values.contains(&Some(false)) {
                Some(false)
            } else {
                values.into_iter().min().flatten()
            }
        }
        Condition::Or(all) => {
            let values: Vec<_> = all.iter().map(|one| evaluate(one, of)).collect();
            if values.contains(&Some(true)) {
                Some(true)
            } else {
                values.into_iter().min().flatten()
            }
        }
    }
}

fn number(numeric: &Numeric, of: &Attributes) -> Option<Number> {
    let both = |sides: &(Numeric, Numeric)| Some((number(&sides.0, of)?, number(&sides.1, of)?));
    match numeric {
        Numeric::Literal(value) => Some(*value),
        Numeric::Attribute(attribute) => of.number(*attribute),
        Numeric::Negated(inner) => number(inner, of)?.negated(),
        Numeric::Sum(sides) => both(sides).and_then(|(left, right)| left.plus(right)),
        Numeric::Difference(sides) => both(sides).and_then(|(left, right)| left.minus(right)),
        Numeric::Product(sides) => both(sides).and_then(|(left, right)| left.times(right)),
        Numeric::Quotient(sides) => both(sides).and_then(|(left, right)| left.over(right)),
    }
}
