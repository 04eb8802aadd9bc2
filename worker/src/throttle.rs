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

use crate::cancel::Cancel;
use crate::identity::{IdentityError, write_atomically};
use rustix::time::{ClockId, clock_gettime};
use std::{
    fs,
    io::ErrorKind,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

/// The longest single sleep, which is also the maximum credit that can accumulate.
pub(crate) const PERIOD: Duration = Duration::from_millis(100);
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
    /// Returns the monotonic wall time.
    fn wall(&self) -> Duration;
    fn sleep(&self, time: Duration);
}

/// The operating system's clocks.
#[derive(Debug)]
pub(crate) struct SystemTiming;

impl Timing for SystemTiming {
    fn cpu(&self) -> Duration {
        clock(ClockId::ThreadCPUTime)
    }

    fn wall(&self) -> Duration {
        clock(ClockId::Monotonic)
    }

    fn sleep(&self, time: Duration) {
        std::thread::sleep(time);
    }
}

fn clock(id: ClockId) -> Duration {
    let time = clock_gettime(id);
    Duration::new(u64::try_from(time.tv_sec).unwrap_or(0), u32::try_from(time.tv_nsec).unwrap_or(0))
}

/// The owner's CPU limit for this worker, and the number of threads that currently share it.
#[derive(Debug)]
pub(crate) struct Budget {
    data: PathBuf,
    /// The number of cores in the machine.
    machine_cores: f64,
    cached: Mutex<CachedLimit>,
    busy: AtomicU32,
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
        Self { data: data.to_owned(), machine_cores, cached, busy: AtomicU32::new(0) }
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
    cpu_seen: Duration,
    wall_seen: Duration,
    /// The CPU seconds that may still be used. A negative value is debt.
    balance_s: f64,
}

impl<T: Timing> Throttle<T> {
    /// Starts accounting for work on `threads` threads under the current limit, with no credit and
    /// no debt.
    pub(crate) fn begin(timing: T, budget: Arc<Budget>, threads: u32) -> Self {
        budget.busy.fetch_add(threads, Ordering::Relaxed);
        let (cpu, wall, limit) = (timing.cpu(), timing.wall(), budget.cores());
        Self {
            timing,
            budget,
            threads,
            limit,
            checked: wall,
            cpu_seen: cpu,
            wall_seen: wall,
            balance_s: 0.0,
        }
    }

    /// Returns the fraction of a core that each compute thread may use.
    fn share(&self) -> f64 {
        (self.limit / f64::from(self.budget.busy.load(Ordering::Relaxed).max(1))).min(1.0)
    }

    /// Ends a throttled computation, sleeping long enough to compensate for the CPU time that it
    /// used beyond the limit.
    pub(crate) fn end(mut self, cancel: &Cancel) {
        self.pay_down(cancel, FORGIVEN_DEBT);
    }

    /// Charges the CPU time used since the last call and sleeps off the debt, unless it is too
    /// small to be worth a sleep. If `cancel` is set, returns immediately and leaves the debt
    /// unpaid.
    pub(crate) fn pay(&mut self, cancel: &Cancel) {
        self.pay_down(cancel, SLEEP_MIN);
    }

    fn pay_down(&mut self, cancel: &Cancel, minimum: Duration) {
        while !cancel.is_set() {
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
            let (cpu, share) = (self.timing.cpu(), self.share());
            let used = cpu.saturating_sub(self.cpu_seen).as_secs_f64();
            let earned = wall.saturating_sub(self.wall_seen).as_secs_f64() * share;
            (self.cpu_seen, self.wall_seen) = (cpu, wall);
            self.balance_s = (self.balance_s + earned - used).min(PERIOD.as_secs_f64() * share);
            let debt = Duration::from_secs_f64((-self.balance_s / share).max(0.0));
            if share >= 1.0 || debt < minimum {
                return;
            }
            self.timing.sleep(debt.min(PERIOD));
        }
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
}

impl<'a> Pacer<'a> {
    pub(crate) fn new(throttle: &'a mut Throttle, cancel: &'a Cancel) -> Self {
        Self { throttle, cancel }
    }

    /// Sleeps as the CPU limit requires. Returns `false` if the work has been cancelled.
    pub(crate) fn proceed(&mut self) -> bool {
        self.throttle.pay(self.cancel);
        !self.cancel.is_set()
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
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::cell::Cell;

    /// A fake clock that advances only when the test computes or the throttle sleeps.
    #[derive(Default)]
    struct Fake {
        cpu: Cell<Duration>,
        wall: Cell<Duration>,
        longest_sleep: Cell<Duration>,
    }

    impl Timing for &Fake {
        fn cpu(&self) -> Duration {
            self.cpu.get()
        }
        fn wall(&self) -> Duration {
            self.wall.get()
        }
        fn sleep(&self, time: Duration) {
            self.longest_sleep.set(self.longest_sleep.get().max(time));
            self.wall.set(self.wall.get() + time);
        }
    }

    impl Fake {
        fn compute(&self, time: Duration) {
            self.cpu.set(self.cpu.get() + time);
            self.wall.set(self.wall.get() + time);
        }
        fn idle(&self, time: Duration) {
            self.wall.set(self.wall.get() + time);
        }
    }

    /// Creates a throttle for one thread on a machine with two cores.
    fn new_throttle<T: Timing>(timing: T, data: &Path) -> Throttle<T> {
        Throttle::begin(timing, Arc::new(Budget::new(data, 2)), 1)
    }

    fn ms(n: u64) -> Duration {
        Duration::from_millis(n)
    }

    #[test]
    fn the_share_is_the_limit_whatever_the_steps_are() {
        let data = tempfile::tempdir().unwrap();
        for (limit, step) in
            [(0.5, ms(2)), (0.25, ms(2)), (0.9, ms(1)), (0.1, ms(50)), (0.01, ms(2))]
        {
            set_limit(data.path(), limit).unwrap();
            let fake = Fake::default();
            let mut throttle = new_throttle(&fake, data.path());
            for _ in 0..500 {
                fake.compute(step);
                throttle.pay(&Cancel::default());
            }
            throttle.end(&Cancel::default());
            let share = fake.cpu.get().as_secs_f64() / fake.wall.get().as_secs_f64();
            assert!((share / limit - 1.0).abs() < 0.01, "limit {limit}: {share}");
            assert!(fake.longest_sleep.get() <= PERIOD);
        }
    }

    /// Work units of 1 ms to 2 s run under a fractional CPU limit: after an idle period, back to
    /// back, and after a cancelled unit. Each must take as long as on a correspondingly slower
    /// core, so that the ledger derives the right speed from the elapsed time.
    #[test]
    fn a_unit_takes_as_long_as_on_a_slower_core_however_short_it_is() {
        let data = tempfile::tempdir().unwrap();
        let fake = Fake::default();
        for limit in [1.0, 0.5, 0.25, 0.05] {
            // The new CPU limit applies from the next work unit on.
            set_limit(data.path(), limit).unwrap();
            for (cpu_us, step_us, idle) in [
                (1_000, 700, true),
                (5_000, 700, true),
                (5_000, 2_000, false),
                (50_000, 1_500, true),
                (2_000_000, 2_000, false),
            ] {
                if idle {
                    fake.idle(Duration::from_secs(5));
                }
                let cancelled = Cancel::default();
                let throttle = new_throttle(&fake, data.path());
                fake.compute(ms(2));
                cancelled.set();
                throttle.end(&cancelled);

                let (start, mut left) = (fake.wall.get(), cpu_us);
                let mut throttle = new_throttle(&fake, data.path());
                while left > 0 {
                    let step = step_us.min(left);
                    fake.compute(Duration::from_micros(step));
                    left -= step;
                    // Call the throttle only between slices of computation, because `end` accounts
                    // for the last slice.
                    if left > 0 {
                        throttle.pay(&Cancel::default());
                    }
                }
                throttle.end(&Cancel::default());
                let (took, truth) =
                    ((fake.wall.get() - start).as_secs_f64(), cpu_us as f64 / 1e6 / limit);
                assert!(
                    (took / truth - 1.0).abs() < 0.05,
                    "{cpu_us} us at {limit}: {took} s, not {truth} s"
                );
            }
        }
    }

    #[test]
    fn threads_share_a_fractional_limit() {
        let data = tempfile::tempdir().unwrap();
        set_limit(data.path(), 1.5).unwrap();
        let budget = Arc::new(Budget::new(data.path(), 4));
        assert_eq!(budget.threads(), 2);
        let fake = Fake::default();
        let one = Throttle::begin(&fake, Arc::clone(&budget), 1);
        assert_eq!(one.share(), 1.0);
        let other = Throttle::begin(&fake, Arc::clone(&budget), 1);
        assert_eq!((one.share(), other.share()), (0.75, 0.75));
        drop(one);
        assert_eq!(other.share(), 1.0);
    }

    #[test]
    fn idle_time_is_not_saved_up() {
        let data = tempfile::tempdir().unwrap();
        set_limit(data.path(), 0.5).unwrap();
        let fake = Fake::default();
        let mut throttle = new_throttle(&fake, data.path());
        fake.idle(Duration::from_secs(60));
        let start = fake.wall.get();
        for _ in 0..500 {
            fake.compute(ms(2));
            throttle.pay(&Cancel::default());
        }
        throttle.end(&Cancel::default());
        // One second of computation takes two seconds, less one period of credit.
        assert!(fake.wall.get() - start >= ms(1_898), "{:?}", fake.wall.get() - start);
    }

    #[test]
    fn a_changed_limit_applies_and_an_invalid_one_is_ignored() {
        let data = tempfile::tempdir().unwrap();
        let fake = Fake::default();
        let mut throttle = new_throttle(&fake, data.path());
        let mut compute = |time| {
            let start = fake.wall.get();
            for _ in 0..time {
                fake.compute(ms(1));
                throttle.pay(&Cancel::default());
            }
            (fake.wall.get() - start).as_secs_f64() * 1000.0 / time as f64
        };
        assert!(compute(500) < 1.01);
        set_limit(data.path(), 0.25).unwrap();
        compute(250);
        assert!((compute(1000) - 4.0).abs() < 0.1);
        fs::write(data.path().join(LIMIT_FILE), "fast").unwrap();
        compute(250);
        assert!((compute(1000) - 4.0).abs() < 0.1);
        set_limit(data.path(), 1.0).unwrap();
        compute(250);
        assert!(compute(1000) < 1.01);
    }

    #[test]
    fn cancelled_work_does_not_sleep_off_its_debt() {
        let data = tempfile::tempdir().unwrap();
        set_limit(data.path(), 0.01).unwrap();
        let fake = Fake::default();
        let mut throttle = new_throttle(&fake, data.path());
        fake.compute(Duration::from_secs(10));
        let cancel = Cancel::default();
        cancel.set();
        throttle.pay(&cancel);
        assert_eq!(fake.longest_sleep.get(), Duration::ZERO);
    }

    #[test]
    fn limits_out_of_range_are_refused() {
        let data = tempfile::tempdir().unwrap();
        for limit in [0.0, -1.0, 1024.5, f64::NAN, f64::INFINITY] {
            assert!(matches!(set_limit(data.path(), limit), Err(LimitError::Range(_))), "{limit}");
        }
        assert_eq!(limit(data.path()).unwrap(), None);
        set_limit(data.path(), 2.5).unwrap();
        assert_eq!(limit(data.path()).unwrap(), Some(2.5));
        fs::write(data.path().join(LIMIT_FILE), "0.5 cores").unwrap();
        assert!(matches!(limit(data.path()), Err(LimitError::NotANumber(_))));
    }

    /// Returns the time that this thread has spent waiting for a core, or `None` if the kernel does
    /// not report it.
    fn run_queue_time() -> Option<Duration> {
        let text = fs::read_to_string("/proc/thread-self/schedstat").ok()?;
        text.split_whitespace().nth(1)?.parse().ok().map(Duration::from_nanos)
    }

    #[test]
    fn the_systems_clocks_agree_on_the_share() {
        let data = tempfile::tempdir().unwrap();
        for limit in [0.5, 0.25] {
            set_limit(data.path(), limit).unwrap();
            let mut throttle = new_throttle(SystemTiming, data.path());
            let (cpu, wall, waited) = (SystemTiming.cpu(), SystemTiming.wall(), run_queue_time());
            let mut sum = 0u64;
            while SystemTiming.wall() - wall < ms(500) {
                let step = SystemTiming.cpu();
                while SystemTiming.cpu() - step < ms(1) {
                    sum = std::hint::black_box(sum.wrapping_mul(31).wrapping_add(7));
                }
                throttle.pay(&Cancel::default());
            }
            throttle.end(&Cancel::default());
            let used = (SystemTiming.cpu() - cpu).as_secs_f64();
            let wall = (SystemTiming.wall() - wall).as_secs_f64();
            assert!(used <= wall * limit * 1.15, "limit {limit}: used {used} of {wall}");
            // On a busy machine the thread may get less, but only by its time in the run queue.
            // Skip the lower bound if that time is unknown.
            if let (Some(before), Some(waited)) = (waited, run_queue_time()) {
                let minimum = wall - (waited - before).as_secs_f64();
                assert!(used >= minimum * limit * 0.85, "limit {limit}: used {used} of {wall}");
            }
        }
    }
}
