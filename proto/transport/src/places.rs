//! Places for connections, shared out among those who come: an address gets another one as long as it has no more of them than are
//! still free. Alone it may have half of all; two that want everything get a third each, and a quarter stays free for three more. So
//! nobody takes up all places, and the many callers behind one carrier's or proxy's address are not held to what one is
//! worth on a full server (dynamic thresholds: Choudhury and Hahne, IEEE/ACM Transactions on Networking 6(2), 1998).

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv6Addr},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

/// The places. Whoever holds a [`Place`] has one.
#[derive(Debug)]
pub struct Places {
    max: usize,
    per_address_max: usize,
    taken: Mutex<Taken>,
}

#[derive(Debug, Default)]
struct Taken {
    all: usize,
    by: BTreeMap<Network, usize>,
}

/// What counts as one address: an IPv4 address, or the 64 bits of an IPv6 address that one customer is given.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Network(u128);

/// A taken place; dropping it gives it back.
#[derive(Debug)]
pub struct Place {
    places: Arc<Places>,
    network: Network,
}

impl Places {
    /// Places for so many connections, of which one address gets `per_address_max` at most; 0 is no limit but its share.
    pub fn new(max: usize, per_address_max: usize) -> Arc<Self> {
        let per_address_max = if per_address_max == 0 { usize::MAX } else { per_address_max };
        Arc::new(Self { max, per_address_max, taken: Mutex::default() })
    }

    /// Takes a place for a caller from this address; none when it has its share.
    pub fn take(self: &Arc<Self>, from: IpAddr) -> Option<Place> {
        self.take_if(from, |has, free| has <= free && has < self.per_address_max)
    }

    /// Takes a place for one of the cluster's own, who has shown so, whatever else comes from its address.
    pub(crate) fn take_known(self: &Arc<Self>, from: IpAddr) -> Option<Place> {
        self.take_if(from, |_, _| true)
    }

    fn take_if(self: &Arc<Self>, from: IpAddr, may: impl FnOnce(usize, usize) -> bool) -> Option<Place> {
        let network = Network::of(from);
        let mut taken = self.taken();
        let free = self.max.saturating_sub(taken.all);
        let has = taken.by.get(&network).copied().unwrap_or(0);
        if free == 0 || !may(has, free) {
            return None;
        }
        taken.all += 1;
        taken.by.insert(network, has + 1);
        Some(Place { places: Arc::clone(self), network })
    }

    /// The counts are whole at any time, so a panic elsewhere spoils nothing.
    fn taken(&self) -> MutexGuard<'_, Taken> {
        self.taken.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Place {
    pub(crate) fn network(&self) -> Ipv6Addr {
        Ipv6Addr::from_bits(self.network.0)
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut taken = self.places.taken();
        taken.all = taken.all.saturating_sub(1);
        let left = taken.by.get(&self.network).map_or(0, |has| has.saturating_sub(1));
        if left == 0 {
            taken.by.remove(&self.network);
        } else {
            taken.by.insert(self.network, left);
        }
    }
}

impl Network {
    pub(crate) fn of(address: IpAddr) -> Self {
        Self(match address.to_canonical() {
            IpAddr::V4(address) => address.to_ipv6_mapped().to_bits(),
            IpAddr::V6(address) => address.to_bits() >> 64 << 64,
        })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn address(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    /// Takes places from an address until it gets no more.
    fn greedy(places: &Arc<Places>, from: &str) -> Vec<Place> {
        std::iter::from_fn(|| places.take(address(from))).collect()
    }

    #[test]
    fn whoever_takes_all_he_gets_leaves_room_for_the_next() {
        let places = Places::new(1_000, 0);
        let first = greedy(&places, "192.0.2.1");
        assert_eq!(first.len(), 501);
        let second = greedy(&places, "192.0.2.2");
        assert_eq!(second.len(), 250);
        assert!(greedy(&places, "::ffff:192.0.2.1").is_empty(), "the same address in other words");
        let third = greedy(&places, "2001:db8::1");
        assert!(greedy(&places, "2001:db8::ffff").is_empty() && !third.is_empty(), "one customer's addresses");
        assert!(places.take(address("2001:db8:0:1::1")).is_some(), "another's");
        drop(first);
        assert!(places.take(address("192.0.2.2")).is_some(), "what is given back is shared out again");
        drop((second, third));
        assert_eq!(places.taken().all, 0);
        assert!(places.taken().by.is_empty());
    }

    #[test]
    fn a_limit_holds_for_strangers_and_the_whole_for_everybody() {
        let places = Places::new(10, 2);
        let strangers = greedy(&places, "127.0.0.1");
        assert_eq!(strangers.len(), 2);
        let own: Vec<Place> = std::iter::from_fn(|| places.take_known(address("127.0.0.1"))).collect();
        assert_eq!(own.len(), 8);
        assert!(places.take(address("192.0.2.1")).is_none());
    }
}
