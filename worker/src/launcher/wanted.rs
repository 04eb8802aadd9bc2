//! What of a task's folder is to be kept: a file, a folder with all that is in it, or whatever a pattern fits.

use matrixai_protocol::array::is_contained_path;
use std::{
    collections::{BTreeSet, VecDeque},
    fs::{self, Metadata},
    io,
    os::unix::fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _},
    path::Path,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

/// Files that are kept of a task.
pub(crate) const KEPT_MAX: usize = 4_096;
/// Files and folders that are looked at for one name.
const SEEN_MAX: usize = 262_144;
const ANY_MAY_WRITE: u32 = 0o222;

/// A task's folder.
#[derive(Debug, Clone, Copy)]
pub(super) struct Folder<'a> {
    /// Where what it has made is.
    pub(super) made: &'a Path,
    /// In a container: the folder as the task sees it, with the job's files and the image's.
    pub(super) shown: Option<&'a Path>,
    /// What has not changed since then was there before the task.
    pub(super) since: Option<SystemTime>,
}

impl<'a> Folder<'a> {
    pub(super) const fn plain(made: &'a Path) -> Self {
        Self { made, shown: None, since: None }
    }

    /// Whether a file was put there for the task: it is older, or all tasks share it and none can write to it.
    fn is_input(&self, found: &Metadata) -> bool {
        let changed =
            || UNIX_EPOCH + Duration::new(found.ctime().unsigned_abs(), u32::try_from(found.ctime_nsec()).unwrap_or(0));
        self.since.is_some_and(|since| changed() < since)
            || !found.is_dir()
                && found.nlink() > 1
                && (found.is_symlink() || found.permissions().mode() & ANY_MAY_WRITE == 0)
    }

    /// The folder as the task sees it.
    pub(super) fn root(&self) -> &'a Path {
        self.shown.unwrap_or(self.made)
    }

    fn is_empty(&self, path: &str) -> bool {
        fs::read_dir(self.root().join(path)).is_ok_and(|mut entries| entries.next().is_none())
    }
}

/// The paths that a name stands for, in order: files, links, empty folders, and special files, which are only named.
///
/// # Errors
/// When there is none, or too many, or somebody has closed a folder.
pub(super) fn files(name: &str, folder: Folder<'_>) -> io::Result<Vec<String>> {
    if !is_contained_path(name) {
        return Err(io::Error::other("this is no path within the working folder"));
    }
    let found = fs::symlink_metadata(folder.made.join(name));
    match &found {
        Ok(found) if !found.is_dir() => return Ok(vec![name.to_owned()]),
        Err(_) if !name.contains(['*', '?']) => return found.map(|_| Vec::new()),
        _ => {}
    }
    let (mut folders, mut files, mut seen, mut has_content) = (vec![String::new()], Vec::new(), 0, false);
    while let Some(at) = folders.pop() {
        for entry in fs::read_dir(folder.made.join(&at))? {
            let entry = entry?;
            seen += 1;
            if seen > SEEN_MAX || files.len() > KEPT_MAX {
                return Err(io::Error::other(format!("at most {KEPT_MAX} files are kept: pack them (`tar`)")));
            }
            let path = format!("{at}{}", entry.file_name().to_string_lossy());
            if !agree(name, &path, false) {
                continue;
            }
            let found = entry.metadata()?;
            if found.is_dir() && !folder.is_empty(&path) {
                folders.push(path + "/");
            } else if fits(name, &path) && !folder.is_input(&found) && !is_whiteout(&found) {
                has_content |= found.is_file() || found.is_symlink();
                files.push(path);
            }
        }
    }
    if !has_content {
        return Err(io::Error::other("the task has made no file there"));
    }
    files.sort_unstable();
    Ok(files)
}

/// The files that a task has made in its folder, without Python's caches.
#[derive(Debug, Default)]
pub(super) struct Made {
    /// As in [`files`]. Where there are too many, these are the nearest to the top.
    pub(super) paths: Vec<String>,
    /// Paths that are not kept, each with the reason.
    pub(super) skipped: Vec<(String, &'static str)>,
    /// Whether there are more than are kept.
    pub(super) more: bool,
}

/// An overlay marks a deleted file of a lower layer with this device.
fn is_whiteout(found: &Metadata) -> bool {
    found.file_type().is_char_device() && found.rdev() == 0
}

pub(super) fn made(folder: Folder<'_>) -> Made {
    let (mut folders, mut made, mut seen) = (VecDeque::from([String::new()]), Made::default(), 0);
    while let Some(at) = folders.pop_front() {
        let Ok(entries) = fs::read_dir(folder.made.join(&at)) else {
            made.skipped.push((at, "it cannot be read"));
            continue;
        };
        for entry in entries.flatten() {
            seen += 1;
            if seen > SEEN_MAX || made.paths.len() + 1 >= KEPT_MAX {
                return Made { more: true, ..made };
            }
            let name = entry.file_name().to_string_lossy().into_owned();
            let (path, Ok(found)) = (format!("{at}{name}"), entry.metadata()) else { continue };
            let is_made = !folder.is_input(&found);
            if name == "__pycache__" {
                continue;
            } else if name.starts_with('.') {
                made.skipped.extend(is_made.then_some((path, "it is hidden, and kept only if --keep names it")));
            } else if is_whiteout(&found) {
                made.skipped.push((path, "the task deleted it, and deletions are not applied"));
            } else if found.is_dir() && !folder.is_empty(&path) {
                folders.push_back(path + "/");
            } else if is_made {
                made.paths.push(path);
            }
        }
    }
    made.paths.sort_unstable();
    made.skipped.sort_unstable();
    made
}

/// Whether a name stands for a path.
pub(crate) fn fits(name: &str, path: &str) -> bool {
    agree(name, path, true)
}

/// Whether a path begins as a name says: with all of the name if that must be `whole`, else as far as both go. `**` stands for any folders that are
/// not hidden, also for none.
fn agree(name: &str, path: &str, whole: bool) -> bool {
    let patterns: Vec<&str> = name.split('/').collect();
    // How many of them the parts so far may have used up.
    let mut used = BTreeSet::from([0]);
    let past_folders = |used: &BTreeSet<usize>| -> BTreeSet<usize> {
        let is_folders = |at: &usize| patterns[*at] == "**" && at + 1 < patterns.len();
        used.iter().flat_map(|&at| at..=(at..patterns.len()).find(|at| !is_folders(at)).unwrap_or(at)).collect()
    };
    for part in path.split('/') {
        let fitting = past_folders(&used).into_iter().filter(|at| part_fits(patterns[*at], part));
        used = fitting.map(|at| if patterns[at] == "**" && at + 1 < patterns.len() { at } else { at + 1 }).collect();
        if used.contains(&patterns.len()) {
            return true;
        }
    }
    !whole && !used.is_empty()
}

/// `*` stands for any characters, `?` for one, and neither for the first of a hidden file, as in a shell.
fn part_fits(pattern: &str, part: &str) -> bool {
    if part.starts_with('.') && pattern.starts_with(['*', '?']) {
        return false;
    }
    let (pattern, part): (Vec<char>, Vec<char>) = (pattern.chars().collect(), part.chars().collect());
    // Where the last star stands, and up to where it was tried.
    let (mut at, mut here, mut star) = (0, 0, None);
    while here < part.len() {
        match (pattern.get(at), star) {
            (Some('*'), _) => {
                star = Some((at, here));
                at += 1;
            }
            (Some(one), _) if *one == '?' || part.get(here) == Some(one) => (at, here) = (at + 1, here + 1),
            (_, Some((of, tried))) => {
                star = Some((of, tried + 1));
                (at, here) = (of + 1, tried + 1);
            }
            (_, None) => return false,
        }
    }
    pattern.iter().skip(at).all(|left| *left == '*')
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn patterns_are_those_of_shells() {
        for (name, path) in [
            ("a", "a"),
            ("a", "a/b/c"),
            ("*.png", "x.png"),
            ("a/*", "a/b"),
            ("a/?-*", "a/1-2/3"),
            ("*a*b", "xaab"),
            ("*", "a"),
            ("**/*.png", "c.png"),
            ("a/**/**/c", "a/b/b/c/d"),
            ("a/**", "a/b/c"),
        ] {
            assert!(fits(name, path), "{name} {path}");
        }
        for (name, path) in [
            ("a", "ab"),
            ("a/b", "a"),
            ("*.png", "a/x.png"),
            ("*", ".cache"),
            ("?", "ab"),
            ("*a*b", "xaabc"),
            ("a*", "b"),
            ("**/*.png", ".cache/c.png"),
            ("a/**/c", "a/b/d"),
        ] {
            assert!(!fits(name, path), "{name} {path}");
        }
    }

    #[test]
    fn folders_and_patterns_stand_for_files() {
        let folder = tempfile::tempdir().unwrap();
        let at = folder.path();
        for path in ["out/b/2", "out/.1", "a.txt", "b.txt", ".hidden/x"] {
            fs::create_dir_all(at.join(path).parent().unwrap()).unwrap();
            fs::write(at.join(path), "").unwrap();
        }
        fs::create_dir(at.join("empty")).unwrap();
        // An input, which is not made by the task.
        fs::write(at.join(".hidden/input"), "").unwrap();
        fs::set_permissions(at.join(".hidden/input"), fs::Permissions::from_mode(0o444)).unwrap();
        fs::hard_link(at.join(".hidden/input"), at.join("c.txt")).unwrap();
        let found = |name: &str| files(name, Folder::plain(at)).map_err(|error| error.to_string());
        assert_eq!(found("out").unwrap(), ["out/.1", "out/b/2"]);
        assert_eq!(found("*.txt").unwrap(), ["a.txt", "b.txt"]);
        assert_eq!(found("**/2").unwrap(), ["out/b/2"]);
        assert_eq!(found("*").unwrap(), ["a.txt", "b.txt", "empty", "out/.1", "out/b/2"]);
        assert_eq!(found("c.txt").unwrap(), ["c.txt"], "who names it wants it");
        assert_eq!(found("empty").unwrap_err(), "the task has made no file there");
        assert_eq!(found("*.png").unwrap_err(), "the task has made no file there");
        assert!(found("gone").unwrap_err().contains("No such file") && found("../a").unwrap_err().contains("within"));
    }
}
