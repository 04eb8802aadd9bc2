//! The pipe that feeds a task's standard input. The launcher requests one chunk at a time from the
//! worker, and only after the pipe has accepted the previous one, so a slow reader applies
//! backpressure all the way to the client.

use super::wire::InputChunk;
use rustix::fs::{Mode, OFlags, fchmod, fcntl_setfl};
use std::io::{self, PipeReader, PipeWriter, Write as _};

/// The launcher's end of the pipe that feeds a task's standard input.
#[derive(Debug, Default)]
pub(super) struct Input {
    /// The write end, or `None` if the input has ended, the program closed its end, or the task has
    /// no input.
    pipe: Option<PipeWriter>,
    chunk: InputChunk,
    /// The number of bytes of the current chunk already written to the pipe.
    written: usize,
    requested: bool,
}

impl Input {
    /// Creates the pipe for a task's standard input, and returns the task's end too.
    pub(super) fn open() -> io::Result<(Self, PipeReader)> {
        let (reader, writer) = io::pipe()?;
        // A program in a container may become another user before it opens `/dev/stdin`.
        fchmod(&writer, Mode::from_raw_mode(0o644))?;
        fcntl_setfl(&writer, OFlags::NONBLOCK)?;
        Ok((Self { pipe: Some(writer), ..Self::default() }, reader))
    }

    /// Accepts the chunk of the task's standard input that was requested from the worker.
    pub(super) fn receive(&mut self, chunk: InputChunk) {
        (self.chunk, self.written, self.requested) = (chunk, 0, false);
    }

    /// Writes as much as the pipe takes without blocking. Returns whether the next chunk is to be
    /// requested now.
    pub(super) fn feed(&mut self) -> bool {
        let Some(pipe) = &mut self.pipe else { return false };
        if self.written < self.chunk.data.len() {
            match pipe.write(&self.chunk.data[self.written..]) {
                Ok(count) => self.written += count,
                Err(error)
                    if matches!(
                        error.kind(),
                        io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted
                    ) => {}
                Err(_) => *self = Self::default(),
            }
        }
        if self.pipe.is_none() || self.written < self.chunk.data.len() {
            return false;
        }
        if self.chunk.last {
            *self = Self::default();
            return false;
        }
        !std::mem::replace(&mut self.requested, true)
    }

    /// Returns the pipe if data is waiting for it to become writable.
    pub(super) fn blocked(&self) -> Option<&PipeWriter> {
        self.pipe.as_ref().filter(|_| self.written < self.chunk.data.len())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::io::Read as _;

    #[test]
    fn the_next_chunk_is_requested_when_the_program_has_room_for_it() {
        let (mut input, mut program) = Input::open().unwrap();
        assert_eq!([input.feed(), input.feed()], [true, false]);
        let data: Vec<u8> = (0..2_000_000u32).map(|at| (at % 251) as u8).collect();
        input.receive(InputChunk { data: data.clone(), last: false });
        let (mut read, mut buffer) = (Vec::new(), vec![0; 1 << 16]);
        while !input.feed() {
            assert!(input.blocked().is_some());
            let count = program.read(&mut buffer).unwrap();
            read.extend_from_slice(&buffer[..count]);
        }
        assert!(!read.is_empty(), "a pipe does not hold the whole chunk");
        input.receive(InputChunk { data: Vec::new(), last: true });
        assert!(!input.feed());
        program.read_to_end(&mut read).unwrap();
        assert!(read == data);
    }
}
