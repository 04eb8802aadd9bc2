//! Measures the calling thread's CPU time, which background load disturbs least, and the process's
//! memory use.

use rustix::time::{ClockId, Timespec, clock_gettime};
use std::fs;

/// A reading of this thread's CPU clock.
#[derive(Debug, Clone, Copy)]
pub struct CpuInstant(Timespec);

impl CpuInstant {
    /// Reads this thread's CPU clock.
    pub fn now() -> Self {
        Self(clock_gettime(ClockId::ThreadCPUTime))
    }

    /// Returns the CPU time that this thread has used since the reading, in nanoseconds.
    pub fn cpu_ns(&self) -> u64 {
        let Self(now) = Self::now();
        let ns = (now.tv_sec - self.0.tv_sec) * 1_000_000_000 + (now.tv_nsec - self.0.tv_nsec);
        u64::try_from(ns).unwrap_or_default()
    }
}

/// Returns the median of the values, or NaN if there are none.
pub fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}

/// Returns this process's resident memory in bytes, or 0 if the system does not report it.
pub fn resident_bytes() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kib = line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok());
    kib.map_or(0, |kib| kib << 10)
}
