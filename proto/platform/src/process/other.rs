//! Reads this process's program and usage on Windows and macOS.

use super::Usage;
use std::{env, path::PathBuf, process};
use sysinfo::{Pid, ProcessRefreshKind, ProcessesToUpdate, System};

pub(super) fn own_program() -> PathBuf {
    // Starting the empty path fails with an error, which the caller reports.
    env::current_exe().unwrap_or_default()
}

pub(super) fn usage() -> Usage {
    let Ok(mut system) = System::new() else { return Usage::default() };
    let own = Pid::from_u32(process::id());
    let memory = ProcessRefreshKind::nothing().with_memory();
    system.refresh_processes_specifics(ProcessesToUpdate::Some(&[own]), false, memory);
    system.process(own).map_or_default(|process| Usage {
        resident_bytes: Some(process.memory()),
        virtual_bytes: Some(process.virtual_memory()),
        threads: None,
        open_files: process.open_files().map(|files| files as u64),
        started_s: Some(process.start_time() as f64),
    })
}
