//! Verifies the suggestions of `market explain` on random order books, using the naive matcher as
//! the oracle.
//!
//! Each book is built through the log. It has offers from a few owners, several offers for one
//! machine, preemptible rentals, offline machines, and one order that is either standalone or part
//! of a job. The naive matcher receives the same offers and checks whether the order matches as it
//! is, whether the suggested change matches at the stated cost, and that no cheaper change exists.
//! If nothing is suggested, no change may match. Costs are computed here independently of the
//! product.

use super::{Command, NaiveMarket};
use crate::{
    fixtures,
    population::{Population, command, created_id},
    sim::rng::Rng,
    timing::{CpuInstant, median},
};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_state::{
    Money, State,
    ids::{MachineId, OrderId},
    machines::Inventory,
    market::{
        BuyerProfile, OrderRow,
        engine::{Ask, Bid},
        explain::OrderChange,
        query::{Attributes, Number, NumberAttribute, Provenance, Query, TextAttribute},
    },
    measure,
};
use std::sync::Arc;

/// The number of machine owners in a book. The buyer is one further account.
const OWNERS: usize = 4;
/// The network fee in basis points.
const FEE_BP: u128 = 100;
const HOUR_S: u128 = 3_600;
const DURATIONS_S: [u64; 3] = [600, 1_800, 3_600];
const REGIONS: [&str; 3] = ["", "asia", "europe"];
const QUERIES: [&str; 10] = [
    "",
    "rent == \"on-demand\" && cores >= 2",
    "cores >= 3",
    "cores > 1 && ram >= 2",
    "cores <= 2 && price <= 0.000000004",
    "cores >= 2 && gpu_ram >= 24",
    "cores == 4",
    "cores in [1, 4] && rent_max >= 1800 && cores != 1",
    "region == \"asia\" && ram > 1",
    "cores * 2 > ram + 1 && defined(region)",
];
/// An amount that exceeds the cost of any order in these books.
const LARGE_AMOUNT: u128 = 1_000_000;

/// Counts of the kinds of result that `market explain` gave over many random order books.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ExplanationCounts {
    /// The number of orders that matched an offer without needing a suggested change.
    pub matched: u32,
    /// The number of waiting orders for which a valid change was suggested.
    pub named: u32,
    /// The number of waiting orders for which no change was suggested and none exists.
    pub hopeless: u32,
}

/// Generates `books` random order books and verifies the explanation of each one's order.
///
/// # Errors
/// Reports the seed and book on which the naive matcher disagrees, and how.
pub fn explain_books(books: u32, seed: u64) -> Result<ExplanationCounts, String> {
    let mut empty = Population::new(OWNERS + 1);
    // Add the coordinator's key, which is needed to report machines as lost.
    empty.keys.push([1; 32]);
    let mut found = ExplanationCounts::default();
    for number in 0..books {
        let mut rng = Rng::new(seed.wrapping_mul(1 << 32).wrapping_add(number.into()));
        Book::random(&empty, &mut rng)
            .verify(&mut found)
            .map_err(|error| format!("seed {seed}, book {number}: {error}"))?;
    }
    Ok(found)
}

/// An order book with a single order.
struct Book {
    state: State,
    /// The order, or `None` if the state machine refused it.
    order: Option<PlacedOrder>,
    naive: NaiveMarket,
    /// The minimum and maximum rental duration of each offer.
    durations: Vec<(u64, u64)>,
}

/// An order to rent machines, with the terms on which it was placed.
#[derive(Clone)]
struct PlacedOrder {
    id: OrderId,
    bid: Bid,
    money: u128,
    query: Query,
    traded: bool,
}

impl Book {
    fn random(empty: &Population, rng: &mut Rng) -> Self {
        let mut all = empty.clone();
        let mut offered: Vec<(Ask, Inventory)> = Vec::new();
        let mut machines: Vec<(usize, MachineId, Inventory)> = Vec::new();
        let mut entries: Vec<(usize, Kind)> = Vec::new();
        for id in 0..rng.below(10) as u32 {
            let again = !machines.is_empty() && rng.one_in(5);
            let (owner, machine, inventory) = if again {
                rng.pick(&machines).clone()
            } else {
                let owner = rng.below(OWNERS as u64) as usize;
                let inventory = Inventory {
                    cores: rng.between(1, 4) as u32,
                    ram_bytes: rng.between(1, 3) << 30,
                    region: (*rng.pick(&REGIONS)).to_owned(),
                    ..Inventory::default()
                };
                let machine = measure::machine_of(
                    &mut all.state,
                    all.ids[owner],
                    id.into(),
                    inventory.clone(),
                );
                machines.push((owner, machine, inventory.clone()));
                (owner, machine, inventory)
            };
            let interruptible = rng.one_in(3);
            let price = rng.between(1, 7);
            let terms = v1::MakeOffer {
                machine: machine.0.to_vec(),
                price_per_hour: price.to_string(),
                duration_min_s: if rng.one_in(2) { 1 } else { 1_000 },
                duration_max_s: DURATIONS_S[rng.between(1, 2) as usize],
                reserve_price: if interruptible {
                    rng.between(price, 7).to_string()
                } else {
                    String::new()
                },
                grace_min: if interruptible { rng.between(1, 4) as u32 } else { 0 },
                expires_ms: all.state.now_ms() + 86_400_000,
                ..v1::MakeOffer::default()
            };
            let ask = Ask {
                owner: all.ids[owner],
                machine,
                price: money(&terms.price_per_hour),
                sequence: 0,
                quantity: 1,
                open: true,
                duration_min_s: terms.duration_min_s,
                duration_max_s: terms.duration_max_s,
                expires_ms: u64::MAX,
                memory_bytes: inventory.ram_bytes,
                interruptible,
                tenant: None,
                notice_s: 0,
            };
            offered.push((ask, inventory));
            entries.push((owner, Kind::MakeOffer(terms)));
        }
        submit(&mut all, entries);
        for at in 0..offered.len() {
            if rng.one_in(2) {
                rent(&mut all, &mut offered, at, rng);
            }
        }
        let mut naive = NaiveMarket::new(&[Query::default()]);
        for (id, (ask, inventory)) in (0..).zip(&offered) {
            let attributes = Box::new(attributes(inventory, ask));
            naive.apply(
                &Command::Offer {
                    id,
                    ask: *ask,
                    attributes,
                    sibling: None,
                    buyers: Query::default(),
                },
                &mut Vec::new(),
            );
        }
        let lost = machines.iter().filter(|_| rng.one_in(5)).map(|(_, machine, _)| *machine);
        for machine in lost.collect::<Vec<_>>() {
            let lost =
                Kind::MachineLost(v1::MachineLost { machine: machine.0.to_vec(), silent_ms: 0 });
            submit(&mut all, vec![(OWNERS + 1, lost)]);
            naive.close(machine);
        }
        let order = order(&mut all, rng);
        let durations =
            offered.iter().map(|(ask, _)| (ask.duration_min_s, ask.duration_max_s)).collect();
        Self { state: all.state, order, naive, durations }
    }

    fn verify(mut self, found: &mut ExplanationCounts) -> Result<(), String> {
        let Some(order) = self.order.take() else { return Ok(()) };
        let as_it_is = self.cost(&order);
        if order.traded != as_it_is.is_some() {
            return Err(format!("it matched: {}, naively: {as_it_is:?}", order.traded));
        }
        if order.traded {
            found.matched += 1;
            return Ok(());
        }
        let named = self.state.explain(order.id).ok_or("the order is not waiting")?;
        let others = self.alternatives(&order);
        match &named.change {
            Some((change, cost)) => {
                let matches = self.cost(&changed(&order, change));
                if matches != Some(cost.units()) {
                    return Err(format!(
                        "{change:?} for {cost} is named, naively it costs {matches:?}: {named:?}"
                    ));
                }
                let better = |(other, least): &&(OrderChange, u128)| match (change, other) {
                    // Reducing the number of machines is a last resort, and the suggestion should
                    // keep as many as possible.
                    (OrderChange::Machines(named), OrderChange::Machines(other)) => other > named,
                    (OrderChange::Machines(_), _) => true,
                    (_, OrderChange::Machines(_)) => false,
                    _ => *least < cost.units(),
                };
                if let Some((other, least)) = others.iter().find(better) {
                    return Err(format!(
                        "{change:?} for {cost} is named, {other:?} costs {least}: {named:?}"
                    ));
                }
                found.named += 1;
            }
            None if others.is_empty() => found.hopeless += 1,
            None => return Err(format!("no change is named, naively {others:?} match: {named:?}")),
        }
        Ok(())
    }

    /// Returns each generous single change that would make the order match, with its cost.
    fn alternatives(&mut self, order: &PlacedOrder) -> Vec<(OrderChange, u128)> {
        let much = Money::minor(LARGE_AMOUNT).expect("it is little");
        let mut all = vec![OrderChange::PriceLimit(much), OrderChange::TotalLimit(much)];
        // A job's order accepts only on-demand machines, so these changes do not apply to it.
        let alone = [OrderChange::Interruptible, OrderChange::StartDeadline(u64::MAX)];
        all.extend(alone.into_iter().filter(|_| !order.bid.distinct_owners));
        // Change the duration only as far as an offer requires. A shorter rental is always cheaper,
        // so suggesting one for its own sake would be useless.
        let now = order.bid.duration_s;
        let bounds = self.durations.iter().filter_map(|(min, max)| {
            if *max < now { Some(*max) } else { Some(*min).filter(|min| *min > now) }
        });
        all.extend(bounds.map(OrderChange::Duration));
        let clauses =
            if order.query.accepts_all() { &[] } else { order.query.condition().clauses() };
        for left_out in 0..clauses.len() {
            let rest = clauses
                .iter()
                .enumerate()
                .filter(|(at, _)| *at != left_out)
                .map(|(_, clause)| clause.to_string());
            let rest: Vec<String> = rest.collect();
            all.push(OrderChange::Query(Query::parse(&rest.join(" && ")).expect("it was a query")));
        }
        all.extend((1..order.bid.min_fill).map(OrderChange::Machines));
        all.retain(|change| match change {
            OrderChange::Duration(_) => self.wins_by_duration(order, change),
            _ => true,
        });
        all.into_iter()
            .filter_map(|change| Some((change.clone(), self.cost(&changed(order, &change))?)))
            .collect()
    }

    /// Returns whether the changed duration makes a machine available that is unavailable now.
    fn wins_by_duration(&mut self, order: &PlacedOrder, change: &OrderChange) -> bool {
        let now = order.bid.duration_s;
        let order = changed(order, change);
        let asks = self.naive.would_get(&order.bid, &order.query);
        asks.iter()
            .take(order.bid.min_fill as usize)
            .any(|ask| !(ask.duration_min_s..=ask.duration_max_s).contains(&now))
    }

    /// Returns the cost of the order's minimum number of machines if it were placed now, or `None`
    /// if it would not match.
    fn cost(&mut self, order: &PlacedOrder) -> Option<u128> {
        let prices: Vec<u128> = self
            .naive
            .would_get(&order.bid, &order.query)
            .into_iter()
            .map(|ask| ask.price.units())
            .collect();
        let needed = prices.get(..order.bid.min_fill as usize)?;
        let rent = |price: &u128| (price * u128::from(order.bid.duration_s)).div_ceil(HOUR_S);
        let with_fee = |rent: u128| rent + (rent * FEE_BP).div_ceil(10_000);
        // A job pays one fee on the total, whereas each agreement of a standalone order holds its
        // own fee.
        let cost = if order.bid.distinct_owners {
            with_fee(needed.iter().map(rent).sum())
        } else {
            needed.iter().map(|price| with_fee(rent(price))).sum()
        };
        (cost <= order.money).then_some(cost)
    }
}

/// Applies the commands in one log entry, each in its own envelope.
fn submit(all: &mut Population, commands: Vec<(usize, Kind)>) {
    let envelopes =
        commands.into_iter().map(|(from, kind)| all.envelope(from, vec![command(kind)])).collect();
    let entry = all.entry(envelopes, 1);
    all.apply(&entry);
}

/// Rents out the machine of an interruptible offer. From then on the offer's price is its reserve
/// price, at which the rental can be preempted.
fn rent(all: &mut Population, offered: &mut [(Ask, Inventory)], at: usize, rng: &mut Rng) {
    let (ask, _) = offered[at];
    let tenant = rng.below(OWNERS as u64 + 1) as usize;
    let Some(row) = all.state.offers().nth(at).cloned() else { return };
    let Some(terms) = row.interruption.filter(|_| ask.open && all.ids[tenant] != ask.owner) else {
        return;
    };
    let order = v1::PlaceOrder {
        machines: 1,
        price_limit: "9".into(),
        total_limit: "100".into(),
        duration_s: ask.duration_min_s,
        offer: row.id.0.to_vec(),
        interruptible: true,
        ..v1::PlaceOrder::default()
    };
    submit(all, vec![(tenant, Kind::PlaceOrder(order))]);
    let machine = all.state.machine(ask.machine).expect("it is offered");
    let (key, agreement) = (machine.key, machine.agreement.expect("it is free, and paid for"));
    let started = Kind::AgreementStarted(v1::AgreementStarted { agreement: agreement.0.to_vec() });
    let envelope = all.envelope_of(key, vec![command(started)]);
    let entry = all.entry(vec![envelope], 1);
    all.apply(&entry);
    for (ask, _) in offered.iter_mut().filter(|(other, _)| other.machine == ask.machine) {
        ask.open = false;
    }
    let (ask, _) = &mut offered[at];
    *ask = Ask {
        open: true,
        price: terms.reserve_price,
        interruptible: false,
        tenant: Some(all.ids[tenant]),
        notice_s: u64::from(terms.grace_min) * 60,
        ..*ask
    };
}

/// Places a random order, either standalone or as part of a training job.
fn order(all: &mut Population, rng: &mut Rng) -> Option<PlacedOrder> {
    let buyer = OWNERS;
    let machines = rng.between(1, 3) as u32;
    let (limit, total) = (rng.between(1, 7).to_string(), rng.between(1, 20).to_string());
    let duration_s = *rng.pick(&DURATIONS_S);
    let query =
        Query::parse(QUERIES[rng.below(QUERIES.len() as u64) as usize]).expect("it is a query");
    let (job, interruptible) = (rng.one_in(4), rng.one_in(2));
    let start_deadline_s = *rng.pick(&[30, 60, 120, 180, 300]);
    let trades = all.state.trade_count();
    let kind = if job {
        let order = v1::OrderTerms {
            machines,
            price_limit: limit,
            total_limit: total,
            duration_s,
            query: query.to_string(),
            ..v1::OrderTerms::default()
        };
        Kind::SubmitTraining(v1::SubmitTraining {
            in_house: false,
            trust: None,
            name: "book".into(),
            verifier_query: String::new(),
            spec: Some(fixtures::spec()),
            order: Some(order),
            vault: Vec::new(),
        })
    } else {
        Kind::PlaceOrder(v1::PlaceOrder {
            machines,
            least: rng.between(1, machines.into()) as u32,
            price_limit: limit,
            total_limit: total,
            duration_s,
            expires_ms: all.state.now_ms() + 3_600_000,
            query: query.to_string(),
            interruptible,
            start_deadline_s,
            ..v1::PlaceOrder::default()
        })
    };
    let least = match &kind {
        Kind::PlaceOrder(order) => order.least,
        _ => machines,
    };
    let (limit, total) = match &kind {
        Kind::PlaceOrder(order) => (money(&order.price_limit), money(&order.total_limit)),
        Kind::SubmitTraining(job) => {
            let terms = job.order.clone().unwrap_or_default();
            (money(&terms.price_limit), money(&terms.total_limit))
        }
        other => unreachable!("{other:?} is no order"),
    };
    let envelope = all.envelope(buyer, vec![command(kind)]);
    let entry = all.entry(vec![envelope], 1);
    let applied = all.state.apply(all.state.index() + 1, &entry);
    let result = &applied.results[0];
    if result.outcomes.iter().any(|outcome| outcome.to_parts().0 != 0) {
        return None;
    }
    let id = OrderId(created_id(result)?);
    let memory_bytes = all.state.order(id).map_or(0, |row: &OrderRow| row.memory_bytes);
    let bid = Bid {
        buyer: all.ids[buyer],
        limit,
        sequence: u64::MAX,
        wanted: machines,
        min_fill: least,
        distinct_owners: job,
        duration_s,
        memory_bytes,
        interruptible: interruptible && !job,
        start_s: if job { 0 } else { start_deadline_s },
        standing: BuyerProfile::default(),
    };
    Some(PlacedOrder {
        id,
        bid,
        money: total.units(),
        query,
        traded: all.state.trade_count() > trades,
    })
}

fn changed(order: &PlacedOrder, change: &OrderChange) -> PlacedOrder {
    let mut order = order.clone();
    match change {
        OrderChange::PriceLimit(limit) => order.bid.limit = *limit,
        OrderChange::TotalLimit(limit) => order.money = limit.units(),
        OrderChange::Duration(duration_s) => order.bid.duration_s = *duration_s,
        OrderChange::Query(query) => order.query = query.clone(),
        OrderChange::Interruptible => order.bid.interruptible = true,
        OrderChange::StartDeadline(start_s) => order.bid.start_s = *start_s,
        OrderChange::Machines(machines) => {
            (order.bid.wanted, order.bid.min_fill) = (*machines, *machines)
        }
    }
    order
}

/// Returns an offer's queryable attributes, as documented in docs/use/queries.md.
fn attributes(inventory: &Inventory, ask: &Ask) -> Attributes {
    let mut of = Attributes::default();
    let gib = Number::whole(inventory.ram_bytes >> 30);
    of.set_number(
        NumberAttribute::Cores,
        Number::whole(inventory.cores.into()),
        Provenance::Claimed,
    );
    of.set_number(NumberAttribute::Ram, gib, Provenance::Claimed);
    of.set_number(NumberAttribute::RentMin, Number::whole(ask.duration_min_s), Provenance::Ledger);
    of.set_number(NumberAttribute::RentMax, Number::whole(ask.duration_max_s), Provenance::Ledger);
    let rent = if ask.interruptible { "interruptible" } else { "on-demand" };
    of.set_text(TextAttribute::Rent, Arc::from(rent), Provenance::Ledger);
    if !inventory.region.is_empty() {
        of.set_text(
            TextAttribute::Region,
            Arc::from(inventory.region.as_str()),
            Provenance::Claimed,
        );
    }
    of
}

fn money(units: &str) -> Money {
    Money::parse(units).expect("it is an amount")
}

/// Returns the median CPU time in milliseconds to explain an order among `offers` open offers. The
/// order has a three-clause query that no offer matches.
pub fn explain_ms(offers: usize, rounds: usize, seed: u64) -> f64 {
    const SELLERS: usize = 64;
    const BATCH: usize = 256;
    let (mut all, mut rng) = (Population::new(SELLERS + 1), Rng::new(seed));
    for from in (0..offers).step_by(BATCH) {
        let seller = (from / BATCH) % SELLERS;
        let kinds = (from..offers.min(from + BATCH)).map(|number| {
            let inventory = Inventory {
                cores: rng.between(1, 128) as u32,
                ram_bytes: rng.between(1, 512) << 30,
                region: (*rng.pick(&REGIONS)).to_owned(),
                ..Inventory::default()
            };
            let machine =
                measure::machine_of(&mut all.state, all.ids[seller], number as u64, inventory);
            Kind::MakeOffer(v1::MakeOffer {
                machine: machine.0.to_vec(),
                price_per_hour: rng.between(1_000, 2_000).to_string(),
                duration_min_s: 1,
                duration_max_s: rng.between(1_000, 86_400),
                expires_ms: all.state.now_ms() + 86_400_000,
                ..v1::MakeOffer::default()
            })
        });
        let commands = kinds.map(command).collect();
        let envelope = all.envelope(seller, commands);
        let entry = all.entry(vec![envelope], 1);
        all.apply(&entry);
    }
    let kind = Kind::PlaceOrder(v1::PlaceOrder {
        machines: 8,
        least: 8,
        price_limit: "1200".into(),
        total_limit: "1000000".into(),
        duration_s: 3_600,
        expires_ms: all.state.now_ms() + 3_600_000,
        query: "region == \"asia\" && cores >= 96 && ram > 600".into(),
        ..v1::PlaceOrder::default()
    });
    let envelope = all.envelope(SELLERS, vec![command(kind)]);
    let entry = all.entry(vec![envelope], 1);
    all.apply(&entry);
    let order = all.state.orders().next().expect("nobody has so much memory").id;
    let view = all.state.clone();
    let round = |_| {
        let from = CpuInstant::now();
        let found = view.explain(order).expect("it waits");
        assert_eq!(found.offers, offers as u64);
        from.cpu_ns() as f64 / 1e6
    };
    median((0..rounds.max(1)).map(round).collect())
}
