//! Limits the duty cycle of a shared GPU. The kernel sleeps in proportion after every few
//! milliseconds of work, so that other users see a slower GPU rather than one that stutters.

use std::cell::Cell;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::throttle::Stopped;

/// The longest sleep between two checks of the stop flag.
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The duty cycle limiter for one benchmark work unit on one GPU.
#[derive(Debug)]
pub(super) struct DutyCycle<'a> {
    stop: &'a AtomicBool,
    idle_ratio: f64,
    /// The time at which the current period of work began.
    working_since: Cell<Instant>,
}

impl<'a> DutyCycle<'a> {
    pub(super) fn new(stop: &'a AtomicBool, idle_ratio: f64) -> Self {
        Self { stop, idle_ratio, working_since: Cell::new(Instant::now()) }
    }

    /// Whether the duty cycle is limited at all.
    pub(super) fn is_limited(&self) -> bool {
        self.idle_ratio > 0.0
    }

    /// Sleeps in proportion to the time worked since the last call.
    pub(super) fn pause(&self) -> Result<(), Stopped> {
        let now = Instant::now();
        let end = now + (now - self.working_since.get()).mul_f64(self.idle_ratio);
        loop {
            if self.stop.load(Ordering::Relaxed) {
                return Err(Stopped);
            }
            let remaining = end.saturating_duration_since(Instant::now());
            if remaining.is_zero() {
                self.working_since.set(Instant::now());
                return Ok(());
            }
            thread::sleep(remaining.min(STOP_POLL_INTERVAL));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_match_the_idle_ratio() {
        let stop = AtomicBool::new(false);
        let duty_cycle = DutyCycle::new(&stop, 3.0);
        let start = Instant::now();
        for round in 1..=2 {
            let work = Duration::from_millis(10);
            let began = Instant::now();
            while began.elapsed() < work {}
            assert_eq!(duty_cycle.pause(), Ok(()));
            assert!(start.elapsed() >= work * 4 * round);
        }
        stop.store(true, Ordering::Relaxed);
        assert_eq!(DutyCycle::new(&stop, 1e9).pause(), Err(Stopped));
    }
}
