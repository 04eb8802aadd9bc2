//! A disk cache of image manifests and configurations, keyed by digest. Docker Hub counts every GET
//! of a manifest towards its pull limit.
//!
//! The cache only saves requests, so a missing, corrupt or unwritable file is not an error.

use crate::{
    digest::{self, Digest},
    manifest::DOCUMENT_BYTES_MAX,
};
use matrixai_platform::{dirs, fs::create_private_dir_all};
use std::{
    fs::{self, File},
    io::{self, Read},
    path::{Path, PathBuf},
};

/// An image takes three files of a few kilobytes. Beyond these limits the oldest files are removed.
const FILES_MAX: usize = 1024;
const BYTES_MAX: u64 = 64 << 20;

/// Returns `matrixai/manifests` in the user's cache directory.
pub(crate) fn default_dir() -> Option<PathBuf> {
    Some(dirs::cache()?.join("matrixai").join("manifests"))
}

/// Reads the cached document with this digest. The contents are verified, so concurrent writes of
/// the same file are safe.
pub(crate) fn read(dir: &Path, digest: &Digest) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(dir.join(hex::encode(digest)))
        .ok()?
        .take(DOCUMENT_BYTES_MAX)
        .read_to_end(&mut bytes)
        .ok()?;
    digest::verify(bytes, digest).ok()
}

pub(crate) fn write(dir: &Path, bytes: &[u8]) -> io::Result<()> {
    // The configuration of a private image may hold secrets in its environment.
    create_private_dir_all(dir)?;
    fs::write(dir.join(hex::encode(digest::of(bytes))), bytes)?;
    trim(dir, FILES_MAX, BYTES_MAX)
}

fn trim(dir: &Path, files_max: usize, bytes_max: u64) -> io::Result<()> {
    let described = |entry: fs::DirEntry| {
        let found = entry.metadata().ok()?;
        Some((found.modified().ok()?, found.len(), entry.path()))
    };
    let mut files: Vec<_> = fs::read_dir(dir)?.flatten().filter_map(described).collect();
    files.sort_unstable();
    let mut total_bytes = 0u64;
    for (newer, (_, bytes, path)) in files.into_iter().rev().enumerate() {
        total_bytes = total_bytes.saturating_add(bytes);
        if newer >= files_max || total_bytes > bytes_max {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::{Duration, SystemTime};

    #[test]
    fn the_oldest_files_go_first() {
        let dir = tempfile::tempdir().unwrap();
        let documents = [b"one", b"two", b"six"];
        for (age, bytes) in (0..).zip(documents) {
            write(dir.path(), bytes).unwrap();
            let file = File::open(dir.path().join(hex::encode(digest::of(bytes)))).unwrap();
            file.set_modified(SystemTime::now() - Duration::from_secs(100 * age)).unwrap();
        }
        let cached = || documents.map(|bytes| read(dir.path(), &digest::of(bytes)).is_some());
        trim(dir.path(), 2, 100).unwrap();
        assert_eq!(cached(), [true, true, false]);
        trim(dir.path(), 2, 5).unwrap();
        assert_eq!(cached(), [true, false, false]);
    }
}
