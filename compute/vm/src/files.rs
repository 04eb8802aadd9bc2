//! The contents of the working directory before and after an execution.
//!
//! This form has no inode numbers, times or creation order, so it cannot carry the order in which a
//! host happened to add files into an execution.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use crate::limits::{ENTRIES_MAX, NAME_BYTES_MAX, PATH_BYTES_MAX};

/// A tree of files. Paths are relative and separated by `/`. Clones share the files' contents.
#[derive(Default, Clone, PartialEq, Eq)]
pub struct Files {
    /// The entries by normalised path. Every ancestor of an entry is present as a directory.
    pub(crate) entries: BTreeMap<String, Entry>,
}

#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Entry {
    File(Arc<Vec<u8>>),
    Directory,
    Symlink(String),
}

/// The reason why an entry cannot be added to [`Files`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FileError {
    #[error("the path {0:?} is invalid: use a relative path without `..` or NUL characters")]
    InvalidPath(String),
    #[error(
        "the path {0:?} is too long: use at most {PATH_BYTES_MAX} bytes, and {NAME_BYTES_MAX} for \
         each name"
    )]
    TooLong(String),
    #[error("two inputs have the path {0:?}: rename or remove one of them")]
    Conflict(String),
    #[error("there are more than {ENTRIES_MAX} files and directories: combine some of them")]
    TooMany,
}

impl Files {
    /// Adds a regular file and its missing parent directories.
    ///
    /// # Errors
    /// Fails, and changes nothing, if the path is invalid or taken or if a limit is exceeded.
    pub fn add_file(&mut self, path: &str, bytes: Vec<u8>) -> Result<(), FileError> {
        self.add(path, Entry::File(Arc::new(bytes)))
    }

    /// Adds a directory and its missing parents. The directory may exist already.
    ///
    /// # Errors
    /// Fails like [`Self::add_file`].
    pub fn add_directory(&mut self, path: &str) -> Result<(), FileError> {
        self.add(path, Entry::Directory)
    }

    /// Adds a symbolic link. The guest cannot follow a link that is absolute or leaves the tree.
    ///
    /// # Errors
    /// Fails like [`Self::add_file`], or if the target is empty, too long or contains NUL.
    pub fn add_symlink(&mut self, path: &str, target: &str) -> Result<(), FileError> {
        if target.is_empty() || target.contains('\0') {
            return Err(FileError::InvalidPath(target.to_owned()));
        }
        if target.len() > PATH_BYTES_MAX {
            return Err(FileError::TooLong(target.to_owned()));
        }
        self.add(path, Entry::Symlink(target.to_owned()))
    }

    /// Lists the regular files, sorted by the bytes of their paths. A file appears once for each
    /// hard link, and the memory limit of an execution counts it equally often.
    #[must_use]
    pub fn regular_files(&self) -> Vec<(String, &[u8])> {
        let files = self.entries.iter().filter_map(|(path, entry)| match entry {
            Entry::File(bytes) => Some((path.clone(), bytes.as_slice())),
            Entry::Directory | Entry::Symlink(_) => None,
        });
        files.collect()
    }

    fn add(&mut self, given: &str, entry: Entry) -> Result<(), FileError> {
        let path = normalise(given)?;
        let existing =
            if path.is_empty() { Some(&Entry::Directory) } else { self.entries.get(&path) };
        match (existing, &entry) {
            (None, _) => {}
            (Some(Entry::Directory), Entry::Directory) => return Ok(()),
            (Some(_), _) if path.is_empty() => return Err(FileError::InvalidPath(given.into())),
            (Some(_), _) => return Err(FileError::Conflict(path)),
        }
        let mut additions = Vec::new();
        for (end, _) in path.rmatch_indices('/') {
            let ancestor = path[..end].to_owned();
            match self.entries.get(&ancestor) {
                None => additions.push((ancestor, Entry::Directory)),
                Some(Entry::Directory) => break,
                Some(_) => return Err(FileError::Conflict(ancestor)),
            }
        }
        additions.push((path, entry));
        if self.entries.len() + additions.len() > ENTRIES_MAX {
            return Err(FileError::TooMany);
        }
        self.entries.extend(additions);
        Ok(())
    }
}

impl fmt::Debug for Files {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_list().entries(self.entries.keys()).finish()
    }
}

fn normalise(path: &str) -> Result<String, FileError> {
    let names: Vec<_> = path.split('/').filter(|name| !matches!(*name, "" | ".")).collect();
    if path.starts_with('/') || path.contains('\0') || names.contains(&"..") {
        return Err(FileError::InvalidPath(path.to_owned()));
    }
    let normalised = names.join("/");
    if normalised.len() > PATH_BYTES_MAX || names.iter().any(|name| name.len() > NAME_BYTES_MAX) {
        return Err(FileError::TooLong(path.to_owned()));
    }
    Ok(normalised)
}
