//! Lists a checkpoint directory safely. Programs own the directory, may have put symlinks in it,
//! and may change it concurrently.
//!
//! Each directory is opened relative to its parent, and symlinks are neither opened nor followed.
//! The worker, which may be root, therefore reads nothing that the program could not read itself.

use matrixai_protocol::{
    Hash, Sha256,
    checkpoint::{FILES_MAX, PATH_BYTES_MAX, SET_BYTES_MAX},
};
pub(super) use matrixai_saves::files::open;
use matrixai_saves::files::{DEPTH_MAX, NOBODY, open_in, open_nofollow};

use std::{
    fs::{self, File, Metadata},
    io::{self, ErrorKind},
    os::{
        fd::AsRawFd as _,
        unix::{
            ffi::OsStrExt as _,
            fs::{MetadataExt as _, PermissionsExt as _},
        },
    },
    path::{Path, PathBuf},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

const EXECUTE_BITS: u32 = 0o111;

/// A file in a checkpoint directory.
#[derive(Debug, Clone)]
pub(super) struct ListedFile {
    /// The path relative to the checkpoint directory.
    pub(super) path: Vec<u8>,
    /// The number that names this checkpoint file's hard link.
    pub(super) link: usize,
    pub(super) bytes: u64,
    pub(super) executable: bool,
    inode: u64,
    /// The file's modification time since the Unix epoch.
    changed: Duration,
}

/// The files of a checkpoint directory, sorted by path.
#[derive(Debug, Clone, Default)]
pub(super) struct Listing {
    pub(super) files: Vec<ListedFile>,
    pub(super) bytes: u64,
    /// The latest modification time of any file or directory, since the Unix epoch.
    pub(super) changed: Duration,
    /// The latest modification time of any file of the checkpoint, ignoring directories.
    pub(super) written: Duration,
}

impl Listing {
    /// Lists a directory within a task's directory. If `as_nobody` is set, programs run as `nobody`
    /// and only that user's files count. Each file is also hard-linked by number into `links`,
    /// where it survives even if the program replaces or removes it.
    ///
    /// # Errors
    /// Returns `NotFound` if the directory is missing or is a symlink, and `FileTooLarge` if it
    /// exceeds a checkpoint's limits.
    pub(super) fn scan(
        task: &Path,
        dir: &str,
        as_nobody: bool,
        links: Option<&Path>,
    ) -> io::Result<Self> {
        let mut listing = Self::default();
        let root = open(task, dir)?;
        listing.add(&root, &[], 0, &ListOptions { as_nobody, links })?;
        listing.files.sort_unstable_by(|one, other| one.path.cmp(&other.path));
        Ok(listing)
    }

    /// Returns a fingerprint of the files' metadata, which changes whenever a file does.
    pub(super) fn fingerprint(&self) -> Hash {
        let mut hasher = Sha256::new();
        for file in &self.files {
            hasher.update(&(file.path.len() as u64).to_le_bytes());
            hasher.update(&file.path);
            for value in [file.bytes, file.inode, file.changed.as_secs()] {
                hasher.update(&value.to_le_bytes());
            }
            hasher.update(&file.changed.subsec_nanos().to_le_bytes());
            hasher.update(&[file.executable.into()]);
        }
        hasher.finish()
    }

    fn add(
        &mut self,
        dir: &File,
        prefix: &[u8],
        depth: usize,
        options: &ListOptions<'_>,
    ) -> io::Result<()> {
        let here = PathBuf::from(format!("/proc/self/fd/{}", dir.as_raw_fd()));
        self.changed = self.changed.max(modified(&dir.metadata()?));
        for entry in fs::read_dir(&here)? {
            let name = entry?.file_name();
            let Some(found) = ignore_missing(fs::symlink_metadata(here.join(&name)))? else {
                continue;
            };
            let path = [prefix, name.as_bytes()].concat();
            if path.len() > PATH_BYTES_MAX || depth > DEPTH_MAX {
                return Err(limit_error("a path that is too long"));
            }
            if found.is_dir() {
                let subdir = open_in(&here, &name);
                if let Some(subdir) = ignore_missing(subdir)? {
                    self.add(&subdir, &[&path[..], b"/"].concat(), depth + 1, options)?;
                }
            } else if found.is_file() && (!options.as_nobody || found.uid() == NOBODY) {
                self.add_file(path, &here.join(&name), found, options)?;
            }
        }
        Ok(())
    }

    fn add_file(
        &mut self,
        path: Vec<u8>,
        at: &Path,
        mut found: Metadata,
        options: &ListOptions<'_>,
    ) -> io::Result<()> {
        if self.files.len() >= FILES_MAX {
            return Err(limit_error("more files than a checkpoint may have"));
        }
        if let Some(links) = options.links {
            // Neither call follows symlinks, and the new link is checked instead of the original
            // path, which the program could have swapped.
            let link = links.join(self.files.len().to_string());
            fs::hard_link(at, &link)?;
            found = fs::symlink_metadata(&link)?;
            if !found.is_file() || options.as_nobody && found.uid() != NOBODY {
                return Err(ErrorKind::NotFound.into());
            }
        }
        let changed = modified(&found);
        (self.changed, self.written) = (self.changed.max(changed), self.written.max(changed));
        let executable = found.permissions().mode() & EXECUTE_BITS != 0;
        self.bytes = self.bytes.saturating_add(found.len());
        let link = self.files.len();
        self.files.push(ListedFile {
            path,
            link,
            bytes: found.len(),
            executable,
            inode: found.ino(),
            changed,
        });
        if self.bytes > SET_BYTES_MAX {
            Err(limit_error("more bytes than a checkpoint may have"))
        } else {
            Ok(())
        }
    }
}

/// The options for listing a checkpoint directory.
struct ListOptions<'a> {
    as_nobody: bool,
    links: Option<&'a Path>,
}

/// Returns the inode and modification time of the marker file with which a program declares a
/// checkpoint complete. The marker is next to the directory, so that it is never part of the
/// checkpoint.
pub(super) fn marker(task: &Path, dir: &str) -> Option<(u64, Duration)> {
    let (parent, name) =
        dir.rsplit_once('/').map_or((None, dir), |(parent, name)| (Some(parent), name));
    let parent = parent.map_or_else(|| open_nofollow(task), |parent| open(task, parent)).ok()?;
    let path = format!("/proc/self/fd/{}/{name}{MARKER_SUFFIX}", parent.as_raw_fd());
    fs::symlink_metadata(path).ok().map(|found| (found.ino(), modified(&found)))
}

/// The suffix appended to the checkpoint directory's name to form the marker file's name.
pub(super) const MARKER_SUFFIX: &str = ".whole";

/// Maps `NotFound` to `None`, for entries that were removed concurrently.
fn ignore_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

fn modified(found: &Metadata) -> Duration {
    found
        .modified()
        .unwrap_or(SystemTime::UNIX_EPOCH)
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
}

fn limit_error(what: &str) -> io::Error {
    io::Error::new(ErrorKind::FileTooLarge, format!("the checkpoint directory has {what}"))
}
