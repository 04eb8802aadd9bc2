//! Scans a kept directory and opens its files while the workspace changes it.
//!
//! Each directory is opened relative to its parent and no symlink is followed,
//! so the worker reads nothing outside the directory.

use crate::files::{self, DEPTH_MAX, Directory, open, open_in, open_task_file, path_of};
use matrixai_platform::{attributes::portable_mode, names::with_slashes};
use matrixai_proto::v1::{CheckpointDirectory, CheckpointLink};
use matrixai_protocol::checkpoint::{PATH_BYTES_MAX, SET_BYTES_MAX};
use std::{
    collections::BTreeSet,
    ffi::{OsStr, OsString},
    fs::{self, File, Metadata},
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

/// The maximum number of files, directories and links in a kept directory. It is higher than the
/// limit of a checkpoint, because a project may contain its installed dependencies.
pub const ENTRIES_MAX: usize = 262_144;
/// The reason for leaving out an entry for which the worker lacks permission.
pub const UNREADABLE: &str = "it may not be read";

/// The location of a directory that is saved: a volume, or the one that a workspace keeps.
#[derive(Debug, Clone)]
pub struct KeptDirectory {
    pub task_dir: PathBuf,
    /// The path relative to the task's directory.
    pub name: String,
    /// Whether the task runs as `nobody` on the host, so that only that user's files count.
    pub as_nobody: bool,
}

/// A regular file as a scan found it.
#[derive(Debug)]
pub struct ScannedFile {
    pub path: Vec<u8>,
    pub metadata: Metadata,
}

/// The path of an entry that a save leaves out, and the reason.
pub type Omission = (Vec<u8>, &'static str);

/// The entries of a kept directory, each kind sorted by path.
#[derive(Debug, Default)]
pub struct Tree {
    pub files: Vec<ScannedFile>,
    pub directories: Vec<CheckpointDirectory>,
    pub links: Vec<CheckpointLink>,
    pub omitted: Vec<Omission>,
    bytes: u64,
}

impl KeptDirectory {
    /// Lists the directory. Entries that vanish meanwhile are skipped.
    ///
    /// # Errors
    /// Fails if the directory is missing, exceeds a limit or cannot be read.
    pub fn scan(&self) -> io::Result<Tree> {
        let root = open(&self.task_dir, &self.name).map_err(|error| match error.kind() {
            ErrorKind::NotFound => io::Error::other(format!("{} is not a directory", self.name)),
            _ => error,
        })?;
        let mut tree = Tree::default();
        self.scan_directory(&mut tree, &root, &[], 0)?;
        tree.files.sort_unstable_by(|one, other| one.path.cmp(&other.path));
        tree.directories.sort_unstable_by(|one, other| one.path.cmp(&other.path));
        tree.links.sort_unstable_by(|one, other| one.path.cmp(&other.path));
        Ok(tree)
    }

    /// Opens a regular file by its path in the directory, and returns it with its metadata and its mode.
    ///
    /// # Errors
    /// Returns `NotFound` if the path no longer leads to a regular file without a symlink.
    pub fn open_file(&self, path: &[u8]) -> io::Result<(File, Metadata, u32)> {
        let path = files::local_path(path)?;
        let mut parent = open(&self.task_dir, &self.name)?;
        for name in path.parent().into_iter().flatten() {
            parent = open_in(&path_of(&parent), name)?;
        }
        let file = path_of(&parent).join(path.file_name().unwrap_or_default());
        let (opened, found) = open_task_file(&file, self.as_nobody).map_err(|error| {
            let is_file = fs::symlink_metadata(&file).is_ok_and(|found| self.may_save(&found));
            if is_file { error } else { ErrorKind::NotFound.into() }
        })?;
        let mode = portable_mode(&file, &found);
        Ok((opened, found, mode))
    }

    fn may_save(&self, found: &Metadata) -> bool {
        found.is_file() && (!self.as_nobody || files::is_nobodys(found))
    }

    fn scan_directory(
        &self,
        tree: &mut Tree,
        dir: &Directory,
        prefix: &[u8],
        depth: usize,
    ) -> io::Result<()> {
        let here = path_of(dir);
        // A name that is replaced meanwhile can be listed twice, even with different types.
        let names = fs::read_dir(&here)?.take(ENTRIES_MAX + 1).map(|entry| Ok(entry?.file_name()));
        for name in names.collect::<io::Result<BTreeSet<_>>>()? {
            let path = [prefix, name.as_encoded_bytes()].concat();
            if path.len() > PATH_BYTES_MAX || depth > DEPTH_MAX {
                tree.omitted.push((path, "its path is too long"));
            } else if let Err(error) = self.scan_entry(tree, (&here, &name), &path, depth) {
                match error.kind() {
                    // `InvalidInput` means that a link was replaced before it was read.
                    ErrorKind::NotFound | ErrorKind::InvalidInput => {}
                    ErrorKind::PermissionDenied => tree.omitted.push((path, UNREADABLE)),
                    _ => return Err(error),
                }
            }
            tree.check_limits()?;
        }
        Ok(())
    }

    fn scan_entry(
        &self,
        tree: &mut Tree,
        (parent, name): (&Path, &OsStr),
        path: &[u8],
        depth: usize,
    ) -> io::Result<()> {
        let metadata = fs::symlink_metadata(parent.join(name))?;
        let (kind, path) = (metadata.file_type(), path.to_vec());
        if kind.is_dir() {
            let (dir, prefix) = (open_in(parent, name)?, [&path[..], b"/"].concat());
            let mode = portable_mode(&parent.join(name), &metadata);
            tree.directories.push(CheckpointDirectory { path, mode });
            self.scan_directory(tree, &dir, &prefix, depth + 1)?;
        } else if kind.is_symlink() {
            let target = fs::read_link(parent.join(name))?.into_os_string().into_string();
            let target =
                target.map_or_else(OsString::into_encoded_bytes, |text| with_slashes(&text).into());
            tree.links.push(CheckpointLink { path, target });
        } else if self.may_save(&metadata) {
            tree.bytes = tree.bytes.saturating_add(metadata.len());
            tree.files.push(ScannedFile { path, metadata });
        } else if kind.is_file() {
            tree.omitted.push((path, "it belongs to another user"));
        } else if let Some(reason) = files::special_kind(&metadata) {
            tree.omitted.push((path, reason));
        }
        Ok(())
    }
}

impl Tree {
    /// Returns the number of entries that a save would contain.
    pub const fn entries(&self) -> usize {
        self.files.len() + self.directories.len() + self.links.len()
    }

    fn check_limits(&self) -> io::Result<()> {
        if self.entries() + self.omitted.len() > ENTRIES_MAX {
            return Err(limit_error(&format!("{ENTRIES_MAX} files, directories and links")));
        }
        check_size(self.bytes)
    }
}

/// Fails if a directory with this many bytes is too large to be saved.
pub fn check_size(bytes: u64) -> io::Result<()> {
    if bytes > SET_BYTES_MAX {
        return Err(limit_error(&format!("{} GiB", SET_BYTES_MAX >> 30)));
    }
    Ok(())
}

/// Returns the error for a directory that exceeds a limit.
pub fn limit_error(limit: &str) -> io::Error {
    let text = format!("it has more than {limit}, so move some files out of it");
    io::Error::new(ErrorKind::FileTooLarge, text)
}
