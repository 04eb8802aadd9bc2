//! The minimal file system interface that snapshots and archive files use. All their I/O passes
//! through it, so that the simulator can substitute a disk that loses unsynced data, fills up and
//! flips bits.
//!
//! Every file is made durable in the same order, which [`publish`] completes: write under a
//! temporary name, sync the file, rename it, and sync the directory. A crash leaves the old file or
//! the new one, and possibly a file whose name ends in [`UNFINISHED`], which the next start-up
//! removes.

#[cfg(test)]
pub(crate) mod full;

use crate::plants::{Plant, planted};
use rustix::io::Errno;
use std::{
    fs::{self, File, OpenOptions},
    io::{self, Read as _, Seek as _, SeekFrom, Write as _},
    path::{Path, PathBuf},
};

/// The suffix of files that are still being written.
pub const UNFINISHED: &str = ".new";

/// The suffix of the small file that stands for one that has moved to the operator's bucket.
pub(crate) const STUB: &str = ".remote";

/// Returns the path of a file's stub.
pub(crate) fn stub_of(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(STUB);
    name.into()
}

/// The reason that a file operation failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FilesError {
    /// The disk is full. The operation can be retried once space is available.
    #[error("the disk is full: {} needs {needed} bytes more", path.display())]
    NoSpace {
        /// The file being written.
        path: PathBuf,
        /// The size of the write that did not fit, in bytes.
        needed: u64,
    },
    /// The file or directory does not exist.
    #[error("{} is missing", path.display())]
    Missing {
        /// The missing path.
        path: PathBuf,
    },
    /// The disk cannot return the stored data, because of a bad sector or a file system checksum
    /// error. This is treated like any other corruption.
    #[error("{} cannot be read: the disk reports damaged data", path.display())]
    Unreadable {
        /// The unreadable file.
        path: PathBuf,
    },
    /// The operation failed for another reason.
    #[error("cannot {action} {}: {detail}", path.display())]
    Io {
        /// The operation, as a verb such as "create", "append", "sync" or "read".
        action: &'static str,
        /// The file or directory involved.
        path: PathBuf,
        /// The operating system's error message.
        detail: String,
    },
}

impl FilesError {
    /// Whether the error means that the file is corrupt, rather than that the operation may succeed
    /// later.
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Unreadable { .. }) && !planted(Plant::UnreadableRefuses)
    }
}

/// A file opened for appending.
pub trait AppendFile: Send + std::fmt::Debug {
    /// Appends bytes. After an error the file may contain some of them, so truncate it
    /// ([`Files::truncate`]) or discard it.
    ///
    /// # Errors
    /// [`FilesError::NoSpace`] names the file and the number of bytes that did not fit.
    fn append(&mut self, bytes: &[u8]) -> Result<(), FilesError>;

    /// Makes the appended data durable. The file's directory entry needs a separate
    /// [`Files::sync_dir`].
    ///
    /// # Errors
    /// After a [`FilesError`], none of the file's contents can be trusted.
    fn sync(&mut self) -> Result<(), FilesError>;
}

/// A file system. Paths are complete rather than relative to a root. Every call blocks, so callers
/// must avoid threads that may not block.
pub trait Files: Send + Sync + std::fmt::Debug {
    /// Creates a directory and its parents. An existing directory is not an error.
    ///
    /// # Errors
    /// Fails if the directory cannot be created.
    fn create_dir(&self, dir: &Path) -> Result<(), FilesError>;

    /// Creates an empty file, replacing any file of the same name.
    ///
    /// # Errors
    /// Fails if the file cannot be created.
    fn create(&self, path: &Path) -> Result<Box<dyn AppendFile>, FilesError>;

    /// Opens an existing file for appending.
    ///
    /// # Errors
    /// Returns [`FilesError::Missing`] if the file does not exist.
    fn reopen(&self, path: &Path) -> Result<Box<dyn AppendFile>, FilesError>;

    /// Durably truncates a file to `len` bytes.
    ///
    /// # Errors
    /// Returns [`FilesError::Missing`] if the file does not exist.
    fn truncate(&self, path: &Path, len: u64) -> Result<(), FilesError>;

    /// Renames a file, replacing any existing target. The rename is durable after
    /// [`Files::sync_dir`].
    ///
    /// # Errors
    /// Returns [`FilesError::Missing`] if the file does not exist.
    fn rename(&self, from: &Path, to: &Path) -> Result<(), FilesError>;

    /// Makes a directory's entries durable.
    ///
    /// # Errors
    /// Fails if the directory cannot be synced.
    fn sync_dir(&self, dir: &Path) -> Result<(), FilesError>;

    /// Reads up to `len` bytes from `offset`. The result is shorter at the end of the file and
    /// empty beyond it.
    ///
    /// # Errors
    /// Returns [`FilesError::Missing`] if the file does not exist.
    fn read(&self, path: &Path, offset: u64, len: usize) -> Result<Vec<u8>, FilesError>;

    /// Returns the length of a file in bytes.
    ///
    /// # Errors
    /// Returns [`FilesError::Missing`] if the file does not exist.
    fn len(&self, path: &Path) -> Result<u64, FilesError>;

    /// Returns the sorted names of the files in a directory. A missing directory gives an empty
    /// list.
    ///
    /// # Errors
    /// Fails if the directory cannot be read.
    fn list(&self, dir: &Path) -> Result<Vec<String>, FilesError>;

    /// Removes a file. A missing file is not an error.
    ///
    /// # Errors
    /// Fails if the file cannot be removed.
    fn remove(&self, path: &Path) -> Result<(), FilesError>;

    /// Returns the free space, in bytes, on the file system that contains `dir`.
    ///
    /// # Errors
    /// Fails if the file system cannot be queried.
    fn free(&self, dir: &Path) -> Result<u64, FilesError>;

    /// Whether a bucket holds the file, so that a routine check should not download it.
    fn is_remote(&self, _path: &Path) -> bool {
        false
    }
}

/// Renames a finished, synced file to its final name and syncs the directory.
///
/// # Errors
/// Fails if [`Files::rename`] or [`Files::sync_dir`] fails.
pub fn publish(files: &dyn Files, unfinished: &Path, target: &Path) -> Result<(), FilesError> {
    files.rename(unfinished, target)?;
    files.sync_dir(target.parent().unwrap_or(Path::new(".")))
}

/// Removes the unfinished files that a crash left in a directory.
///
/// # Errors
/// Fails if [`Files::list`] or [`Files::remove`] fails.
pub fn remove_unfinished(files: &dyn Files, dir: &Path) -> Result<(), FilesError> {
    let left = files.list(dir)?.into_iter().filter(|name| name.ends_with(UNFINISHED));
    for name in left {
        files.remove(&dir.join(name))?;
    }
    Ok(())
}

/// The real file system of this machine.
#[derive(Debug, Clone, Copy, Default)]
pub struct OsFiles;

#[derive(Debug)]
struct OsFile {
    path: PathBuf,
    file: File,
}

impl AppendFile for OsFile {
    fn append(&mut self, bytes: &[u8]) -> Result<(), FilesError> {
        self.file.write_all(bytes).map_err(to_files_error("append", &self.path, bytes.len()))
    }

    fn sync(&mut self) -> Result<(), FilesError> {
        // `fdatasync` persists the file's length, and timestamps are not worth an extra write.
        self.file.sync_data().map_err(to_files_error("sync", &self.path, 0))
    }
}

impl Files for OsFiles {
    fn create_dir(&self, dir: &Path) -> Result<(), FilesError> {
        fs::create_dir_all(dir).map_err(to_files_error("create directory", dir, 0))
    }

    fn create(&self, path: &Path) -> Result<Box<dyn AppendFile>, FilesError> {
        let file = File::create(path).map_err(to_files_error("create", path, 0))?;
        Ok(Box::new(OsFile { path: path.to_owned(), file }))
    }

    fn reopen(&self, path: &Path) -> Result<Box<dyn AppendFile>, FilesError> {
        let file =
            OpenOptions::new().append(true).open(path).map_err(to_files_error("open", path, 0))?;
        Ok(Box::new(OsFile { path: path.to_owned(), file }))
    }

    fn truncate(&self, path: &Path, len: u64) -> Result<(), FilesError> {
        let cut = || -> io::Result<()> {
            let file = OpenOptions::new().write(true).open(path)?;
            file.set_len(len)?;
            file.sync_data()
        };
        cut().map_err(to_files_error("truncate", path, 0))
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<(), FilesError> {
        fs::rename(from, to).map_err(to_files_error("rename", from, 0))
    }

    fn sync_dir(&self, dir: &Path) -> Result<(), FilesError> {
        File::open(dir).and_then(|folder| folder.sync_all()).map_err(to_files_error(
            "sync directory",
            dir,
            0,
        ))
    }

    fn read(&self, path: &Path, offset: u64, len: usize) -> Result<Vec<u8>, FilesError> {
        let read = || -> io::Result<Vec<u8>> {
            let mut file = File::open(path)?;
            // The buffer is sized by the data available rather than by the length requested.
            let rest = file.metadata()?.len().saturating_sub(offset).min(len as u64);
            file.seek(SeekFrom::Start(offset))?;
            let mut bytes = Vec::with_capacity(usize::try_from(rest).unwrap_or(0));
            file.take(rest).read_to_end(&mut bytes)?;
            Ok(bytes)
        };
        read().map_err(|error| {
            let damage = is_damage(&error);
            if damage {
                FilesError::Unreadable { path: path.to_owned() }
            } else {
                to_files_error("read", path, 0)(error)
            }
        })
    }

    fn len(&self, path: &Path) -> Result<u64, FilesError> {
        fs::metadata(path).map(|metadata| metadata.len()).map_err(to_files_error("stat", path, 0))
    }

    fn list(&self, dir: &Path) -> Result<Vec<String>, FilesError> {
        let list = || -> io::Result<Vec<String>> {
            let mut names = Vec::new();
            for entry in fs::read_dir(dir)? {
                let entry = entry?;
                // The coordinator never creates names that are not UTF-8, so those are skipped.
                if entry.file_type()?.is_file()
                    && let Ok(name) = entry.file_name().into_string()
                {
                    names.push(name);
                }
            }
            names.sort_unstable();
            Ok(names)
        };
        match list() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            listed => listed.map_err(to_files_error("list", dir, 0)),
        }
    }

    fn remove(&self, path: &Path) -> Result<(), FilesError> {
        match fs::remove_file(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(to_files_error("remove", path, 0)),
        }
    }

    fn free(&self, dir: &Path) -> Result<u64, FilesError> {
        let stat = rustix::fs::statvfs(dir)
            .map_err(|error| to_files_error("query the free space of", dir, 0)(error.into()))?;
        Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
    }
}

/// Whether a read failed because the disk cannot return the stored data.
pub(crate) fn is_damage(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::IO | Errno::BADMSG | Errno::UCLEAN))
}

fn to_files_error(
    action: &'static str,
    path: &Path,
    needed: usize,
) -> impl FnOnce(io::Error) -> FilesError {
    let path = path.to_owned();
    move |error| match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            FilesError::NoSpace { path, needed: needed as u64 }
        }
        io::ErrorKind::NotFound => FilesError::Missing { path },
        _ => FilesError::Io { action, path, detail: error.to_string() },
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_file_grows_is_published_and_read_in_pieces() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("a/b");
        OsFiles.create_dir(&dir).unwrap();
        let (unfinished, target) = (dir.join("x.new"), dir.join("x"));
        let mut file = OsFiles.create(&unfinished).unwrap();
        file.append(b"hello ").unwrap();
        file.append(b"world").unwrap();
        file.sync().unwrap();
        publish(&OsFiles, &unfinished, &target).unwrap();
        assert_eq!(OsFiles.list(&dir).unwrap(), ["x"]);
        assert_eq!(OsFiles.read(&target, 6, 100).unwrap(), b"world");
        assert_eq!(OsFiles.read(&target, 0, 5).unwrap(), b"hello");
        assert_eq!(OsFiles.read(&target, 100, 5).unwrap(), b"");
        OsFiles.reopen(&target).unwrap().append(b"!").unwrap();
        assert_eq!(OsFiles.len(&target).unwrap(), 12);
        OsFiles.truncate(&target, 5).unwrap();
        assert_eq!(OsFiles.read(&target, 0, 100).unwrap(), b"hello");
        assert!(OsFiles.free(&dir).unwrap() > 0);
    }

    #[test]
    fn unfinished_files_are_removed_and_missing_files_are_reported() {
        let temp = tempfile::tempdir().unwrap();
        for name in ["whole", "half.new"] {
            OsFiles.create(&temp.path().join(name)).unwrap();
        }
        remove_unfinished(&OsFiles, temp.path()).unwrap();
        assert_eq!(OsFiles.list(temp.path()).unwrap(), ["whole"]);
        let missing = temp.path().join("none");
        assert_eq!(OsFiles.len(&missing), Err(FilesError::Missing { path: missing.clone() }));
        assert_eq!(
            OsFiles.reopen(&missing).unwrap_err(),
            FilesError::Missing { path: missing.clone() }
        );
        OsFiles.remove(&missing).unwrap();
        assert_eq!(OsFiles.list(&missing).unwrap(), [""; 0]);
    }

    /// Every write to /dev/full fails with "no space left on device".
    #[test]
    fn a_full_disk_names_the_file_and_what_it_needs() {
        let full = Path::new("/dev/full");
        let error = OsFiles.reopen(full).unwrap().append(&[0; 77]).unwrap_err();
        assert_eq!(error, FilesError::NoSpace { path: full.to_owned(), needed: 77 });
        assert!(error.to_string().contains("/dev/full needs 77 bytes"), "{error}");
    }
}
