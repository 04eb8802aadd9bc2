//! Supervises one command of `exec@matrixai`: feeds its input, keeps the end of its outputs, and
//! enforces its time limit. Nothing here waits for the client, so a stalled or lost connection cannot
//! delay the limit.

use super::{descendants::Descendants, message::Message};
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    io::{Errno, ioctl_fionbio},
    process::Pid,
};
use std::{
    collections::VecDeque,
    io::{self, PipeReader, PipeWriter, Read as _, Write as _},
    mem,
    os::{
        fd::BorrowedFd,
        unix::process::{CommandExt as _, ExitStatusExt as _},
    },
    process::Command,
    time::{Duration, Instant},
};

/// The size of one read, which empties a pipe of the largest size that Linux allows by default.
const READ_BYTES: usize = 1 << 20;
/// The shortest and the longest pause between two checks for the command's exit. An exit usually
/// closes the pipes, which ends the pause at once.
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(50);
/// The time for which output is still collected from processes that outlive their command.
const LINGER: Duration = Duration::from_millis(200);
/// The pause between two checks for the exit of such processes.
const LEFTOVER_PAUSE: Duration = Duration::from_secs(5);
/// The exit status that a shell reports for a signal, less the signal's number, and that of SIGKILL.
const SIGNALLED: i32 = 128;
const KILLED: i32 = 137;

/// The reason why a command has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    Exited,
    TimedOut,
    /// The client has closed the server's input, or is gone.
    Abandoned,
}

#[derive(Debug)]
pub(super) struct RunningCommand {
    processes: Descendants,
    /// The pipe to the standard input, until all of `input` is written.
    input_pipe: Option<PipeWriter>,
    input: Vec<u8>,
    input_written: usize,
    /// The standard output and the standard error.
    outputs: [Output; 2],
    /// The number of bytes that are kept of each output.
    output_limit: usize,
    is_truncated: bool,
    buffer: Vec<u8>,
}

#[derive(Debug)]
struct Output {
    /// The pipe, until all of its writers have closed it.
    pipe: Option<PipeReader>,
    kept: VecDeque<u8>,
}

impl RunningCommand {
    /// Starts a command in a process group of its own.
    pub(super) fn start(
        mut command: Command,
        input: Vec<u8>,
        output_limit: usize,
    ) -> io::Result<Self> {
        let (stdin, to_stdin) = io::pipe()?;
        let ((from_stdout, stdout), (from_stderr, stderr)) = (io::pipe()?, io::pipe()?);
        ioctl_fionbio(&to_stdin, true)?;
        ioctl_fionbio(&from_stdout, true)?;
        ioctl_fionbio(&from_stderr, true)?;
        command.stdin(stdin).stdout(stdout).stderr(stderr).process_group(0);
        let leader = command.spawn().map(|child| Pid::from_child(&child))?;
        let output = |pipe| Output { pipe: Some(pipe), kept: VecDeque::new() };
        Ok(Self {
            processes: Descendants::new(leader),
            input_pipe: (!input.is_empty()).then_some(to_stdin),
            input,
            input_written: 0,
            outputs: [from_stdout, from_stderr].map(output),
            output_limit,
            is_truncated: false,
            buffer: vec![0; READ_BYTES],
        })
    }

    /// Waits until the command's own process has exited. The command and all of its descendants are
    /// killed if the time limit passes first, or if `client` becomes readable.
    pub(super) fn wait(
        &mut self,
        client: BorrowedFd<'_>,
        time_limit: Option<Duration>,
    ) -> io::Result<End> {
        let end = self.supervise(client, time_limit);
        if !matches!(end, Ok(End::Exited)) {
            self.processes.kill();
        }
        (self.input_pipe, self.input) = (None, Vec::new());
        let ended = Instant::now();
        // The first transfer reads all that the command wrote before its end.
        self.transfer(None, Duration::ZERO)?;
        while self.has_open_output() && ended.elapsed() < LINGER {
            self.transfer(None, PAUSE_MAX)?;
        }
        end
    }

    /// Whether processes that the command has started are still running.
    pub(super) fn has_leftovers(&mut self) -> bool {
        self.processes.reap()
    }

    /// Returns the reply for a command that has ended, and keeps no further output.
    pub(super) fn reply(&mut self, end: End, is_last: bool) -> Message {
        let kind = if end == End::TimedOut { "timed_out" } else { "exited" };
        let status = self.processes.status().map_or(KILLED, |status| {
            status.code().unwrap_or_else(|| SIGNALLED + status.signal().unwrap_or(0))
        });
        self.output_limit = 0;
        let [stdout, stderr] =
            self.outputs.each_mut().map(|output| Vec::from(mem::take(&mut output.kept)));
        let [truncated, last] =
            [self.is_truncated, is_last].map(|flag| u8::from(flag).to_string().into_bytes());
        vec![kind.into(), status.to_string().into(), stdout, stderr, truncated, last]
    }

    /// Discards the output of background processes until they have closed it, so that they get no
    /// SIGPIPE. They pass to the task's launcher once the server exits.
    pub(super) fn outlive_leftovers(mut self) -> io::Result<()> {
        while self.has_open_output() && self.has_leftovers() {
            self.transfer(None, LEFTOVER_PAUSE)?;
        }
        Ok(())
    }

    fn supervise(
        &mut self,
        client: BorrowedFd<'_>,
        time_limit: Option<Duration>,
    ) -> io::Result<End> {
        let (started, mut pause) = (Instant::now(), PAUSE_MIN);
        loop {
            self.processes.reap();
            if self.processes.status().is_some() {
                return Ok(End::Exited);
            }
            if time_limit.is_some_and(|limit| started.elapsed() >= limit) {
                return Ok(End::TimedOut);
            }
            let had_open_output = self.has_open_output();
            if self.transfer(Some(client), pause)? {
                return Ok(End::Abandoned);
            }
            pause = if had_open_output && !self.has_open_output() {
                PAUSE_MIN
            } else {
                PAUSE_MAX.min(pause * 2)
            };
        }
    }

    fn has_open_output(&self) -> bool {
        self.outputs.iter().any(|output| output.pipe.is_some())
    }

    /// Waits for at most `pause` until a pipe is ready, and then reads or writes each pipe once.
    /// Returns whether `client` is readable.
    fn transfer(&mut self, client: Option<BorrowedFd<'_>>, pause: Duration) -> io::Result<bool> {
        let readers = self.outputs.iter().filter_map(|output| output.pipe.as_ref());
        let mut polled: Vec<PollFd<'_>> = (client.iter().map(|fd| PollFd::new(fd, PollFlags::IN)))
            .chain(readers.map(|pipe| PollFd::new(pipe, PollFlags::IN)))
            .chain(self.input_pipe.iter().map(|pipe| PollFd::new(pipe, PollFlags::OUT)))
            .collect();
        match poll(&mut polled, Some(&Timespec::try_from(pause).map_err(io::Error::other)?)) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
        let is_client_readable = client.is_some() && !polled[0].revents().is_empty();
        if let Some(pipe) = &mut self.input_pipe {
            match pipe.write(&self.input[self.input_written..]) {
                Ok(count) => self.input_written += count,
                Err(error) if is_transient(&error) => {}
                // The command does not want the rest of its input.
                Err(_) => self.input_written = self.input.len(),
            }
            if self.input_written == self.input.len() {
                (self.input_pipe, self.input) = (None, Vec::new());
            }
        }
        for output in &mut self.outputs {
            let Some(pipe) = &mut output.pipe else { continue };
            match pipe.read(&mut self.buffer) {
                Ok(count @ 1..) => output.kept.extend(&self.buffer[..count]),
                Err(error) if is_transient(&error) => {}
                Ok(0) | Err(_) => output.pipe = None,
            }
            let excess = output.kept.len().saturating_sub(self.output_limit);
            output.kept.drain(..excess);
            self.is_truncated |= excess > 0;
        }
        Ok(is_client_readable)
    }
}

fn is_transient(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted)
}
