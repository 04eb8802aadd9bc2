//! A copy of the standard input in a nameless temporary file, from which every run of the task is
//! served.
//!
//! A thread fills it, and stays only a little ahead of the task: an endless producer is blocked as
//! it would be by a local pipe.

use matrixai_client::{Error, Result, transfer};
use matrixai_platform::{
    console,
    fs::{FileExt as _, PRIVATE, open},
};
use matrixai_proto::v1::StandardInput;
use std::{
    fs::{self, File, OpenOptions},
    io::{self, ErrorKind, Read as _},
    path::PathBuf,
    sync::{Arc, OnceLock, mpsc},
    time::Duration,
};
use tokio::{sync::watch, time::timeout};

/// The size of the largest input that is stored in the job's bundle, which is also how far the
/// thread reads ahead of the task, in bytes.
const BUNDLED_BYTES_MAX: u64 = 4 << 20;
/// The maximum size of a task's standard input, in bytes.
const INPUT_BYTES_MAX: u64 = 256 << 30;
const READ_BYTES: usize = 256 << 10;
/// How long the submission waits for the end of an input that has begun to arrive. A small regular
/// file always ends in time.
const PIPE_END_WAIT: Duration = Duration::from_millis(100);
const FILE_END_WAIT: Duration = Duration::from_secs(10);

/// How much of the standard input has been copied to the temporary file.
#[derive(Debug, Clone, Default)]
pub(super) struct Progress {
    pub(super) bytes: u64,
    pub(super) ended: bool,
    /// The error that stopped reading or storing the standard input.
    pub(super) failure: Option<String>,
}

#[derive(Debug)]
pub(crate) struct Spool {
    /// Created with the first byte, so that a silent pipe needs no writable disk.
    file: Arc<OnceLock<File>>,
    pub(super) progress: watch::Receiver<Progress>,
    /// A channel that tells the copying thread the offsets up to which standard input has been
    /// sent.
    sent: mpsc::Sender<u64>,
    end_wait: Duration,
}

impl Spool {
    /// Starts to copy this program's standard input to a temporary file.
    pub(crate) fn of_stdin() -> Result<Self> {
        console::standard_input().and_then(Self::start).map_err(failed)
    }

    fn start(input: File) -> io::Result<Self> {
        let end_wait = match console::is_regular_file(&input) {
            true => FILE_END_WAIT,
            false if console::is_ready(&input) => PIPE_END_WAIT,
            false => Duration::ZERO,
        };
        let ((report, progress), (sent, demand)) =
            (watch::channel(Progress::default()), mpsc::channel());
        let file: Arc<OnceLock<File>> = Arc::default();
        let copy = Arc::clone(&file);
        // Not one of the runtime's blocking threads: those are joined at the exit, and this one may
        // wait in a read for ever.
        std::thread::Builder::new().name("stdin".to_owned()).spawn(move || {
            if let Err(error) = fill(input, &copy, &report, &demand) {
                report.send_modify(|progress| progress.failure = Some(error.to_string()));
            }
        })?;
        Ok(Self { file, progress, sent, end_wait })
    }

    /// Returns the description of the input for the job's bundle; `None` if it has turned out to be
    /// empty. A small input that has already ended goes into the bundle, where it outlives this
    /// program.
    pub(crate) async fn for_bundle(&mut self) -> Result<Option<StandardInput>> {
        let wait = if self.progress.borrow().bytes > 0 {
            self.end_wait.max(PIPE_END_WAIT)
        } else {
            self.end_wait
        };
        let decided =
            |now: &Progress| now.ended || now.failure.is_some() || now.bytes > BUNDLED_BYTES_MAX;
        if !wait.is_zero() {
            // If the wait times out, the decision is based on the input that has arrived so far.
            drop(timeout(wait, self.progress.wait_for(decided)).await);
        }
        let Progress { bytes, ended, failure } = self.progress.borrow().clone();
        match failure {
            Some(reason) => Err(failed(reason)),
            None if ended && bytes == 0 => Ok(None),
            None if ended && bytes <= BUNDLED_BYTES_MAX => {
                Ok(Some(StandardInput { data: self.read(0, bytes)?, streamed: false }))
            }
            None => Ok(Some(StandardInput { data: Vec::new(), streamed: true })),
        }
    }

    /// Waits for the end of the input, and returns all of it for a job whose task may run again.
    pub(crate) async fn whole(&mut self) -> Result<Option<StandardInput>> {
        let mut input = self.for_bundle().await?;
        if input.as_ref().is_some_and(|input| input.streamed) {
            if self.progress.borrow().bytes == 0 {
                crate::output::note(
                    "waiting for the end of the standard input; --no-stdin skips it",
                );
            }
            self.end_wait = Duration::MAX;
            input = self.for_bundle().await?;
        }
        if input.as_ref().is_some_and(|input| input.streamed) {
            return Err(Error::usage(
                "a verified program takes at most 4 MiB of standard input: send a file with --input",
            ));
        }
        Ok(input)
    }

    /// Reads bytes that are in the file, and lets the thread read ahead of them.
    pub(super) fn read(&self, offset: u64, bytes: u64) -> Result<Vec<u8>> {
        let mut data = vec![0; bytes as usize];
        self.file
            .get()
            .map_or(Ok(()), |file| file.read_exact_at(&mut data, offset))
            .map_err(failed)?;
        // A failed send is ignored, because the copying thread exits once the input has ended.
        self.sent.send(offset + bytes).ok();
        Ok(data)
    }
}

pub(super) fn failed(reason: impl std::fmt::Display) -> Error {
    Error::local("forward the standard input", reason)
}

fn fill(
    mut input: File,
    copy: &OnceLock<File>,
    report: &watch::Sender<Progress>,
    demand: &mpsc::Receiver<u64>,
) -> io::Result<()> {
    let (mut buffer, mut bytes, mut sent) = (vec![0; READ_BYTES], 0, 0);
    loop {
        sent = demand.try_iter().fold(sent, u64::max);
        while bytes > sent + BUNDLED_BYTES_MAX {
            let Ok(offset) = demand.recv() else { return Ok(()) };
            sent = sent.max(offset);
        }
        let count = match input.read(&mut buffer) {
            Ok(0) => break,
            Ok(count) => count,
            // The parent process may have made the pipe non-blocking.
            Err(error)
                if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) =>
            {
                console::wait_until_ready(&input);
                continue;
            }
            Err(error) => return Err(error),
        };
        if bytes + count as u64 > INPUT_BYTES_MAX {
            return Err(io::Error::other(format!(
                "the input is larger than {} GiB",
                INPUT_BYTES_MAX >> 30
            )));
        }
        let stored = match copy.get() {
            Some(file) => Ok(file),
            None => temporary_file().map(|file| copy.get_or_init(|| file)),
        };
        stored.and_then(|file| file.write_all_at(&buffer[..count], bytes)).map_err(|error| {
            io::Error::other(format!(
                "its temporary copy cannot be written ({error}); {} selects the directory",
                console::TEMPORARY_DIRECTORY_VARIABLE
            ))
        })?;
        bytes += count as u64;
        report.send_modify(|progress| progress.bytes = bytes);
    }
    report.send_modify(|progress| progress.ended = true);
    Ok(())
}

/// Creates an unlinked file that only this process can access.
fn temporary_file() -> io::Result<File> {
    let name = format!(
        ".matrixai-stdin-{}",
        hex::encode(
            transfer::random().map_err(|error| io::Error::other(error.message_with_hint()))?
        )
    );
    let create = |folder: PathBuf| {
        let path = folder.join(&name);
        let file =
            open(OpenOptions::new().read(true).write(true).create_new(true), &path, PRIVATE)?;
        fs::remove_file(path).map(|()| file)
    };
    let none = Err(ErrorKind::NotFound.into());
    console::spool_directories()
        .into_iter()
        .fold(none, |file, folder| file.or_else(|_| create(folder)))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::io::{Seek as _, Write as _};

    #[tokio::test]
    async fn a_small_input_that_has_ended_goes_into_the_bundle() {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(b"b\0a\n").and_then(|()| file.rewind()).unwrap();
        let bundled = Spool::start(file).unwrap().for_bundle().await.unwrap();
        assert_eq!(bundled, Some(StandardInput { data: b"b\0a\n".to_vec(), streamed: false }));
    }

    #[tokio::test]
    async fn an_endless_input_is_read_only_as_fast_as_it_is_sent() {
        let mut spool = Spool::start(File::open("/dev/zero").unwrap()).unwrap();
        assert!(spool.for_bundle().await.unwrap().unwrap().streamed);
        let Spool { mut progress, sent, .. } = spool;
        sent.send(1 << 20).unwrap();
        // Dropping the sender makes the thread exit at the point where it would otherwise block.
        drop(sent);
        while progress.changed().await.is_ok() {}
        assert_eq!(progress.borrow().bytes, (1 << 20) + BUNDLED_BYTES_MAX + READ_BYTES as u64);
    }
}
