//! Selects the offered machines that train a language model together. Each machine runs one virtual
//! worker, so a round lasts as long as the slowest machine needs, and adding a slow machine can
//! slow down the whole job.

/// The largest number of machines selected by default. With three, a majority decides on each
/// checkpoint.
const DEFAULT_MACHINES_MAX: usize = 3;
/// A larger selection is preferred if it reaches this fraction of the fastest selection's speed.
const SPEED_FRACTION_MIN: f64 = 0.85;

/// An offered machine that could take part in the training job.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Candidate {
    pub(super) owner: Vec<u8>,
    /// The machine's price per hour, in minor units of money.
    pub(super) price: u128,
    /// The machine's measured speed on the `fgemm` matrix product benchmark, in operations per
    /// second.
    pub(super) speed: u64,
    /// The ratio of the machine's expected training speed to its speed on the `fgemm` matrix
    /// product benchmark.
    pub(super) gain: f64,
    /// Whether the round-trip time is so short that the machine must share a network with the
    /// coordinators.
    pub(super) is_nearby: bool,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct MachineSelection {
    pub(super) machines: u32,
    pub(super) members: Vec<Candidate>,
    /// The other machines within the price limit. Verifiers are elected from these first.
    pub(super) non_members: Vec<Candidate>,
    /// The speed of the slowest machine that is selected to train.
    pub(super) slowest: u64,
    /// The sum of the members' prices, in minor units per hour. `price_limit` is the lowest limit
    /// that admits all members and a verifier.
    pub(super) price_sum: u128,
    pub(super) price_limit: u128,
}

impl MachineSelection {
    /// Selects machines. Returns `None` if too few are offered or no machine of a second owner
    /// could verify them.
    pub(super) fn select(mut offered: Vec<Candidate>, machines: Option<u32>) -> Option<Self> {
        offered.sort_by_key(|candidate| candidate.price);
        if let Some(machines) = machines {
            return Self::best(&offered, machines as usize);
        }
        let selections: Vec<Self> = (1..=DEFAULT_MACHINES_MAX)
            .filter_map(|machines| Self::best(&offered, machines))
            .collect();
        let fastest = selections.iter().map(Self::speed).fold(0.0, f64::max);
        selections.into_iter().rfind(|selection| selection.speed() >= SPEED_FRACTION_MIN * fastest)
    }

    fn speed(&self) -> f64 {
        f64::from(self.machines) * self.slowest as f64
    }

    /// Returns the selection that minimises cost times duration, so twice the speed may cost twice
    /// as much.
    fn best(offered: &[Candidate], machines: usize) -> Option<Self> {
        let score = |selection: &Self| {
            selection.price_sum.max(1) as f64 / (selection.speed() * selection.speed())
        };
        let selections = offered
            .iter()
            .filter_map(|slowest| Self::cheapest_with_speed(offered, machines, slowest.speed));
        selections.min_by(|a, b| score(a).total_cmp(&score(b)))
    }

    /// Selects the cheapest machines of at least `speed`, one per owner, as the market would.
    fn cheapest_with_speed(offered: &[Candidate], machines: usize, speed: u64) -> Option<Self> {
        let (mut members, mut others) = (Vec::<&Candidate>::new(), Vec::new());
        for candidate in offered {
            let is_new = members.iter().all(|member| member.owner != candidate.owner);
            let takes_part = is_new && candidate.speed >= speed && members.len() < machines;
            if takes_part { &mut members } else { &mut others }.push(candidate);
        }
        let most_expensive = *members.last().filter(|_| members.len() == machines)?;
        let verifier = offered.iter().find(|candidate| candidate.owner != most_expensive.owner)?;
        let price_limit = most_expensive.price.max(verifier.price);
        others.retain(|candidate| candidate.price <= price_limit);
        Some(Self {
            machines: machines as u32,
            slowest: members.iter().map(|member| member.speed).min()?,
            price_sum: members.iter().map(|member| member.price).sum(),
            price_limit,
            members: members.into_iter().cloned().collect(),
            non_members: others.into_iter().cloned().collect(),
        })
    }

    /// Returns the same selection under pessimistic assumptions: no machine trains faster than its
    /// `fgemm` speed, and none is nearby.
    pub(super) fn worst_case(&self) -> Self {
        let mut selection = self.clone();
        for machine in selection.members.iter_mut().chain(&mut selection.non_members) {
            (machine.gain, machine.is_nearby) = (1.0, false);
        }
        selection
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Selects from offers of (owner, price, speed) and returns (machine count, slowest speed,
    /// price limit).
    fn chosen(offered: &[(u8, u128, u64)], machines: Option<u32>) -> Option<(u32, u64, u128)> {
        let offered = offered.iter().map(|&(owner, price, speed)| Candidate {
            owner: vec![owner],
            price,
            speed,
            gain: 1.0,
            is_nearby: false,
        });
        MachineSelection::select(offered.collect(), machines)
            .map(|selection| (selection.machines, selection.slowest, selection.price_limit))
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
    fn a_selection_has_one_machine_per_owner() {
        let offered = [(1, 10, 100), (1, 10, 100), (1, 10, 100), (2, 30, 100)];
        assert_eq!(chosen(&offered, None), Some((2, 100, 30)));
        assert_eq!(chosen(&offered, Some(3)), None);
    }

    #[test]
    fn another_owners_machine_must_be_affordable() {
        assert_eq!(chosen(&[(1, 10, 100), (1, 10, 100)], None), None);
        assert_eq!(chosen(&[(1, 10, 100), (2, 30, 100)], Some(1)), Some((1, 100, 30)));
    }
}
