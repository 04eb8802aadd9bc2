//! Terminals and standard streams on Linux and macOS.

use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    fs::{FileType, fstat, stat, tell},
    io::ioctl_fionread,
    termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr},
};
use std::{
    fs::File,
    io::{self, BufRead as _, BufReader, Read as _, stdin},
    os::fd::AsFd as _,
    path::PathBuf,
};
use tokio::signal::unix::{Signal, SignalKind, signal};

pub(super) const TEMPORARY_DIRECTORY_VARIABLE: &str = "TMPDIR";
/// The punctuation that a shell takes literally.
pub(super) const UNQUOTED: &[u8] = b"-_./:,=+@";
/// The maximum length of a line that a terminal accepts.
const TYPED_BYTES_MAX: u64 = 4_096;

pub(super) type WindowChanges = Signal;

pub(super) const fn enable_escape_sequences() {}

pub(super) fn standard_input() -> io::Result<File> {
    stdin().as_fd().try_clone_to_owned().map(File::from)
}

pub(super) fn has_input(input: &File) -> bool {
    let Ok(found) = fstat(input) else { return false };
    match FileType::from_raw_mode(found.st_mode) {
        // The files of `/proc` have contents, but no size.
        FileType::RegularFile if found.st_size == 0 => {
            rustix::io::pread(input, &mut [0; 1], 0).is_ok_and(|count| count > 0)
        }
        FileType::RegularFile => {
            tell(input).is_ok_and(|position| position < found.st_size.unsigned_abs())
        }
        FileType::CharacterDevice => {
            stat("/dev/null").is_ok_and(|null| null.st_rdev != found.st_rdev)
        }
        // A pipe or socket that is ready but has no data has reached end of file.
        FileType::Fifo | FileType::Socket => {
            !is_ready(input) || ioctl_fionread(input).is_ok_and(|bytes| bytes > 0)
        }
        FileType::BlockDevice => true,
        FileType::Directory | FileType::Symlink | FileType::Unknown => false,
    }
}

pub(super) fn is_regular_file(input: &File) -> bool {
    input.metadata().is_ok_and(|metadata| metadata.is_file())
}

pub(super) fn is_ready(input: &File) -> bool {
    poll(&mut [PollFd::new(input, PollFlags::IN)], Some(&Timespec { tv_sec: 0, tv_nsec: 0 }))
        == Ok(1)
}

pub(super) fn wait_until_ready(input: &File) {
    poll(&mut [PollFd::new(input, PollFlags::IN)], None).ok();
}

/// `/var/tmp` is preferred to `/tmp`, which is often in memory.
pub(super) fn spool_directories() -> Vec<PathBuf> {
    match std::env::var_os(TEMPORARY_DIRECTORY_VARIABLE).filter(|path| !path.is_empty()) {
        Some(directory) => vec![directory.into()],
        None => vec!["/var/tmp".into(), "/tmp".into()],
    }
}

pub(super) fn open_terminal() -> io::Result<File> {
    File::open("/dev/tty")
}

pub(super) fn read_line_without_echo(terminal: &File, prompt: impl FnOnce()) -> io::Result<String> {
    let before = tcgetattr(terminal)?;
    let mut quiet = before.clone();
    quiet.local_modes.remove(LocalModes::ECHO);
    quiet.local_modes.insert(LocalModes::ECHONL);
    tcsetattr(terminal, OptionalActions::Now, &quiet)?;
    prompt();
    let mut line = String::new();
    let read = BufReader::new(terminal.take(TYPED_BYTES_MAX)).read_line(&mut line);
    tcsetattr(terminal, OptionalActions::Now, &before)?;
    read.map(|_| line)
}

/// The terminal's former settings, which are restored when this value is dropped.
#[derive(Debug)]
pub(super) struct SavedModes(Option<Termios>);

pub(super) fn enter_raw_mode() -> SavedModes {
    let former = tcgetattr(stdin()).ok();
    if let Some(mut raw) = former.clone() {
        raw.make_raw();
        tcsetattr(stdin(), OptionalActions::Drain, &raw).ok();
    }
    SavedModes(former)
}

impl Drop for SavedModes {
    fn drop(&mut self) {
        if let Some(former) = &self.0 {
            // Restoring fails only if the terminal is gone.
            tcsetattr(stdin(), OptionalActions::Drain, former).ok();
        }
    }
}

pub(super) fn read_input(buffer: &mut [u8]) -> io::Result<usize> {
    stdin().read(buffer)
}

pub(super) fn window_size() -> Option<(u16, u16)> {
    tcgetwinsize(stdin()).ok().map(|size| (size.ws_col, size.ws_row))
}

pub(super) fn listen_for_window_changes() -> io::Result<WindowChanges> {
    signal(SignalKind::window_change())
}

pub(super) fn quote(word: &str) -> String {
    format!("'{}'", word.replace('\'', r"'\''"))
}

pub(super) fn set_variable_command(name: &str, value: &str) -> String {
    format!("export {name}={}", super::quote(value))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::{
        io::{Seek as _, Write as _},
        net::Shutdown,
        os::{fd::OwnedFd, unix::net::UnixStream},
    };

    #[test]
    fn only_what_may_still_deliver_data_counts_as_input() {
        assert!(!has_input(&File::open("/dev/null").unwrap()));
        assert!(has_input(&File::open("/dev/zero").unwrap()));

        let (mut writer, reader) = UnixStream::pair().unwrap();
        let mut reader = File::from(OwnedFd::from(reader));
        assert!(has_input(&reader), "open, without data yet");
        writer.write_all(b"x").unwrap();
        writer.shutdown(Shutdown::Write).unwrap();
        assert!(has_input(&reader), "closed, with unread data");
        reader.read_exact(&mut [0]).unwrap();
        assert!(!has_input(&reader), "read to its end");

        let mut file = tempfile::tempfile().unwrap();
        assert!(!has_input(&file), "empty");
        file.write_all(b"x").unwrap();
        assert!(!has_input(&file), "at its end");
        file.rewind().unwrap();
        assert!(has_input(&file));
    }
}
