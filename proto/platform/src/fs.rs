//! Files: positional access, permissions, identity, links and disk space.
//!
//! A `mode` holds Unix permission bits. Windows has none. There, a mode without bits for the group
//! and for others gives an access control list that admits only the user and the system, and any
//! other mode keeps the list that the directory passes on.

#[cfg_attr(unix, path = "fs/unix.rs")]
#[cfg_attr(windows, path = "fs/windows.rs")]
mod system;
#[cfg(test)]
mod tests;

use std::{
    fs::{File, Metadata, OpenOptions},
    io,
    path::{Path, PathBuf},
};

/// The mode of a file that only its owner can read and write.
pub const PRIVATE: u32 = 0o600;

/// Reads and writes at an offset, without changing the file's cursor. Several threads may do so at
/// once, but on Windows the cursor is then undefined.
pub trait FileExt {
    /// Fills `buffer` with the bytes from `offset` on.
    ///
    /// # Errors
    /// Fails with [`io::ErrorKind::UnexpectedEof`] if the file ends earlier.
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;

    /// Reads up to `buffer.len()` bytes from `offset` on, and returns their number.
    ///
    /// # Errors
    /// Fails if the file cannot be read.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Writes all of `bytes` at `offset`.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;
}

/// The identity of a file, and what changes whenever it is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FileStatus {
    pub device: u64,
    /// The file's number on its device.
    pub inode: u64,
    pub bytes: u64,
    /// The time of the last write, which programs can set, in seconds and nanoseconds since 1970.
    pub modified: (i64, i64),
    /// The time of the last change of the contents or the attributes, in the same units.
    pub changed: (i64, i64),
}

/// The space of a file system in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskSpace {
    /// The space that this user can still fill.
    pub free: u64,
    pub total: u64,
}

impl FileStatus {
    /// Reads the status of a file or a directory, and follows symbolic links.
    ///
    /// # Errors
    /// Fails like [`std::fs::metadata`].
    pub fn of_path(path: &Path) -> io::Result<Self> {
        system::status_of_path(path)
    }

    /// Reads the status of an open file.
    ///
    /// # Errors
    /// Fails like [`File::metadata`].
    pub fn of_file(file: &File) -> io::Result<Self> {
        system::status_of_file(file)
    }

    /// Returns a value that is equal for two names exactly if they name the same file.
    #[must_use]
    pub const fn identity(&self) -> (u64, u64) {
        (self.device, self.inode)
    }
}

/// Opens a file with `options`. If that creates the file, it gets `mode`, less the umask.
///
/// # Errors
/// Fails like [`OpenOptions::open`].
pub fn open(options: &mut OpenOptions, path: &Path, mode: u32) -> io::Result<File> {
    system::open(options, path, mode)
}

/// Keeps `options` from following a symbolic link in the last component of a path. Unix refuses to
/// open a link, and Windows opens the link itself.
pub fn no_follow(options: &mut OpenOptions) -> &mut OpenOptions {
    system::no_follow(options)
}

/// Creates a directory that only this user can enter.
///
/// # Errors
/// Fails if it exists, or if its parent does not.
pub fn create_private_dir(path: &Path) -> io::Result<()> {
    system::create_private_dir(path)
}

/// Creates a directory and its missing parents, all for this user alone. Existing directories keep
/// their permissions.
///
/// # Errors
/// Fails like [`std::fs::create_dir_all`].
pub fn create_private_dir_all(path: &Path) -> io::Result<()> {
    if path.as_os_str().is_empty() {
        return Ok(());
    }
    let created = match (create_private_dir(path), path.parent()) {
        (Err(error), Some(parent)) if error.kind() == io::ErrorKind::NotFound => {
            create_private_dir_all(parent).and_then(|()| create_private_dir(path))
        }
        (created, _) => created,
    };
    created.or_else(|error| if path.is_dir() { Ok(()) } else { Err(error) })
}

/// Returns the permission bits, including setuid, setgid and sticky, or `None` on Windows.
#[must_use]
pub fn permission_bits(metadata: &Metadata) -> Option<u32> {
    system::permission_bits(metadata)
}

/// Sets the mode of a file or a directory, and follows symbolic links.
///
/// # Errors
/// Fails like [`std::fs::set_permissions`].
pub fn set_mode(path: &Path, mode: u32) -> io::Result<()> {
    system::set_mode(path, mode)
}

/// Sets the mode of an open file.
///
/// # Errors
/// Fails like [`File::set_permissions`].
pub fn set_file_mode(file: &File, mode: u32) -> io::Result<()> {
    system::set_file_mode(file, mode)
}

/// Creates a symbolic link at `link` that points to `target`.
///
/// # Errors
/// Fails if `link` exists. On Windows it usually fails, because it needs the developer mode or an
/// administrator's rights.
pub fn symlink(target: &Path, link: &Path) -> io::Result<()> {
    system::symlink(target, link)
}

/// Works like [`std::fs::canonicalize`], but returns `C:\a` instead of `\\?\C:\a` where both mean
/// the same, because people and other programs do not expect the prefix.
///
/// # Errors
/// Fails if the path does not exist.
pub fn canonicalize(path: impl AsRef<Path>) -> io::Result<PathBuf> {
    dunce::canonicalize(path)
}

/// Returns the path whose [`std::ffi::OsStr::as_encoded_bytes`] another process has sent.
///
/// # Errors
/// Fails on Windows if the bytes are not valid UTF-8.
pub fn path_from_bytes(bytes: Vec<u8>) -> io::Result<PathBuf> {
    system::path_from_bytes(bytes)
}

/// Returns the space of the file system that holds `path`.
///
/// # Errors
/// Fails if the path does not exist.
pub fn disk_space(path: &Path) -> io::Result<DiskSpace> {
    // Windows would answer for the drive of a missing path.
    path.metadata()?;
    let space = fs4::statvfs(path)?;
    Ok(DiskSpace { free: space.available_space(), total: space.total_space() })
}

/// Returns the disk space that a file occupies in bytes, which excludes the holes of a sparse file.
///
/// # Errors
/// Fails if the file does not exist.
pub fn allocated_bytes(path: &Path) -> io::Result<u64> {
    system::allocated_bytes(path)
}

/// Makes the unwritten ranges of a file occupy no space, as they do by default on Unix. A file system
/// without sparse files fills them with zeros.
pub fn make_sparse(file: &File) {
    system::make_sparse(file);
}

/// Syncs a directory, so that its new and renamed entries survive a power loss. Windows cannot sync
/// directories, and relies on the journal of NTFS.
///
/// # Errors
/// Fails if the directory cannot be opened or synced.
pub fn sync_directory(path: &Path) -> io::Result<()> {
    system::sync_directory(path)
}

/// Whether removing or replacing a file may have failed only because it is open or mapped, which
/// never happens on Unix.
#[must_use]
pub fn is_in_use(error: &io::Error) -> bool {
    system::is_in_use(error)
}

/// Renames a file, and replaces the destination. On Windows it waits up to two seconds while another
/// program, such as a virus scanner, has either file open.
///
/// # Errors
/// Fails like [`std::fs::rename`].
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    system::rename(from, to)
}
