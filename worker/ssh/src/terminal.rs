//! Pseudo-terminals for the programs of an SSH session (pty(7)).

use crate::request::WindowSize;
use russh::Pty;
use rustix::{
    fs::{OFlags, fcntl_setfl},
    pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, ptsname, unlockpt},
    termios::{
        InputModes, LocalModes, OptionalActions, OutputModes, SpecialCodeIndex, Termios, Winsize,
        tcgetattr, tcsetattr, tcsetwinsize,
    },
};
use std::{io, os::fd::OwnedFd};
use tokio::{net::unix::pipe, process::Command};

/// The terminal that a client has asked for.
#[derive(Debug)]
pub(crate) struct TerminalSettings {
    pub(crate) size: WindowSize,
    /// The modes of the client's own terminal, such as its erase key (RFC 4254, section 8).
    pub(crate) modes: Vec<(Pty, u32)>,
}

/// The master side of a pseudo-terminal. Closing it and its streams hangs the terminal up.
#[derive(Debug)]
pub(crate) struct PseudoTerminal(OwnedFd);

impl PseudoTerminal {
    /// Opens a terminal, and makes it the standard streams and the controlling terminal of
    /// `command`.
    pub(crate) fn open_for(command: &mut Command, settings: &TerminalSettings) -> io::Result<Self> {
        let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
        let master = openpt(flags)?;
        unlockpt(&master)?;
        let slave = ioctl_tiocgptpeer(&master, flags)?;
        fcntl_setfl(&master, OFlags::NONBLOCK)?;
        // Without this mode, the erase key removes only one byte of a character.
        let mut modes = tcgetattr(&slave)?;
        modes.input_modes |= InputModes::IUTF8;
        settings.modes.iter().for_each(|(mode, value)| set_mode(&mut modes, *mode, *value));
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
        terminal.resize(settings.size);
        Ok(terminal)
    }

    /// Returns the path of the terminal's device, such as `/dev/pts/0`.
    pub(crate) fn path(&self) -> io::Result<String> {
        Ok(ptsname(&self.0, Vec::new())?.to_string_lossy().into_owned())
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

/// Applies one of a client's modes. Those of serial lines, such as parity and speed, are ignored.
fn set_mode(modes: &mut Termios, mode: Pty, value: u32) {
    let Termios {
        input_modes: input,
        output_modes: output,
        local_modes: local,
        special_codes: keys,
        ..
    } = modes;
    // The protocol disables a key with 255, and Linux does so with 0.
    let (on, key) = (value != 0, u8::try_from(value).ok().filter(|key| *key != 255).unwrap_or(0));
    match mode {
        Pty::VINTR => keys[SpecialCodeIndex::VINTR] = key,
        Pty::VQUIT => keys[SpecialCodeIndex::VQUIT] = key,
        Pty::VERASE => keys[SpecialCodeIndex::VERASE] = key,
        Pty::VKILL => keys[SpecialCodeIndex::VKILL] = key,
        Pty::VEOF => keys[SpecialCodeIndex::VEOF] = key,
        Pty::VEOL => keys[SpecialCodeIndex::VEOL] = key,
        Pty::VEOL2 => keys[SpecialCodeIndex::VEOL2] = key,
        Pty::VSTART => keys[SpecialCodeIndex::VSTART] = key,
        Pty::VSTOP => keys[SpecialCodeIndex::VSTOP] = key,
        Pty::VSUSP => keys[SpecialCodeIndex::VSUSP] = key,
        Pty::VREPRINT => keys[SpecialCodeIndex::VREPRINT] = key,
        Pty::VWERASE => keys[SpecialCodeIndex::VWERASE] = key,
        Pty::VLNEXT => keys[SpecialCodeIndex::VLNEXT] = key,
        Pty::VDISCARD => keys[SpecialCodeIndex::VDISCARD] = key,
        Pty::ISTRIP => input.set(InputModes::ISTRIP, on),
        Pty::INLCR => input.set(InputModes::INLCR, on),
        Pty::IGNCR => input.set(InputModes::IGNCR, on),
        Pty::ICRNL => input.set(InputModes::ICRNL, on),
        Pty::IXON => input.set(InputModes::IXON, on),
        Pty::IXANY => input.set(InputModes::IXANY, on),
        Pty::IXOFF => input.set(InputModes::IXOFF, on),
        Pty::IMAXBEL => input.set(InputModes::IMAXBEL, on),
        Pty::IUTF8 => input.set(InputModes::IUTF8, on),
        Pty::ISIG => local.set(LocalModes::ISIG, on),
        Pty::ICANON => local.set(LocalModes::ICANON, on),
        Pty::ECHO => local.set(LocalModes::ECHO, on),
        Pty::ECHOE => local.set(LocalModes::ECHOE, on),
        Pty::ECHOK => local.set(LocalModes::ECHOK, on),
        Pty::ECHONL => local.set(LocalModes::ECHONL, on),
        Pty::NOFLSH => local.set(LocalModes::NOFLSH, on),
        Pty::TOSTOP => local.set(LocalModes::TOSTOP, on),
        Pty::IEXTEN => local.set(LocalModes::IEXTEN, on),
        Pty::ECHOCTL => local.set(LocalModes::ECHOCTL, on),
        Pty::ECHOKE => local.set(LocalModes::ECHOKE, on),
        Pty::OPOST => output.set(OutputModes::OPOST, on),
        Pty::ONLCR => output.set(OutputModes::ONLCR, on),
        Pty::OCRNL => output.set(OutputModes::OCRNL, on),
        Pty::ONOCR => output.set(OutputModes::ONOCR, on),
        Pty::ONLRET => output.set(OutputModes::ONLRET, on),
        _ => {}
    }
}
