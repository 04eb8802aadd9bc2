//! Captures a task's standard output or error. The beginning is inlined in the task's record, and
//! longer output is also written in full to a file.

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

/// The number of bytes of each output stream that are inlined in a task's record. Longer output is
/// also saved as a file.
const HEAD_BYTES: usize = 64 << 10;
/// The maximum number of reads that drain an output after its task exits, which is more than a pipe
/// can buffer.
const LAST_READS_MAX: usize = 32;

/// The read end of a pipe shared by the launcher's successive tasks, and the current task's output
/// so far.
#[derive(Debug)]
pub(super) struct OutputCapture {
    pub(super) reader: File,
    chunk: Vec<u8>,
    pub(super) masking: Masking,
    pub(super) head: Vec<u8>,
    pub(super) bytes: u64,
    /// The path to which the full output is written if it exceeds the inline limit.
    pub(super) spill_path: Option<PathBuf>,
    /// The open file with the full output, or the error that prevents writing it.
    file: Option<io::Result<File>>,
}

impl OutputCapture {
    /// Opens the read end of this process's standard output (1) or error (2) pipe. Reads are
    /// non-blocking, because the launcher holds the write end and so the pipe never reaches EOF.
    pub(super) fn open(descriptor: u32) -> io::Result<Self> {
        let flags = i32::try_from(OFlags::NONBLOCK.bits()).unwrap_or(0);
        let path = format!("/proc/self/fd/{descriptor}");
        let reader = OpenOptions::new().read(true).custom_flags(flags).open(path)?;
        Ok(Self {
            reader,
            chunk: vec![0; 64 << 10],
            masking: Masking::default(),
            head: Vec::new(),
            bytes: 0,
            spill_path: None,
            file: None,
        })
    }

    /// Reads some of the available output. Returns `false` if there is none.
    pub(super) fn read(&mut self) -> bool {
        let Ok(count) = self.reader.read(&mut self.chunk) else { return false };
        let chunk = std::mem::take(&mut self.chunk);
        if self.masking.is_empty() {
            self.add(&chunk[..count]);
        } else {
            let masked = self.masking.filter(&chunk[..count], false);
            self.add(&masked);
        }
        self.chunk = chunk;
        count > 0
    }

    /// Appends bytes to the output, without masking them.
    pub(super) fn add(&mut self, new: &[u8]) {
        self.bytes += new.len() as u64;
        if self.file.is_none() && self.head.len() + new.len() > HEAD_BYTES {
            let all = self.spill_path.take();
            self.file = all.map(|path| {
                // Use `create_new`, because programs can write to the directory and could plant a
                // symlink there.
                let mut file = OpenOptions::new().write(true).create_new(true).open(path)?;
                file.write_all(&self.head).map(|()| file)
            });
        }
        if let Some(Ok(file)) = &mut self.file {
            let written = if self.bytes > OUTPUT_BYTES_MAX {
                Err(io::Error::other(format!("the task wrote more than {OUTPUT_BYTES_MAX} bytes")))
            } else {
                file.write_all(new)
            };
            if let Err(error) = written {
                self.file = Some(Err(error));
            }
        }
        let space_left = HEAD_BYTES - self.head.len();
        self.head.extend(new.iter().take(space_left));
    }

    pub(super) fn read_rest(&mut self) {
        for _ in 0..LAST_READS_MAX {
            if !self.read() {
                break;
            }
        }
        let held = self.masking.filter(&[], true);
        self.add(&held);
    }

    /// Returns the beginning of the output, its total size, and the entry for the full file if one
    /// was needed, and resets the capture.
    pub(super) fn take(&mut self) -> (Vec<u8>, u64, Option<OutputFile>) {
        let bytes = std::mem::take(&mut self.bytes);
        let all = self.file.take().map(|file| OutputFile {
            bytes,
            problem: file.err().map(|error| error.to_string()).unwrap_or_default(),
            ..OutputFile::default()
        });
        (std::mem::take(&mut self.head), bytes, all)
    }
}
