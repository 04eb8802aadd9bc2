//! Recent enrolment requests. Keys are free and account ids are public, so slots are limited by
//! what an attacker cannot forge: the invitation and the caller's address. There is no per-owner
//! limit, because anyone could exhaust it.

use matrixai_proto::v1::EnrolMachine;
use matrixai_state::ids::{AccountId, MachineId};
use std::{
    cmp::Reverse,
    collections::BTreeMap,
    net::Ipv6Addr,
    time::{Duration, Instant},
};

/// The time after which a request expires unless it is repeated. Workers repeat it every second.
const TTL: Duration = Duration::from_secs(10);
/// The interval at which expired machine enrolment requests are removed to make room for new ones.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// The limits on pending machines per invitation, per address, and in total (at most 32 MiB).
const PER_INVITATION_MAX: usize = 16;
const PER_NETWORK_MAX: usize = 64;
const REQUESTS_MAX: usize = 4_096;

/// An owner's account and the invitation code shared with that owner's machines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct InvitationKey {
    pub(super) owner: AccountId,
    pub(super) invitation: [u8; 8],
}

#[derive(Debug, Clone)]
pub(super) struct EnrolmentRequest {
    pub(super) invited: InvitationKey,
    pub(super) machine: MachineId,
    /// The caller's network; `None` for a local connection.
    pub(super) from: Option<Ipv6Addr>,
    pub(super) enrolment: EnrolMachine,
}

/// The limit that an enrolment request exceeded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LimitExceeded {
    Invitation,
    Network,
}

#[derive(Debug, Default)]
pub(in crate::grpc) struct PendingEnrolments {
    waiting: BTreeMap<(InvitationKey, MachineId), PendingRequest>,
    by_network: BTreeMap<Option<Ipv6Addr>, usize>,
    swept: Option<Instant>,
}

#[derive(Debug)]
struct PendingRequest {
    request: EnrolmentRequest,
    first: Instant,
    last: Instant,
}

impl PendingEnrolments {
    /// Records an enrolment request. A machine keeps its slot while it repeats the request, unless
    /// the table is full and its address holds the most slots.
    pub(super) fn record(
        &mut self,
        request: EnrolmentRequest,
        now: Instant,
    ) -> Result<(), LimitExceeded> {
        self.sweep(now);
        let key = (request.invited, request.machine);
        if let Some(known) = self.waiting.get_mut(&key) {
            (known.request.enrolment, known.last) = (request.enrolment, now);
            return Ok(());
        }
        if self.under(request.invited).count() >= PER_INVITATION_MAX {
            return Err(LimitExceeded::Invitation);
        }
        let has = self.slots_of(request.from);
        if has >= PER_NETWORK_MAX || (self.waiting.len() >= REQUESTS_MAX && !self.evict(has)) {
            return Err(LimitExceeded::Network);
        }
        *self.by_network.entry(request.from).or_default() += 1;
        self.waiting.insert(key, PendingRequest { request, first: now, last: now });
        Ok(())
    }

    /// Returns the pending requests under an invitation, oldest first.
    pub(super) fn waiting(&self, invited: InvitationKey, now: Instant) -> Vec<EnrolmentRequest> {
        let mut found: Vec<&PendingRequest> =
            self.under(invited).filter(|waiting| waiting.is_live(now)).collect();
        found.sort_by_key(|waiting| waiting.first);
        found.into_iter().map(|waiting| waiting.request.clone()).collect()
    }

    fn under(&self, invited: InvitationKey) -> impl Iterator<Item = &PendingRequest> {
        let all = (invited, MachineId([0; 20]))..=(invited, MachineId([u8::MAX; 20]));
        self.waiting.range(all).map(|(_, waiting)| waiting)
    }

    fn slots_of(&self, network: Option<Ipv6Addr>) -> usize {
        self.by_network.get(&network).copied().unwrap_or(0)
    }

    /// Frees a slot for an address that holds `has` slots, by evicting the least recently repeated
    /// request of an address that holds more.
    fn evict(&mut self, has: usize) -> bool {
        let largest_count = self.by_network.values().copied().max().unwrap_or(0);
        if largest_count <= has {
            return false;
        }
        let largest = self
            .waiting
            .iter()
            .filter(|(_, waiting)| self.slots_of(waiting.request.from) == largest_count);
        let Some((&key, waiting)) = largest.max_by_key(|(_, waiting)| Reverse(waiting.last)) else {
            return false;
        };
        if largest_count == 1 {
            self.by_network.remove(&waiting.request.from);
        } else {
            self.by_network.insert(waiting.request.from, largest_count - 1);
        }
        self.waiting.remove(&key).is_some()
    }

    fn sweep(&mut self, now: Instant) {
        if self.swept.is_some_and(|swept| now.saturating_duration_since(swept) < SWEEP_INTERVAL) {
            return;
        }
        self.swept = Some(now);
        self.waiting.retain(|_, waiting| waiting.is_live(now));
        self.by_network.clear();
        for waiting in self.waiting.values() {
            *self.by_network.entry(waiting.request.from).or_default() += 1;
        }
    }
}

impl PendingRequest {
    fn is_live(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.last) < TTL
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    /// Returns an enrolment request from test machine `number`, which has an invitation of its own.
    fn request(number: usize, network: usize) -> EnrolmentRequest {
        let (mut machine, invitation) = ([0; 20], (number as u64).to_be_bytes());
        machine[..8].copy_from_slice(&invitation);
        let (invited, from) = (
            InvitationKey { owner: AccountId([1; 20]), invitation },
            Ipv6Addr::from_bits(network as u128),
        );
        EnrolmentRequest {
            invited,
            machine: MachineId(machine),
            from: Some(from),
            enrolment: EnrolMachine::default(),
        }
    }

    #[test]
    fn a_request_that_is_not_repeated_expires_and_frees_its_slot() {
        let (mut pending, begun) = (PendingEnrolments::default(), Instant::now());
        (0..PER_NETWORK_MAX).for_each(|number| pending.record(request(number, 0), begun).unwrap());
        assert_eq!(pending.record(request(99, 0), begun), Err(LimitExceeded::Network));
        pending.record(request(0, 0), begun + TTL / 2).unwrap();
        let found = |pending: &PendingEnrolments, number| {
            pending.waiting(request(number, 0).invited, begun + TTL).len()
        };
        assert_eq!((found(&pending, 0), found(&pending, 1)), (1, 0));
        pending.record(request(99, 0), begun + TTL).unwrap();
        assert_eq!(pending.waiting.len(), 2);
    }

    #[test]
    fn a_flood_from_many_addresses_evicts_only_its_own_requests() {
        let (mut pending, begun) = (PendingEnrolments::default(), Instant::now());
        let (early, late) =
            (request(usize::MAX, usize::MAX), request(usize::MAX - 1, usize::MAX - 1));
        pending.record(early.clone(), begun).unwrap();
        let later = begun + Duration::from_millis(1);
        let heard = (0..REQUESTS_MAX + 200)
            .filter(|number| pending.record(request(*number, number / 50), later).is_ok());
        assert!(heard.count() > REQUESTS_MAX);
        pending.record(late.clone(), later).unwrap();
        assert_eq!(
            [early, late].map(|honest| pending.waiting(honest.invited, later).len()),
            [1, 1]
        );
        assert_eq!(
            (pending.waiting.len(), pending.by_network.values().sum()),
            (REQUESTS_MAX, REQUESTS_MAX)
        );
    }
}
