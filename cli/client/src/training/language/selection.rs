//! Selects the offered machines that train a language model together. In rounds, each machine runs
//! one virtual worker, so a round lasts as long as the slowest machine needs, and adding a slow
//! machine can slow down the whole job. Step-synchronous training can use machines of any speed.
//!
//! An order does not name its machines. The market matches the cheapest offers that satisfy its
//! query, so a selection always consists of the cheapest machines above some speed.

use super::int8_gain::PrecisionSpeed;
use std::collections::BTreeSet;

/// The largest number of machines selected by default for rounds. With three, a majority decides on
/// each checkpoint.
pub(super) const DEFAULT_MACHINES_MAX: u32 = 3;
/// A larger selection is preferred if it reaches this fraction of the fastest selection's speed.
const SPEED_FRACTION_MIN: f64 = 0.85;
/// The fraction of the slowest member's speed that the order requires, since measured speeds vary.
const REQUIRED_SPEED_FRACTION: f64 = 0.7;
/// A query can reliably exclude a cheaper machine only if it has at most this fraction of the speed
/// of the slowest selected one.
const EXCLUDED_SPEED_FRACTION_MAX: f64 = 0.85;
/// The price limit of a step-synchronous job admits a replacement that costs up to this many times
/// as much as the most expensive member.
const REPLACEMENT_PRICE_FACTOR: u128 = 2;

/// An offered machine that could take part in the training job.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Candidate {
    pub(super) id: Vec<u8>,
    /// The machine's owner, or the operator of the owner's pool, which counts as one owner.
    pub(super) owner: Vec<u8>,
    /// The machine's price per hour, in minor units of money.
    pub(super) price: u128,
    /// The machine's measured speed on the `fgemm` matrix product benchmark, in operations per
    /// second.
    pub(super) speed: u64,
    /// The ratio of the machine's expected training speed to its speed on the `fgemm` matrix
    /// product benchmark.
    pub(super) gain: f64,
    pub(super) precision: PrecisionSpeed,
    /// Whether the machine trains on a GPU.
    pub(super) is_gpu: bool,
    /// Whether the round-trip time is so short that the machine must share a network with the
    /// coordinators.
    pub(super) is_nearby: bool,
    /// The round-trip time to the coordinators, in seconds.
    pub(super) round_trip_s: f64,
}

impl Candidate {
    /// Returns the time in seconds that the machine needs for `ops` operations of training.
    pub(super) fn compute_s(&self, ops: f64) -> f64 {
        ops / (self.gain * self.speed_in_precision())
    }

    /// Returns the `fgemm` speed, corrected for the machine's speed in the training's precision.
    fn speed_in_precision(&self) -> f64 {
        self.precision.factor * self.speed as f64
    }

    /// Returns the machine's hourly price times `seconds`.
    pub(super) fn rent(&self, seconds: f64) -> u128 {
        self.price.saturating_mul((seconds * 1e3) as u128) / 1_000
    }
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct MachineSelection {
    pub(super) machines: u32,
    pub(super) members: Vec<Candidate>,
    /// For rounds, the other machines within the price limit, from which verifiers are elected
    /// first. For step-synchronous training on one machine, the verifier that the ledger recruits.
    pub(super) non_members: Vec<Candidate>,
    /// The speed of the slowest machine that is selected to train.
    pub(super) slowest: u64,
    /// The minimum speed in the order's query.
    pub(super) required_speed: u64,
    /// The sum of the members' prices, in minor units per hour. `price_limit` is the lowest limit
    /// that admits all members and a verifier.
    pub(super) price_sum: u128,
    pub(super) price_limit: u128,
}

impl MachineSelection {
    /// Selects machines for rounds. Returns `None` if too few are offered or no machine of a second
    /// owner could verify them. `verifiers` are the machines that may verify without being members.
    pub(super) fn select(
        mut offered: Vec<Candidate>,
        verifiers: &[Candidate],
        machines: Option<u32>,
    ) -> Option<Self> {
        offered.sort_by_key(|candidate| candidate.price);
        if let Some(machines) = machines {
            return Self::best(&offered, verifiers, machines as usize);
        }
        let selections: Vec<Self> = (1..=DEFAULT_MACHINES_MAX)
            .filter_map(|machines| Self::best(&offered, verifiers, machines as usize))
            .collect();
        let fastest = selections.iter().map(Self::speed).fold(0.0, f64::max);
        selections.into_iter().rfind(|selection| selection.speed() >= SPEED_FRACTION_MIN * fastest)
    }

    fn speed(&self) -> f64 {
        f64::from(self.machines) * self.slowest_in_precision()
    }

    /// Returns the lowest `fgemm` speed of a member, corrected for the training's precision.
    pub(super) fn slowest_in_precision(&self) -> f64 {
        self.members.iter().map(Candidate::speed_in_precision).fold(f64::INFINITY, f64::min)
    }

    /// Returns the speed of the members' products in int8 relative to f32. In step-synchronous training
    /// their speeds add up, whereas the slowest member determines the length of a round.
    pub(super) fn int8_speedup(&self, is_step: bool) -> f64 {
        let together = |speedup: fn(&Candidate) -> f64| {
            let speeds = self.members.iter().map(|of| of.gain * of.speed as f64 * speedup(of));
            if is_step { speeds.sum() } else { speeds.fold(f64::INFINITY, f64::min) }
        };
        together(|member| member.precision.int8_speedup) / together(|_| 1.0)
    }

    /// Returns the selection that minimises cost times duration, so twice the speed may cost twice
    /// as much.
    fn best(offered: &[Candidate], verifiers: &[Candidate], machines: usize) -> Option<Self> {
        let score = |selection: &Self| {
            selection.price_sum.max(1) as f64 / (selection.speed() * selection.speed())
        };
        let selections = offered.iter().filter_map(|slowest| {
            Self::cheapest_with_speed(offered, verifiers, machines, slowest.speed)
        });
        selections.min_by(|a, b| score(a).total_cmp(&score(b)))
    }

    /// Selects the cheapest machines of at least `speed`, one per owner, as the market would.
    fn cheapest_with_speed(
        offered: &[Candidate],
        verifiers: &[Candidate],
        machines: usize,
        speed: u64,
    ) -> Option<Self> {
        let mut owners = BTreeSet::new();
        let fast = offered.iter().filter(|of| of.speed >= speed && owners.insert(&of.owner));
        let members: Vec<&Candidate> = fast.take(machines).collect();
        let most_expensive = *members.last().filter(|_| members.len() == machines)?;
        let independent =
            members.iter().copied().chain(verifiers).filter(|of| of.owner != most_expensive.owner);
        let price_limit = independent.map(|of| of.price).min()?.max(most_expensive.price);
        let others = verifiers.iter().filter(|of| {
            of.price <= price_limit && members.iter().all(|member| member.id != of.id)
        });
        let non_members = others.cloned().collect();
        let slowest = members.iter().map(|member| member.speed).min()?;
        Some(Self {
            machines: machines as u32,
            slowest,
            required_speed: (REQUIRED_SPEED_FRACTION * slowest as f64) as u64,
            price_sum: members.iter().map(|member| member.price).sum(),
            price_limit,
            members: members.into_iter().cloned().collect(),
            non_members,
        })
    }

    /// Returns every selection of this many machines that an order for step-synchronous training
    /// can obtain by requiring a minimum speed.
    pub(super) fn for_steps(offered: &[Candidate], machines: u32) -> Vec<Self> {
        let mut offered: Vec<&Candidate> = offered.iter().collect();
        offered.sort_by_key(|candidate| candidate.price);
        let speeds: BTreeSet<u64> = offered.iter().map(|candidate| candidate.speed).collect();
        let mut selections: Vec<Self> = speeds
            .into_iter()
            .filter_map(|speed| Self::for_steps_with_speed(&offered, machines as usize, speed))
            .collect();
        selections.dedup();
        selections
    }

    /// Selects machines of at least `speed` as the ledger does: the cheapest of each owner, and then
    /// the cheapest of the rest. At least two owners are needed. A single machine comes with its
    /// verifier, which the ledger recruits under the same query and price limit.
    fn for_steps_with_speed(offered: &[&Candidate], machines: usize, speed: u64) -> Option<Self> {
        let ranked = |speed: u64| {
            let mut owners = BTreeSet::new();
            let fast = offered.iter().copied().filter(|offer| offer.speed >= speed);
            let (first, rest): (Vec<_>, Vec<_>) =
                fast.partition(|offer| owners.insert(&offer.owner));
            first.into_iter().chain(rest)
        };
        let needed = machines.max(2);
        let mut members: Vec<Candidate> = ranked(speed).take(needed).cloned().collect();
        if members.len() < needed || members.iter().all(|member| member.owner == members[0].owner) {
            return None;
        }
        let highest_price = members.iter().map(|member| member.price).max()?;
        let slowest = members.iter().map(|member| member.speed).min()? as f64;
        let excluded = offered
            .iter()
            .filter(|offer| offer.speed < speed && offer.price <= highest_price)
            .map(|offer| offer.speed as f64)
            .fold(0.0, f64::max);
        if excluded > EXCLUDED_SPEED_FRACTION_MAX * slowest {
            return None;
        }
        let required_speed =
            (REQUIRED_SPEED_FRACTION * slowest).max(f64::midpoint(excluded, slowest)) as u64;
        let replacement = ranked(required_speed).nth(needed).map(|offer| offer.price);
        let price_limit = replacement
            .filter(|price| *price <= highest_price.saturating_mul(REPLACEMENT_PRICE_FACTOR))
            .map_or(highest_price, |price| price.max(highest_price));
        let non_members = members.split_off(machines);
        Some(Self {
            machines: machines as u32,
            slowest: members.iter().map(|member| member.speed).min()?,
            required_speed,
            price_sum: members.iter().map(|member| member.price).sum(),
            price_limit,
            members,
            non_members,
        })
    }

    /// Returns the same selection under pessimistic assumptions: no machine trains faster than its
    /// `fgemm` speed, none gains from int8, and none is nearby.
    pub(super) fn worst_case(&self) -> Self {
        let mut selection = self.clone();
        for machine in selection.members.iter_mut().chain(&mut selection.non_members) {
            (machine.gain, machine.is_nearby) =
                (if machine.is_gpu { machine.gain } else { 1.0 }, false);
            machine.precision.factor = machine.precision.factor_without_gain;
        }
        selection
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds offers from (owner, price, speed).
    fn candidates(offered: &[(u8, u128, u64)]) -> Vec<Candidate> {
        let candidate = |(id, &(owner, price, speed)): (u8, &(u8, u128, u64))| Candidate {
            id: vec![id],
            owner: vec![owner],
            price,
            speed,
            gain: 1.0,
            precision: PrecisionSpeed::default(),
            is_gpu: false,
            is_nearby: false,
            round_trip_s: 0.0,
        };
        (0..).zip(offered).map(candidate).collect()
    }

    /// Selects for rounds, and returns (machine count, slowest speed, price limit).
    fn chosen(offered: &[(u8, u128, u64)], machines: Option<u32>) -> Option<(u32, u64, u128)> {
        MachineSelection::select(candidates(offered), &candidates(offered), machines)
            .map(|selection| (selection.machines, selection.slowest, selection.price_limit))
    }

    /// Returns (slowest speed, required speed, price limit) of each selection for steps.
    fn for_steps(offered: &[(u8, u128, u64)], machines: u32) -> Vec<(u64, u64, u128)> {
        let selections = MachineSelection::for_steps(&candidates(offered), machines);
        selections.iter().map(|s| (s.slowest, s.required_speed, s.price_limit)).collect()
    }

    #[test]
    fn the_order_excludes_cheaper_machines_and_admits_a_replacement() {
        let offered = [(1, 3, 800), (2, 6, 1000), (3, 7, 1000), (4, 12, 1000), (5, 99, 1000)];
        assert_eq!(for_steps(&offered, 2), [(800, 560, 7), (1000, 900, 12)]);
        assert_eq!(for_steps(&offered, 4), [(800, 560, 12), (1000, 900, 99)]);
        // No query separates the speeds 990 and 1000 reliably.
        assert_eq!(for_steps(&[(1, 3, 990), (2, 6, 1000), (3, 7, 1000)], 2), [(990, 693, 7)]);
    }

    #[test]
    fn the_order_for_one_machine_admits_a_verifier_of_another_owner() {
        assert_eq!(for_steps(&[(1, 10, 1000), (1, 10, 1000)], 1), []);
        assert_eq!(for_steps(&[(1, 10, 1000), (2, 30, 200)], 1), [(1000, 140, 30)]);
    }

    #[test]
    fn machines_of_similar_speed_train_together() {
        let unlike = [(1, 12, 100), (2, 6, 50), (3, 3, 25)];
        assert_eq!(chosen(&unlike, None), Some((2, 50, 12)));
        assert_eq!(chosen(&unlike, Some(3)), Some((3, 25, 12)));
        assert_eq!(chosen(&unlike, Some(4)), None);
        assert_eq!(
            chosen(&[(1, 10, 100), (2, 11, 90), (3, 1, 5), (4, 12, 95), (5, 900, 110)], None),
            Some((3, 90, 12))
        );
    }

    #[test]
    fn steps_take_further_machines_of_an_owner_once_every_owner_has_one() {
        let offered =
            candidates(&[(1, 1, 100), (1, 2, 100), (1, 4, 100), (2, 8, 100), (3, 32, 100)]);
        let prices = |offers: usize, machines| {
            let selection = MachineSelection::for_steps(&offered[..offers], machines).pop()?;
            Some((selection.price_sum, selection.price_limit))
        };
        assert_eq!((prices(5, 3), prices(5, 4)), (Some((41, 32)), Some((43, 32))));
        assert_eq!((prices(4, 3), prices(4, 4)), (Some((11, 8)), Some((15, 8))));
        assert_eq!((prices(3, 3), prices(4, 5)), (None, None));
    }

    #[test]
    fn a_selection_for_rounds_has_one_machine_per_owner() {
        let offered = [(1, 10, 100), (1, 10, 100), (1, 10, 100), (2, 30, 100)];
        assert_eq!(chosen(&offered, None), Some((2, 100, 30)));
        assert_eq!(chosen(&offered, Some(3)), None);
    }

    #[test]
    fn a_single_member_needs_a_machine_that_may_verify() {
        let all = candidates(&[(1, 10, 100), (2, 5, 100), (3, 30, 100)]);
        let select = |verifiers: &[Candidate]| {
            let selection = MachineSelection::select(all[..1].to_vec(), verifiers, None)?;
            Some((selection.price_limit, selection.non_members))
        };
        assert_eq!(select(&all[..1]), None);
        assert_eq!(select(&all[2..]), Some((30, all[2..].to_vec())));
        assert_eq!(select(&all), Some((10, all[1..2].to_vec())));
    }

    #[test]
    fn another_owners_machine_must_be_affordable() {
        assert_eq!(chosen(&[(1, 10, 100), (1, 10, 100)], None), None);
        assert_eq!(chosen(&[(1, 10, 100), (2, 30, 100)], Some(1)), Some((1, 100, 30)));
    }
}
