//! Unix sockets.

use crate::children::ProcessGroup;
use std::{
    io,
    os::{fd::OwnedFd, unix::net::UnixStream},
    path::Path,
    process::{Child, Command},
};

pub(super) type Stream = UnixStream;

pub(super) fn connect(path: &Path) -> io::Result<Stream> {
    UnixStream::connect(path)
}

pub(super) fn spawn_connected(mut command: Command) -> io::Result<(Stream, Child, ProcessGroup)> {
    let (stream, other) = UnixStream::pair()?;
    let (child, group) =
        ProcessGroup::spawn(command.stdin(OwnedFd::from(other)).stdout(io::stderr()))?;
    Ok((stream, child, group))
}
