//! The user's activity on macOS, where only the time since the last input is detected.

#![allow(unsafe_code)]

use std::time::Duration;

/// `kCGEventSourceStateHIDSystemState`, which covers the events of the hardware.
const HARDWARE_EVENTS: i32 = 1;
/// `kCGAnyInputEventType`.
const ANY_INPUT: u32 = u32::MAX;

#[link(name = "CoreGraphics", kind = "framework")]
unsafe extern "C" {
    safe fn CGEventSourceSecondsSinceLastEventType(state: i32, event_type: u32) -> f64;
}

pub(super) fn idle_time() -> Option<Duration> {
    let seconds = CGEventSourceSecondsSinceLastEventType(HARDWARE_EVENTS, ANY_INPUT);
    Duration::try_from_secs_f64(seconds).ok()
}

pub(super) const fn is_desktop_busy() -> bool {
    false
}

pub(super) const fn is_gpu_used_by_others() -> bool {
    false
}

pub(super) const fn is_network_metered() -> bool {
    false
}
