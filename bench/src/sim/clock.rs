//! Each simulated node has a monotonic clock that drifts, and a wall clock that can additionally
//! jump. Only the simulator knows the true time.

use super::rng::Rng;
use matrixai_coordinator::clock::monotonic_ms;

/// Microseconds of true time since the start of the simulation.
pub type Micros = u64;

/// The wall-clock time at the start of the simulation, in milliseconds since the Unix epoch.
pub const START_MS: u64 = 1_800_000_000_000;

/// The maximum drift of a clock in parts per million. Cheap crystals stay within 100.
const DRIFT_PPM_MAX: u64 = 200;
/// The maximum initial error of a wall clock, in milliseconds.
const OFFSET_MS_MAX: u64 = 500;

/// One machine's clocks.
#[derive(Debug, Clone)]
pub struct Clock {
    /// The clock's rate, as the number of microseconds that it advances per million true
    /// microseconds.
    rate: u64,
    /// The wall-clock time minus the monotonic time, in milliseconds.
    offset_ms: i64,
    /// The total time that the machine has been suspended, in milliseconds of its own clock.
    slept_ms: u64,
}

impl Clock {
    /// Creates a clock with a realistic random drift and offset.
    pub fn new(rng: &mut Rng) -> Self {
        let rate = 1_000_000 - DRIFT_PPM_MAX + rng.below(2 * DRIFT_PPM_MAX);
        let off = rng.below(2 * OFFSET_MS_MAX) as i64 - OFFSET_MS_MAX as i64;
        Self { rate, offset_ms: START_MS as i64 + off, slept_ms: 0 }
    }

    /// Returns the monotonic time that the coordinator reads, in milliseconds.
    pub fn now_ms(&self, at: Micros) -> u64 {
        monotonic_ms(self.own_ms(at) - self.slept_ms, self.slept_ms)
    }

    /// Returns the wall-clock time, in milliseconds since the Unix epoch.
    pub fn wall_ms(&self, at: Micros) -> u64 {
        self.own_ms(at).saturating_add_signed(self.offset_ms)
    }

    /// Records that the machine resumed after being suspended for the given time.
    pub fn wake(&mut self, slept: Micros) {
        self.slept_ms += self.own_ms(slept);
    }

    fn own_ms(&self, at: Micros) -> u64 {
        (u128::from(at) * u128::from(self.rate) / 1_000_000_000) as u64
    }

    /// Steps the wall clock forwards or backwards.
    pub fn jump(&mut self, by_ms: i64) {
        self.offset_ms += by_ms;
    }
}
