//! Programs that run in the background of the user's session from logon, without an administrator's
//! rights. Windows starts them from the user's `Run` registry key, and macOS as launch agents. The
//! module does not exist on Linux, where systemd has this job.

mod formats;
#[cfg_attr(windows, path = "autostart/windows.rs")]
#[cfg_attr(target_os = "macos", path = "autostart/macos.rs")]
mod system;

use std::{
    io,
    path::Path,
    process::{Child, Command, Stdio},
};

/// The ending that turns a program's name into the file name of its [`launcher`]. On Windows it
/// follows the convention of `pythonw.exe`.
pub const LAUNCHER_SUFFIX: &str = system::LAUNCHER_SUFFIX;

/// Has `program` start with `args` at each logon of this user. An entry of the same name is
/// replaced.
///
/// # Errors
/// Fails if the entry cannot be written, or if the system would not run the command.
pub fn register(name: &str, program: &Path, args: &[&str]) -> io::Result<()> {
    let program = program.to_str().ok_or_else(|| io::Error::other("the path is not Unicode"))?;
    system::register(name, program, args)
}

/// Removes an entry if it exists. A program that it has started keeps running.
///
/// # Errors
/// Fails if the entry cannot be removed.
pub fn unregister(name: &str) -> io::Result<()> {
    system::unregister(name)
}

/// Whether the user has disabled the entry in Windows' list of startup apps. The answer is always
/// `false` on macOS.
#[must_use]
pub fn is_disabled(name: &str) -> bool {
    system::is_disabled(name)
}

/// Whether the user's session is ending, so that no program should be started. The answer is always
/// `false` on macOS, where launchd asks the program to stop instead.
#[must_use]
pub fn is_logging_off() -> bool {
    system::is_logging_off()
}

/// Returns the contents of an executable that behaves like `program`, but opens no window when the
/// system starts it. Windows gives every console program a window before that program can decline
/// it, so the launcher is a copy that declares the GUI subsystem. On macOS it is the program
/// itself.
///
/// # Errors
/// Fails if `program` is not an executable of this system.
pub fn launcher(program: &[u8]) -> io::Result<Vec<u8>> {
    system::launcher(program)
}

/// Starts a process that outlives this one and its terminal. The process keeps none of this one's
/// standard streams open, so a caller that reads them to their end does not wait for it.
///
/// # Errors
/// Fails if the process cannot be started.
pub fn spawn_detached(command: &mut Command) -> io::Result<Child> {
    system::spawn_detached(command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()))
}

/// Keeps a child of a [`launcher`], and that child's own children, from opening console windows.
pub fn hide_console(command: &mut Command) {
    system::hide_console(command);
}

/// Removes an executable even if it is running, in this process or in another. Windows moves such a
/// file to the temporary directory, and deletes this process's own when the process has exited.
///
/// # Errors
/// Fails if the file can be neither removed nor moved.
pub fn remove_executable(file: &Path) -> io::Result<()> {
    system::remove_executable(file)
}
