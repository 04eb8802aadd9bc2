//! A reserve of file descriptors for the log. Every 64 MiB the log opens two descriptors, for its
//! next file and for the directory, and raft-engine panics if it cannot get the second. Sockets can
//! exhaust the process's descriptors, so a few unused ones are held and released just before the
//! log needs them. If even the reserve is unavailable, the write fails before it starts and may be
//! retried.

use std::{
    fmt,
    fs::File,
    io,
    path::Path,
    sync::{Mutex, MutexGuard, PoisonError},
};

/// The number of descriptors held. The log needs two, and the others absorb concurrent opens by
/// other threads.
const HELD: usize = 8;
/// The minimum needed to start a new file: one descriptor for the file and one for the directory.
const NEEDED: usize = 2;
/// The error codes EMFILE and ENFILE on Linux and the BSDs, for a process or system that is out of
/// descriptors.
const NO_DESCRIPTORS: [i32; 2] = [24, 23];

/// File descriptors that are held in reserve, so that the log can open files when the process runs
/// out of them.
#[derive(Debug, Default)]
pub(crate) struct DescriptorReserve(Mutex<Vec<File>>);

/// There is no file descriptor left, in the process or in the whole system.
#[derive(Debug)]
pub(crate) struct NoDescriptors;

impl DescriptorReserve {
    /// Refills the reserve by opening the log directory repeatedly.
    ///
    /// # Errors
    /// [`NoDescriptors`] when no descriptor is available. Other errors are left for the code that
    /// uses the directory.
    pub(crate) fn fill(&self, directory: &Path) -> Result<(), NoDescriptors> {
        fill(&mut self.held(), directory)
    }

    /// Releases one descriptor for a file that is about to be created, and keeps at least one for
    /// the directory.
    ///
    /// # Errors
    /// [`NoDescriptors`] when there are too few for both.
    pub(crate) fn release_one(&self, directory: &Path) -> Result<(), NoDescriptors> {
        let mut held = self.held();
        let filled = fill(&mut held, directory);
        if held.len() < NEEDED {
            return filled;
        }
        held.pop();
        Ok(())
    }

    /// Releases all file descriptors that are held in reserve for the log.
    pub(crate) fn release(&self) {
        self.held().clear();
    }

    fn held(&self) -> MutexGuard<'_, Vec<File>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn fill(held: &mut Vec<File>, directory: &Path) -> Result<(), NoDescriptors> {
    while held.len() < HELD {
        match File::open(directory) {
            Ok(file) => held.push(file),
            Err(error)
                if error.raw_os_error().is_some_and(|number| NO_DESCRIPTORS.contains(&number)) =>
            {
                return Err(NoDescriptors);
            }
            Err(_) => return Ok(()),
        }
    }
    Ok(())
}

impl fmt::Display for NoDescriptors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("no file descriptor is left")
    }
}

impl std::error::Error for NoDescriptors {}

impl From<NoDescriptors> for io::Error {
    fn from(error: NoDescriptors) -> Self {
        Self::other(error)
    }
}

/// Whether an error of the file system under raft-engine is a [`NoDescriptors`].
pub(crate) fn is_no_descriptors(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<NoDescriptors>())
}
