//! Which of the offered machines train a language model together. Each has one virtual worker, so a round takes as long as the slowest
//! needs, and a slow machine more can make all slower.

/// Machines that train together unless more are asked for: with three a majority decides on each checkpoint.
const USUAL: usize = 3;
/// A crew of one more is taken if it has this share of the speed of the best smaller one.
const NEARLY: f64 = 0.85;

/// An offered machine that could take part.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Candidate {
    pub(super) owner: Vec<u8>,
    /// Minor units an hour.
    pub(super) price: u128,
    /// Measured `fgemm`, operations a second.
    pub(super) speed: u64,
    /// Its expected training speed over that.
    pub(super) gain: f64,
    /// Whether its round trip is so short that it shares a network with the coordinators.
    pub(super) is_nearby: bool,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct Crew {
    pub(super) machines: u32,
    pub(super) members: Vec<Candidate>,
    /// The other machines within the price limit, from which verifiers are drawn first.
    pub(super) outsiders: Vec<Candidate>,
    /// Speed of the slowest member.
    pub(super) slowest: u64,
    /// Minor units an hour: of all members together, and the limit under which they and a verifier are to be had.
    pub(super) price_sum: u128,
    pub(super) price_limit: u128,
}

impl Crew {
    /// None where too few are offered, or no second owner's machine could check them.
    pub(super) fn of(mut offered: Vec<Candidate>, machines: Option<u32>) -> Option<Self> {
        offered.sort_by_key(|candidate| candidate.price);
        if let Some(machines) = machines {
            return Self::best(&offered, machines as usize);
        }
        let crews: Vec<Self> = (1..=USUAL).filter_map(|machines| Self::best(&offered, machines)).collect();
        let quickest = crews.iter().map(Self::speed).fold(0.0, f64::max);
        crews.into_iter().rfind(|crew| crew.speed() >= NEARLY * quickest)
    }

    fn speed(&self) -> f64 {
        f64::from(self.machines) * self.slowest as f64
    }

    /// The one with the least cost times duration: twice as fast may cost twice as much.
    fn best(offered: &[Candidate], machines: usize) -> Option<Self> {
        let burden = |crew: &Self| crew.price_sum.max(1) as f64 / (crew.speed() * crew.speed());
        let crews = offered.iter().filter_map(|slowest| Self::above(offered, machines, slowest.speed));
        crews.min_by(|a, b| burden(a).total_cmp(&burden(b)))
    }

    /// The cheapest of at least this speed, one of an owner, as the market takes them.
    fn above(offered: &[Candidate], machines: usize, speed: u64) -> Option<Self> {
        let (mut members, mut others) = (Vec::<&Candidate>::new(), Vec::new());
        for candidate in offered {
            let is_new = members.iter().all(|member| member.owner != candidate.owner);
            let takes_part = is_new && candidate.speed >= speed && members.len() < machines;
            if takes_part { &mut members } else { &mut others }.push(candidate);
        }
        let dearest = *members.last().filter(|_| members.len() == machines)?;
        let checker = offered.iter().find(|candidate| candidate.owner != dearest.owner)?;
        let price_limit = dearest.price.max(checker.price);
        others.retain(|candidate| candidate.price <= price_limit);
        Some(Self {
            machines: machines as u32,
            slowest: members.iter().map(|member| member.speed).min()?,
            price_sum: members.iter().map(|member| member.price).sum(),
            price_limit,
            members: members.into_iter().cloned().collect(),
            outsiders: others.into_iter().cloned().collect(),
        })
    }

    /// The same machines if they train no faster than `fgemm` and are all far away.
    pub(super) fn at_worst(&self) -> Self {
        let mut crew = self.clone();
        for machine in crew.members.iter_mut().chain(&mut crew.outsiders) {
            (machine.gain, machine.is_nearby) = (1.0, false);
        }
        crew
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Of (owner, price, speed): machines, the slowest, the price limit.
    fn chosen(offered: &[(u8, u128, u64)], machines: Option<u32>) -> Option<(u32, u64, u128)> {
        let offered = offered.iter().map(|&(owner, price, speed)| Candidate {
            owner: vec![owner],
            price,
            speed,
            gain: 1.0,
            is_nearby: false,
        });
        Crew::of(offered.collect(), machines).map(|crew| (crew.machines, crew.slowest, crew.price_limit))
    }

    #[test]
    fn machines_of_like_speed_train_together() {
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
    fn an_owner_has_one_machine_in_a_crew() {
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
