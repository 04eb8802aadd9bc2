//! The contents of a weight file, either memory-mapped or in memory.

use memmap2::Mmap;
use std::{fmt, fs::File, io, ops::Range, path::Path, sync::Arc};

/// A shared handle to a weight file's bytes. Cloning it copies no data.
#[derive(Clone)]
pub struct WeightFile(Arc<dyn AsRef<[u8]> + Send + Sync>);

impl WeightFile {
    /// Maps a file into memory. Its pages are read on first use, and are shared with every other
    /// process that maps the file.
    ///
    /// The file may be replaced by renaming or deleted while it is mapped. Writing to it changes
    /// the model, and truncating it ends the process with `SIGBUS`.
    ///
    /// # Errors
    /// Fails if the file cannot be opened or mapped.
    pub fn map(path: &Path) -> io::Result<Self> {
        Self::map_file(&File::open(path)?)
    }

    /// Works like [`Self::map`] for an open file. A temporary file should have no name, because Windows
    /// cannot delete a file by name while it is mapped.
    ///
    /// # Errors
    /// Fails if the file cannot be mapped.
    #[allow(unsafe_code)]
    pub fn map_file(file: &File) -> io::Result<Self> {
        // SAFETY: the mapping is read-only, and the caller is told not to modify the file. All
        // offsets are validated once against the mapping's fixed length, and every bit pattern is
        // a valid weight.
        Ok(Self(Arc::new(unsafe { Mmap::map(file) }?)))
    }

    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        (*self.0).as_ref()
    }

    /// Returns a handle to a range of the bytes, without copying them.
    ///
    /// # Panics
    /// Panics if the range exceeds the file.
    #[must_use]
    pub fn slice(&self, range: Range<usize>) -> Self {
        assert!(self.bytes().get(range.clone()).is_some(), "a slice lies within its file");
        Self(Arc::new(Slice(self.clone(), range)))
    }
}

struct Slice(WeightFile, Range<usize>);

impl AsRef<[u8]> for Slice {
    fn as_ref(&self) -> &[u8] {
        &self.0.bytes()[self.1.clone()]
    }
}

impl AsRef<[u8]> for WeightFile {
    fn as_ref(&self) -> &[u8] {
        self.bytes()
    }
}

impl From<Vec<u8>> for WeightFile {
    fn from(bytes: Vec<u8>) -> Self {
        Self(Arc::new(bytes))
    }
}

impl fmt::Debug for WeightFile {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "a weight file of {} bytes", self.bytes().len())
    }
}
