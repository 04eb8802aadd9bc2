//! What a task writes: its beginning goes with its record, and all of it into a file once that is more.

use super::masking::Masking;
use matrixai_proto::v1::OutputFile;
use matrixai_protocol::array::OUTPUT_BYTES_MAX;
use rustix::fs::OFlags;
use std::{
    fs::{File, OpenOptions},
    io::{self, Read as _, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::PathBuf,
};

/// What goes with a task's record of each of its outputs, bytes; what is longer is also kept as a file.
const BEGINNING_BYTES: usize = 64 << 10;
/// Reads of an output after a task's end: more than the system keeps of it.
const LAST_READS_MAX: usize = 32;

/// The other end of a pipe that all tasks write to, one after the other, and what the present one wrote.
#[derive(Debug)]
pub(super) struct Output {
    pub(super) reader: File,
    chunk: Vec<u8>,
    pub(super) masking: Masking,
    pub(super) beginning: Vec<u8>,
    pub(super) bytes: u64,
    /// Where all of it goes once that is more.
    pub(super) all: Option<PathBuf>,
    /// Where it goes now, or why it cannot.
    file: Option<io::Result<File>>,
}

impl Output {
    /// Opens the pipe that this process has as its standard output (1) or error (2). It never ends, since the launcher itself
    /// could write to it, too: so reading must not block.
    pub(super) fn of(descriptor: u32) -> io::Result<Self> {
        let flags = i32::try_from(OFlags::NONBLOCK.bits()).unwrap_or(0);
        let path = format!("/proc/self/fd/{descriptor}");
        let reader = OpenOptions::new().read(true).custom_flags(flags).open(path)?;
        Ok(Self {
            reader,
            chunk: vec![0; 64 << 10],
            masking: Masking::default(),
            beginning: Vec::new(),
            bytes: 0,
            all: None,
            file: None,
        })
    }

    /// Reads some of what is there; false if there is nothing.
    pub(super) fn read(&mut self) -> bool {
        let Ok(count) = self.reader.read(&mut self.chunk) else { return false };
        let chunk = std::mem::take(&mut self.chunk);
        if self.masking.is_idle() {
            self.add(&chunk[..count]);
        } else {
            let shown = self.masking.pass(&chunk[..count], false);
            self.add(&shown);
        }
        self.chunk = chunk;
        count > 0
    }

    fn add(&mut self, new: &[u8]) {
        self.bytes += new.len() as u64;
        if self.file.is_none() && self.beginning.len() + new.len() > BEGINNING_BYTES {
            let all = self.all.take();
            self.file = all.map(|path| {
                // Programs can write to the folder: nothing that they put there is written through.
                let mut file = OpenOptions::new().write(true).create_new(true).open(path)?;
                file.write_all(&self.beginning).map(|()| file)
            });
        }
        if let Some(Ok(file)) = &mut self.file {
            let written = if self.bytes > OUTPUT_BYTES_MAX {
                Err(io::Error::other(format!("it wrote more than {OUTPUT_BYTES_MAX} bytes")))
            } else {
                file.write_all(new)
            };
            if let Err(error) = written {
                self.file = Some(Err(error));
            }
        }
        let room = BEGINNING_BYTES - self.beginning.len();
        self.beginning.extend(new.iter().take(room));
    }

    pub(super) fn read_rest(&mut self) {
        for _ in 0..LAST_READS_MAX {
            if !self.read() {
                break;
            }
        }
        let held = self.masking.pass(&[], true);
        self.add(&held);
    }

    /// Its beginning, how much there was, and where all of it is left if that is more.
    pub(super) fn take(&mut self) -> (Vec<u8>, u64, Option<OutputFile>) {
        let bytes = std::mem::take(&mut self.bytes);
        let all = self.file.take().map(|file| OutputFile {
            bytes,
            problem: file.err().map(|error| error.to_string()).unwrap_or_default(),
            ..OutputFile::default()
        });
        (std::mem::take(&mut self.beginning), bytes, all)
    }
}
