//! A blocking limit on the number and total weight of queued items. A producer waits for capacity
//! unless the consumer has stalled. An item heavier than the whole limit is admitted on its own.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

/// A limit on the number and the total weight of queued items.
#[derive(Debug)]
pub(super) struct QueueLimiter {
    items: usize,
    weight: usize,
    usage: Mutex<Usage>,
    freed: Condvar,
}

#[derive(Debug, Default)]
struct Usage {
    items: usize,
    weight: usize,
    stalled: bool,
    closed: bool,
}

impl QueueLimiter {
    /// Creates a limiter for the given number of items and total weight.
    pub(super) fn new(items: usize, weight: usize) -> Self {
        Self { items, weight, usage: Mutex::default(), freed: Condvar::new() }
    }

    /// Waits for capacity for one item and acquires it. Returns `false` without waiting if the
    /// queue is full and the consumer has stalled.
    pub(super) fn acquire(&self, weight: usize) -> bool {
        let full = |usage: &Usage| {
            usage.items >= self.items || usage.weight > 0 && usage.weight + weight > self.weight
        };
        let waits = |usage: &mut Usage| !usage.closed && !usage.stalled && full(usage);
        let mut usage =
            self.freed.wait_while(self.lock(), waits).unwrap_or_else(PoisonError::into_inner);
        if usage.stalled && full(&usage) {
            return false;
        }
        usage.items += 1;
        usage.weight += weight;
        true
    }

    /// Releases the queue capacity of items that the consumer has processed.
    pub(super) fn release(&self, items: usize, weight: usize) {
        let mut usage = self.lock();
        usage.items = usage.items.saturating_sub(items);
        usage.weight = usage.weight.saturating_sub(weight);
        self.freed.notify_all();
    }

    /// Sets whether the consumer has stalled.
    pub(super) fn stalled(&self, stalled: bool) {
        self.lock().stalled = stalled;
        self.freed.notify_all();
    }

    /// Whether the consumer has stalled.
    pub(super) fn is_stalled(&self) -> bool {
        self.lock().stalled
    }

    /// Closes the limiter after the consumer has exited, so that producers no longer wait.
    pub(super) fn close(&self) {
        self.lock().closed = true;
        self.freed.notify_all();
    }

    fn lock(&self) -> MutexGuard<'_, Usage> {
        self.usage.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{sync::mpsc, thread};

    #[test]
    fn a_producer_waits_until_capacity_is_released() {
        let limiter = QueueLimiter::new(3, 10);
        limiter.acquire(100);
        limiter.release(1, 100);
        limiter.acquire(8);
        thread::scope(|scope| {
            let (through, came) = mpsc::channel();
            let limiter = &limiter;
            scope.spawn(move || {
                limiter.acquire(3);
                through.send(()).ok();
            });
            assert!(came.try_recv().is_err());
            limiter.release(1, 8);
            assert!(came.recv().is_ok());
            let (through, came) = mpsc::channel();
            scope.spawn(move || {
                limiter.acquire(8);
                through.send(()).ok();
            });
            limiter.close();
            assert!(came.recv().is_ok(), "a closed limiter does not block");
        });
    }

    #[test]
    fn producers_do_not_wait_for_a_stalled_consumer() {
        let limiter = QueueLimiter::new(2, 10);
        assert!(limiter.acquire(8));
        limiter.stalled(true);
        assert!(
            !limiter.acquire(3) && limiter.acquire(2) && !limiter.acquire(0),
            "neither the weight limit nor the item limit blocks"
        );
        limiter.release(2, 10);
        limiter.stalled(false);
        assert!(limiter.acquire(10) && !limiter.is_stalled());
    }
}
