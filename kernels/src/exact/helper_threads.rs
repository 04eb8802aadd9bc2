//! Persistent helper threads that wait for work between the thousands of short phases of a training
//! step. Spawning a thread would take longer than a phase.
#![allow(unsafe_code)]

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle, Thread};
use std::time::Duration;

/// The number of times that a thread yields before it parks. That takes about 0.1 ms, twice as long
/// as waking it.
const YIELDS: usize = 200;
/// How often the calling thread wakes up while it waits for the helper threads.
const WAIT: Duration = Duration::from_millis(2);

/// The function that each helper thread runs, given its index.
type Work<'a> = &'a (dyn Fn(usize) + Sync);

#[derive(Default)]
pub(super) struct HelperThreads {
    shared: Arc<Shared>,
    helpers: Vec<JoinHandle<()>>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<PoolState>,
    /// A counter of updates to `state`, so that helper threads can poll for one without taking the
    /// lock.
    generation: AtomicUsize,
    /// The number of helper threads that are running the work. It increases only under the lock,
    /// while the work is on offer.
    busy: AtomicUsize,
}

#[derive(Default)]
struct PoolState {
    /// The work, the number of helper threads that may take it, and the thread that waits for them.
    offer: Option<(Work<'static>, usize, Thread)>,
    panicked: bool,
    closed: bool,
}

/// A guard for work on offer. Dropping it waits for the helper threads, even when the calling
/// thread unwinds.
pub(super) struct WorkGuard<'a>(&'a Shared);

impl HelperThreads {
    /// Offers `work` to `helpers` threads while the caller runs `own`. Helper threads that have not
    /// started by the time it returns are not waited for.
    pub(super) fn run<R>(
        &mut self,
        helpers: usize,
        work: Work<'_>,
        own: impl FnOnce(&WorkGuard<'_>) -> R,
    ) -> R {
        for number in self.helpers.len()..helpers {
            let shared = Arc::clone(&self.shared);
            // If a thread cannot be spawned, the pool works with fewer.
            let Ok(helper) =
                thread::Builder::new().name("crew".into()).spawn(move || shared.serve(number))
            else {
                break;
            };
            self.helpers.push(helper);
        }
        let offer = WorkGuard(&self.shared);
        // SAFETY: only the lifetime changes. `offer` is dropped before this call returns, and after
        // that no helper thread has the work or can obtain it.
        let work = unsafe { std::mem::transmute::<Work<'_>, Work<'static>>(work) };
        locked(&self.shared.state).offer = Some((work, helpers, thread::current()));
        self.wake(helpers);
        let result = own(&offer);
        drop(offer);
        assert!(!locked(&self.shared.state).panicked, "a thread of the pool panicked");
        result
    }

    fn wake(&self, helpers: usize) {
        self.shared.generation.fetch_add(1, Ordering::Release);
        self.helpers.iter().take(helpers).for_each(|helper| helper.thread().unpark());
    }
}

impl Drop for HelperThreads {
    fn drop(&mut self) {
        locked(&self.shared.state).closed = true;
        self.wake(self.helpers.len());
        for helper in self.helpers.drain(..) {
            helper.join().ok();
        }
    }
}

impl WorkGuard<'_> {
    /// Withdraws the offer and waits briefly. Returns whether all helper threads have finished the
    /// work.
    pub(super) fn try_finish(&self) -> bool {
        locked(&self.0.state).offer = None;
        let done = || self.0.busy.load(Ordering::Acquire) == 0;
        if !spin_until(done) {
            thread::park_timeout(WAIT);
        }
        done()
    }
}

impl Drop for WorkGuard<'_> {
    fn drop(&mut self) {
        while !self.try_finish() {}
    }
}

impl Shared {
    fn serve(&self, number: usize) {
        loop {
            let seen = self.generation.load(Ordering::Acquire);
            let state = locked(&self.state);
            if state.closed {
                return;
            }
            let offer = state.offer.clone().filter(|(_, helpers, _)| number < *helpers);
            self.busy.fetch_add(usize::from(offer.is_some()), Ordering::Relaxed);
            drop(state);
            let Some((work, _, caller)) = offer else {
                thread::park();
                continue;
            };
            if catch_unwind(AssertUnwindSafe(|| work(number))).is_err() {
                locked(&self.state).panicked = true;
            }
            if self.busy.fetch_sub(1, Ordering::Release) == 1 {
                caller.unpark();
            }
            let has_update = || self.generation.load(Ordering::Acquire) != seen;
            spin_until(has_update);
            while !has_update() {
                thread::park();
            }
        }
    }
}

fn spin_until(condition: impl Fn() -> bool) -> bool {
    for _ in 0..YIELDS {
        if condition() {
            return true;
        }
        thread::yield_now();
    }
    false
}

/// Locks a mutex, ignoring poisoning because [`HelperThreads::run`] already reports panics.
pub(super) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
