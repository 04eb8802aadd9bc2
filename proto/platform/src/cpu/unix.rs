//! CPU times and priorities on Linux and macOS.

use rustix::{
    process::{getpriority_process, nice, setpriority_process},
    time::{ClockId, clock_gettime},
};
use std::{io, time::Duration};

fn read(clock: ClockId) -> Duration {
    clock_gettime(clock).try_into().unwrap_or_default()
}

pub(super) fn thread_time() -> Duration {
    read(ClockId::ThreadCPUTime)
}

pub(super) fn process_time() -> Duration {
    read(ClockId::ProcessCPUTime)
}

pub(super) fn lower_priority(niceness: i32) -> io::Result<()> {
    if cfg!(target_os = "linux") {
        nice(niceness)?;
    } else if getpriority_process(None)? < niceness {
        // The niceness belongs to the process, so increments would add up over the calls.
        setpriority_process(None, niceness)?;
    }
    Ok(())
}
