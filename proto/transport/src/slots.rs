//! Connection slots, shared fairly among client addresses. An address gets another slot as long as
//! it holds no more than are still free. One address alone can take half of the slots, and two
//! greedy ones get a third each. No address can take all slots, yet the many clients behind one NAT
//! or proxy are not limited to a single client's share (dynamic thresholds: Choudhury and Hahne,
//! IEEE/ACM Transactions on Networking 6(2), 1998).

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv6Addr},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

/// A pool of connection slots, each held through a [`ConnectionSlot`].
#[derive(Debug)]
pub struct ConnectionSlots {
    max: usize,
    per_address_max: usize,
    usage: Mutex<Usage>,
}

#[derive(Debug, Default)]
struct Usage {
    total: usize,
    by_network: BTreeMap<Network, usize>,
}

/// The unit of per-address limits: an IPv4 address, or the /64 IPv6 prefix that one customer is
/// assigned.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Network(u128);

/// A held connection slot, which is released on drop.
#[derive(Debug)]
pub struct ConnectionSlot {
    slots: Arc<ConnectionSlots>,
    network: Network,
}

impl ConnectionSlots {
    /// Creates a pool of `max` slots with at most `per_address_max` per address. With 0, only the
    /// fair share limits an address.
    pub fn new(max: usize, per_address_max: usize) -> Arc<Self> {
        let per_address_max = if per_address_max == 0 { usize::MAX } else { per_address_max };
        Arc::new(Self { max, per_address_max, usage: Mutex::default() })
    }

    /// Acquires a slot for a client at this address, or returns `None` if the address already has
    /// its share.
    pub fn try_acquire(self: &Arc<Self>, from: IpAddr) -> Option<ConnectionSlot> {
        self.try_acquire_if(from, |held, free| held <= free && held < self.per_address_max)
    }

    /// Acquires a slot for an authenticated coordinator of the cluster, regardless of its address's
    /// share.
    pub(crate) fn try_acquire_trusted(self: &Arc<Self>, from: IpAddr) -> Option<ConnectionSlot> {
        self.try_acquire_if(from, |_, _| true)
    }

    fn try_acquire_if(
        self: &Arc<Self>,
        from: IpAddr,
        allowed: impl FnOnce(usize, usize) -> bool,
    ) -> Option<ConnectionSlot> {
        let network = Network::of(from);
        let mut usage = self.usage();
        let free = self.max.saturating_sub(usage.total);
        let held = usage.by_network.get(&network).copied().unwrap_or(0);
        if free == 0 || !allowed(held, free) {
            return None;
        }
        usage.total += 1;
        usage.by_network.insert(network, held + 1);
        Some(ConnectionSlot { slots: Arc::clone(self), network })
    }

    /// Locks the counts of used connection slots, ignoring poisoning, because they are always
    /// consistent.
    fn usage(&self) -> MutexGuard<'_, Usage> {
        self.usage.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ConnectionSlot {
    pub(crate) fn network(&self) -> Ipv6Addr {
        Ipv6Addr::from_bits(self.network.0)
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut usage = self.slots.usage();
        usage.total = usage.total.saturating_sub(1);
        let left = usage.by_network.get(&self.network).map_or(0, |held| held.saturating_sub(1));
        if left == 0 {
            usage.by_network.remove(&self.network);
        } else {
            usage.by_network.insert(self.network, left);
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

    /// Acquires connection slots for a client address until it is refused.
    fn greedy(slots: &Arc<ConnectionSlots>, from: &str) -> Vec<ConnectionSlot> {
        std::iter::from_fn(|| slots.try_acquire(address(from))).collect()
    }

    #[test]
    fn a_greedy_address_leaves_slots_for_others() {
        let slots = ConnectionSlots::new(1_000, 0);
        let first = greedy(&slots, "192.0.2.1");
        assert_eq!(first.len(), 501);
        let second = greedy(&slots, "192.0.2.2");
        assert_eq!(second.len(), 250);
        assert!(
            greedy(&slots, "::ffff:192.0.2.1").is_empty(),
            "the same address in IPv4-mapped form"
        );
        let third = greedy(&slots, "2001:db8::1");
        assert!(
            greedy(&slots, "2001:db8::ffff").is_empty() && !third.is_empty(),
            "one customer's addresses"
        );
        assert!(slots.try_acquire(address("2001:db8:0:1::1")).is_some(), "another's");
        drop(first);
        assert!(
            slots.try_acquire(address("192.0.2.2")).is_some(),
            "released slots are shared again"
        );
        drop((second, third));
        assert_eq!(slots.usage().total, 0);
        assert!(slots.usage().by_network.is_empty());
    }

    #[test]
    fn the_per_address_limit_exempts_coordinators_but_the_total_does_not() {
        let slots = ConnectionSlots::new(10, 2);
        let untrusted = greedy(&slots, "127.0.0.1");
        assert_eq!(untrusted.len(), 2);
        let own: Vec<ConnectionSlot> =
            std::iter::from_fn(|| slots.try_acquire_trusted(address("127.0.0.1"))).collect();
        assert_eq!(own.len(), 8);
        assert!(slots.try_acquire(address("192.0.2.1")).is_none());
    }
}
