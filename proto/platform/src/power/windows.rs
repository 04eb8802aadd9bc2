//! Power on Windows.

#![allow(unsafe_code)]

pub(super) use super::window::listen;

use crate::win32::{checked, owned, wide};
use std::{
    io,
    os::windows::io::{AsRawHandle as _, OwnedHandle},
    sync::LazyLock,
    time::{Duration, Instant},
};
use windows_sys::Win32::System::{
    Power::{
        GetSystemPowerStatus, PowerClearRequest, PowerCreateRequest, PowerRequestSystemRequired,
        PowerSetRequest, SYSTEM_POWER_STATUS,
    },
    Threading::{POWER_REQUEST_CONTEXT_SIMPLE_STRING, REASON_CONTEXT, REASON_CONTEXT_0},
};

/// The `ACLineStatus` of a machine without mains power. The other values mean online and unknown.
const MAINS_OFFLINE: u8 = 0;

/// A power request. Unlike `SetThreadExecutionState`, it belongs to no thread, and `powercfg /requests`
/// shows its reason.
#[derive(Debug)]
pub(super) struct Request(OwnedHandle);

impl Drop for Request {
    fn drop(&mut self) {
        // SAFETY: The handle is an open power request.
        unsafe { PowerClearRequest(self.0.as_raw_handle(), PowerRequestSystemRequired) };
    }
}

pub(super) fn keep_awake(reason: &str) -> io::Result<Request> {
    let mut reason = wide(reason);
    let context = REASON_CONTEXT {
        Version: 0,
        Flags: POWER_REQUEST_CONTEXT_SIMPLE_STRING,
        Reason: REASON_CONTEXT_0 { SimpleReasonString: reason.as_mut_ptr() },
    };
    // SAFETY: The context and its text outlive the call, which copies them. The new handle has no other
    // owner.
    let handle = unsafe { owned(PowerCreateRequest(&context))? };
    // SAFETY: The handle is an open power request.
    checked(unsafe { PowerSetRequest(handle.as_raw_handle(), PowerRequestSystemRequired) })?;
    Ok(Request(handle))
}

pub(super) fn continuous_time() -> Duration {
    // `Instant` reads `QueryPerformanceCounter`, which includes standby and hibernation.
    static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
    ORIGIN.elapsed()
}

pub(super) fn is_on_battery() -> bool {
    let mut status = SYSTEM_POWER_STATUS::default();
    // SAFETY: The reference is valid.
    let is_known = unsafe { GetSystemPowerStatus(&mut status) } != 0;
    is_known && status.ACLineStatus == MAINS_OFFLINE
}

pub(super) const fn cpu_celsius() -> Option<u32> {
    None
}
