//! A preemptible slot for a large transfer that is produced for a single reader. A slow reader
//! keeps the slot only while nobody else wants it, so a slow connection can still get its backup
//! but cannot block others by reading at a trickle.

use std::{
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::sync::Notify;

/// The time for which a reader cannot be preempted, whatever its rate.
const GRACE_PERIOD: Duration = Duration::from_secs(30);
/// The rate in bytes per second at or above which a reader is never preempted. At this rate a state
/// of a million accounts takes ten minutes.
const RATE_MIN: u64 = 1 << 20;

/// The permit for a large transfer, which at most one downloading client holds at a time.
#[derive(Debug)]
pub(super) struct TransferSlot(Mutex<Option<Arc<Reader>>>);

#[derive(Debug, Default)]
struct Reader {
    /// The time at which the data became available to the reader.
    begun: OnceLock<Instant>,
    bytes: AtomicU64,
    preempted: Notify,
}

/// A client's hold on the permit for a large transfer, which is released on drop.
#[derive(Debug)]
pub(super) struct SlotGuard {
    slot: &'static TransferSlot,
    reader: Arc<Reader>,
}

impl TransferSlot {
    /// Creates a transfer slot that no client holds.
    pub(super) const fn new() -> Self {
        Self(Mutex::new(None))
    }

    /// Acquires the slot if it is free, or by preempting a slow reader.
    pub(super) fn try_acquire(&'static self, now: Instant) -> Option<SlotGuard> {
        let mut holder = self.holder();
        if let Some(reader) = holder.as_ref() {
            if !reader.is_slow(now) {
                return None;
            }
            reader.preempted.notify_one();
        }
        let reader = holder.insert(Arc::default()).clone();
        Some(SlotGuard { slot: self, reader })
    }

    /// Locks the slot, ignoring poisoning, because its value is always consistent.
    fn holder(&self) -> MutexGuard<'_, Option<Arc<Reader>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Reader {
    fn is_slow(&self, now: Instant) -> bool {
        let elapsed =
            self.begun.get().map_or(Duration::ZERO, |begun| now.saturating_duration_since(*begun));
        elapsed >= GRACE_PERIOD
            && self.bytes.load(Ordering::Relaxed) / elapsed.as_secs().max(1) < RATE_MIN
    }
}

impl SlotGuard {
    /// Starts measuring the client's download rate, once the data is ready.
    pub(super) fn begin(&self, now: Instant) {
        // Only the first call sets the start time of the transfer.
        let _ = self.reader.begun.set(now);
    }

    /// Records that the reader has consumed `bytes` more bytes.
    pub(super) fn record_bytes(&self, bytes: usize) {
        self.reader.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Resolves when another client has taken the transfer slot away from this one.
    pub(super) async fn preempted(&self) {
        self.reader.preempted.notified().await;
    }
}

impl Drop for SlotGuard {
    fn drop(&mut self) {
        let mut holder = self.slot.holder();
        if holder.as_ref().is_some_and(|reader| Arc::ptr_eq(reader, &self.reader)) {
            *holder = None;
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use futures::FutureExt as _;

    #[test]
    fn only_a_slow_reader_is_preempted() {
        static SLOT: TransferSlot = TransferSlot::new();
        let now = Instant::now();
        let guard = SLOT.try_acquire(now).unwrap();
        assert!(SLOT.try_acquire(now + 100 * GRACE_PERIOD).is_none(), "the data is not ready yet");
        guard.begin(now);
        assert!(SLOT.try_acquire(now + GRACE_PERIOD / 2).is_none(), "it has only begun");
        guard.record_bytes(30 << 20);
        assert!(SLOT.try_acquire(now + GRACE_PERIOD).is_none(), "it is fast enough");
        assert!(guard.preempted().now_or_never().is_none());
        let next = SLOT.try_acquire(now + 2 * GRACE_PERIOD).unwrap();
        assert!(guard.preempted().now_or_never().is_some());
        drop(guard);
        assert!(
            SLOT.try_acquire(now).is_none(),
            "a preempted reader does not release its successor's slot"
        );
        drop(next);
        assert!(SLOT.try_acquire(now).is_some());
    }
}
