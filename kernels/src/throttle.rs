//! Cooperative cancellation and CPU throttling for long computations, which need not know who
//! controls them or why.

/// The computation was cancelled, because its benchmark work unit was withdrawn or the worker is
/// shutting down.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("stopped")]
pub struct Stopped;

/// A hook that a computation polls between slices of work. It may block to keep CPU use within a
/// limit.
pub trait Throttle {
    /// Reports that a slice of work is done, and may block.
    ///
    /// # Errors
    /// Returns `Stopped` to cancel the computation.
    fn tick(&mut self) -> Result<(), Stopped>;

    /// Returns the maximum number of threads that the computation may use, including the caller's.
    fn threads(&self) -> usize {
        usize::MAX
    }
}

/// A throttle that never cancels and never blocks.
#[derive(Debug, Clone, Copy, Default)]
pub struct Unthrottled;

impl Throttle for Unthrottled {
    fn tick(&mut self) -> Result<(), Stopped> {
        Ok(())
    }
}

/// Counts a kernel's operations and ticks the throttle after each slice of work.
pub(crate) struct ThrottleTicker<'a> {
    throttle: &'a mut dyn Throttle,
    done: u64,
    slice: u64,
}

/// The number of dense operations between ticks: 0.6 to 1 ms at 16 to 27 Gop/s, or 2 ms at 8 Gop/s.
const SLICE_OPS: u64 = 16_000_000;
/// The number of operations between ticks in SIMD implementations: 0.5 ms at 200 Gop/s, or 2 ms at
/// 50 Gop/s.
const FAST_SLICE_OPS: u64 = 100_000_000;

/// The costs of work other than matrix products, such as generating an input byte, in dense matrix
/// operations.
pub(crate) const OPS_PER_FILLED_BYTE: u64 = 20;
pub(crate) const OPS_PER_DIGESTED_VALUE: u64 = 40;
pub(crate) const OPS_PER_RANDOM_READ: u64 = 640;
pub(crate) const OPS_PER_MIX: u64 = 40;
/// The cost of `f32::mul_add`, which is either one instruction or a library call of several
/// nanoseconds.
pub(crate) const OPS_PER_MUL_ADD: u64 = if cfg!(target_feature = "fma") { 2 } else { 64 };

impl<'a> ThrottleTicker<'a> {
    pub(crate) fn new(throttle: &'a mut dyn Throttle) -> Self {
        Self { throttle, done: 0, slice: SLICE_OPS }
    }

    /// Creates a ticker for the SIMD implementations, whose operations take a tenth of the time.
    pub(crate) fn fast(throttle: &'a mut dyn Throttle) -> Self {
        Self { throttle, done: 0, slice: FAST_SLICE_OPS }
    }

    /// Records `ops` operations as done, and ticks when a slice is complete.
    pub(crate) fn record_ops(&mut self, ops: u64) -> Result<(), Stopped> {
        self.done += ops;
        if self.done < self.slice {
            return Ok(());
        }
        self.done = 0;
        self.throttle.tick()
    }
}
