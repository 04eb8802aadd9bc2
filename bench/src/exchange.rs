//! A market workload for a running cluster, in which accounts offer machines and order them from
//! each other.
//!
//! The command mix models market makers. Of 100 commands, 6 place resting orders, 3 place
//! immediate-or-cancel orders, 6 cancel, and 85 amend an order's limit or an offer's price in equal
//! parts. A match rents a machine for one second, its agent reports the start, and the machine then
//! becomes available again. Each envelope's contents depend only on its number, so all envelopes
//! can be signed in advance and in parallel.

use crate::{
    Result,
    fleet::Fleet,
    people::{AccountPool, EncodedRequest, Random, command_id, in_parallel, ready},
    testbed::LIFE_MS,
};
use matrixai_proto::v1::{
    AmendOffer, AmendOrder, CancelOrder, MakeOffer, PlaceOrder, command::Kind,
};
use matrixai_state::{
    ids::{MachineId, derive_object_id},
    market::ORDER_MACHINES_MAX,
};

/// The number of orders per account that stay in the book throughout a run.
const WAITING: usize = 32;
/// The lowest offer price. Offers range upwards from here in `STEPS` steps, and order limits start
/// slightly lower.
const PRICE: u64 = 1_000_000_000;
const STEPS: usize = 390;
const STEP: u64 = 1_000;
const BELOW: u64 = 375_000;
/// An amount that covers one machine for a second at the highest price, including the fee.
const SECOND: u64 = 300_000;
/// The number of a buyer's envelopes between placing an order and cancelling it, which ensures that
/// the order has been committed.
const GAP: usize = 16;
/// The time by which a run's resting orders outlive the run, in milliseconds.
const ORDER_MS: u64 = 60_000;

/// The number of commands per hundred that place resting orders, followed by those for immediate
/// orders and for cancellations.
const PLACE: usize = 6;
const IMMEDIATE: usize = 3;
const CANCEL: usize = 6;

/// A set of accounts with machines on offer.
#[derive(Debug)]
pub struct Exchange {
    /// The machines that are offered.
    pub fleet: Fleet,
    /// The number of the benchmark run that created the market offers.
    offered: u64,
}

impl Exchange {
    /// Creates an exchange whose machines will be offered by the envelopes of [`Exchange::offers`]
    /// under this run number.
    #[must_use]
    pub const fn new(fleet: Fleet, run: u64) -> Self {
        Self { fleet, offered: run }
    }

    /// Returns one envelope per account that offers the account's machines.
    ///
    /// # Errors
    /// Fails if the envelopes cannot be signed.
    pub fn offers(&self, people: &AccountPool, expires_ms: u64) -> Result<Vec<EncodedRequest>> {
        in_parallel(people.len(), &|owner| {
            let mut random = Random::new(self.offered, owner as u64);
            let offer = |machine: &MachineId| {
                Kind::MakeOffer(MakeOffer {
                    machine: machine.0.to_vec(),
                    price_per_hour: price(&mut random),
                    duration_min_s: 1,
                    duration_max_s: 86_400,
                    expires_ms: expires_ms + 86_400_000,
                    ..MakeOffer::default()
                })
            };
            let kinds: Vec<Kind> = self.fleet.machines[owner].iter().map(offer).collect();
            Ok(ready(people.seal(owner, &kinds, command_id(self.offered, owner), expires_ms)))
        })
    }

    /// Returns one envelope per account that places the orders which stay in the book throughout a
    /// run of the given length.
    ///
    /// # Errors
    /// Fails if the envelopes cannot be signed.
    pub fn waiting(
        &self,
        people: &AccountPool,
        run: u64,
        seconds: f64,
        now_ms: u64,
    ) -> Result<Vec<EncodedRequest>> {
        let until_ms = now_ms + (seconds * 1e3) as u64 + ORDER_MS;
        in_parallel(people.len(), &|buyer| {
            let mut random = Random::new(run, buyer as u64);
            let kinds: Vec<Kind> =
                (0..WAITING).map(|_| place(&mut random, until_ms, false)).collect();
            Ok(ready(people.seal(buyer, &kinds, command_id(run, buyer), now_ms + LIFE_MS)))
        })
    }

    /// Returns a run's envelopes, rotating through the accounts. `waiting` is the run number under
    /// which the resting orders were placed.
    ///
    /// # Errors
    /// Fails if the envelopes cannot be signed.
    pub fn orders(
        &self,
        people: &AccountPool,
        (waiting, run): (u64, u64),
        count: usize,
        batch: u32,
        expires_ms: u64,
    ) -> Result<Vec<EncodedRequest>> {
        in_parallel(count, &|number| {
            let by = number % people.len();
            let mut random = Random::new(run, number as u64);
            let kinds: Vec<Kind> = (0..batch as usize)
                .map(|position| {
                    let before = number.checked_sub(GAP * people.len());
                    match (position % 100, before) {
                        (0..PLACE, _) => place(&mut random, expires_ms, false),
                        (at, _) if at < PLACE + IMMEDIATE => place(&mut random, expires_ms, true),
                        (at, Some(before)) if at < PLACE + IMMEDIATE + CANCEL => {
                            let order = created_object_id(
                                people,
                                by,
                                run,
                                before,
                                position - PLACE - IMMEDIATE,
                                "order",
                            );
                            Kind::CancelOrder(CancelOrder { order })
                        }
                        (at, _) if at % 2 == 0 => {
                            let order = created_object_id(
                                people,
                                by,
                                waiting,
                                by,
                                random.below(WAITING),
                                "order",
                            );
                            Kind::AmendOrder(AmendOrder {
                                order,
                                machines: ORDER_MACHINES_MAX,
                                price_limit: limit(&mut random),
                                total_limit: total(),
                                ..AmendOrder::default()
                            })
                        }
                        _ => {
                            let offers = self.fleet.machines[by].len();
                            let offer = created_object_id(
                                people,
                                by,
                                self.offered,
                                by,
                                random.below(offers),
                                "offer",
                            );
                            Kind::AmendOffer(AmendOffer {
                                offer,
                                price_per_hour: price(&mut random),
                                ..AmendOffer::default()
                            })
                        }
                    }
                })
                .collect();
            Ok(ready(people.seal(by, &kinds, command_id(run, number), expires_ms)))
        })
    }
}

/// Returns the ID of the order or offer that a command in an envelope created. The ID of an offer can be
/// derived in this way only if it was made before anything retired, as those of a new cluster are.
fn created_object_id(
    people: &AccountPool,
    by: usize,
    run: u64,
    number: usize,
    position: usize,
    kind: &str,
) -> Vec<u8> {
    derive_object_id(kind, &people.key(by), &command_id(run, number), position as u32).to_vec()
}

/// Builds an order for the maximum number of machines, so that repeatedly amended orders are never
/// filled completely.
fn place(random: &mut Random, expires_ms: u64, immediate: bool) -> Kind {
    Kind::PlaceOrder(PlaceOrder {
        machines: ORDER_MACHINES_MAX,
        least: 1,
        price_limit: limit(random),
        total_limit: total(),
        duration_s: 1,
        expires_ms,
        immediate,
        ..PlaceOrder::default()
    })
}

fn total() -> String {
    (SECOND * u64::from(ORDER_MACHINES_MAX)).to_string()
}

fn price(random: &mut Random) -> String {
    (PRICE + random.below(STEPS) as u64 * STEP).to_string()
}

fn limit(random: &mut Random) -> String {
    (PRICE - BELOW + random.below(STEPS) as u64 * STEP).to_string()
}
