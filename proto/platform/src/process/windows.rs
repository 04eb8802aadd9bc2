//! Limits and requests to stop on Windows.

#![allow(unsafe_code)]

use crate::{
    signals::stop_event_name,
    win32::{self, checked},
};
use std::{
    env, io,
    os::windows::{io::AsRawHandle as _, process::CommandExt as _},
    process::Command,
    ptr,
};
use windows_sys::Win32::System::{
    JobObjects::{
        AssignProcessToJobObject, CreateJobObjectW, JOB_OBJECT_LIMIT_DIE_ON_UNHANDLED_EXCEPTION,
        JOB_OBJECT_LIMIT_PROCESS_MEMORY, JOB_OBJECT_LIMIT_PROCESS_TIME,
        JOBOBJECT_EXTENDED_LIMIT_INFORMATION, JobObjectExtendedLimitInformation,
        SetInformationJobObject,
    },
    Threading::{DETACHED_PROCESS, EVENT_MODIFY_STATE, GetCurrentProcess, OpenEventW, SetEvent},
};

const TICKS_PER_S: u64 = 10_000_000;

pub(super) fn prepare_helper(command: &mut Command) {
    // The system's libraries for sockets and cryptography need this variable.
    command.envs(env::var_os("SystemRoot").map(|root| ("SystemRoot", root)));
    command.creation_flags(DETACHED_PROCESS);
}

pub(super) const fn open_files_max() -> Option<u64> {
    None
}

pub(super) fn limit_self(memory_bytes: u64, cpu_s: Option<u64>) -> io::Result<()> {
    let mut limits = JOBOBJECT_EXTENDED_LIMIT_INFORMATION {
        ProcessMemoryLimit: memory_bytes.try_into().unwrap_or(usize::MAX),
        ..Default::default()
    };
    let basic = &mut limits.BasicLimitInformation;
    basic.LimitFlags =
        JOB_OBJECT_LIMIT_PROCESS_MEMORY | JOB_OBJECT_LIMIT_DIE_ON_UNHANDLED_EXCEPTION;
    if let Some(cpu_s) = cpu_s {
        basic.LimitFlags |= JOB_OBJECT_LIMIT_PROCESS_TIME;
        basic.PerProcessUserTimeLimit =
            cpu_s.saturating_mul(TICKS_PER_S).try_into().unwrap_or(i64::MAX);
    }
    // SAFETY: The structure has the type and size that its class expects. The job outlives its handle
    // while it contains a process.
    unsafe {
        let job = win32::owned(CreateJobObjectW(ptr::null(), ptr::null()))?;
        checked(SetInformationJobObject(
            job.as_raw_handle(),
            JobObjectExtendedLimitInformation,
            (&raw const limits).cast(),
            size_of_val(&limits) as u32,
        ))?;
        checked(AssignProcessToJobObject(job.as_raw_handle(), GetCurrentProcess()))
    }
}

pub(super) fn request_stop(pid: u32) -> io::Result<()> {
    let name = stop_event_name(pid);
    // SAFETY: The name ends with a zero, and the new handle has no other owner.
    unsafe {
        let event = win32::owned(OpenEventW(EVENT_MODIFY_STATE, 0, name.as_ptr()))?;
        checked(SetEvent(event.as_raw_handle()))
    }
}
