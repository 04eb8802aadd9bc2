//! Selects a task's output files by name: a file, a directory with its contents, or a glob pattern.

use matrixai_protocol::array::is_contained_path;
use matrixai_tasks::patterns::{matches_pattern, may_lead_to_match};
use std::{
    collections::VecDeque,
    fs::{self, Metadata},
    io,
    os::unix::fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _},
    path::Path,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

/// The maximum number of output files per task.
pub(crate) const OUTPUT_FILES_MAX: usize = 4_096;
/// The maximum number of directory entries that are scanned for one glob pattern of output files.
const SCANNED_MAX: usize = 262_144;
const WRITE_BITS: u32 = 0o222;

/// A task's working directory.
#[derive(Debug, Clone, Copy)]
pub(super) struct TaskDir<'a> {
    /// The directory that holds the files that the task created.
    pub(super) upper: &'a Path,
    /// In a container, the merged overlay that the task sees, which includes the job's and the
    /// image's files.
    pub(super) merged: Option<&'a Path>,
    /// The task's start time, if set. Files unchanged since then existed before the task.
    pub(super) since: Option<SystemTime>,
}

impl<'a> TaskDir<'a> {
    pub(super) const fn plain(created_files: &'a Path) -> Self {
        Self { upper: created_files, merged: None, since: None }
    }

    /// Whether a file is one of the task's inputs: it predates the task, or it is a read-only hard
    /// link shared by all tasks.
    fn is_input(&self, found: &Metadata) -> bool {
        let changed = || {
            UNIX_EPOCH
                + Duration::new(
                    found.ctime().unsigned_abs(),
                    u32::try_from(found.ctime_nsec()).unwrap_or(0),
                )
        };
        self.since.is_some_and(|since| changed() < since)
            || !found.is_dir()
                && found.nlink() > 1
                && (found.is_symlink() || found.permissions().mode() & WRITE_BITS == 0)
    }

    /// Returns the working directory as the task sees it.
    pub(super) fn root(&self) -> &'a Path {
        self.merged.unwrap_or(self.upper)
    }

    fn is_empty(&self, path: &str) -> bool {
        fs::read_dir(self.root().join(path)).is_ok_and(|mut entries| entries.next().is_none())
    }
}

/// Returns the sorted paths that match a name: files, symlinks, empty directories, and special
/// files, which are only listed.
///
/// # Errors
/// Fails if nothing matches, too many files match, or a directory is unreadable.
pub(super) fn files(name: &str, dir: TaskDir<'_>) -> io::Result<Vec<String>> {
    if !is_contained_path(name) {
        return Err(io::Error::other("the path is not within the working directory"));
    }
    let found = fs::symlink_metadata(dir.upper.join(name));
    match &found {
        Ok(found) if !found.is_dir() => return Ok(vec![name.to_owned()]),
        Err(_) if !name.contains(['*', '?']) => return found.map(|_| Vec::new()),
        _ => {}
    }
    let (mut dirs, mut files, mut seen, mut has_content) =
        (vec![String::new()], Vec::new(), 0, false);
    while let Some(at) = dirs.pop() {
        for entry in fs::read_dir(dir.upper.join(&at))? {
            let entry = entry?;
            seen += 1;
            if seen > SCANNED_MAX || files.len() > OUTPUT_FILES_MAX {
                return Err(io::Error::other(format!(
                    "at most {OUTPUT_FILES_MAX} files are kept: pack them (`tar`)"
                )));
            }
            let path = format!("{at}{}", entry.file_name().to_string_lossy());
            if !may_lead_to_match(name, &path) {
                continue;
            }
            let found = entry.metadata()?;
            if found.is_dir() && !dir.is_empty(&path) {
                dirs.push(path + "/");
            } else if matches_pattern(name, &path) && !dir.is_input(&found) && !is_whiteout(&found)
            {
                has_content |= found.is_file() || found.is_symlink();
                files.push(path);
            }
        }
    }
    if !has_content {
        return Err(io::Error::other("the task created or changed no file at this path"));
    }
    files.sort_unstable();
    Ok(files)
}

/// The files that a task created in its directory, excluding Python's caches.
#[derive(Debug, Default)]
pub(super) struct CreatedFiles {
    /// The paths, as in [`files`]. If there are too many, the shallowest are listed.
    pub(super) paths: Vec<String>,
    /// The paths that the task created but that are not collected, each with the reason.
    pub(super) skipped: Vec<(String, &'static str)>,
    /// Whether the list of the files that the task created was truncated.
    pub(super) truncated: bool,
}

/// Whether a file is an overlayfs whiteout, which marks a deleted file of a lower layer.
fn is_whiteout(found: &Metadata) -> bool {
    found.file_type().is_char_device() && found.rdev() == 0
}

pub(super) fn created_files(dir: TaskDir<'_>) -> CreatedFiles {
    let (mut dirs, mut created, mut seen) =
        (VecDeque::from([String::new()]), CreatedFiles::default(), 0);
    while let Some(at) = dirs.pop_front() {
        let Ok(entries) = fs::read_dir(dir.upper.join(&at)) else {
            created.skipped.push((at, "it cannot be read"));
            continue;
        };
        for entry in entries.flatten() {
            seen += 1;
            if seen > SCANNED_MAX || created.paths.len() + 1 >= OUTPUT_FILES_MAX {
                return CreatedFiles { truncated: true, ..created };
            }
            let name = entry.file_name().to_string_lossy().into_owned();
            let (path, Ok(found)) = (format!("{at}{name}"), entry.metadata()) else { continue };
            let is_created = !dir.is_input(&found);
            if name == "__pycache__" {
                continue;
            } else if name.starts_with('.') {
                created.skipped.extend(is_created.then_some((
                    path,
                    "it is a hidden file, which is saved only if --keep names it",
                )));
            } else if is_whiteout(&found) {
                created.skipped.push((path, "the task deleted it, and deletions are not applied"));
            } else if found.is_dir() && !dir.is_empty(&path) {
                dirs.push_back(path + "/");
            } else if is_created {
                created.paths.push(path);
            }
        }
    }
    created.paths.sort_unstable();
    created.skipped.sort_unstable();
    created
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn directories_and_patterns_expand_to_files() {
        let dir = tempfile::tempdir().unwrap();
        let at = dir.path();
        for path in ["out/b/2", "out/.1", "a.txt", "b.txt", ".hidden/x"] {
            fs::create_dir_all(at.join(path).parent().unwrap()).unwrap();
            fs::write(at.join(path), "").unwrap();
        }
        fs::create_dir(at.join("empty")).unwrap();
        // An input file, which the task did not create.
        fs::write(at.join(".hidden/input"), "").unwrap();
        fs::set_permissions(at.join(".hidden/input"), fs::Permissions::from_mode(0o444)).unwrap();
        fs::hard_link(at.join(".hidden/input"), at.join("c.txt")).unwrap();
        let found = |name: &str| files(name, TaskDir::plain(at)).map_err(|error| error.to_string());
        assert_eq!(found("out").unwrap(), ["out/.1", "out/b/2"]);
        assert_eq!(found("*.txt").unwrap(), ["a.txt", "b.txt"]);
        assert_eq!(found("**/2").unwrap(), ["out/b/2"]);
        assert_eq!(found("*").unwrap(), ["a.txt", "b.txt", "empty", "out/.1", "out/b/2"]);
        assert_eq!(
            found("c.txt").unwrap(),
            ["c.txt"],
            "an input is collected if it is named explicitly"
        );
        assert_eq!(found("empty").unwrap_err(), "the task created or changed no file at this path");
        assert_eq!(found("*.png").unwrap_err(), "the task created or changed no file at this path");
        assert!(
            found("gone").unwrap_err().contains("No such file")
                && found("../a").unwrap_err().contains("within")
        );
    }
}
