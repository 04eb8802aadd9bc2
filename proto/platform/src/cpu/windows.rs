//! CPU times and priorities on Windows.

#![allow(unsafe_code)]

use crate::win32::checked;
use std::{io, time::Duration};
use windows_sys::Win32::{
    Foundation::FILETIME,
    System::Threading::{
        BELOW_NORMAL_PRIORITY_CLASS, GetCurrentProcess, GetCurrentThread, GetProcessTimes,
        GetThreadTimes, SetPriorityClass, SetThreadPriority, THREAD_PRIORITY_LOWEST,
    },
};

/// Returns the sum of the kernel's and the user's time, which follow the times of start and exit.
fn busy([_, _, kernel, user]: [FILETIME; 4]) -> Duration {
    let ticks = |of: FILETIME| u64::from(of.dwHighDateTime) << 32 | u64::from(of.dwLowDateTime);
    Duration::from_nanos((ticks(kernel) + ticks(user)).saturating_mul(100))
}

pub(super) fn thread_time() -> Duration {
    let mut times = [FILETIME::default(); 4];
    let [start, exit, kernel, user] = times.each_mut();
    // SAFETY: The four references are valid, and the pseudo-handle is always open.
    unsafe { GetThreadTimes(GetCurrentThread(), start, exit, kernel, user) };
    busy(times)
}

pub(super) fn process_time() -> Duration {
    let mut times = [FILETIME::default(); 4];
    let [start, exit, kernel, user] = times.each_mut();
    // SAFETY: The four references are valid, and the pseudo-handle is always open.
    unsafe { GetProcessTimes(GetCurrentProcess(), start, exit, kernel, user) };
    busy(times)
}

/// Windows schedules by strict priorities, so any lower one yields completely, whatever the niceness.
pub(super) fn lower_priority(_: i32) -> io::Result<()> {
    // SAFETY: The pseudo-handles are always open.
    unsafe {
        checked(SetPriorityClass(GetCurrentProcess(), BELOW_NORMAL_PRIORITY_CLASS))?;
        checked(SetThreadPriority(GetCurrentThread(), THREAD_PRIORITY_LOWEST))
    }
}
