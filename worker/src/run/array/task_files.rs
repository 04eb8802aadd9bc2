//! Safe reading of the files that a task created.

use crate::launcher::{self, NOBODY};
use std::{
    fs::{File, Metadata},
    io,
    os::unix::fs::MetadataExt as _,
    path::Path,
};

/// Opens a file that a task or its launcher created. If programs run as `nobody`, the file must
/// belong to that user, so that a program cannot make the worker read another user's file.
pub(super) fn open_task_file(path: &Path, as_nobody: bool) -> io::Result<(File, Metadata)> {
    let file = launcher::open(path)?;
    let found = file.metadata()?;
    if as_nobody && found.uid() != NOBODY {
        return Err(io::Error::other("the file was not created by the program"));
    }
    Ok((file, found))
}
