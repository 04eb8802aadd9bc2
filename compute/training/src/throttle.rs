//! Cooperative throttling and cancellation of MLP training. The caller's throttle function is
//! polled about every half millisecond, so that a worker limited to half a core can sleep in
//! between and a withdrawn task ends at once.

use thiserror::Error;

/// The caller cancelled the task, and its partial results are discarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("the task was stopped")]
pub struct Stopped;

/// A function that is polled regularly during computation. It may sleep, or return `Stopped` to
/// cancel.
pub type ThrottleFn<'a> = dyn FnMut() -> Result<(), Stopped> + 'a;

/// A throttle function that never sleeps and never cancels.
pub fn unthrottled() -> Result<(), Stopped> {
    Ok(())
}

/// The number of operations between two polls: 0.25 ms at 16 Gop/s, or 1 ms on a core four times
/// slower.
const OPS_PER_POLL: u64 = 4_000_000;

/// Counts operations and polls the throttle function whenever enough have accumulated.
pub(crate) struct Meter<'a> {
    throttle: &'a mut ThrottleFn<'a>,
    pending: u64,
}

impl<'a> Meter<'a> {
    pub(crate) fn new(throttle: &'a mut ThrottleFn<'a>) -> Self {
        Self { throttle, pending: 0 }
    }

    /// Records `ops` operations as done.
    pub(crate) fn record_ops(&mut self, ops: u64) -> Result<(), Stopped> {
        self.pending += ops;
        if self.pending < OPS_PER_POLL {
            return Ok(());
        }
        self.pending = 0;
        (self.throttle)()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn polls_once_enough_work_has_accumulated() {
        let mut polls = 0;
        let mut throttle = || {
            polls += 1;
            if polls == 3 { Err(Stopped) } else { Ok(()) }
        };
        let mut meter = Meter::new(&mut throttle);
        assert_eq!(meter.record_ops(OPS_PER_POLL - 1), Ok(()));
        assert_eq!(meter.record_ops(1), Ok(()));
        assert_eq!(meter.record_ops(10 * OPS_PER_POLL), Ok(()), "one question however much");
        assert_eq!(meter.record_ops(OPS_PER_POLL), Err(Stopped));
        assert_eq!(polls, 3);
    }
}
