//! A wrapper around raft-engine's file system, which passes everything through with four
//! exceptions.
//!
//! * A log file is never truncated before [`super::tail::classify`] has classified the bytes that
//!   would be lost.
//! * A full disk is reported to raft-engine as a generic write failure. Otherwise it would start a
//!   new file, on the same disk, with every attempt.
//! * A new file whose header does not fit on a full disk is deleted. raft-engine continues with the
//!   previous file once there is space, and after a crash it would refuse a torn tail that is not
//!   in the last file.
//! * A new file is created only if enough file descriptors are available for the following steps
//!   ([`super::reserve`]).

use std::{
    io::{self, Read as _, Seek, SeekFrom, Write},
    path::{Path, PathBuf},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use raft_engine::env::{FileSystem, Handle, Permission, WriteExt};

use super::{
    reserve::DescriptorReserve,
    tail::{ALIGNMENT_BYTES, FILE_HEADER_BYTES, Tail, classify},
};

/// A block of zeros, which is what the preallocated space of a log file contains.
static ZEROS: [u8; 16 << 10] = [0; 16 << 10];

/// A file system wrapper that refuses to truncate acknowledged records of the Raft log.
pub(crate) struct Guard<F> {
    inner: Arc<F>,
    /// The location of the first corruption found in the log, shared by all file handles.
    damage: Arc<OnceLock<String>>,
    /// The number of syncs of log files so far, shared by all file handles.
    syncs: Arc<AtomicU64>,
    /// The reserve of file descriptors, shared by all handles.
    reserve: Arc<DescriptorReserve>,
}

impl<F> Guard<F> {
    pub(crate) fn new(inner: Arc<F>) -> Self {
        Self { inner, damage: Arc::default(), syncs: Arc::default(), reserve: Arc::default() }
    }

    /// Returns the counter of log file syncs.
    pub(crate) fn syncs(&self) -> Arc<AtomicU64> {
        self.syncs.clone()
    }

    /// Returns the reason why the truncation of a log file was refused, if one was.
    pub(crate) fn damage(&self) -> Option<&String> {
        self.damage.get()
    }
}

impl<F: FileSystem> Guard<F> {
    fn guard(&self, path: &Path, handle: F::Handle, new: bool) -> GuardedHandle<F> {
        GuardedHandle {
            new,
            // raft-engine syncs the directory only after a new file's first sync.
            directory_sync_pending: AtomicBool::new(new),
            path: path.to_owned(),
            inner: Arc::new(handle),
            file_system: self.inner.clone(),
            damage: self.damage.clone(),
            syncs: self.syncs.clone(),
            reserve: self.reserve.clone(),
        }
    }
}

impl<F: FileSystem> FileSystem for Guard<F> {
    type Handle = GuardedHandle<F>;
    type Reader = F::Reader;
    type Writer = GuardedWriter<F>;

    fn create<P: AsRef<Path>>(&self, path: P) -> io::Result<Self::Handle> {
        let path = path.as_ref();
        let directory = parent_directory(path);
        self.reserve.release_one(directory)?;
        match self.inner.create(path) {
            Ok(handle) => Ok(self.guard(path, handle, true)),
            // raft-engine's file system discards the OS error code, so probe again to detect
            // descriptor exhaustion.
            Err(error) => {
                Err(self.reserve.fill(directory).map_or_else(io::Error::from, |()| error))
            }
        }
    }

    fn open<P: AsRef<Path>>(&self, path: P, permission: Permission) -> io::Result<Self::Handle> {
        let file = self.guard(path.as_ref(), self.inner.open(path.as_ref(), permission)?, false);
        file.check_alignment()?;
        Ok(file)
    }

    fn delete<P: AsRef<Path>>(&self, path: P) -> io::Result<()> {
        self.inner.delete(path)
    }

    fn rename<P: AsRef<Path>>(&self, from: P, to: P) -> io::Result<()> {
        self.inner.rename(from, to)
    }

    fn reuse<P: AsRef<Path>>(&self, from: P, to: P) -> io::Result<()> {
        self.inner.reuse(from, to)
    }

    fn new_reader(&self, handle: Arc<Self::Handle>) -> io::Result<Self::Reader> {
        self.inner.new_reader(handle.inner.clone())
    }

    fn new_writer(&self, handle: Arc<Self::Handle>) -> io::Result<Self::Writer> {
        let inner = self.inner.new_writer(handle.inner.clone())?;
        Ok(GuardedWriter { inner, file: handle, written: 0 })
    }
}

/// An open log file. raft-engine truncates through a handle only during recovery (it uses a writer
/// when closing a file that it wrote), so the handle is where truncation is checked.
pub(crate) struct GuardedHandle<F: FileSystem> {
    path: PathBuf,
    /// Whether this process created the file.
    new: bool,
    /// Whether raft-engine will open the directory after the next sync. It panics if that fails.
    directory_sync_pending: AtomicBool,
    inner: Arc<F::Handle>,
    file_system: Arc<F>,
    damage: Arc<OnceLock<String>>,
    syncs: Arc<AtomicU64>,
    reserve: Arc<DescriptorReserve>,
}

impl<F: FileSystem> GuardedHandle<F> {
    /// Checks that the file header specifies no alignment, because this log has no gaps between
    /// records. raft-engine would trust a corrupted header and allocate memory for a gap of any
    /// size.
    fn check_alignment(&self) -> io::Result<()> {
        let mut header = [0; FILE_HEADER_BYTES];
        let whole =
            self.file_system.new_reader(self.inner.clone())?.read_exact(&mut header).is_ok();
        // An incomplete log file header is classified as torn or corrupt later, when the file is
        // read.
        if !whole || header[FILE_HEADER_BYTES - ALIGNMENT_BYTES..] == [0; ALIGNMENT_BYTES] {
            return Ok(());
        }
        Err(self.damaged("a file's header is damaged", 0))
    }

    fn damaged(&self, reason: &str, offset: usize) -> io::Error {
        let location = format!("{reason} (file {}, offset {offset})", self.path.display());
        let _ = self.damage.set(location.clone());
        io::Error::new(io::ErrorKind::InvalidData, location)
    }

    fn classify_tail(&self, offset: usize) -> io::Result<Tail> {
        let mut reader = self.file_system.new_reader(self.inner.clone())?;
        reader.seek(SeekFrom::Start(offset as u64))?;
        // The tail is nearly always megabytes of preallocated zeros, which can be checked without
        // loading them.
        if is_zero_until_eof(&mut reader)? {
            return Ok(Tail::Empty);
        }
        let mut tail = Vec::new();
        reader.seek(SeekFrom::Start(offset as u64))?;
        reader.read_to_end(&mut tail)?;
        // A log file's name is its sequence number. A file with another name holds no raft-engine
        // records.
        let name = self.path.file_stem().and_then(|stem| stem.to_str()).unwrap_or_default();
        Ok(classify(name.parse().unwrap_or_default(), offset, &tail))
    }
}

fn parent_directory(path: &Path) -> &Path {
    path.parent().unwrap_or(Path::new("."))
}

/// Whether the rest of the reader is empty or all zeros.
fn is_zero_until_eof(reader: &mut impl io::Read) -> io::Result<bool> {
    let mut block = [0; ZEROS.len()];
    loop {
        match reader.read(&mut block) {
            Ok(0) => return Ok(true),
            Ok(count) if block[..count] == ZEROS[..count] => {}
            Ok(_) => return Ok(false),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}

impl<F: FileSystem> Handle for GuardedHandle<F> {
    fn truncate(&self, offset: usize) -> io::Result<()> {
        match self.classify_tail(offset)? {
            Tail::Empty => {}
            Tail::Torn => {
                tracing::warn!(file = %self.path.display(), offset, "dropping a log record whose \
                    write was interrupted by a crash");
            }
            Tail::Damaged(reason) => {
                return Err(self.damaged(reason, offset));
            }
        }
        self.inner.truncate(offset)
    }

    fn file_size(&self) -> io::Result<usize> {
        self.inner.file_size()
    }

    fn sync(&self) -> io::Result<()> {
        self.syncs.fetch_add(1, Ordering::Relaxed);
        self.inner.sync()?;
        if self.directory_sync_pending.swap(false, Ordering::Relaxed) {
            self.reserve.release();
        } else {
            // A failure to refill the reserve may delay the next file, but does not affect this
            // write.
            let _ = self.reserve.fill(parent_directory(&self.path));
        }
        Ok(())
    }
}

/// Whether the error means that the disk is full or the user's quota is exhausted.
pub(crate) fn is_no_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// A log file that is open for writing.
pub(crate) struct GuardedWriter<F: FileSystem> {
    inner: F::Writer,
    file: Arc<GuardedHandle<F>>,
    /// The number of bytes written since the file was opened.
    written: usize,
}

impl<F: FileSystem> Write for GuardedWriter<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.inner.write(bytes);
        match &written {
            Ok(count) => self.written += count,
            Err(_) if self.file.new && self.written < FILE_HEADER_BYTES => {
                let path = &self.file.path;
                if let Err(error) = self.file.file_system.delete(path) {
                    tracing::error!(file = %path.display(), %error, "cannot remove a log file \
                        without a header");
                }
            }
            Err(_) => {}
        }
        // raft-engine recognises a full disk by the word "nospace" in the error's text.
        written.map_err(|error| {
            if is_no_space(&error) {
                io::Error::new(error.kind(), "the disk is full")
            } else {
                error
            }
        })
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

impl<F: FileSystem> Seek for GuardedWriter<F> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.inner.seek(to)
    }
}

impl<F: FileSystem> WriteExt for GuardedWriter<F> {
    fn truncate(&mut self, offset: usize) -> io::Result<()> {
        self.inner.truncate(offset)
    }

    fn allocate(&mut self, offset: usize, size: usize) -> io::Result<()> {
        self.inner.allocate(offset, size)
    }
}
