//! Downloads one file from the Hub into the cache. The data goes to a partial file that the
//! downloading process locks, and is renamed only once its hash is verified.

use crate::{error::HubError, remote::Remote};
use matrixai_platform::fs::{FileStatus, is_in_use, rename};
use ring::digest;
use std::{
    fs::{self, File, TryLockError},
    io::{self, Read as _, Seek as _, SeekFrom, Write as _},
    path::{Path, PathBuf},
    time::Duration,
};

const BUFFER_BYTES: usize = 256 << 10;
/// The maximum number of broken connections for each started GiB of a download. A connection is
/// retried only if it made progress.
const RECONNECTS_MAX: u64 = 16;
/// The interval at which a process that waits for another one's download polls its progress.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The number of polls for which Windows may refuse to open a partial file that is being deleted.
const IN_USE_POLLS_MAX: u32 = 40;

/// A progress callback that receives the number of bytes downloaded and returns whether to
/// continue.
pub(crate) type ProgressCallback<'a> = &'a mut dyn FnMut(u64) -> bool;

#[derive(Debug)]
pub(crate) struct Download<'a> {
    pub(crate) remote: &'a Remote,
    pub(crate) url: String,
    pub(crate) blob: PathBuf,
    pub(crate) bytes: u64,
    /// The expected SHA-256 (32 bytes) or Git blob SHA-1 (20 bytes). With any other length, only
    /// the size is checked.
    pub(crate) hash: &'a [u8],
}

impl Download<'_> {
    /// Ensures that the blob exists in the cache with the expected contents.
    pub(crate) fn run(&self, should_continue: ProgressCallback<'_>) -> Result<(), HubError> {
        let path = self.blob.with_extension("part");
        let part = lock(&path, should_continue)
            .map_err(|error| self.disk_error(error))?
            .ok_or(HubError::Stopped)?;
        if self.is_cached() {
            return fs::remove_file(&path).map_err(|error| self.disk_error(error));
        }
        let resumed = self.length(&part)? > 0;
        let mut filled = self.fill(&part, should_continue);
        if resumed && matches!(filled, Err(HubError::HashMismatch)) {
            // The partial file left by an earlier process may be corrupt, so retry from the start
            // before blaming the Hub.
            part.set_len(0).map_err(|error| self.disk_error(error))?;
            filled = self.fill(&part, should_continue);
        }
        let settled = match &filled {
            Ok(()) => part.sync_all().and_then(|()| match rename(&path, &self.blob) {
                // Another process has completed the blob meanwhile, and is using it.
                Err(error) if is_in_use(&error) && self.is_cached() => fs::remove_file(&path),
                renamed => renamed,
            }),
            Err(error) if error.is_permanent() || self.length(&part)? == 0 => {
                fs::remove_file(&path)
            }
            Err(_) => Ok(()),
        };
        filled.and(settled.map_err(|error| self.disk_error(error)))
    }

    fn is_cached(&self) -> bool {
        File::open(&self.blob).and_then(|blob| self.is_valid(&blob)).unwrap_or(false)
    }

    fn fill(&self, part: &File, should_continue: ProgressCallback<'_>) -> Result<(), HubError> {
        let (mut reconnects, reconnects_max) = (0, RECONNECTS_MAX * self.bytes.div_ceil(1 << 30));
        while let Some(before) = Some(self.length(part)?).filter(|length| *length < self.bytes) {
            match self.append(part, before, should_continue) {
                Err(HubError::Unreachable(_))
                    if reconnects < reconnects_max && self.length(part)? > before =>
                {
                    reconnects += 1
                }
                appended => appended?,
            }
        }
        if self.is_valid(part).map_err(|error| self.disk_error(error))? {
            Ok(())
        } else {
            Err(HubError::HashMismatch)
        }
    }

    /// Makes one request for as many missing bytes as it may have, and appends them to the partial
    /// file.
    fn append(
        &self,
        mut part: &File,
        from: u64,
        should_continue: ProgressCallback<'_>,
    ) -> Result<(), HubError> {
        let until = self.bytes.min(from + self.remote.request_bytes_max);
        let wanted = (from..until, self.bytes);
        let mut tail = self.remote.at_least(&self.url, wanted, &mut || should_continue(from))?;
        if tail.end.is_some_and(|end| end != self.bytes) {
            return Err(HubError::HashMismatch);
        }
        part.set_len(tail.start)
            .and_then(|()| part.seek(SeekFrom::Start(tail.start)))
            .map_err(|error| self.disk_error(error))?;
        let (mut length, mut buffer) = (tail.start, vec![0; BUFFER_BYTES]);
        while should_continue(length) {
            let read = match tail.body.read(&mut buffer) {
                Ok(0) if length >= until => return Ok(()),
                Ok(0) => return Err(HubError::Unreachable("the file ends early".to_owned())),
                Ok(read) => read,
                Err(error) => return Err(HubError::Unreachable(error.to_string())),
            };
            length += read as u64;
            if length > self.bytes {
                return Err(HubError::HashMismatch);
            }
            part.write_all(&buffer[..read]).map_err(|error| self.disk_error(error))?;
        }
        Err(HubError::Stopped)
    }

    fn is_valid(&self, mut file: &File) -> io::Result<bool> {
        if file.metadata()?.len() != self.bytes {
            return Ok(false);
        }
        let (algorithm, head) = match self.hash.len() {
            digest::SHA256_OUTPUT_LEN => (&digest::SHA256, String::new()),
            digest::SHA1_OUTPUT_LEN => {
                (&digest::SHA1_FOR_LEGACY_USE_ONLY, format!("blob {}\0", self.bytes))
            }
            _ => return Ok(true),
        };
        let (mut hash, mut buffer) = (digest::Context::new(algorithm), vec![0; BUFFER_BYTES]);
        hash.update(head.as_bytes());
        file.rewind()?;
        loop {
            match file.read(&mut buffer)? {
                0 => return Ok(hash.finish().as_ref() == self.hash),
                read => hash.update(&buffer[..read]),
            }
        }
    }

    fn length(&self, part: &File) -> Result<u64, HubError> {
        part.metadata().map(|found| found.len()).map_err(|error| self.disk_error(error))
    }

    fn disk_error(&self, error: io::Error) -> HubError {
        HubError::disk(self.blob.parent().unwrap_or(&self.blob), error)
    }
}

/// Opens the file at `path` for writing and locks it. Returns `None` if the caller stops waiting
/// for the lock.
fn lock(path: &Path, should_continue: ProgressCallback<'_>) -> io::Result<Option<File>> {
    let open = || {
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        // Windows cannot truncate a file that is open for appending.
        File::options().read(true).write(true).create(true).truncate(false).open(path)
    };
    let mut refusals = 0;
    loop {
        // Cache eviction may remove the empty directory between creating it and opening the file.
        match open().or_else(|_| open()) {
            Err(error) if is_in_use(&error) && refusals < IN_USE_POLLS_MAX => refusals += 1,
            file => {
                let file = file?;
                let opened = FileStatus::of_file(&file)?;
                let is_named =
                    || FileStatus::of_path(path).is_ok_and(|named| named.inode == opened.inode);
                match file.try_lock() {
                    // The previous lock holder may have renamed or removed the file since it was opened.
                    Ok(()) if is_named() => return Ok(Some(file)),
                    Err(TryLockError::Error(error)) => return Err(error),
                    _ if should_continue(opened.bytes) => refusals = 0,
                    _ => return Ok(None),
                }
            }
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
