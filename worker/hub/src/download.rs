//! One file from the hub into the cache. It grows under another name, locked by the one process that fetches it, and gets its own name
//! only when its hash is right.

use crate::{error::HubError, remote::Remote};
use ring::digest;
use std::{
    fs::{self, File, TryLockError},
    io::{self, Read as _, Seek as _, Write as _},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

const BUFFER_BYTES: usize = 256 << 10;
/// Connections that may break in one download, each after it has brought something.
const BREAKS_MAX: u32 = 16;
/// How often who waits for another process looks at its progress.
const LOOK: Duration = Duration::from_millis(50);

/// Gets the bytes so far, and says whether the download shall go on.
pub(crate) type GoOn<'a> = &'a mut dyn FnMut(u64) -> bool;

#[derive(Debug)]
pub(crate) struct Download<'a> {
    pub(crate) remote: &'a Remote,
    pub(crate) url: String,
    pub(crate) blob: PathBuf,
    pub(crate) bytes: u64,
    /// SHA-256 (32 bytes) or git's SHA-1 of a blob (20). With any other length only the size is checked.
    pub(crate) hash: &'a [u8],
}

impl Download<'_> {
    /// Afterwards the blob is there, and right.
    pub(crate) fn run(&self, go_on: GoOn<'_>) -> Result<(), HubError> {
        let path = self.blob.with_extension("part");
        let part = lock(&path, go_on).map_err(|error| self.disk(error))?.ok_or(HubError::Stopped)?;
        if File::open(&self.blob).and_then(|blob| self.is_right(&blob)).unwrap_or(false) {
            return fs::remove_file(&path).map_err(|error| self.disk(error));
        }
        let resumed = self.length(&part)? > 0;
        let mut filled = self.fill(&part, go_on);
        if resumed && matches!(filled, Err(HubError::OtherBytes)) {
            // What an earlier process left may be the wrong part, and the hub is not to be blamed for that.
            part.set_len(0).map_err(|error| self.disk(error))?;
            filled = self.fill(&part, go_on);
        }
        let settled = match &filled {
            Ok(()) => part.sync_all().and_then(|()| fs::rename(&path, &self.blob)),
            Err(error) if error.is_absent() || self.length(&part)? == 0 => fs::remove_file(&path),
            Err(_) => Ok(()),
        };
        filled.and(settled.map_err(|error| self.disk(error)))
    }

    fn fill(&self, part: &File, go_on: GoOn<'_>) -> Result<(), HubError> {
        let mut breaks = 0;
        while let Some(before) = Some(self.length(part)?).filter(|length| *length < self.bytes) {
            match self.append(part, before, go_on) {
                Err(HubError::Unreachable(_)) if breaks < BREAKS_MAX && self.length(part)? > before => breaks += 1,
                appended => appended?,
            }
        }
        if self.is_right(part).map_err(|error| self.disk(error))? { Ok(()) } else { Err(HubError::OtherBytes) }
    }

    /// One request, for all that is missing.
    fn append(&self, mut part: &File, from: u64, go_on: GoOn<'_>) -> Result<(), HubError> {
        let mut tail = self.remote.tail(&self.url, from, &mut || go_on(from))?;
        if tail.end.is_some_and(|end| end != self.bytes) {
            return Err(HubError::OtherBytes);
        }
        part.set_len(tail.start).map_err(|error| self.disk(error))?;
        let (mut length, mut buffer) = (tail.start, vec![0; BUFFER_BYTES]);
        while go_on(length) {
            let read = match tail.body.read(&mut buffer) {
                Ok(0) if length == self.bytes => return Ok(()),
                Ok(0) => return Err(HubError::Unreachable("the file ends early".to_owned())),
                Ok(read) => read,
                Err(error) => return Err(HubError::Unreachable(error.to_string())),
            };
            length += read as u64;
            if length > self.bytes {
                return Err(HubError::OtherBytes);
            }
            part.write_all(&buffer[..read]).map_err(|error| self.disk(error))?;
        }
        Err(HubError::Stopped)
    }

    fn is_right(&self, mut file: &File) -> io::Result<bool> {
        if file.metadata()?.len() != self.bytes {
            return Ok(false);
        }
        let (algorithm, head) = match self.hash.len() {
            digest::SHA256_OUTPUT_LEN => (&digest::SHA256, String::new()),
            digest::SHA1_OUTPUT_LEN => (&digest::SHA1_FOR_LEGACY_USE_ONLY, format!("blob {}\0", self.bytes)),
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
        part.metadata().map(|found| found.len()).map_err(|error| self.disk(error))
    }

    fn disk(&self, error: io::Error) -> HubError {
        HubError::disk(self.blob.parent().unwrap_or(&self.blob), error)
    }
}

/// The file at `path`, open for appending and locked; none if the caller gave up waiting.
fn lock(path: &Path, go_on: GoOn<'_>) -> io::Result<Option<File>> {
    let open = || {
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        File::options().read(true).append(true).create(true).open(path)
    };
    loop {
        // Trimming may take the empty folder away between the two steps.
        let file = open().or_else(|_| open())?;
        let opened = file.metadata()?;
        match file.try_lock() {
            // The lock's last holder may have renamed or removed the file since it was opened.
            Ok(()) if fs::metadata(path).is_ok_and(|named| named.ino() == opened.ino()) => return Ok(Some(file)),
            Err(TryLockError::Error(error)) => return Err(error),
            _ if go_on(opened.len()) => std::thread::sleep(LOOK),
            _ => return Ok(None),
        }
    }
}
