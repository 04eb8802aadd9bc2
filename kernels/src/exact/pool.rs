//! Threads that wait for work between the thousands of short phases of a training step, where starting one would take longer than a phase.
#![set_memory_limit(unsafe_code)]

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle, Thread};
use std::time::Duration;

/// Times that a thread offers its core to others before it sleeps: about a tenth of a millisecond, twice what waking it takes.
const YIELDS: usize = 200;
/// How often the calling thread looks up while it waits for the others.
const WAIT: Duration = Duration::from_millis(2);

/// What each helper does, given its number.
type Work<'a> = &'a (dyn Fn(usize) + Sync);

#[derive(Default)]
pub(super) struct Pool {
    shared: Arc<Shared>,
    helpers: Vec<JoinHandle<()>>,
}

#[derive(Default)]
struct Shared {
    notice: Mutex<Notice>,
    /// Counts the notices, so that helpers can watch for one without the lock.
    posted: AtomicUsize,
    /// Helpers within the work. It rises only under the lock, while the work is on offer.
    busy: AtomicUsize,
}

#[derive(Default)]
struct Notice {
    /// The work, how many helpers may take it, and who waits for them.
    offer: Option<(Work<'static>, usize, Thread)>,
    panicked: bool,
    closed: bool,
}

/// Work on offer. Dropping it waits for the helpers, also when the calling thread unwinds.
pub(super) struct Offer<'a>(&'a Shared);

impl Pool {
    /// Offers `work` to so many helpers while `own` runs. Nobody waits for a helper that has not begun by then.
    pub(super) fn run<R>(&mut self, helpers: usize, work: Work<'_>, own: impl FnOnce(&Offer<'_>) -> R) -> R {
        for number in self.helpers.len()..helpers {
            let shared = Arc::clone(&self.shared);
            // A thread that cannot be had is done without.
            let Ok(helper) = thread::Builder::new().name("crew".into()).spawn(move || shared.serve(number)) else {
                break;
            };
            self.helpers.push(helper);
        }
        let offer = Offer(&self.shared);
        // SAFETY: only the lifetime changes. `offer` is dropped before this call ends, and then no helper has the work or can get it.
        let work = unsafe { std::mem::transmute::<Work<'_>, Work<'static>>(work) };
        locked(&self.shared.notice).offer = Some((work, helpers, thread::current()));
        self.wake(helpers);
        let result = own(&offer);
        drop(offer);
        assert!(!locked(&self.shared.notice).panicked, "a thread of the crew panicked");
        result
    }

    fn wake(&self, helpers: usize) {
        self.shared.posted.fetch_add(1, Ordering::Release);
        self.helpers.iter().take(helpers).for_each(|helper| helper.thread().unpark());
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        locked(&self.shared.notice).closed = true;
        self.wake(self.helpers.len());
        for helper in self.helpers.drain(..) {
            helper.join().ok();
        }
    }
}

impl Offer<'_> {
    /// Withdraws the offer and waits a moment. Returns whether all helpers have left the work.
    pub(super) fn settle(&self) -> bool {
        locked(&self.0.notice).offer = None;
        let done = || self.0.busy.load(Ordering::Acquire) == 0;
        if !soon(done) {
            thread::park_timeout(WAIT);
        }
        done()
    }
}

impl Drop for Offer<'_> {
    fn drop(&mut self) {
        while !self.settle() {}
    }
}

impl Shared {
    fn serve(&self, number: usize) {
        loop {
            let seen = self.posted.load(Ordering::Acquire);
            let notice = locked(&self.notice);
            if notice.closed {
                return;
            }
            let offer = notice.offer.clone().filter(|(_, helpers, _)| number < *helpers);
            self.busy.fetch_add(usize::from(offer.is_some()), Ordering::Relaxed);
            drop(notice);
            let Some((work, _, caller)) = offer else {
                thread::park();
                continue;
            };
            if catch_unwind(AssertUnwindSafe(|| work(number))).is_err() {
                locked(&self.notice).panicked = true;
            }
            if self.busy.fetch_sub(1, Ordering::Release) == 1 {
                caller.unpark();
            }
            let news = || self.posted.load(Ordering::Acquire) != seen;
            soon(news);
            while !news() {
                thread::park();
            }
        }
    }
}

fn soon(condition: impl Fn() -> bool) -> bool {
    for _ in 0..YIELDS {
        if condition() {
            return true;
        }
        thread::yield_now();
    }
    false
}

/// A panic is reported by [`Pool::run`], so a poisoned lock has nothing to add.
pub(super) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
