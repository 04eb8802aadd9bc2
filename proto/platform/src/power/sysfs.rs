//! Reads the small text files through which Linux describes devices and processes.

use std::{
    fs,
    path::{Path, PathBuf},
};

/// Lists the entries of a directory, or nothing if it does not exist.
pub(crate) fn list_dir(path: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(path).into_iter().flatten();
    entries.filter_map(|entry| entry.ok().map(|entry| entry.path())).collect()
}

/// Returns a file's text without surrounding white space.
pub(crate) fn read(path: &Path) -> Option<String> {
    fs::read_to_string(path).ok().map(|text| text.trim().to_owned())
}
