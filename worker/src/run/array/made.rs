//! Safe reading of the files that a task has made.

use crate::launcher::{self, NOBODY};
use std::{
    fs::{File, Metadata},
    io,
    os::unix::fs::MetadataExt as _,
    path::Path,
};

/// Opens a file that programs have made, or their launcher for them. `apart`: they run as somebody else, who must not have this worker read
/// others' files for him.
pub(super) fn open_made(path: &Path, apart: bool) -> io::Result<(File, Metadata)> {
    let file = launcher::open(path)?;
    let found = file.metadata()?;
    if apart && found.uid() != NOBODY {
        return Err(io::Error::other("this is no file that the program has made"));
    }
    Ok((file, found))
}
