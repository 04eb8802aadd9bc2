//! A daily budget against a ledger that loses commands and replies, with a process that is killed at any
//! point.

use crate::budget::{Budget, DAY_MS, TERM_S};
use matrixai_protocol::{
    money::{UNIT, reserved_amount},
    philox::Draw,
};
use std::collections::BTreeMap;

const TOTAL: u128 = 2 * UNIT;
const TERMS: (u128, u32) = (UNIT, 200);
/// The longest time for which a command can be on its way, in ms.
const DELAY_MAX_MS: u64 = 300_000;

type Job = [u8; 20];

/// The ledger's view of a job: its cost by the day on which that was claimed, and its time of submission.
#[derive(Default)]
struct Rental {
    by_day: BTreeMap<u64, u128>,
    submitted_ms: u64,
    is_closed: bool,
}

#[derive(Default)]
struct World {
    budget: Budget,
    saved: Vec<u8>,
    ledger: BTreeMap<Job, Rental>,
    /// The commands that are on their way, with the time of their arrival and the day of their claim.
    delayed: Vec<(u64, Job, u128, u64)>,
    now_ms: u64,
}

impl World {
    fn save(&mut self) {
        self.saved = serde_json::to_vec(&self.budget).unwrap();
    }

    fn restart(&mut self) {
        self.budget = serde_json::from_slice(&self.saved).unwrap();
        self.budget.total = TOTAL;
        self.budget.renew_daily(self.now_ms);
    }

    fn execute(&mut self, job: Job, amount: u128, day: u64) {
        let rental = self
            .ledger
            .entry(job)
            .or_insert(Rental { submitted_ms: self.now_ms, ..Rental::default() });
        *rental.by_day.entry(day).or_default() += if rental.is_closed { 0 } else { amount };
    }

    fn count_rent(&mut self) {
        for job in self.budget.unsettled() {
            self.budget.set_rent(job, self.ledger[&job].by_day.values().sum());
        }
    }

    /// Rents or renews like a fleet, and fails in the way that `draw` chooses.
    fn rent(&mut self, job: Job, draw: &mut Draw) {
        self.count_rent();
        let Ok(seconds) = self.budget.claim_rent(TERMS, 60..=TERM_S, 1, self.now_ms) else {
            return;
        };
        let (amount, day) = (reserved_amount(TERMS.0, seconds, TERMS.1), self.now_ms / DAY_MS);
        self.save();
        match draw.below(8) {
            0 => self.budget.resolve_claim(None),
            1 => self.restart(),
            outcome @ (2 | 3) => {
                self.delayed.push((self.now_ms + draw.below(DELAY_MAX_MS), job, amount, day));
                if outcome == 2 {
                    self.restart();
                }
            }
            outcome => {
                self.execute(job, amount, day);
                if outcome == 4 { self.restart() } else { self.budget.resolve_claim(Some(job)) }
            }
        }
    }

    fn reconcile(&mut self) {
        self.ledger
            .iter()
            .for_each(|(job, rental)| self.budget.discover(*job, rental.submitted_ms));
        self.count_rent();
        self.budget.expire_claims(self.now_ms);
    }

    /// Ends a job, which gets back half of its latest day's reservations.
    fn release(&mut self, job: Job) {
        let rental = self.ledger.get_mut(&job).unwrap();
        if !std::mem::replace(&mut rental.is_closed, true) {
            rental.by_day.values_mut().next_back().into_iter().for_each(|amount| *amount /= 2);
        }
        let submitted_ms = rental.submitted_ms;
        self.count_rent();
        self.budget.settle(job, submitted_ms);
    }

    fn cost_of(&self, day: u64) -> u128 {
        self.ledger.values().filter_map(|rental| rental.by_day.get(&day)).sum()
    }
}

#[test]
fn no_day_exceeds_its_budget_and_every_day_can_use_it() {
    for seed in 0..20 {
        let (mut draw, mut world) =
            (Draw::new(&[5; 32], seed), World { now_ms: DAY_MS, ..World::default() });
        world.save();
        world.restart();
        for number in 0..3_000u32 {
            world.now_ms += 1 + draw.below(200_000);
            world.budget.renew_daily(world.now_ms);
            let arrived: Vec<_> =
                world.delayed.extract_if(.., |(at, ..)| *at <= world.now_ms).collect();
            arrived.into_iter().for_each(|(_, job, amount, day)| world.execute(job, amount, day));
            let known = world.budget.unsettled();
            let (new, old) = (
                std::array::from_fn(|i| number.to_le_bytes()[i % 4]),
                known.get(draw.below(4) as usize).copied(),
            );
            match (draw.below(6), old) {
                (0, _) => world.reconcile(),
                (1, _) => world.restart(),
                (2, Some(job)) => world.release(job),
                (3, Some(job)) if !world.ledger[&job].is_closed => world.rent(job, &mut draw),
                _ => world.rent(new, &mut draw),
            }
            if draw.below(4) > 0 {
                world.save();
            }
            assert!(world.cost_of(world.now_ms / DAY_MS) <= TOTAL, "seed {seed}, step {number}");
        }
        world.now_ms += 2 * DELAY_MAX_MS;
        world.reconcile();
        let days = 1..world.now_ms / DAY_MS;
        assert!(
            days.clone().all(|day| (TOTAL / 2..=TOTAL).contains(&world.cost_of(day))),
            "seed {seed}"
        );
        let all: u128 = (0..=days.end).map(|day| world.cost_of(day)).sum();
        assert_eq!(world.budget.committed_ever(), all, "seed {seed}");
    }
}
