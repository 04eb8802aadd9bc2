//! Linearizable reads without a log entry, using Raft's ReadIndex protocol. A read is answered from
//! the applied state once the quorum has confirmed the commit index after the read arrived, and
//! that index has been applied locally.
//!
//! Reads that arrive together share one ReadIndex request. Raft may drop requests (no leader, no
//! committed entry in the leader's term, a lost message), so an unanswered request is repeated with
//! a new context until the read times out.
//!
//! A bounded-staleness read is answered immediately if the newest confirmed view is recent enough.
//! A view's age is counted from when its request was **sent**, on the local monotonic clock, so no
//! other clock is trusted. Otherwise the read waits like any other, and its request refreshes the
//! view for later reads.

use crate::plants::{Plant, planted};
use std::collections::BTreeMap;

/// The maximum number of waiting reads.
pub const READS_MAX: usize = 65_536;
/// The maximum number of ReadIndex requests in flight. Later reads share the next request.
const REQUESTS_MAX: usize = 8;
/// The time after which an unanswered ReadIndex request is repeated.
const RETRY_MS: u64 = 250;
/// The time after which a read fails and the client is told to retry.
const READ_TIMEOUT_MS: u64 = 5_000;

/// The consistency that a read requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadMode {
    /// The read must see every write that any coordinator acknowledged before the read started.
    Linearizable,
    /// The view includes every write acknowledged anywhere at least `age_ms` before the read
    /// started.
    Bounded {
        /// The maximum staleness of the state that the read accepts, in milliseconds.
        age_ms: u64,
    },
}

/// The reads that are waiting for a view. `T` identifies a reader.
#[derive(Debug)]
pub struct ReadQueue<T> {
    /// The next request context. It starts at a random value, so that replies to an earlier process
    /// are not confused with this one's.
    next_context: u64,
    /// The reads that have no ReadIndex request yet.
    new: Vec<Reader<T>>,
    in_flight: BTreeMap<u64, ReadIndexRequest<T>>,
    /// The reads that are confirmed at an index that has not been applied yet.
    confirmed: BTreeMap<u64, ReadIndexRequest<T>>,
    waiting: usize,
    /// The time before which every acknowledged write is included in the applied state.
    fresh_at: Option<u64>,
}

#[derive(Debug)]
struct Reader<T> {
    to: T,
    since: u64,
}

#[derive(Debug)]
struct ReadIndexRequest<T> {
    readers: Vec<Reader<T>>,
    sent_at: u64,
}

impl<T> ReadQueue<T> {
    /// Creates an empty queue of reads, whose Raft ReadIndex requests are numbered upwards from
    /// `first_context`.
    pub fn new(first_context: u64) -> Self {
        Self {
            next_context: first_context,
            new: Vec::new(),
            in_flight: BTreeMap::new(),
            confirmed: BTreeMap::new(),
            waiting: 0,
            fresh_at: None,
        }
    }

    /// Whether the applied state is already fresh enough for a read with the consistency `mode`.
    pub fn is_fresh(&self, mode: ReadMode, now: u64) -> bool {
        match mode {
            ReadMode::Linearizable => false,
            ReadMode::Bounded { age_ms } => self
                .fresh_at
                .is_some_and(|at| planted(Plant::BoundIgnored) || now.saturating_sub(at) <= age_ms),
        }
    }

    /// Queues a read, or returns it if too many are waiting.
    pub fn add(&mut self, to: T, now: u64) -> Result<(), T> {
        if self.waiting == READS_MAX {
            return Err(to);
        }
        self.waiting += 1;
        self.new.push(Reader { to, since: now });
        Ok(())
    }

    /// Returns the context of a ReadIndex request to send now, if one is needed.
    pub fn next_request(&mut self, now: u64) -> Option<u64> {
        let lost: Vec<u64> = self
            .in_flight
            .iter()
            .filter(|(_, request)| now.saturating_sub(request.sent_at) >= RETRY_MS)
            .map(|(context, _)| *context)
            .collect();
        for context in lost {
            if let Some(request) = self.in_flight.remove(&context) {
                self.new.extend(request.readers);
            }
        }
        if self.new.is_empty() || self.in_flight.len() == REQUESTS_MAX {
            return None;
        }
        let context = self.next_context;
        self.next_context = self.next_context.wrapping_add(1);
        self.in_flight.insert(
            context,
            ReadIndexRequest { readers: std::mem::take(&mut self.new), sent_at: now },
        );
        Some(context)
    }

    /// Records the quorum's confirmation that `index` was the commit index for the request
    /// `context`.
    pub fn confirmed(&mut self, context: u64, index: u64) {
        if let Some(request) = self.in_flight.remove(&context) {
            let none = ReadIndexRequest { readers: Vec::new(), sent_at: 0 };
            let confirmed = self.confirmed.entry(index).or_insert(none);
            confirmed.sent_at = confirmed.sent_at.max(request.sent_at);
            confirmed.readers.extend(request.readers);
        }
    }

    /// Returns the highest index that a confirmed read needs in its view; 0 if no read is waiting
    /// for one.
    pub fn confirmed_through(&self) -> u64 {
        self.confirmed.last_key_value().map_or(0, |(index, _)| *index)
    }

    /// Removes and returns the reads that a view at the index `applied` can answer.
    pub fn ready(&mut self, applied: u64) -> Vec<T> {
        let later = self.confirmed.split_off(&applied.saturating_add(1));
        let ready = std::mem::replace(&mut self.confirmed, later);
        self.fresh_at =
            ready.values().map(|request| Some(request.sent_at)).fold(self.fresh_at, Option::max);
        let readers = ready.into_values().flat_map(|request| request.readers);
        let ready: Vec<T> = readers.map(|reader| reader.to).collect();
        self.waiting -= ready.len();
        ready
    }

    /// Removes and returns the reads that have timed out.
    pub fn take_expired(&mut self, now: u64) -> Vec<T> {
        let mut expired = Vec::new();
        let queues = [&mut self.new].into_iter();
        let requests = self.in_flight.values_mut().chain(self.confirmed.values_mut());
        for readers in queues.chain(requests.map(|request| &mut request.readers)) {
            expired.extend(
                readers
                    .extract_if(.., |reader| now.saturating_sub(reader.since) >= READ_TIMEOUT_MS),
            );
        }
        self.waiting -= expired.len();
        expired.into_iter().map(|reader| reader.to).collect()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_read_waits_for_the_quorum_and_for_apply() {
        let mut reads = ReadQueue::new(7);
        reads.add("a", 0).unwrap();
        reads.add("b", 0).unwrap();
        assert_eq!(reads.next_request(0), Some(7), "both share one question");
        assert_eq!(reads.next_request(0), None);
        reads.confirmed(7, 10);
        assert!(reads.ready(9).is_empty());
        assert_eq!(reads.ready(10), ["a", "b"]);
    }

    #[test]
    fn a_read_never_joins_an_earlier_request() {
        let mut reads = ReadQueue::new(0);
        reads.add("a", 0).unwrap();
        assert_eq!(reads.next_request(0), Some(0));
        reads.add("b", 1).unwrap();
        reads.confirmed(0, 5);
        assert_eq!(reads.ready(5), ["a"]);
        assert_eq!(reads.next_request(1), Some(1));
    }

    #[test]
    fn a_bounded_read_counts_age_from_when_the_quorum_was_asked() {
        let mut reads = ReadQueue::new(0);
        let bounded = ReadMode::Bounded { age_ms: 100 };
        assert!(!reads.is_fresh(bounded, 0), "nothing was ever confirmed");
        reads.add("a", 1_000).unwrap();
        assert_eq!(reads.next_request(1_000), Some(0));
        reads.confirmed(0, 5);
        assert!(reads.ready(4).is_empty());
        assert!(!reads.is_fresh(bounded, 1_000), "confirmed, but not applied here");
        assert_eq!(reads.ready(5), ["a"]);
        assert!(reads.is_fresh(bounded, 1_100));
        assert!(!reads.is_fresh(bounded, 1_101));
        assert!(!reads.is_fresh(ReadMode::Linearizable, 1_000));
    }

    #[test]
    fn lost_requests_are_repeated_until_the_read_times_out() {
        let mut reads = ReadQueue::new(0);
        reads.add("a", 0).unwrap();
        assert_eq!(reads.next_request(0), Some(0));
        assert_eq!(reads.next_request(RETRY_MS), Some(1));
        reads.confirmed(0, 5);
        assert!(
            reads.ready(5).is_empty(),
            "the answer to the lost question came too late to be told apart"
        );
        assert!(reads.take_expired(READ_TIMEOUT_MS - 1).is_empty());
        assert_eq!(reads.take_expired(READ_TIMEOUT_MS), ["a"]);
        reads.confirmed(1, 6);
        assert!(reads.ready(6).is_empty());
    }

    #[test]
    fn the_number_of_readers_is_bounded() {
        let mut reads = ReadQueue::new(0);
        for reader in 0..READS_MAX {
            reads.add(reader, 0).unwrap();
        }
        assert_eq!(reads.add(READS_MAX, 0), Err(READS_MAX));
        reads.take_expired(READ_TIMEOUT_MS);
        reads.add(0, 0).unwrap();
    }
}
