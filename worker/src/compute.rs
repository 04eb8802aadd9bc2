//! Admission control for CPU-heavy drilling and training. All such work passes through this module,
//! so that one CPU limit covers it and each piece is measured by its thread's CPU clock.

use crate::cancel::Cancel;
use crate::throttle::{Budget, Pacer, SystemTiming, Throttle};
use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The number of semaphore permits that represent all cores. Each piece of work takes an equal
/// share, so exactly as many fit as the CPU limit allows.
const ALL_PERMITS: u32 = 1 << 20;
/// The niceness added to a background compute thread. It gets about a tenth of a core that a
/// program keeps busy, so work that takes seconds alone still finishes within a minute.
const NICE: i32 = 10;
/// The niceness added to every compute thread of a paused machine, which gives it the lowest priority.
const PAUSED_NICE: i32 = 39;

/// The gate through which all heavy computation acquires CPU time.
#[derive(Debug, Clone)]
pub(crate) struct Compute {
    budget: Arc<Budget>,
    permits: Arc<Semaphore>,
    /// The single permit for background work that runs concurrently with everything else.
    background: Arc<Semaphore>,
    is_paused: Arc<AtomicBool>,
}

/// The work was cancelled, or the worker is shutting down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Stopped;

/// A permit to run one CPU-heavy computation under the worker's CPU limit.
#[derive(Debug)]
pub(crate) struct ComputePermit {
    budget: Arc<Budget>,
    threads: u32,
    permits: Option<OwnedSemaphorePermit>,
    /// The niceness that the work adds to its threads.
    nice: i32,
}

impl Compute {
    /// Creates the gate for a machine with `cores` cores, using the CPU limit stored in `data`.
    pub(crate) fn new(data: &Path, cores: u32) -> Self {
        let (permits, background) =
            (Arc::new(Semaphore::new(ALL_PERMITS as usize)), Arc::new(Semaphore::new(1)));
        Self {
            budget: Arc::new(Budget::new(data, cores)),
            permits,
            background,
            is_paused: Arc::default(),
        }
    }

    /// Sets whether the machine is paused. Work that starts meanwhile has the lowest priority.
    pub(crate) fn set_paused(&self, is_paused: bool) {
        self.is_paused.store(is_paused, Ordering::Relaxed);
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.is_paused.load(Ordering::Relaxed)
    }

    pub(crate) fn budget(&self) -> &Budget {
        &self.budget
    }

    fn nice(&self) -> i32 {
        if self.is_paused() { PAUSED_NICE } else { 0 }
    }

    /// Returns the number of single-threaded pieces of work that may run concurrently under the
    /// current limit.
    pub(crate) fn concurrency(&self) -> u32 {
        self.budget.threads()
    }

    /// Waits for a permit to compute on one thread.
    pub(crate) async fn acquire(&self) -> ComputePermit {
        self.acquire_share(ALL_PERMITS / self.concurrency(), 1).await
    }

    /// Waits for an exclusive permit, for work that uses as many threads as the limit allows.
    pub(crate) async fn acquire_exclusive(&self) -> ComputePermit {
        self.acquire_share(ALL_PERMITS, self.concurrency()).await
    }

    /// Waits for a background permit, for work whose deadline cannot wait for other computation.
    /// Such work runs concurrently at low priority, one piece at a time, and counts towards the
    /// same CPU limit.
    pub(crate) async fn acquire_background(&self) -> ComputePermit {
        let permits = Arc::clone(&self.background).acquire_owned().await.ok();
        ComputePermit {
            budget: Arc::clone(&self.budget),
            threads: self.concurrency(),
            permits,
            nice: self.nice().max(NICE),
        }
    }

    /// Returns a permit for work that takes turns with the holder of the exclusive permit, through
    /// [`Pacer::suspended`]. It counts towards the same CPU limit.
    pub(crate) fn alongside_exclusive(&self) -> ComputePermit {
        let (budget, threads) = (Arc::clone(&self.budget), self.concurrency());
        ComputePermit { budget, threads, permits: None, nice: self.nice() }
    }

    async fn acquire_share(&self, part: u32, threads: u32) -> ComputePermit {
        // The semaphore is never closed, so acquiring always succeeds eventually.
        let permits = Arc::clone(&self.permits).acquire_many_owned(part).await.ok();
        ComputePermit { budget: Arc::clone(&self.budget), threads, permits, nice: self.nice() }
    }
}

impl ComputePermit {
    /// Runs `work` on its own thread, and returns its result and that thread's CPU time. `work`
    /// must call `Pacer::proceed` every few milliseconds, and return `None` when that returns
    /// `false`.
    pub(crate) async fn run<T: Send + 'static>(
        self,
        cancel: &Cancel,
        work: impl FnOnce(&mut Pacer<'_>) -> Option<T> + Send + 'static,
    ) -> Result<(T, Duration), Stopped> {
        let Self { budget, threads, permits, nice } = self;
        let cancel = cancel.clone();
        let piece = move || {
            let mut throttle = Throttle::begin(SystemTiming, budget, threads);
            let start = throttle.cpu();
            let result =
                (!cancel.is_set()).then(|| work(&mut Pacer::new(&mut throttle, &cancel))).flatten();
            let cpu_time = throttle.cpu().saturating_sub(start);
            throttle.end(&cancel);
            drop(permits);
            result.map(|result| (result, cpu_time))
        };
        let piece = tokio::task::spawn_blocking(move || {
            if nice > 0 { at_low_priority(nice, piece) } else { piece() }
        });
        match piece.await {
            Ok(result) => result.ok_or(Stopped),
            Err(error) => match error.try_into_panic() {
                Ok(panic) => std::panic::resume_unwind(panic),
                Err(_) => Err(Stopped),
            },
        }
    }
}

/// Runs `work`, and any threads that it starts, at low priority. It uses a new thread, because a
/// thread cannot lower its niceness again.
fn at_low_priority<T: Send>(increment: i32, work: impl FnOnce() -> T + Send) -> T {
    thread::scope(|scope| {
        let nice = scope.spawn(move || {
            if let Err(error) = matrixai_platform::cpu::lower_thread_priority(increment) {
                tracing::debug!(%error, "could not lower the thread's priority; computing at \
                    normal priority");
            }
            work()
        });
        nice.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Converts a duration to microseconds for reports.
pub(crate) fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::throttle::set_limit;
    use futures::FutureExt as _;
    use tokio::sync::oneshot;

    #[tokio::test]
    async fn work_is_measured_and_stops_when_cancelled() {
        let data = tempfile::tempdir().unwrap();
        let compute = Compute::new(data.path(), 1);
        let cancel = Cancel::default();
        let sum =
            |_: &mut Pacer<'_>| Some((0..1_000_000u64).fold(0, |a, b| a ^ b.wrapping_mul(a | 1)));
        let (sum, cpu) = compute.acquire().await.run(&cancel, sum).await.unwrap();
        assert!(sum < u64::MAX && cpu > Duration::ZERO);
        let (started, starting) = oneshot::channel();
        let (turn, flag) = (compute.acquire().await, cancel.clone());
        let endless = tokio::spawn(async move {
            let spin = |pacer: &mut Pacer<'_>| -> Option<()> {
                started.send(()).ok();
                while pacer.proceed() {}
                None
            };
            turn.run(&flag, spin).await
        });
        starting.await.unwrap();
        cancel.set();
        assert_eq!(endless.await.unwrap().unwrap_err(), Stopped);
        assert_eq!(compute.acquire().await.run(&cancel, |_| Some(())).await.unwrap_err(), Stopped);
        assert!(compute.acquire().await.run(&Cancel::default(), |_| Some(())).await.is_ok());
    }

    #[tokio::test]
    async fn background_work_runs_concurrently_at_low_priority() {
        let data = tempfile::tempdir().unwrap();
        let compute = Compute::new(data.path(), 2);
        let usual = rustix::process::getpriority_process(None).unwrap();
        let _all = compute.acquire_exclusive().now_or_never().unwrap();
        let background = compute.acquire_background().now_or_never().unwrap();
        assert!(compute.acquire_background().now_or_never().is_none(), "one at a time");
        let priority = |_: &mut Pacer<'_>| rustix::process::getpriority_process(None).ok();
        let (nice, _) = background.run(&Cancel::default(), priority).await.unwrap();
        assert_eq!(nice, (usual + NICE).min(19));
        assert_eq!(
            rustix::process::getpriority_process(None).unwrap(),
            usual,
            "other threads keep their priority"
        );
    }

    #[tokio::test]
    async fn a_paused_machine_computes_at_the_lowest_priority() {
        let data = tempfile::tempdir().unwrap();
        let compute = Compute::new(data.path(), 1);
        let usual = rustix::process::getpriority_process(None).unwrap();
        for (is_paused, expected) in [(true, 19), (false, usual)] {
            compute.set_paused(is_paused);
            let priority = |_: &mut Pacer<'_>| rustix::process::getpriority_process(None).ok();
            let ran = compute.alongside_exclusive().run(&Cancel::default(), priority).await;
            assert_eq!(ran.unwrap().0, expected);
        }
    }

    #[tokio::test]
    async fn concurrency_follows_the_cpu_limit() {
        let data = tempfile::tempdir().unwrap();
        let compute = Compute::new(data.path(), 7);
        for (limit, threads) in
            [(None, 7), (Some(3.0), 3), (Some(2.5), 3), (Some(0.5), 1), (Some(99.0), 7)]
        {
            if let Some(limit) = limit {
                set_limit(data.path(), limit).unwrap();
            }
            let mut acquired = Vec::new();
            while let Some(turn) = compute.acquire().now_or_never() {
                acquired.push(turn);
            }
            assert_eq!(acquired.len(), threads, "{limit:?}");
            assert!(compute.acquire_exclusive().now_or_never().is_none());
            drop(acquired);
            let all = compute.acquire_exclusive().now_or_never().unwrap();
            assert_eq!(all.threads as usize, threads);
            assert!(compute.acquire().now_or_never().is_none());
        }
    }
}
