//! Benchmarks plain limit orders through the whole state machine, including envelopes of 256
//! commands, holds, agreements and their expiry.
//!
//! The command mix and the book of about five hundred orders and offers each match the plain
//! workload: 9 % new, 3 % immediate-or-cancel, 6 % cancelled or withdrawn and 82 % amended, split
//! evenly between orders and offers. A match rents its machine for one second of ledger time, which
//! spans about 16 entries. The measured cost includes the resulting payments, reopened offers and
//! further matches, and also each machine's start report, which is not counted as a command. A few
//! market makers own everything, and none trades with itself.

use crate::{
    population::{Population, command},
    sim::rng::Rng,
    timing::CpuInstant,
};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_state::{
    Effect, Outcome, State, Task,
    ids::{AgreementId, MachineId, OfferId, OrderId},
    measure,
};
use std::collections::BTreeSet;

/// The number of accounts, followed by each account's number of machines and initial orders.
const MAKERS: usize = 16;
const MACHINES: usize = 32;
/// The number of commands per envelope, followed by the number of envelopes per log entry.
const BATCH: usize = 256;
const ENVELOPES: usize = 4;
/// The time by which the ledger's clock advances between two log entries, in milliseconds.
const ADVANCE_MS: u64 = 60;
/// The number of warm-up log entries that are applied before timing starts.
const WARM: usize = 64;
/// The lowest offer price, as in the plain workload. Order limits start slightly lower.
const PRICE: u64 = 1_000_000_000;
/// An amount that covers one second at the highest price, including the fee.
const TOTAL: u64 = 300_000;

/// A recorded sequence of log entries and the state to which it applies.
#[derive(Debug)]
pub struct RecordedMarket {
    state: State,
    entries: Vec<Vec<u8>>,
    /// The number of market commands that are applied after the warm-up.
    pub commands: usize,
    /// The number of market commands after the warm-up that succeeded.
    pub done: usize,
    /// The number of trades that the commands after the warm-up caused.
    pub trades: u64,
    /// The number of orders that are still in the order book at the end of the run.
    pub waiting: usize,
}

/// An account's orders, offers and machines, excluding those cancelled in the entry being built.
struct Maker {
    orders: Vec<OrderId>,
    offers: Vec<OfferId>,
    machines: Vec<MachineId>,
    /// The account's machines that are not on offer.
    free: Vec<MachineId>,
}

struct Recorder {
    all: Population,
    makers: Vec<Maker>,
    /// The agreements that have not started yet, with the keys of their machines.
    begin: Vec<([u8; 32], AgreementId)>,
    rng: Rng,
}

impl RecordedMarket {
    /// Records at least `commands` commands, together with the state from before they were applied.
    pub fn record(commands: usize, seed: u64) -> Self {
        let mut all = Population::new(MAKERS);
        let makers = (0..MAKERS)
            .map(|at| {
                let machine = |number: usize| {
                    measure::machine(&mut all.state, all.ids[at], (at * MACHINES + number) as u64)
                };
                let machines: Vec<MachineId> = (0..MACHINES).map(machine).collect();
                Maker { orders: Vec::new(), offers: Vec::new(), free: machines.clone(), machines }
            })
            .collect();
        let mut recorder = Recorder { all, makers, begin: Vec::new(), rng: Rng::new(seed) };
        recorder.fill();
        let state = recorder.all.state.clone();
        let mut entries = Vec::new();
        let (mut counted, mut done) = (0, 0);
        let mut trades = 0;
        while counted < commands {
            let batches = (0..ENVELOPES).map(|_| recorder.envelope()).collect();
            let (entry, outcomes) = recorder.entry(batches);
            entries.push(entry);
            if entries.len() <= WARM {
                trades = recorder.all.state.trade_count();
                continue;
            }
            counted += outcomes.len();
            done +=
                outcomes.iter().filter(|outcome| matches!(outcome, Outcome::Done { .. })).count();
        }
        let trades = recorder.all.state.trade_count() - trades;
        let waiting = recorder.all.state.orders().count();
        Self { state, entries, commands: counted, done, trades, waiting }
    }

    /// Applies the recording to a copy of the state and returns the CPU time per successful command
    /// in nanoseconds.
    pub fn ns_per_command(&self) -> f64 {
        let mut state = self.state.clone();
        let (warm, entries) = self.entries.split_at(WARM);
        let mut index = state.index();
        let mut apply = |entry: &Vec<u8>| {
            index += 1;
            drop(state.apply(index, entry));
        };
        warm.iter().for_each(&mut apply);
        let from = CpuInstant::now();
        entries.iter().for_each(&mut apply);
        from.cpu_ns() as f64 / self.done as f64
    }
}

impl Recorder {
    /// Offers every machine and places the same number of orders.
    fn fill(&mut self) {
        for maker in 0..MAKERS {
            let offers = (0..MACHINES).map(|_| self.offer(maker)).collect();
            let orders = (0..MACHINES).map(|_| self.place(false)).collect();
            self.entry(vec![(maker, offers), (maker, orders)]);
        }
    }

    /// Generates the market commands that a randomly chosen market maker sends in one envelope.
    fn envelope(&mut self) -> (usize, Vec<Kind>) {
        let maker = self.rng.below(MAKERS as u64) as usize;
        (maker, (0..BATCH).map(|_| self.kind(maker)).collect())
    }

    /// Applies an entry with these envelopes, and returns the entry and the commands' outcomes.
    fn entry(&mut self, batches: Vec<(usize, Vec<Kind>)>) -> (Vec<u8>, Vec<Outcome>) {
        let commands = |kinds: &[Kind]| kinds.iter().cloned().map(command).collect();
        let envelopes =
            batches.iter().map(|(maker, kinds)| self.all.envelope(*maker, commands(kinds)));
        let mut envelopes: Vec<Vec<u8>> = envelopes.collect();
        for (key, agreement) in std::mem::take(&mut self.begin) {
            let started =
                Kind::AgreementStarted(v1::AgreementStarted { agreement: agreement.0.to_vec() });
            envelopes.push(self.all.envelope_of(key, vec![command(started)]));
        }
        let entry = self.all.entry(envelopes, ADVANCE_MS);
        let applied = self.all.state.apply(self.all.state.index() + 1, &entry);
        self.begin = applied.effects.iter().flat_map(|effect| self.begins(effect)).collect();
        let mut outcomes = Vec::new();
        for ((maker, kinds), result) in batches.iter().zip(&applied.results) {
            for (kind, outcome) in kinds.iter().zip(result.outcomes.iter()) {
                let Outcome::Done { id: Some(id) } = *outcome else { continue };
                let maker = &mut self.makers[*maker];
                match kind {
                    Kind::PlaceOrder(_) => maker.orders.push(OrderId(id)),
                    Kind::MakeOffer(_) => maker.offers.push(OfferId(id)),
                    _ => {}
                }
            }
            outcomes.extend(result.outcomes.iter().cloned());
        }
        let state = &self.all.state;
        for maker in &mut self.makers {
            maker.orders.retain(|order| state.order(*order).is_some());
            maker.offers.retain(|offer| state.offer(*offer).is_some_and(|row| !row.status.ended()));
            let offered =
                maker.offers.iter().filter_map(|offer| Some(state.offer(*offer)?.machine));
            let offered: BTreeSet<MachineId> = offered.collect();
            maker.free = maker
                .machines
                .iter()
                .filter(|machine| !offered.contains(machine))
                .copied()
                .collect();
        }
        (entry, outcomes)
    }

    /// Returns the agreements whose start a machine must report after this effect.
    fn begins(&self, effect: &Effect) -> Vec<([u8; 32], AgreementId)> {
        let Effect::Owed(machine) = effect else { return Vec::new() };
        let owed = self.all.state.assignments(*machine).into_iter();
        let begin = owed.filter_map(|owed| {
            if let Task::Begin { agreement } = owed.task { Some(agreement) } else { None }
        });
        let key = self.all.state.machine(*machine).map(|row| row.key);
        begin.filter_map(|agreement| Some((key?, agreement))).collect()
    }

    fn kind(&mut self, maker: usize) -> Kind {
        let (bids, orders) = (self.rng.one_in(2), self.makers[maker].orders.len());
        match (self.rng.below(100), bids) {
            (0..9, true) => self.place(false),
            (0..9, false) => self.offer(maker),
            (9..12, _) => self.place(true),
            // Cancel orders whenever an account has more orders than machines, so that the book's
            // depth stays constant.
            (12..18, _) if bids || orders > MACHINES => {
                match take(&mut self.rng, &mut self.makers[maker].orders) {
                    Some(order) => Kind::CancelOrder(v1::CancelOrder { order: order.0.to_vec() }),
                    None => self.place(false),
                }
            }
            (12..18, _) => match take(&mut self.rng, &mut self.makers[maker].offers) {
                Some(offer) => Kind::WithdrawOffer(v1::WithdrawOffer { offer: offer.0.to_vec() }),
                None => self.offer(maker),
            },
            (_, true) => self.amend_order(maker),
            (_, false) => self.amend_offer(maker),
        }
    }

    fn place(&mut self, immediate: bool) -> Kind {
        Kind::PlaceOrder(v1::PlaceOrder {
            machines: 1,
            price_limit: limit(&mut self.rng),
            total_limit: TOTAL.to_string(),
            duration_s: 1,
            expires_ms: self.all.state.now_ms() + 3_600_000,
            immediate,
            ..v1::PlaceOrder::default()
        })
    }

    /// Offers a free machine, or changes an offer's price if all machines are on offer.
    fn offer(&mut self, maker: usize) -> Kind {
        let Some(machine) = take(&mut self.rng, &mut self.makers[maker].free) else {
            return self.amend_offer(maker);
        };
        Kind::MakeOffer(v1::MakeOffer {
            machine: machine.0.to_vec(),
            price_per_hour: price(&mut self.rng),
            duration_min_s: 1,
            duration_max_s: 86_400,
            expires_ms: self.all.state.now_ms() + 86_400_000,
            ..v1::MakeOffer::default()
        })
    }

    fn amend_order(&mut self, maker: usize) -> Kind {
        let orders = &self.makers[maker].orders;
        if orders.is_empty() {
            return self.place(false);
        }
        let order = self.rng.pick(orders).0.to_vec();
        Kind::AmendOrder(v1::AmendOrder {
            order,
            price_limit: limit(&mut self.rng),
            ..v1::AmendOrder::default()
        })
    }

    fn amend_offer(&mut self, maker: usize) -> Kind {
        let offers = &self.makers[maker].offers;
        if offers.is_empty() {
            return self.place(false);
        }
        let (offer, price_per_hour) = (self.rng.pick(offers).0.to_vec(), price(&mut self.rng));
        Kind::AmendOffer(v1::AmendOffer { offer, price_per_hour, ..v1::AmendOffer::default() })
    }
}

/// Removes and returns a random element.
fn take<T>(rng: &mut Rng, some: &mut Vec<T>) -> Option<T> {
    let at = rng.below(some.len().max(1) as u64) as usize;
    (at < some.len()).then(|| some.swap_remove(at))
}

fn price(rng: &mut Rng) -> String {
    (PRICE + rng.below(390) * 1_000).to_string()
}

fn limit(rng: &mut Rng) -> String {
    (PRICE - 375_000 + rng.below(390) * 1_000).to_string()
}
