//! Power on macOS, from IOKit and `caffeinate`.

#![allow(unsafe_code)]

use super::inhibitor::Inhibitor;
use rustix::time::{ClockId, clock_gettime};
use std::{io, process::Command, time::Duration};

/// `kIOPSTimeRemainingUnlimited`, the estimate of a machine that has an external power supply.
const UNLIMITED: f64 = -2.0;

#[link(name = "IOKit", kind = "framework")]
unsafe extern "C" {
    safe fn IOPSGetTimeRemainingEstimate() -> f64;
}

pub(super) type Request = Inhibitor;

pub(super) fn keep_awake(_reason: &str) -> io::Result<Request> {
    Inhibitor::start(Command::new("/usr/bin/caffeinate").arg("-i"))
}

pub(super) const fn listen() -> io::Result<()> {
    Ok(())
}

pub(super) fn continuous_time() -> Duration {
    // Unlike that of Linux, this clock advances during sleep.
    clock_gettime(ClockId::Monotonic).try_into().unwrap_or_default()
}

pub(super) fn is_on_battery() -> bool {
    IOPSGetTimeRemainingEstimate() != UNLIMITED
}

pub(super) const fn cpu_celsius() -> Option<u32> {
    None
}
