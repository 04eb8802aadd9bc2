//! Pseudo-terminals for the programs of an SSH session (pty(7)).

use rustix::{
    fs::{OFlags, fcntl_setfl},
    pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, unlockpt},
    termios::{InputModes, OptionalActions, Winsize, tcgetattr, tcsetattr, tcsetwinsize},
};
use std::{io, os::fd::OwnedFd};
use tokio::{net::unix::pipe, process::Command};

/// The size of a terminal's window in characters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WindowSize {
    /// The width.
    pub columns: u32,
    /// The height.
    pub rows: u32,
}

/// The master side of a pseudo-terminal. Closing it and its streams hangs the terminal up.
#[derive(Debug)]
pub(crate) struct PseudoTerminal(OwnedFd);

impl PseudoTerminal {
    /// Opens a terminal, and makes it the standard streams and the controlling terminal of
    /// `command`.
    pub(crate) fn open_for(command: &mut Command, size: WindowSize) -> io::Result<Self> {
        let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
        let master = openpt(flags)?;
        unlockpt(&master)?;
        let slave = ioctl_tiocgptpeer(&master, flags)?;
        fcntl_setfl(&master, OFlags::NONBLOCK)?;
        // Without this mode, the erase key removes only one byte of a character.
        let mut modes = tcgetattr(&slave)?;
        modes.input_modes |= InputModes::IUTF8;
        tcsetattr(&slave, OptionalActions::Now, &modes)?;
        command.stdin(slave.try_clone()?).stdout(slave.try_clone()?).stderr(slave);
        #[expect(unsafe_code, reason = "a controlling terminal can be set only in the child")]
        // SAFETY: the closure makes two system calls, and neither allocates nor takes a lock.
        unsafe {
            command.pre_exec(|| {
                rustix::process::setsid()?;
                Ok(rustix::process::ioctl_tiocsctty(rustix::stdio::stdin())?)
            });
        }
        let terminal = Self(master);
        terminal.resize(size);
        Ok(terminal)
    }

    /// Returns the streams for the terminal's input and output. Tokio's pipes work with any
    /// non-blocking file that can be polled.
    pub(crate) fn streams(&self) -> io::Result<(pipe::Sender, pipe::Receiver)> {
        Ok((
            pipe::Sender::from_owned_fd_unchecked(self.0.try_clone()?)?,
            pipe::Receiver::from_owned_fd_unchecked(self.0.try_clone()?)?,
        ))
    }

    pub(crate) fn resize(&self, WindowSize { columns, rows }: WindowSize) {
        let [ws_col, ws_row] = [columns, rows].map(|count| count.try_into().unwrap_or(u16::MAX));
        // Setting the size fails only for a file that is not a terminal.
        tcsetwinsize(&self.0, Winsize { ws_row, ws_col, ws_xpixel: 0, ws_ypixel: 0 }).ok();
    }
}
