//! Operations of processes that run for a long time, such as workers and coordinators.

#[cfg_attr(unix, path = "daemon/unix.rs")]
#[cfg_attr(windows, path = "daemon/windows.rs")]
mod system;

use std::{fs::File, io, path::Path, process::Command};

/// Whether [`restart`] can succeed. Windows cannot replace the program of a running process.
pub const CAN_RESTART: bool = cfg!(unix);

/// Starts this program again in the same process, with the same arguments and with additional
/// environment variables. It returns only if that fails.
pub fn restart(variables: &[(&str, &str)]) -> io::Error {
    system::restart(variables)
}

/// Detaches this process from its terminal, so that closing the terminal does not end it.
pub fn detach() {
    system::detach();
}

/// Empties the standard error if it is a file of more than `bytes_max` bytes. Failures are ignored,
/// because there is no other place to report them.
pub fn truncate_log(bytes_max: u64) {
    if let Ok(log) = system::standard_error()
        && log.metadata().is_ok_and(|metadata| metadata.len() > bytes_max)
    {
        log.set_len(0).ok();
    }
}

/// Starts a child in a process group of its own, which Ctrl-C in the terminal does not reach.
pub fn shield_from_ctrl_c(command: &mut Command) {
    system::shield_from_ctrl_c(command);
}

/// Gives a file that root has created to the owner of `directory`, so that an administrator's
/// command does not lock a service out. This function does nothing on Windows.
///
/// # Errors
/// Fails if the owners cannot be read or changed.
pub fn give_to_owner(directory: &Path, file: &File) -> io::Result<()> {
    system::give_to_owner(directory, file)
}

/// Returns the handle that a watcher must keep, so that no later file can get this file's inode.
/// Windows needs none, because a file's number includes a counter of reuses. An open handle would
/// also prevent the file's replacement on some of its file systems.
pub fn pin_inode(file: File) -> Option<File> {
    cfg!(unix).then_some(file)
}
