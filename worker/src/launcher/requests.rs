//! Reads the worker's requests to a launcher: tasks to run in order, and stop requests, input,
//! notices and requests for SSH servers, which are also read while a task runs.

use super::wire::{self, InputChunk, LaunchRequest, SshRequest, StopRequest, TaskNotice};
use std::{
    collections::VecDeque,
    io::{self, Read as _},
    os::unix::net::UnixStream,
};

/// The size of the read buffer in bytes.
const READ_BYTES: usize = 64 << 10;

/// The queue of requests from the worker, which sends only a limited number ahead.
#[derive(Debug)]
pub(super) struct RequestQueue<'a> {
    pub(super) channel: &'a UnixStream,
    chunk: Vec<u8>,
    received: Vec<u8>,
    waiting: VecDeque<LaunchRequest>,
    /// The latest stop request. Once one has arrived, no further task starts.
    stop: Option<StopRequest>,
    /// The chunk that the running task has requested, once it has arrived.
    input: Option<InputChunk>,
    ssh: Vec<SshRequest>,
    notices: Vec<TaskNotice>,
}

impl<'a> RequestQueue<'a> {
    pub(super) fn new(channel: &'a UnixStream) -> Self {
        let (chunk, received, waiting) = (vec![0; READ_BYTES], Vec::new(), VecDeque::new());
        Self {
            channel,
            chunk,
            received,
            waiting,
            stop: None,
            input: None,
            ssh: Vec::new(),
            notices: Vec::new(),
        }
    }

    /// Takes the chunk of standard input that has arrived.
    pub(super) const fn take_input(&mut self) -> Option<InputChunk> {
        self.input.take()
    }

    /// Takes the requests for SSH servers that have arrived, and drops those for other tasks.
    pub(super) fn take_ssh_requests(&mut self, index: u64) -> impl Iterator<Item = SshRequest> {
        self.ssh.drain(..).filter(move |request| request.index == index)
    }

    /// Takes the notices about the running task that have arrived.
    pub(super) fn take_notices(&mut self) -> impl Iterator<Item = TaskNotice> {
        self.notices.drain(..)
    }

    /// Returns the next task, or `None` if the worker closed the channel. `before_reading` is
    /// called before every read, which may block.
    pub(super) fn next(
        &mut self,
        mut before_reading: impl FnMut() -> io::Result<()>,
    ) -> io::Result<Option<LaunchRequest>> {
        while self.waiting.is_empty() {
            before_reading()?;
            if !self.receive()? {
                return Ok(None);
            }
        }
        // Discard input that arrived too late for the previous task, so that it does not reach this
        // one.
        self.input = None;
        Ok(self.waiting.pop_front())
    }

    /// Removes the queued tasks so that other launchers can run them. Requests up to the last one
    /// with a job setup stay, because later tasks depend on that setup.
    pub(super) fn hand_back(&mut self) -> VecDeque<LaunchRequest> {
        let retained =
            self.waiting.iter().rposition(|request| request.setup.is_some()).map_or(0, |at| at + 1);
        self.waiting.split_off(retained)
    }

    /// Reads the available requests, blocking until some data arrives. Returns `false` if the
    /// worker closed the channel.
    pub(super) fn receive(&mut self) -> io::Result<bool> {
        let mut channel = self.channel;
        let count = channel.read(&mut self.chunk)?;
        self.received.extend_from_slice(&self.chunk[..count]);
        while let Some(request) = wire::take::<LaunchRequest>(&mut self.received)? {
            match request.stop {
                Some(stop) => self.stop = Some(stop),
                None if request.input.is_some() => self.input = request.input,
                None if request.ssh.is_some() => self.ssh.extend(request.ssh.map(|ssh| *ssh)),
                None if request.notice.is_some() => {
                    self.notices.extend(request.notice.map(|notice| *notice));
                }
                None => self.waiting.push_back(request),
            }
        }
        Ok(count > 0)
    }

    /// Returns the worker's latest request to stop the running task, if any.
    pub(super) const fn stop(&self) -> Option<StopRequest> {
        self.stop
    }
}
