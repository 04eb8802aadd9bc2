//! The attributes of files that are sent to Linux machines or kept in caches.

#[cfg_attr(unix, path = "attributes/unix.rs")]
#[cfg_attr(windows, path = "attributes/windows.rs")]
mod system;

use std::{
    fs::{File, Metadata},
    io::{self, Read as _},
    path::Path,
    time::SystemTime,
};

/// Returns the mode that a file or a directory should have on Linux.
///
/// Windows records no modes. There, directories, scripts that begin with `#!` and ELF programs get
/// 0o755, and other files get 0o644.
#[must_use]
pub fn portable_mode(path: &Path, metadata: &Metadata) -> u32 {
    crate::fs::permission_bits(metadata).unwrap_or_else(|| inferred_mode(path, metadata))
}

/// Checks that this user may read a regular file or list a directory.
///
/// # Errors
/// Returns the error that reading would give.
pub fn check_readable(path: &Path, metadata: &Metadata) -> io::Result<()> {
    system::check_readable(path, metadata.is_dir())
}

/// Sets the modification time of a file or a directory to now, without the right to write its contents.
///
/// # Errors
/// Fails if the entry is missing, belongs to another user or is on a read-only file system.
pub fn touch(path: &Path) -> io::Result<()> {
    system::open_for_times(path)?.set_modified(SystemTime::now())
}

fn inferred_mode(path: &Path, metadata: &Metadata) -> u32 {
    let is_program = || {
        let mut start = Vec::new();
        // A file that cannot be read fails when it is sent.
        File::open(path).and_then(|file| file.take(4).read_to_end(&mut start)).ok();
        start.starts_with(b"#!") || start == b"\x7fELF"
    };
    if metadata.is_dir() || metadata.is_file() && is_program() { 0o755 } else { 0o644 }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::{fs, time::UNIX_EPOCH};

    #[test]
    fn scripts_and_linux_programs_are_taken_for_executable() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        for (contents, mode) in
            [("#!/bin/sh", 0o755), ("\x7fELF\x02", 0o755), ("# a", 0o644), ("", 0o644)]
        {
            fs::write(&path, contents).unwrap();
            assert_eq!(inferred_mode(&path, &path.metadata().unwrap()), mode, "{contents:?}");
        }
        assert_eq!(inferred_mode(dir.path(), &dir.path().metadata().unwrap()), 0o755);
    }

    #[test]
    fn touching_renews_the_modification_time() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        File::create(&path).unwrap().set_modified(UNIX_EPOCH).unwrap();
        touch(&path).and_then(|()| touch(dir.path())).unwrap();
        assert!(path.metadata().unwrap().modified().unwrap() > UNIX_EPOCH);
    }
}
