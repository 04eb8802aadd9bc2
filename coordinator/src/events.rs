//! An in-memory ring buffer of the newest events, indexed by log position. It feeds `watch`, the
//! web pages and notifications.
//!
//! The buffer is refilled by log replay at start-up and drops its oldest events when full. Events
//! from before a snapshot are never in it, so it tracks the index from which it is complete.

use matrixai_state::Event;
use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};
use tokio::sync::watch;

/// The number of events that the in-memory ring buffer holds. A request for older events fails.
pub(crate) const EVENTS_MAX: usize = 10_000;

/// An event with its position in the log.
#[derive(Debug)]
pub(crate) struct LoggedEvent {
    /// The index of the log entry that caused the event.
    pub(crate) index: u64,
    /// The ledger time of that entry, in milliseconds since the Unix epoch.
    pub(crate) now_ms: u64,
    /// The event that the log entry caused.
    pub(crate) event: Event,
}

/// Some of the requested events are no longer in memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "events before log index {oldest} are no longer in memory: start there, or read the exported \
     log"
)]
pub(crate) struct Lagged {
    /// The first log index whose events are all still in memory.
    pub(crate) oldest: u64,
}

/// A ring buffer of the newest [`EVENTS_MAX`] events.
#[derive(Debug)]
pub(crate) struct EventRing {
    ring: Mutex<Ring>,
    /// The total number of events pushed. A change wakes the subscribers.
    pushed: watch::Sender<u64>,
}

#[derive(Debug, Default)]
struct Ring {
    events: VecDeque<Arc<LoggedEvent>>,
    /// The sequence number of the first event in `events`, counted from 0 at process start.
    first: u64,
    /// The first log index after the most recently loaded snapshot. No earlier events are
    /// available.
    complete_from: u64,
}

impl EventRing {
    /// Creates an empty ring buffer of events.
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self { ring: Mutex::default(), pushed: watch::Sender::new(0) })
    }

    /// Appends events in log order and wakes the subscribers.
    pub(crate) fn push(&self, events: impl IntoIterator<Item = LoggedEvent>) {
        let mut ring = self.lock();
        for event in events {
            if ring.events.len() == EVENTS_MAX {
                ring.events.pop_front();
                ring.first += 1;
            }
            ring.events.push_back(Arc::new(event));
        }
        let pushed = ring.first + ring.events.len() as u64;
        drop(ring);
        self.pushed.send_replace(pushed);
    }

    /// Clears the buffer because the state was replaced by the snapshot at `index`, which leaves a
    /// gap in the events.
    pub(crate) fn skip_to(&self, index: u64) {
        let mut ring = self.lock();
        ring.first += ring.events.len() as u64;
        ring.events.clear();
        ring.complete_from = index.saturating_add(1);
        let pushed = ring.first;
        drop(ring);
        self.pushed.send_replace(pushed);
    }

    /// Returns up to `limit` of the newest events whose kind matches, newest first.
    pub(crate) fn newest(
        &self,
        limit: usize,
        wanted: impl Fn(&str) -> bool,
    ) -> Vec<Arc<LoggedEvent>> {
        self.lock()
            .events
            .iter()
            .rev()
            .filter(|logged| wanted(logged.event.kind))
            .take(limit)
            .cloned()
            .collect()
    }

    /// Subscribes to the events from a log index onwards, followed by live events. An index of 0
    /// subscribes to live events only.
    ///
    /// # Errors
    /// Returns [`Lagged`] if some of those events have already been dropped.
    pub(crate) fn subscribe(self: &Arc<Self>, from_index: u64) -> Result<Subscription, Lagged> {
        let pushed = self.pushed.subscribe();
        let ring = self.lock();
        let end = ring.first + ring.events.len() as u64;
        let next = if from_index == 0 {
            end
        } else {
            ring.check(from_index)?;
            ring.first + ring.events.partition_point(|event| event.index < from_index) as u64
        };
        drop(ring);
        Ok(Subscription { ring: self.clone(), next, pushed })
    }

    fn lock(&self) -> MutexGuard<'_, Ring> {
        self.ring.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Ring {
    /// Returns the first index whose events are all present. Other events of the oldest event's
    /// entry may already have been dropped.
    fn oldest(&self) -> u64 {
        let dropped = if self.first == 0 {
            0
        } else {
            self.events.front().map_or(0, |event| event.index + 1)
        };
        dropped.max(self.complete_from)
    }

    fn check(&self, index: u64) -> Result<(), Lagged> {
        let oldest = self.oldest();
        if index < oldest { Err(Lagged { oldest }) } else { Ok(()) }
    }
}

/// A subscriber's position in the ring buffer.
#[derive(Debug)]
pub(crate) struct Subscription {
    ring: Arc<EventRing>,
    next: u64,
    pushed: watch::Receiver<u64>,
}

impl Subscription {
    /// Waits for the next event. Returns `None` when the coordinator stops.
    ///
    /// # Errors
    /// Returns [`Lagged`] if the subscriber fell so far behind that its next event was dropped.
    pub(crate) async fn next(&mut self) -> Result<Option<Arc<LoggedEvent>>, Lagged> {
        loop {
            self.pushed.borrow_and_update();
            {
                let ring = self.ring.lock();
                let Some(offset) = self.next.checked_sub(ring.first) else {
                    return Err(Lagged { oldest: ring.oldest() });
                };
                if let Some(event) =
                    usize::try_from(offset).ok().and_then(|offset| ring.events.get(offset))
                {
                    self.next += 1;
                    return Ok(Some(event.clone()));
                }
            }
            if self.pushed.changed().await.is_err() {
                return Ok(None);
            }
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn event(index: u64) -> LoggedEvent {
        LoggedEvent {
            index,
            now_ms: index,
            event: Event { kind: "test", subject: [0; 20], text: String::new() },
        }
    }

    #[tokio::test]
    async fn reads_from_an_index_and_then_live() {
        let ring = EventRing::new();
        ring.push([event(3), event(5), event(5), event(9)]);
        let mut reader = ring.subscribe(5).unwrap();
        let mut live = ring.subscribe(0).unwrap();
        ring.push([event(11)]);
        for index in [5, 5, 9, 11] {
            assert_eq!(reader.next().await.unwrap().unwrap().index, index);
        }
        assert_eq!(live.next().await.unwrap().unwrap().index, 11);
        assert_eq!(
            ring.newest(2, |_| true).iter().map(|event| event.index).collect::<Vec<_>>(),
            [11, 9]
        );
    }

    #[tokio::test]
    async fn a_dropped_event_is_an_error_not_a_gap() {
        let ring = EventRing::new();
        let mut slow = ring.subscribe(0).unwrap();
        ring.push((1..=EVENTS_MAX as u64 + 10).map(event));
        assert_eq!(slow.next().await.unwrap_err(), Lagged { oldest: 12 });
        assert_eq!(ring.subscribe(5).unwrap_err(), Lagged { oldest: 12 });
        assert_eq!(ring.subscribe(12).unwrap().next().await.unwrap().unwrap().index, 12);
    }
}
