//! Detects piped standard input and forwards it to a task
//! (`docs/decisions/0041-standard-input.md`).

mod forwarding;
mod spool;

pub(crate) use forwarding::Forwarder;
pub(crate) use spool::Spool;

use crate::output;
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    fs::{FileType, fstat, stat, tell},
    io::ioctl_fionread,
};
use std::{
    io::{self, IsTerminal as _, Read as _},
    os::fd::{AsFd as _, BorrowedFd},
};

/// Whether standard input is a pipe, a file or the like that has unread data or may still get some.
/// Reads nothing, and does not block.
pub(crate) fn is_piped() -> bool {
    has_input(io::stdin().as_fd())
}

/// Tells the user that piped input is not read, if there is any.
pub(crate) fn note_unread(reason: &str) {
    if is_piped() {
        output::note(&format!("the standard input is not read: {reason}"));
    }
}

fn has_input(input: BorrowedFd<'_>) -> bool {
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
            !input.is_terminal()
                && stat("/dev/null").is_ok_and(|null| null.st_rdev != found.st_rdev)
        }
        // A pipe or socket that is ready but has no data has reached end of file.
        FileType::Fifo | FileType::Socket => {
            !is_ready(input) || ioctl_fionread(input).is_ok_and(|bytes| bytes > 0)
        }
        FileType::BlockDevice => true,
        FileType::Directory | FileType::Symlink | FileType::Unknown => false,
    }
}

/// Whether a read from the input would return without blocking.
fn is_ready(input: BorrowedFd<'_>) -> bool {
    poll(&mut [PollFd::new(&input, PollFlags::IN)], Some(&Timespec { tv_sec: 0, tv_nsec: 0 }))
        == Ok(1)
}

/// Exits when standard input closes. The parent holds the other end of the pipe, so the child never
/// outlives it. Exiting immediately is safe, because everything acknowledged is already on disk.
pub(crate) fn exit_when_stdin_closes() {
    std::thread::spawn(|| {
        let mut sink = [0; 64];
        while matches!(io::stdin().read(&mut sink), Ok(read) if read > 0) {}
        std::process::exit(0);
    });
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::{
        fs::File,
        io::{Seek as _, Write as _},
        net::Shutdown,
        os::unix::net::UnixStream,
    };

    #[test]
    fn only_what_may_still_deliver_data_counts_as_input() {
        assert!(!has_input(File::open("/dev/null").unwrap().as_fd()));
        assert!(has_input(File::open("/dev/zero").unwrap().as_fd()));

        let (mut writer, mut reader) = UnixStream::pair().unwrap();
        assert!(has_input(reader.as_fd()), "open, without data yet");
        writer.write_all(b"x").unwrap();
        writer.shutdown(Shutdown::Write).unwrap();
        assert!(has_input(reader.as_fd()), "closed, with unread data");
        reader.read_exact(&mut [0]).unwrap();
        assert!(!has_input(reader.as_fd()), "read to its end");

        let mut file = tempfile::tempfile().unwrap();
        assert!(!has_input(file.as_fd()), "empty");
        file.write_all(b"x").unwrap();
        assert!(!has_input(file.as_fd()), "at its end");
        file.rewind().unwrap();
        assert!(has_input(file.as_fd()));
    }
}
