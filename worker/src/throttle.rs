//! The CPU throttle, which keeps computation within the owner's limit. A compute thread checks in
//! every few milliseconds. When its CPU time is [`SLEEP_MIN`] ahead of its share of wall time, it
//! sleeps until the two agree, in slices of at most [`PERIOD`] so that it notices cancellation or a
//! new limit. Sleeps are rare because each one leaves cold caches and a slowed core: with a sleep
//! every 20 ms, a worker limited to 0.15 cores did 25 % to 50 % less than that share.
//!
//! Debt is carried forward without limit, but credit for at most one period, so that a worker
//! starved by other processes does not catch up at full speed for minutes. The limit is stored in a
//! file that is reread every [`LIMIT_CHECK`], so that the owner can change it while the worker
//! runs.
//!
//! Each piece of work is accounted separately: it starts with no credit, and ends only after
//! sleeping off its debt. The ledger measures speed from the time between assignment and
//! commitment, so starting with credit or passing debt on would make a machine look faster than it
//! is, especially on short work.
//!
//! Inference is the exception, because it runs in many short pieces and waits for input between
//! them. Its pieces share a token bucket that holds the credit of [`BURST`].
//!
//! On Windows, a thread's CPU time advances in steps of 15.6 ms, so a short piece would be charged either
//! nothing or far too much. Within one step, the throttle therefore charges the wall time for which the
//! thread has not slept.

use crate::cancel::Cancel;
use crate::identity::{IdentityError, write_atomically};
use matrixai_platform::cpu;
use std::{
    fs,
    io::ErrorKind,
    path::{Path, PathBuf},
    sync::{
        Arc, LazyLock, Mutex, PoisonError,
        atomic::{AtomicU32, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

/// The longest single sleep, which is also the maximum credit that can accumulate.
pub(crate) const PERIOD: Duration = Duration::from_millis(100);
/// The time whose unused share inference may spend later. It covers a round trip through a pipeline.
const BURST: Duration = Duration::from_secs(1);
/// Shorter sleeps are deferred to a later call. With 80 ms, individual speed measurements were up
/// to 25 % off, and with this value 11 % (`bench --bin speeds`).
const SLEEP_MIN: Duration = Duration::from_millis(190);
/// The debt that is forgiven when a piece of work ends, since sleeps overshoot by tens of
/// microseconds anyway.
const FORGIVEN_DEBT: Duration = Duration::from_micros(50);
/// The interval at which the file with the owner's CPU limit is reread.
const LIMIT_CHECK: Duration = Duration::from_millis(200);
/// The smallest CPU limit. Below it, a period allows less computation than happens between two
/// check-ins.
const LIMIT_MIN: f64 = 0.01;
/// The largest CPU limit. A machine with fewer cores uses all of them.
const LIMIT_MAX: f64 = 1024.0;
/// The name of the file in the data directory that holds the owner's CPU limit.
const LIMIT_FILE: &str = "limit";
/// The maximum number of characters of an invalid limit that an error message quotes.
const LIMIT_TEXT_MAX: usize = 32;

/// An error in setting or reading the CPU limit.
#[derive(Debug, thiserror::Error)]
pub enum LimitError {
    /// The CPU limit is outside the allowed range of cores.
    #[error(
        "a CPU limit of {0} is out of range: use a number of cores, {LIMIT_MIN} to {LIMIT_MAX}"
    )]
    Range(f64),
    /// The file with the CPU limit does not contain a number.
    #[error("{0:?} is not a number: write a number of cores, e.g. 0.5 or 4")]
    NotANumber(String),
    /// The file with the CPU limit cannot be read or written.
    #[error(transparent)]
    File(#[from] IdentityError),
}

/// Sets the CPU limit of the worker with this data directory, whether or not it is running. A
/// running worker applies it within a fraction of a second.
///
/// # Errors
/// Fails if `limit` is out of range or the directory is not writable.
pub fn set_limit(data: &Path, limit: f64) -> Result<(), LimitError> {
    check_limit(limit)?;
    Ok(write_atomically(&data.join(LIMIT_FILE), format!("{limit}\n").as_bytes(), 0o644)?)
}

/// Returns the CPU limit in cores stored in a data directory, or `None` if all cores may be used.
///
/// # Errors
/// Fails if the file cannot be read or holds no valid limit.
pub fn limit(data: &Path) -> Result<Option<f64>, LimitError> {
    let path = data.join(LIMIT_FILE);
    match fs::read_to_string(&path) {
        Ok(text) => parse(text.trim()).map(Some),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(IdentityError::io("read", &path)(error).into()),
    }
}

pub(crate) fn check_limit(limit: f64) -> Result<(), LimitError> {
    if (LIMIT_MIN..=LIMIT_MAX).contains(&limit) { Ok(()) } else { Err(LimitError::Range(limit)) }
}

fn parse(text: &str) -> Result<f64, LimitError> {
    let shown = || text.chars().take(LIMIT_TEXT_MAX).collect::<String>();
    let limit = text.parse().map_err(|_| LimitError::NotANumber(shown()))?;
    check_limit(limit)?;
    Ok(limit)
}

/// The clocks and the sleep function that the throttle uses. Tests substitute a fake.
pub(crate) trait Timing {
    /// Returns the CPU time of the calling thread.
    fn cpu(&self) -> Duration;
    /// Returns the step in which that time advances, or zero if it is exact.
    fn cpu_resolution(&self) -> Duration;
    /// Returns the monotonic wall time.
    fn wall(&self) -> Duration;
    fn sleep(&self, time: Duration);
}

/// The operating system's clocks.
#[derive(Debug)]
pub(crate) struct SystemTiming;

impl Timing for SystemTiming {
    fn cpu(&self) -> Duration {
        cpu::thread_time()
    }

    fn cpu_resolution(&self) -> Duration {
        cpu::THREAD_TIME_RESOLUTION
    }

    fn wall(&self) -> Duration {
        static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
        ORIGIN.elapsed()
    }

    fn sleep(&self, time: Duration) {
        std::thread::sleep(time);
    }
}

/// The owner's CPU limit for this worker, and the number of threads that currently share it.
#[derive(Debug)]
pub(crate) struct Budget {
    data: PathBuf,
    /// The number of cores in the machine.
    machine_cores: f64,
    cached: Mutex<CachedLimit>,
    busy: AtomicU32,
    /// The CPU time that all work has been charged so far, in microseconds.
    charged_us: AtomicU64,
    bucket: Mutex<Option<TokenBucket>>,
    /// The number of times that a halt has begun or ended, which is odd during a halt. A flag would not
    /// stop a piece of work that sleeps through a short halt.
    halts: AtomicU64,
}

/// The state of the accounts at the end of the last piece of work that allowed bursts.
#[derive(Debug, Clone, Copy)]
struct TokenBucket {
    /// The unused CPU time of all threads together, in seconds.
    credit_s: f64,
    wall: Duration,
    charged_us: u64,
}

/// The last valid value that was read from the file with the CPU limit.
#[derive(Debug)]
struct CachedLimit {
    cores: f64,
    /// Whether a warning about the file's current invalid contents has been logged.
    warned: bool,
}

impl Budget {
    /// Creates a budget from the limit file in `data`, for a machine with `cores` cores.
    pub(crate) fn new(data: &Path, cores: u32) -> Self {
        let machine_cores = f64::from(cores.max(1));
        let cached = Mutex::new(CachedLimit { cores: machine_cores, warned: false });
        Self {
            data: data.to_owned(),
            machine_cores,
            cached,
            busy: AtomicU32::new(0),
            charged_us: AtomicU64::new(0),
            bucket: Mutex::new(None),
            halts: AtomicU64::new(0),
        }
    }

    /// Returns the current limit in cores. If the file is invalid, the previous limit applies until
    /// it is fixed.
    fn cores(&self) -> f64 {
        let configured = limit(&self.data);
        let cached = &mut *self.cached.lock().unwrap_or_else(PoisonError::into_inner);
        match configured {
            Ok(limit) => {
                let cores = limit.unwrap_or(self.machine_cores).min(self.machine_cores);
                if cores != cached.cores {
                    tracing::info!(cores, "the CPU limit for drilling and training has changed");
                }
                *cached = CachedLimit { cores, warned: false };
            }
            Err(error) if !cached.warned => {
                tracing::warn!(%error, cores = cached.cores, "the CPU limit file is invalid; \
                    keeping the previous limit");
                cached.warned = true;
            }
            Err(_) => {}
        }
        cached.cores
    }

    /// Stops every piece of work at its next check-in, whether or not it has been cancelled. That includes
    /// the pieces that begin before [`Self::lift_halt`] is called.
    pub(crate) fn halt(&self) {
        self.halts.fetch_or(1, Ordering::Relaxed);
    }

    /// Lets new pieces of work run again.
    pub(crate) fn lift_halt(&self) {
        self.halts.update(Ordering::Relaxed, Ordering::Relaxed, |count| count.next_multiple_of(2));
    }

    /// Returns the number of threads that may compute concurrently.
    pub(crate) fn threads(&self) -> u32 {
        self.cores().ceil().max(1.0) as u32
    }
}

/// The CPU accounting of one piece of work. It must stay on the thread that created it, whose CPU
/// clock it reads. Other threads of the same work pause along with that thread.
#[derive(Debug)]
pub(crate) struct Throttle<T: Timing = SystemTiming> {
    timing: T,
    budget: Arc<Budget>,
    threads: u32,
    /// The CPU limit in cores for all work together.
    limit: f64,
    checked: Duration,
    /// The thread's CPU time up to which it has been charged.
    cpu_seen: Duration,
    wall_seen: Duration,
    /// The wall time since which the thread has neither slept nor been charged.
    running_since: Duration,
    /// The value of [`Budget::halts`] at the beginning.
    halts: u64,
    /// The CPU seconds that may still be used. A negative value is debt.
    balance_s: f64,
    allows_bursts: bool,
}

impl<T: Timing> Throttle<T> {
    /// Starts accounting for work on `threads` threads under the current limit, with no credit and
    /// no debt.
    pub(crate) fn begin(timing: T, budget: Arc<Budget>, threads: u32) -> Self {
        budget.busy.fetch_add(threads, Ordering::Relaxed);
        let (cpu, wall, limit) = (timing.cpu(), timing.wall(), budget.cores());
        Self {
            halts: budget.halts.load(Ordering::Relaxed),
            timing,
            budget,
            threads,
            limit,
            checked: wall,
            cpu_seen: cpu,
            wall_seen: wall,
            running_since: wall,
            balance_s: 0.0,
            allows_bursts: false,
        }
    }

    /// Starts this work with the credit that all work has left unused since the last piece that
    /// allowed bursts, and makes it pass its own credit on.
    fn allow_bursts(&mut self) {
        self.allows_bursts = true;
        let bucket = self.budget.bucket.lock().unwrap_or_else(PoisonError::into_inner).take();
        let Some(TokenBucket { credit_s, wall, charged_us }) = bucket else { return };
        let earned = self.wall_seen.saturating_sub(wall).as_secs_f64() * self.limit;
        let used_us = self.budget.charged_us.load(Ordering::Relaxed).wrapping_sub(charged_us);
        let credit_s = (credit_s + earned - used_us as f64 / 1e6) / f64::from(self.threads);
        self.balance_s = credit_s.clamp(0.0, BURST.as_secs_f64() * self.share());
    }

    /// Returns the fraction of a core that each compute thread may use.
    fn share(&self) -> f64 {
        (self.limit / f64::from(self.budget.busy.load(Ordering::Relaxed).max(1))).min(1.0)
    }

    /// Ends a throttled computation, sleeping long enough to compensate for the CPU time that it
    /// used beyond the limit.
    pub(crate) fn end(mut self, cancel: &Cancel) {
        self.pay_down(cancel, FORGIVEN_DEBT);
        if self.allows_bursts {
            let bucket = TokenBucket {
                credit_s: self.balance_s * f64::from(self.threads),
                wall: self.wall_seen,
                charged_us: self.budget.charged_us.load(Ordering::Relaxed),
            };
            *self.budget.bucket.lock().unwrap_or_else(PoisonError::into_inner) = Some(bucket);
        }
    }

    /// Charges the CPU time used since the last call and sleeps off the debt, unless it is too
    /// small to be worth a sleep. If `cancel` is set, returns immediately and leaves the debt
    /// unpaid.
    pub(crate) fn pay(&mut self, cancel: &Cancel) {
        // A coarse clock is not worth reading more often than it advances.
        if self.timing.wall().saturating_sub(self.wall_seen) >= self.timing.cpu_resolution() {
            self.pay_down(cancel, SLEEP_MIN);
        }
    }

    fn must_stop(&self, cancel: &Cancel) -> bool {
        let halts = self.budget.halts.load(Ordering::Relaxed);
        cancel.is_set() || halts != self.halts || halts % 2 == 1
    }

    /// Returns the thread's CPU time at the wall time `wall`, within one step of the CPU clock's reading.
    fn estimated_cpu(&self, wall: Duration) -> Duration {
        let (reading, step) = (self.timing.cpu(), self.timing.cpu_resolution());
        let if_busy = self.cpu_seen + wall.saturating_sub(self.running_since);
        if_busy.clamp(reading.saturating_sub(step), reading + step).max(self.cpu_seen)
    }

    fn pay_down(&mut self, cancel: &Cancel, minimum: Duration) {
        while !self.must_stop(cancel) {
            let wall = self.timing.wall();
            if wall.saturating_sub(self.checked) >= LIMIT_CHECK {
                self.checked = wall;
                let limit = self.budget.cores();
                if limit != self.limit {
                    // Forgive most of the debt when the limit changes, since a tiny limit can build
                    // up hours of it.
                    (self.limit, self.balance_s) =
                        (limit, self.balance_s.max(-PERIOD.as_secs_f64()));
                }
            }
            let (cpu, share) = (self.estimated_cpu(wall), self.share());
            let used = cpu.saturating_sub(self.cpu_seen).as_secs_f64();
            let used_us = (used * 1e6) as u64 * u64::from(self.threads);
            self.budget.charged_us.fetch_add(used_us, Ordering::Relaxed);
            let earned = wall.saturating_sub(self.wall_seen).as_secs_f64() * share;
            (self.cpu_seen, self.wall_seen, self.running_since) = (cpu, wall, wall);
            let window = if self.allows_bursts { BURST } else { PERIOD };
            self.balance_s = (self.balance_s + earned - used).min(window.as_secs_f64() * share);
            let debt = Duration::from_secs_f64((-self.balance_s / share).max(0.0));
            if share >= 1.0 || debt < minimum {
                return;
            }
            self.timing.sleep(debt.min(PERIOD));
            self.running_since = self.timing.wall();
        }
    }

    /// Runs `wait`, which must not compute, and meanwhile leaves this work's part of the limit to
    /// other work. Only the time that the other work leaves unused counts against this one's debt.
    fn suspended<R>(&mut self, wait: impl FnOnce() -> R) -> R {
        let charged_us = || self.budget.charged_us.load(Ordering::Relaxed);
        let (before_us, start) = (charged_us(), self.timing.wall());
        self.budget.busy.fetch_sub(self.threads, Ordering::Relaxed);
        let result = wait();
        self.budget.busy.fetch_add(self.threads, Ordering::Relaxed);
        let used_by_others = Duration::from_micros(charged_us().wrapping_sub(before_us));
        let waited = self.timing.wall().saturating_sub(start);
        self.wall_seen += used_by_others.div_f64(self.limit).min(waited);
        self.running_since += waited;
        result
    }

    /// Returns the CPU time of this thread so far.
    pub(crate) fn cpu(&self) -> Duration {
        self.timing.cpu()
    }
}

impl<T: Timing> Drop for Throttle<T> {
    fn drop(&mut self) {
        self.budget.busy.fetch_sub(self.threads, Ordering::Relaxed);
    }
}

/// The handle through which running work checks in with its throttle and its cancellation token.
#[derive(Debug)]
pub(crate) struct Pacer<'a> {
    throttle: &'a mut Throttle,
    cancel: &'a Cancel,
    /// The thread's CPU time at the last call of [`Pacer::take_cpu_us`].
    cpu_taken: Duration,
}

impl<'a> Pacer<'a> {
    pub(crate) fn new(throttle: &'a mut Throttle, cancel: &'a Cancel) -> Self {
        Self { cpu_taken: throttle.cpu(), throttle, cancel }
    }

    /// Runs `wait`, which must not compute, without taking a part of the CPU limit meanwhile.
    pub(crate) fn suspended<R>(&mut self, wait: impl FnOnce() -> R) -> R {
        self.throttle.suspended(wait)
    }

    /// Lets this work use the share that has recently been left unused. Work whose duration measures
    /// the machine's speed must not call this.
    pub(crate) fn allow_bursts(&mut self) {
        self.throttle.allow_bursts();
    }

    /// Estimates the CPU time of all of the work's threads since the last call, in microseconds.
    pub(crate) fn take_cpu_us(&mut self) -> u64 {
        let cpu = self.throttle.cpu();
        let used = cpu.saturating_sub(std::mem::replace(&mut self.cpu_taken, cpu));
        (used * self.throttle.threads).as_micros() as u64
    }

    /// Sleeps as the CPU limit requires. Returns `false` if the work has been cancelled or halted.
    pub(crate) fn proceed(&mut self) -> bool {
        self.throttle.pay(self.cancel);
        !self.throttle.must_stop(self.cancel)
    }
}

impl matrixai_kernels::Throttle for Pacer<'_> {
    fn tick(&mut self) -> Result<(), matrixai_kernels::Stopped> {
        if self.proceed() { Ok(()) } else { Err(matrixai_kernels::Stopped) }
    }

    fn threads(&self) -> usize {
        self.throttle.threads as usize
    }
}

#[cfg(test)]
mod tests;
