//! The file operations of an installation, which change only what differs.

use matrixai_client::{Error, Result};
use matrixai_files::{Replacement, Survives};
use std::{fs, io::ErrorKind, path::Path};

/// The name of the installation directories, and of the service or logon entry.
pub(super) const NAME: &str = "matrixai-share";
/// The marker file that records `--no-service`.
pub(super) const NO_SERVICE: &str = "no-service";

/// Whether the file exists and has these contents.
pub(super) fn has_contents(file: &Path, bytes: &[u8]) -> bool {
    fs::read(file).is_ok_and(|current| current == bytes)
}

/// Atomically replaces a file's contents, and returns whether they changed.
pub(super) fn write_if_changed(file: &Path, bytes: &[u8], mode: u32) -> Result<bool> {
    if has_contents(file, bytes) {
        return Ok(false);
    }
    let write = || {
        file.parent().map_or(Ok(()), super::host::create_dirs)?;
        let replacement = Replacement::through(file, file.with_extension("new"), mode)?;
        // Override the umask, because containers run this binary under other user ids.
        matrixai_platform::fs::set_file_mode(replacement.file(), mode)?;
        replacement.commit_bytes(bytes, Survives::PowerLoss)
    };
    write().map(|_| true).map_err(|error| Error::local(&format!("write {}", file.display()), error))
}

/// Creates an empty marker file, or removes it.
pub(super) fn set_marker(marker: &Path, is_set: bool) -> Result<()> {
    if is_set { write_if_changed(marker, b"", 0o644).map(drop) } else { remove(marker) }
}

/// Removes a file if it exists.
pub(super) fn remove(file: &Path) -> Result<()> {
    match fs::remove_file(file) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(Error::local(&format!("remove {}", file.display()), error))
        }
        _ => Ok(()),
    }
}

/// Explains a failure of `share --remove` that occurs after the worker has stopped.
pub(super) fn unfinished_removal(error: Error) -> Error {
    error.with_detail(
        ". The worker has stopped, but some of its files remain. Close any program that has them \
         open, and repeat this command to finish the removal",
    )
}
