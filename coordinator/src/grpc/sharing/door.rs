//! Who has knocked lately. Keys cost nothing and account ids are public, so places are shared out by what a stranger cannot make up:
//! the invitation and the caller's address. There is no limit for an owner alone, since anybody could use it up.

use matrixai_proto::v1::EnrolMachine;
use matrixai_state::ids::{AccountId, MachineId};
use std::{
    cmp::Reverse,
    collections::BTreeMap,
    net::Ipv6Addr,
    time::{Duration, Instant},
};

/// A knock is forgotten unless it is repeated within this time; workers knock every second.
const LIFE: Duration = Duration::from_secs(10);
/// How often what is forgotten gives its place back.
const SWEEP_EVERY: Duration = Duration::from_secs(1);
/// Machines that wait under one invitation of one owner, from one address, and in all (32 MiB at most).
const PER_INVITATION_MAX: usize = 16;
const PER_NETWORK_MAX: usize = 64;
const KNOCKS_MAX: usize = 4_096;

/// An owner, and what he shares with his machines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Invited {
    pub(super) owner: AccountId,
    pub(super) invitation: [u8; 8],
}

#[derive(Debug, Clone)]
pub(super) struct Knock {
    pub(super) invited: Invited,
    pub(super) machine: MachineId,
    /// None: this machine.
    pub(super) from: Option<Ipv6Addr>,
    pub(super) enrolment: EnrolMachine,
}

/// Whose places are taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Full {
    Invitation,
    Network,
}

#[derive(Debug, Default)]
pub(in crate::grpc) struct Door {
    waiting: BTreeMap<(Invited, MachineId), Waiting>,
    by_network: BTreeMap<Option<Ipv6Addr>, usize>,
    swept: Option<Instant>,
}

#[derive(Debug)]
struct Waiting {
    knock: Knock,
    first: Instant,
    last: Instant,
}

impl Door {
    /// Remembers a knock. Who has a place keeps it as long as he knocks, unless all are taken and his address has most of them.
    pub(super) fn hear(&mut self, knock: Knock, now: Instant) -> Result<(), Full> {
        self.sweep(now);
        let key = (knock.invited, knock.machine);
        if let Some(known) = self.waiting.get_mut(&key) {
            (known.knock.enrolment, known.last) = (knock.enrolment, now);
            return Ok(());
        }
        if self.under(knock.invited).count() >= PER_INVITATION_MAX {
            return Err(Full::Invitation);
        }
        let has = self.places_of(knock.from);
        if has >= PER_NETWORK_MAX || (self.waiting.len() >= KNOCKS_MAX && !self.make_room(has)) {
            return Err(Full::Network);
        }
        *self.by_network.entry(knock.from).or_default() += 1;
        self.waiting.insert(key, Waiting { knock, first: now, last: now });
        Ok(())
    }

    /// Those under an invitation, the oldest first.
    pub(super) fn waiting(&self, invited: Invited, now: Instant) -> Vec<Knock> {
        let mut found: Vec<&Waiting> = self.under(invited).filter(|waiting| waiting.lives(now)).collect();
        found.sort_by_key(|waiting| waiting.first);
        found.into_iter().map(|waiting| waiting.knock.clone()).collect()
    }

    fn under(&self, invited: Invited) -> impl Iterator<Item = &Waiting> {
        let all = (invited, MachineId([0; 20]))..=(invited, MachineId([u8::MAX; 20]));
        self.waiting.range(all).map(|(_, waiting)| waiting)
    }

    fn places_of(&self, network: Option<Ipv6Addr>) -> usize {
        self.by_network.get(&network).copied().unwrap_or(0)
    }

    /// For an address that `has` so many places, takes one from an address with more: the one that was silent for longest.
    fn make_room(&mut self, has: usize) -> bool {
        let most = self.by_network.values().copied().max().unwrap_or(0);
        if most <= has {
            return false;
        }
        let richest = self.waiting.iter().filter(|(_, waiting)| self.places_of(waiting.knock.from) == most);
        let Some((&key, waiting)) = richest.max_by_key(|(_, waiting)| Reverse(waiting.last)) else { return false };
        if most == 1 {
            self.by_network.remove(&waiting.knock.from);
        } else {
            self.by_network.insert(waiting.knock.from, most - 1);
        }
        self.waiting.remove(&key).is_some()
    }

    fn sweep(&mut self, now: Instant) {
        if self.swept.is_some_and(|swept| now.saturating_duration_since(swept) < SWEEP_EVERY) {
            return;
        }
        self.swept = Some(now);
        self.waiting.retain(|_, waiting| waiting.lives(now));
        self.by_network.clear();
        for waiting in self.waiting.values() {
            *self.by_network.entry(waiting.knock.from).or_default() += 1;
        }
    }
}

impl Waiting {
    fn lives(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.last) < LIFE
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    /// The machine of a number, under an invitation of its own.
    fn knock(number: usize, network: usize) -> Knock {
        let (mut machine, invitation) = ([0; 20], (number as u64).to_be_bytes());
        machine[..8].copy_from_slice(&invitation);
        let (invited, from) = (Invited { owner: AccountId([1; 20]), invitation }, Ipv6Addr::from_bits(network as u128));
        Knock { invited, machine: MachineId(machine), from: Some(from), enrolment: EnrolMachine::default() }
    }

    #[test]
    fn who_stops_knocking_is_forgotten_and_leaves_his_place() {
        let (mut door, begun) = (Door::default(), Instant::now());
        (0..PER_NETWORK_MAX).for_each(|number| door.hear(knock(number, 0), begun).unwrap());
        assert_eq!(door.hear(knock(99, 0), begun), Err(Full::Network));
        door.hear(knock(0, 0), begun + LIFE / 2).unwrap();
        let found = |door: &Door, number| door.waiting(knock(number, 0).invited, begun + LIFE).len();
        assert_eq!((found(&door, 0), found(&door, 1)), (1, 0));
        door.hear(knock(99, 0), begun + LIFE).unwrap();
        assert_eq!(door.waiting.len(), 2);
    }

    #[test]
    fn a_flood_from_many_addresses_pushes_out_its_own() {
        let (mut door, begun) = (Door::default(), Instant::now());
        let (early, late) = (knock(usize::MAX, usize::MAX), knock(usize::MAX - 1, usize::MAX - 1));
        door.hear(early.clone(), begun).unwrap();
        let later = begun + Duration::from_millis(1);
        let heard = (0..KNOCKS_MAX + 200).filter(|number| door.hear(knock(*number, number / 50), later).is_ok());
        assert!(heard.count() > KNOCKS_MAX);
        door.hear(late.clone(), later).unwrap();
        assert_eq!([early, late].map(|honest| door.waiting(honest.invited, later).len()), [1, 1]);
        assert_eq!((door.waiting.len(), door.by_network.values().sum()), (KNOCKS_MAX, KNOCKS_MAX));
    }
}
