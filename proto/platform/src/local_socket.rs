//! Connections to Python processes on this computer, which other users cannot reach.
//!
//! Linux and macOS use Unix sockets. Python has none on Windows, so the other process listens on a
//! loopback TCP port there. It publishes one line with the port and a secret, separated by a space, and
//! a client first sends that secret as a line.

#[cfg_attr(unix, path = "local_socket/unix.rs")]
#[cfg_attr(windows, path = "local_socket/windows.rs")]
mod system;

use crate::children::ProcessGroup;
use std::{
    io,
    path::Path,
    process::{Child, Command},
};

/// A stream socket of the standard library, which has timeouts for reading and writing.
pub type LocalStream = system::Stream;

/// Connects to the Unix socket at `path`. On Windows, `path` is a file with the listener's line.
///
/// # Errors
/// Fails if nothing listens there.
pub fn connect(path: &Path) -> io::Result<LocalStream> {
    system::connect(path)
}

/// Starts a child in a new [`ProcessGroup`], and connects to it. On Unix, the child's standard input
/// is the socket, and its standard output is this program's standard error. On Windows, the child
/// prints the listener's line, and must then redirect its standard output in the same way.
///
/// # Errors
/// Fails if the child does not start, or ends before it listens.
pub fn spawn_connected(command: Command) -> io::Result<(LocalStream, Child, ProcessGroup)> {
    system::spawn_connected(command)
}
