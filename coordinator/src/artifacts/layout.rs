//! The names of the artifact store's files, and the file operations that its modules share. An artifact's
//! file is `<2 hex>/<64 hex>`.

use super::error::DiskError;
use matrixai_protocol::{
    Hash,
    checkpoint::{self, HEAD_BYTES},
};
use std::{
    fs::{self, File},
    io::{ErrorKind, Read as _},
    path::{Path, PathBuf},
};

/// The name of the subdirectory for transient artifacts, which are only in transit between
/// machines. It may use half of the store's limit in addition.
pub(super) const TRANSIENT_DIR: &str = "passing";

/// Returns the path of an artifact's file.
pub(super) fn path(root: &Path, hash: &Hash) -> PathBuf {
    let name = hex::encode(hash);
    root.join(&name[..2]).join(&name)
}

/// Returns the directories of the artifacts' files.
pub(super) fn directories(root: &Path) -> impl Iterator<Item = PathBuf> {
    (0..=u8::MAX).map(move |byte| root.join(hex::encode([byte])))
}

pub(super) fn parse_hash(name: &str) -> Option<Hash> {
    // Only lower-case names are valid. Otherwise a file could count towards the limit without ever
    // being served.
    if name.bytes().any(|byte| byte.is_ascii_uppercase()) {
        return None;
    }
    hex::decode(name).ok()?.try_into().ok()
}

/// Returns the header of a file, if it is a part of a task's checkpoint.
pub(super) fn checkpoint_head(path: &Path) -> Result<Option<Vec<u8>>, DiskError> {
    let mut head = Vec::with_capacity(HEAD_BYTES);
    File::open(path)
        .and_then(|file| file.take(HEAD_BYTES as u64).read_to_end(&mut head))
        .map_err(DiskError::io("read", path))?;
    Ok(checkpoint::read(&head).is_some().then_some(head))
}

pub(super) fn entries(dir: &Path) -> Result<Vec<PathBuf>, DiskError> {
    let read = fs::read_dir(dir).map_err(DiskError::io("read directory", dir))?;
    read.map(|entry| Ok(entry.map_err(DiskError::io("read directory", dir))?.path())).collect()
}

/// Returns the length of a file in bytes, or `None` if it does not exist.
pub(super) fn length(file: &Path) -> Result<Option<u64>, DiskError> {
    match fs::metadata(file) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        metadata => Ok(Some(metadata.map_err(DiskError::io("stat", file))?.len())),
    }
}

/// Removes a file, which may be missing.
pub(super) fn remove_file(path: &Path) -> Result<(), DiskError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(DiskError::io("remove", path)),
    }
}

pub(super) fn sync_dir(dir: &Path) -> Result<(), DiskError> {
    File::open(dir).and_then(|file| file.sync_all()).map_err(DiskError::io("sync directory", dir))
}
