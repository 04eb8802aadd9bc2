//! This process and others: helper processes, resource usage and limits, and requests to stop.

#[cfg_attr(unix, path = "process/unix.rs")]
#[cfg_attr(windows, path = "process/windows.rs")]
mod control;
#[cfg_attr(target_os = "linux", path = "process/linux.rs")]
#[cfg_attr(not(target_os = "linux"), path = "process/other.rs")]
mod inspection;

use std::{ffi::OsStr, io, path::PathBuf, process::Command};

/// The resources that this process uses. A value is `None` if the system does not report it.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Usage {
    pub resident_bytes: Option<u64>,
    pub virtual_bytes: Option<u64>,
    pub threads: Option<u64>,
    /// The number of open files and connections, or of handles on Windows.
    pub open_files: Option<u64>,
    /// The start of the process in seconds since 1970.
    pub started_s: Option<f64>,
}

/// Returns the path with which this program starts itself again. On Linux it names the running
/// program even after an upgrade has replaced the file.
#[must_use]
pub fn own_program() -> PathBuf {
    inspection::own_program()
}

/// Returns a command for a helper process, which inherits no environment variable that the system
/// does not need, and opens no console window.
pub fn helper_command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    control::prepare_helper(command.env_clear());
    command
}

/// Reads this process's usage, which may block.
#[must_use]
pub fn usage() -> Usage {
    inspection::usage()
}

/// Returns the maximum number of open files and connections, or `None` if there is no limit.
#[must_use]
pub fn open_files_max() -> Option<u64> {
    control::open_files_max()
}

/// Limits the memory that this process may allocate, in bytes, and its CPU time, in seconds. Lower
/// limits stay. A process that exceeds a limit leaves no core dump, and Linux kills this process first
/// when the machine runs out of memory. macOS cannot limit memory.
///
/// # Errors
/// Fails if the system refuses.
pub fn limit_self(memory_bytes: u64, cpu_s: Option<u64>) -> io::Result<()> {
    control::limit_self(memory_bytes, cpu_s)
}

/// Asks a process to stop, which its [`crate::signals::StopSignals`] receives.
///
/// # Errors
/// Fails if the process does not exist or belongs to another user. On Windows it also fails if the
/// process does not listen yet, whereas such a process ends on Unix.
pub fn request_stop(pid: u32) -> io::Result<()> {
    control::request_stop(pid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_process_knows_its_program_memory_and_start() {
        assert!(own_program().is_file());
        let usage = usage();
        assert!(usage.resident_bytes.is_some_and(|bytes| bytes > 1 << 18), "{usage:?}");
        let now_s = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64();
        assert!(
            usage.started_s.is_some_and(|s| (-2.0..3_600.0).contains(&(now_s - s))),
            "{usage:?}"
        );
    }

    #[test]
    fn a_request_to_stop_never_addresses_a_group_of_processes() {
        assert!(request_stop(0).is_err() && request_stop(u32::MAX).is_err());
    }
}
