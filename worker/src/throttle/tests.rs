//! Tests of the CPU throttle, most of them on a fake clock.
#![allow(clippy::unwrap_used)]

use super::*;
use std::cell::Cell;

/// A fake clock that advances only when the test computes or the throttle sleeps.
#[derive(Default)]
struct Fake {
    cpu: Cell<Duration>,
    wall: Cell<Duration>,
    longest_sleep: Cell<Duration>,
    resolution: Duration,
}

impl Timing for &Fake {
    fn cpu(&self) -> Duration {
        let step_ns = self.resolution.as_nanos().max(1);
        Duration::from_nanos_u128(self.cpu.get().as_nanos() / step_ns * step_ns)
    }
    fn cpu_resolution(&self) -> Duration {
        self.resolution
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
fn two_pieces_of_work_that_take_turns_share_one_limit() {
    let data = tempfile::tempdir().unwrap();
    set_limit(data.path(), 0.25).unwrap();
    let (budget, cancel) = (Arc::new(Budget::new(data.path(), 2)), Cancel::default());
    let fake = Fake::default();
    let mut first = Throttle::begin(&fake, Arc::clone(&budget), 1);
    for _ in 0..200 {
        fake.compute(ms(10));
        first.pay(&cancel);
        let cpu = fake.cpu.get();
        first.suspended(|| {
            let second = Throttle::begin(&fake, Arc::clone(&budget), 1);
            fake.compute(ms(10));
            second.end(&cancel);
        });
        // Each thread has a CPU clock of its own.
        fake.cpu.set(cpu);
    }
    let share = 4.0 / fake.wall.get().as_secs_f64();
    assert!((0.245..0.255).contains(&share), "{share}");
}

#[test]
fn bursts_spend_only_the_share_that_was_recently_left_unused() {
    let data = tempfile::tempdir().unwrap();
    set_limit(data.path(), 0.25).unwrap();
    let (budget, fake) = (Arc::new(Budget::new(data.path(), 2)), Fake::default());
    let elapsed_ms = |allows_bursts: bool, cpu_ms: u64| {
        let (mut throttle, start) =
            (Throttle::begin(&fake, Arc::clone(&budget), 1), fake.wall.get());
        if allows_bursts {
            throttle.allow_bursts();
        }
        fake.compute(ms(cpu_ms));
        throttle.end(&Cancel::default());
        ((fake.wall.get() - start).as_secs_f64() * 1e3).round() as u64
    };
    assert_eq!(elapsed_ms(true, 100), 400);
    fake.idle(ms(600));
    assert_eq!([(); 3].map(|()| elapsed_ms(true, 100)), [100, 100, 400]);
    assert_eq!([elapsed_ms(false, 100), elapsed_ms(true, 100)], [400, 400], "the share was used");
    fake.idle(ms(60_000));
    assert_eq!(elapsed_ms(false, 100), 400, "other work gets no credit");
    assert_eq!(elapsed_ms(true, 1_000), 3_000, "the credit is that of one second");
}

#[test]
fn the_share_is_the_limit_whatever_the_steps_are() {
    let data = tempfile::tempdir().unwrap();
    for (limit, step) in [(0.5, ms(2)), (0.25, ms(2)), (0.9, ms(1)), (0.1, ms(50)), (0.01, ms(2))] {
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
fn the_coarse_cpu_clock_of_windows_distorts_no_unit() {
    let data = tempfile::tempdir().unwrap();
    let fake = Fake { resolution: Duration::from_micros(15_625), ..Fake::default() };
    for limit in [1.0, 0.9, 0.5, 0.05] {
        set_limit(data.path(), limit).unwrap();
        for cpu_ms in [2, 2, 2, 5, 5, 13, 40, 2_000] {
            let (start, mut throttle) = (fake.wall.get(), new_throttle(&fake, data.path()));
            for _ in 0..cpu_ms {
                fake.compute(ms(1));
                throttle.pay(&Cancel::default());
            }
            throttle.end(&Cancel::default());
            let share = ms(cpu_ms).div_duration_f64(fake.wall.get() - start);
            assert!((share / limit - 1.0).abs() < 0.02, "{cpu_ms} ms at {limit}: {share}");
        }
    }
    // A thread that waits instead of computing is charged for at most one step.
    let mut throttle = new_throttle(&fake, data.path());
    let before = throttle.cpu_seen;
    for _ in 0..100 {
        fake.idle(ms(20));
        throttle.pay(&Cancel::default());
    }
    assert!(throttle.cpu_seen - before <= fake.resolution);
}

#[test]
fn a_halt_stops_all_work_that_began_before_it_was_lifted() {
    let data = tempfile::tempdir().unwrap();
    let (budget, cancel) = (Arc::new(Budget::new(data.path(), 8)), Cancel::default());
    let begin = || Throttle::begin(SystemTiming, Arc::clone(&budget), 1);
    let proceeds = |throttle: &mut Throttle| Pacer::new(throttle, &cancel).proceed();
    let mut before = begin();
    budget.lift_halt();
    assert!(proceeds(&mut before), "lifting no halt changes nothing");
    budget.halt();
    budget.halt();
    let mut during = begin();
    assert!(!proceeds(&mut during));
    budget.lift_halt();
    assert_eq!([&mut before, &mut during, &mut begin()].map(proceeds), [false, false, true]);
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
