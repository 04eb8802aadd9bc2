//! Generates seeded market workloads: one with machine queries, one with plain limit orders, and
//! one that exercises every feature.
//!
//! A workload is recorded once against its own market, so that its traders can react to the book.
//! Benchmarks then replay the recording.

use super::{Command, EngineMarket, Trade};
use crate::sim::rng::Rng;
use matrixai_state::{
    Money,
    ids::{AccountId, MachineId},
    market::{
        BuyerProfile,
        engine::{Ask, Bid},
        query::{
            Attributes, Number, NumberAttribute, Preference, Provenance, Query, TextAttribute,
        },
    },
    reliability::Reliability,
};
use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
};

/// The numbers of regions and operating systems, over which machines are distributed uniformly.
const REGIONS: u64 = 8;
const SYSTEMS: u64 = 4;
/// The numeric attributes and their maximum values. Each query constrains two of them.
const RANGES: [(NumberAttribute, u64); 5] = [
    (NumberAttribute::Cores, 1_024),
    (NumberAttribute::Ram, 4_096),
    (NumberAttribute::Disk, 100_000),
    (NumberAttribute::SpeedFgemm, 1_000_000_000_000),
    (NumberAttribute::SpeedIgemm, 4_000_000_000_000),
];
/// One in this many of the generated machine attributes is left undefined.
const UNDEFINED: u64 = 8;
/// The lowest price in minor units, which represents a machine's cost to its owner. Prices range up
/// to twice this value.
const PRICE: u64 = 1_000_000_000;
/// One trader in this many chooses a price without looking at the book.
const BLIND: u64 = 4;
/// The maximum number of machines in an order or offer.
const MACHINES: u64 = 4;
/// The maximum number of machines in an order of the query workload. As with jobs, most such orders
/// are filled only partly.
const ORDERED: u64 = 64;

/// The kind of market workload to generate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mix {
    /// Orders with three-clause queries, a third each with selectivity 1 %, 0.1 % and 0. The
    /// commands are 10 % new orders, 80 % amendments (split evenly between orders and offers) and
    /// 10 % cancellations and withdrawals. Traders look at the book first, like users of
    /// `market list` and `offer explain`: a buyer bids the price of the cheapest matching machine,
    /// and a seller asks the limit of the best matching order. One trader in four does not look.
    /// Half of the amended offers belong to machines that return from a rental.
    Queries,
    /// Plain limit orders on both sides: 9 % new, 3 % immediate-or-cancel, 6 % cancelled and 82 %
    /// amended.
    Plain,
    /// A small order book with every kind of offer, order and command.
    Anything,
}

/// A recorded market workload.
#[derive(Debug)]
pub struct RecordedWorkload {
    /// The queries with which the workload's orders select machines.
    pub queries: Vec<Query>,
    /// The commands that fill the order book before measuring starts.
    pub setup: Vec<Command>,
    /// The market commands whose execution is timed.
    pub stream: Vec<Command>,
}

/// The kind and size of a market workload.
#[derive(Debug, Clone, Copy)]
pub struct WorkloadSpec {
    /// The kind of market workload to generate.
    pub mix: Mix,
    /// The number of offers in the order book before measuring starts.
    pub offers: u32,
    /// The number of orders that wait in the order book before measuring starts.
    pub orders: u32,
    /// The number of distinct machine queries that the orders use.
    pub queries: usize,
    /// The number of market commands to generate after the order book has been filled.
    pub commands: usize,
}

impl WorkloadSpec {
    /// Generates the market workload for a random seed and records its commands.
    pub fn record(self, seed: u64) -> RecordedWorkload {
        let mut rng = Rng::new(seed);
        let queries = match self.mix {
            Mix::Queries => selective_queries(self.queries, &mut rng),
            Mix::Plain => vec![Query::default()],
            Mix::Anything => varied_queries(),
        };
        // In the product, an offer is for one machine, which may have other offers. The engine also
        // supports offers for several machines, but the two cannot be combined: a partial fill
        // would close the machine's other offers, which rematching does not take into account.
        let alone = self.mix == Mix::Anything && rng.one_in(2);
        let mut recorder = Recorder {
            machines_max: if alone { 1 } else { MACHINES },
            spec: self,
            market: EngineMarket::new(&queries),
            rng,
            waiting: Vec::new(),
            withdrawn: Vec::new(),
            offers: Vec::new(),
            rented: VecDeque::new(),
            orders: Vec::new(),
            trades: Vec::new(),
            recorded: Vec::new(),
        };
        for _ in 0..self.offers {
            recorder.offer();
        }
        while recorder.waiting.len() < self.orders as usize
            && recorder.orders.len() < self.orders as usize * 8
        {
            recorder.place(true);
        }
        let setup = std::mem::take(&mut recorder.recorded);
        for _ in 0..self.commands {
            recorder.step();
        }
        RecordedWorkload { queries, setup, stream: recorder.recorded }
    }
}

struct Recorder {
    spec: WorkloadSpec,
    /// The maximum number of machines in an offer.
    machines_max: u64,
    market: EngineMarket,
    rng: Rng,
    /// The orders believed to be in the book. `away` holds the offers that were withdrawn.
    waiting: Vec<u32>,
    withdrawn: Vec<u32>,
    /// The owner and machine of each offer.
    offers: Vec<(AccountId, MachineId)>,
    /// The offers whose machines are rented out, oldest rental first.
    rented: VecDeque<u32>,
    /// The index of the machine query that each order uses.
    orders: Vec<u32>,
    trades: Vec<Trade>,
    recorded: Vec<Command>,
}

impl Recorder {
    fn step(&mut self) {
        let draw = self.rng.below(100);
        match self.spec.mix {
            Mix::Queries => match draw {
                0..10 => self.place(true),
                10..50 => self.amend_order(),
                50..90 => self.amend_offer(),
                _ if self.waiting.len() > self.spec.orders as usize => self.cancel(),
                _ => self.withdraw(),
            },
            Mix::Plain => {
                let bids = self.rng.one_in(2);
                match (draw, bids) {
                    (0..9, true) => self.place(true),
                    (0..9, false) => self.offer_again(),
                    (9..12, _) => self.place(false),
                    (12..18, true) => self.cancel(),
                    (12..18, false) => self.withdraw(),
                    (_, true) => self.amend_order(),
                    (_, false) => self.amend_offer(),
                }
            }
            Mix::Anything => match draw {
                0..25 => self.place(draw < 20),
                25..40 => self.amend_order(),
                40..50 => self.cancel(),
                50..70 => self.amend_offer(),
                70..80 => self.withdraw(),
                80..90 => {
                    let (id, attributes) = (self.any_offer(), Box::new(self.attributes()));
                    self.run(Command::Describe { id, attributes });
                }
                _ => self.offer(),
            },
        }
    }

    fn place(&mut self, rests: bool) {
        let (id, query) = (self.orders.len() as u32, self.rng.below(self.query_count()) as u32);
        let gang = self.spec.mix == Mix::Anything && self.rng.one_in(3);
        let wanted = self.wanted();
        let bid = Bid {
            buyer: self.account(),
            limit: self.limit(query),
            sequence: 0,
            wanted,
            min_fill: if self.spec.mix == Mix::Anything {
                self.rng.between(1, wanted.into()) as u32
            } else {
                1
            },
            distinct_owners: gang,
            duration_s: if self.spec.mix == Mix::Anything {
                self.rng.between(1, 4) * 1_000
            } else {
                3_600
            },
            memory_bytes: 0,
            interruptible: self.spec.mix != Mix::Anything || self.rng.one_in(2),
            start_s: if self.spec.mix == Mix::Anything { self.rng.below(3) * 60 } else { 120 },
            standing: self.reputation(),
        };
        self.orders.push(query);
        let prefer =
            if self.spec.mix == Mix::Anything { random_preference(&mut self.rng) } else { None };
        self.run(Command::Place { id, bid, query, rests, prefer });
        if self.market.is_resting(id) {
            self.waiting.push(id);
        }
    }

    fn amend_order(&mut self) {
        let Some(id) = self.any_waiting() else { return self.place(true) };
        let limit = self.limit(self.orders[id as usize]);
        let wanted = self.wanted();
        self.run(Command::AmendOrder { id, limit, wanted });
    }

    fn cancel(&mut self) {
        let Some(id) = self.any_waiting() else { return self.withdraw() };
        self.run(Command::Cancel { id });
    }

    fn offer(&mut self) {
        let odd = self.spec.mix == Mix::Anything;
        let id = self.offers.len() as u32;
        // In the workload that exercises every feature, a third of the offers are for an already
        // offered machine on different terms.
        let sibling = if odd && self.machines_max == 1 && id > 0 && self.rng.one_in(3) {
            Some(self.any_offer())
        } else {
            None
        };
        let (owner, machine) = match sibling {
            Some(first) => self.offers[first as usize],
            None => (self.account(), machine(id)),
        };
        let ask = Ask {
            owner,
            machine,
            price: self.price(),
            sequence: 0,
            quantity: self.rng.between(1, self.machines_max) as u32,
            open: !(odd && self.rng.one_in(8)),
            duration_min_s: if odd { self.rng.below(3) * 1_000 } else { 1 },
            duration_max_s: if odd { self.rng.between(2, 5) * 1_000 } else { 86_400 },
            expires_ms: u64::MAX,
            memory_bytes: u64::MAX,
            interruptible: odd && self.rng.one_in(4),
            tenant: if odd && self.rng.one_in(6) { Some(self.account()) } else { None },
            notice_s: if odd && self.rng.one_in(4) { self.rng.between(1, 2) * 60 } else { 0 },
        };
        let attributes = Box::new(self.attributes());
        self.offers.push((owner, machine));
        let buyers = if odd { random_buyer_condition(&mut self.rng) } else { Query::default() };
        self.run(Command::Offer { id, ask, attributes, sibling, buyers });
    }

    fn amend_offer(&mut self) {
        let back = if self.rng.one_in(2) { self.rented.pop_front() } else { None };
        let id = back.unwrap_or_else(|| self.any_offer());
        let blind = self.spec.mix != Mix::Queries || self.rng.one_in(BLIND);
        let paid = if blind { None } else { self.market.highest_bid(id) };
        let price = paid.unwrap_or_else(|| self.price());
        let quantity = self.rng.between(1, self.machines_max) as u32;
        self.run(Command::AmendOffer { id, price, quantity });
    }

    fn offer_again(&mut self) {
        match self.withdrawn.pop() {
            Some(id) => {
                let (price, quantity) =
                    (self.price(), self.rng.between(1, self.machines_max) as u32);
                self.run(Command::AmendOffer { id, price, quantity });
            }
            None => self.offer(),
        }
    }

    fn withdraw(&mut self) {
        let id = self.any_offer();
        self.withdrawn.push(id);
        self.run(Command::Withdraw { id });
    }

    fn run(&mut self, command: Command) {
        self.trades.clear();
        self.market.apply(&command, &mut self.trades);
        if self.spec.mix == Mix::Queries {
            self.rented.extend(self.trades.iter().map(|trade| trade.offer));
        }
        self.recorded.push(command);
    }

    /// Returns a random resting order, dropping any filled orders that it encounters.
    fn any_waiting(&mut self) -> Option<u32> {
        loop {
            let at = self.rng.below(self.waiting.len() as u64) as usize;
            let id = *self.waiting.get(at)?;
            if self.market.is_resting(id) {
                return Some(id);
            }
            self.waiting.swap_remove(at);
        }
    }

    fn any_offer(&mut self) -> u32 {
        self.rng.below(self.offers.len() as u64) as u32
    }

    fn query_count(&self) -> u64 {
        match self.spec.mix {
            Mix::Queries => self.spec.queries as u64,
            Mix::Plain => 1,
            Mix::Anything => varied_queries().len() as u64,
        }
    }

    fn account(&mut self) -> AccountId {
        let number = self.rng.below(if self.spec.mix == Mix::Anything { 6 } else { 1_000 });
        let mut id = [0; 20];
        id[..8].copy_from_slice(&number.to_le_bytes());
        AccountId(id)
    }

    fn reputation(&mut self) -> BuyerProfile {
        if self.spec.mix != Mix::Anything {
            return BuyerProfile::default();
        }
        let reliability = Reliability { completed: self.rng.below(3), failed: self.rng.below(2) };
        BuyerProfile { age_s: self.rng.below(3), reliability }
    }

    fn wanted(&mut self) -> u32 {
        let most = if self.spec.mix == Mix::Queries { ORDERED } else { MACHINES };
        self.rng.between(1, most) as u32
    }

    /// Samples a seller's asking price.
    fn price(&mut self) -> Money {
        money(match self.spec.mix {
            // A third of the sellers ask a low price.
            Mix::Queries => {
                let spread = if self.rng.one_in(3) { PRICE / 20 } else { PRICE };
                PRICE + self.rng.below(spread)
            }
            Mix::Plain => PRICE + self.rng.below(390) * 1_000,
            Mix::Anything => self.rng.between(1, 12),
        })
    }

    /// Chooses a buyer's price limit.
    fn limit(&mut self, query: u32) -> Money {
        money(match self.spec.mix {
            Mix::Queries => {
                let asked = if self.rng.one_in(BLIND) { None } else { self.market.cheapest(query) };
                if let Some(asked) = asked {
                    return asked;
                }
                // A buyer who does not look at the book, or finds no matching offer, bids slightly
                // above cost.
                PRICE + self.rng.below(PRICE / 200)
            }
            Mix::Plain => PRICE - 375_000 + self.rng.below(390) * 1_000,
            Mix::Anything => self.rng.between(1, 12),
        })
    }

    fn attributes(&mut self) -> Attributes {
        let mut attributes = Attributes::default();
        if self.spec.mix == Mix::Plain {
            return attributes;
        }
        let few = self.spec.mix == Mix::Anything;
        for (attribute, end) in RANGES {
            let value = self.rng.below(if few { 4 } else { end });
            if !self.rng.one_in(UNDEFINED) {
                attributes.set_number(attribute, Number::whole(value), Provenance::Measured);
            }
        }
        for (attribute, of) in [(TextAttribute::Region, REGIONS), (TextAttribute::Os, SYSTEMS)] {
            let value = self.rng.below(of);
            if !self.rng.one_in(UNDEFINED) {
                attributes.set_text(attribute, Arc::from(format!("t{value}")), Provenance::Claimed);
            }
        }
        attributes
    }
}

/// Samples an order's preference. Half of the orders have none and take the cheapest offer.
fn random_preference(rng: &mut Rng) -> Option<Preference> {
    let text =
        *rng.pick(&["", "", "", "", "cores", "-price", "speed.fgemm / price", "ram * 2 - disk"]);
    (!text.is_empty()).then(|| Preference::parse(text).expect("it is a number"))
}

/// Samples an offer's condition on buyers. Half of the offers accept anybody.
fn random_buyer_condition(rng: &mut Rng) -> Query {
    let text = *rng.pick(&[
        "",
        "",
        "",
        "",
        "age >= 1",
        "reliability > 0.4",
        "!defined(reliability) || age > 1",
        "false",
    ]);
    Query::parse(text).expect("it is a query")
}

/// Returns the machine ID for an offer that is its machine's first.
fn machine(offer: u32) -> MachineId {
    let mut id = [0; 20];
    id[..4].copy_from_slice(&offer.to_le_bytes());
    MachineId(id)
}

fn money(units: u64) -> Money {
    Money::minor(units.into()).expect("prices are small")
}

/// Generates distinct three-clause queries, a third each with selectivity 1 %, 0.1 % and 0.
fn selective_queries(count: usize, rng: &mut Rng) -> Vec<Query> {
    let (mut queries, mut texts) = (Vec::new(), BTreeSet::new());
    while queries.len() < count {
        let (text, share) = match rng.below(3) {
            0 => (format!("region == \"t{}\"", rng.below(REGIONS)), 1.0 / 8.0),
            1 => {
                let first = rng.below(REGIONS - 1);
                (format!("region in [\"t{first}\", \"t{}\"]", first + 1), 1.0 / 4.0)
            }
            _ => (format!("os == \"t{}\"", rng.below(SYSTEMS)), 1.0 / 4.0),
        };
        let defined = 1.0 - 1.0 / UNDEFINED as f64;
        let wanted: f64 = [0.01, 0.001, 0.0][queries.len() % 3];
        let each = (wanted.max(0.001) / (share * defined)).sqrt() / defined;
        let skew = 0.7 + rng.below(600) as f64 / 1_000.0;
        let first = rng.below(RANGES.len() as u64) as usize;
        let second = (first + 1 + rng.below(RANGES.len() as u64 - 1) as usize) % RANGES.len();
        let clause = |at: usize, accepted: f64| {
            let (attribute, end) = RANGES[at];
            format!("{} >= {}", attribute.name(), (end as f64 * (1.0 - accepted)) as u64)
        };
        // A query with selectivity 0 asks for more than any machine has.
        let last = if wanted == 0.0 { -0.5 } else { each / skew };
        let text = [text, clause(first, each * skew), clause(second, last)].join(" && ");
        let query = Query::parse(&text).expect("it is a query");
        if texts.insert(query.text().clone()) {
            queries.push(query);
        }
    }
    queries
}

/// Returns one query of every kind, over attributes with few distinct values.
fn varied_queries() -> Vec<Query> {
    [
        "",
        "false",
        "cores >= 2",
        "cores > 1 && ram >= 1",
        "cores <= 2",
        "2 > cores && region == \"t1\"",
        "region in [\"t1\", \"t2\", \"t3\"]",
        "region != \"t1\"",
        "cores in [1, 3]",
        "cores != 2 && disk < 3",
        "cores == 2 || os == \"t1\"",
        "!(cores > 1) || !defined(ram)",
        "defined(disk) && provenance(os) == \"claimed\"",
        "price <= 0.000000005",
        "price * 2 < 0.000000010 && cores >= 1",
        "cores + ram >= disk",
        "speed.fgemm / cores >= 1",
        "speed.igemm > 1 && speed.fgemm > 1 && os == \"t2\"",
        "ram >= 100",
        "gpu_ram >= 24",
    ]
    .into_iter()
    .map(|text| Query::parse(text).unwrap_or_else(|error| panic!("{text}: {error}")))
    .collect()
}
