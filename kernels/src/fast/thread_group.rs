//! Scoped threads that share one computation and one throttle.
//!
//! Work is done in phases of independent items. The calling thread also does work, and it alone
//! ticks the throttle. While a tick blocks it, the other threads pause at their next tick, so a CPU
//! limit on the calling thread applies to each of them.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError, RwLock};

use crate::throttle::{Stopped, Throttle, ThrottleTicker};

/// The calling thread and up to `threads - 1` others, which are spawned for each phase. The
/// throttle may lower that number.
pub(crate) struct ThreadGroup<'p> {
    threads: usize,
    throttle: &'p mut dyn Throttle,
}

impl<'p> ThreadGroup<'p> {
    pub(crate) fn new(threads: usize, throttle: &'p mut dyn Throttle) -> Self {
        Self { threads: threads.min(throttle.threads()).max(1), throttle }
    }

    pub(crate) fn threads(&self) -> usize {
        self.threads
    }

    /// Runs `work` on every item, giving each thread its own scratch buffer.
    pub(crate) fn each<T: Send, R>(
        &mut self,
        items: impl Iterator<Item = T> + Send,
        scratch: impl Fn() -> R + Sync,
        work: impl Fn(&mut R, T, &mut ThrottleTicker<'_>) -> Result<(), Stopped> + Sync,
    ) -> Result<(), Stopped> {
        let items = Mutex::new(items);
        let run_items = |throttle: &mut dyn Throttle| {
            let (mut scratch, mut ticker) = (scratch(), ThrottleTicker::fast(throttle));
            loop {
                // The lock on the queue of work items is held only while the next item is taken.
                let item = items.lock().unwrap_or_else(PoisonError::into_inner).next();
                let Some(item) = item else { return Ok(()) };
                work(&mut scratch, item, &mut ticker)?;
            }
        };
        if self.threads == 1 {
            return run_items(self.throttle);
        }
        let gate = Gate::default();
        std::thread::scope(|scope| {
            for _ in 1..self.threads {
                // If a thread cannot be spawned, the others do its work.
                std::thread::Builder::new()
                    .spawn_scoped(scope, || run_items(&mut Follower(&gate)))
                    .ok();
            }
            run_items(&mut Leader { throttle: self.throttle, gate: &gate })
        })
    }
}

/// The state through which the calling thread pauses and cancels the other threads.
#[derive(Default)]
struct Gate {
    /// The calling thread holds this lock while it consults the CPU throttle, which pauses the
    /// other threads.
    ticking: RwLock<()>,
    stopped: AtomicBool,
}

struct Leader<'a> {
    throttle: &'a mut dyn Throttle,
    gate: &'a Gate,
}

impl Throttle for Leader<'_> {
    fn tick(&mut self) -> Result<(), Stopped> {
        let _closed = self.gate.ticking.write().unwrap_or_else(PoisonError::into_inner);
        self.throttle.tick().inspect_err(|_| self.gate.stopped.store(true, Ordering::Release))
    }
}

struct Follower<'a>(&'a Gate);

impl Throttle for Follower<'_> {
    fn tick(&mut self) -> Result<(), Stopped> {
        drop(self.0.ticking.read().unwrap_or_else(PoisonError::into_inner));
        if self.0.stopped.load(Ordering::Acquire) { Err(Stopped) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::throttle::Unthrottled;

    #[test]
    fn every_item_is_done_once_whatever_the_number_of_threads() {
        for threads in [0, 1, 2, 5] {
            let mut done = vec![0u32; 1000];
            let mut throttle = Unthrottled;
            let work = |_: &mut (), slot: &mut u32, _: &mut ThrottleTicker<'_>| {
                *slot += 1;
                Ok(())
            };
            assert_eq!(
                ThreadGroup::new(threads, &mut throttle).each(done.iter_mut(), || (), work),
                Ok(())
            );
            assert!(done.iter().all(|&times| times == 1), "{threads} threads");
        }
    }

    #[test]
    fn a_stop_of_the_calling_thread_stops_the_others() {
        struct Never;
        impl Throttle for Never {
            fn tick(&mut self) -> Result<(), Stopped> {
                Err(Stopped)
            }
        }
        // The sequence of work items is infinite, so the call returns only if it is cancelled.
        let work = |_: &mut (), _: u64, ticker: &mut ThrottleTicker<'_>| {
            ticker.record_ops(u64::from(u32::MAX))
        };
        assert_eq!(ThreadGroup::new(3, &mut Never).each(0.., || (), work), Err(Stopped));
    }
}
