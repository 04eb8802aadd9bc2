//! The files that are kept of a task's folder. Small ones go with its record; others are left in the launcher's folder, under names
//! that the worker knows.

use super::{
    task::fill,
    wanted::{self, Folder, KEPT_MAX},
    wire::Order,
};
use crate::symlinks::{destination_of, portable_target};
use matrixai_proto::v1::OutputFile;
use matrixai_protocol::array::{SAVED_BYTES_MAX, is_contained_path};
use rustix::fs::OFlags;
use std::{
    collections::BTreeSet,
    fs::{self, File, OpenOptions},
    io::{self, Read as _},
    os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _},
    path::Path,
};

/// Files that go with a record, bytes: each, and together.
const SMALL_BYTES_MAX: u64 = 64 << 10;
const ALL_SMALL_BYTES_MAX: u64 = 256 << 10;
/// The name that stands for all that a task has made.
pub(crate) const ALL_MADE: &str = "*";
const ANY_MAY_RUN: u32 = 0o111;

/// Where a task's file is left that does not go with its record: relative to its launcher's folder.
pub(crate) fn left_at(order: &Order, place: impl std::fmt::Display) -> String {
    format!("o{}.{}.{place}", order.index, order.attempt)
}

/// Takes what these names stand for out of a task's folder.
pub(super) fn keep(names: &[String], order: &Order, folder: Folder<'_>) -> Vec<OutputFile> {
    let mut kept = Kept::new(order, folder);
    let names: Vec<String> = names.iter().map(|name| fill(name, order)).collect();
    for name in names.iter().cloned() {
        match wanted::files(&name, folder) {
            Ok(found) => found.into_iter().for_each(|path| kept.add(path, None)),
            Err(_) if is_contained_path(&name) && folder.shown.is_some_and(|shown| shown.join(&name).is_file()) => {
                kept.add(name, None)
            }
            Err(problem) => kept.add(name, Some(problem)),
        }
    }
    // A file that is asked for by name must arrive with its contents, or the task has failed.
    for file in kept.files.iter_mut().filter(|file| names.contains(&file.path)) {
        let destination = destination_of(&file.path, &file.target);
        let is_kept = |to: &String| kept.paths.iter().any(|path| Path::new(path).starts_with(to));
        if let Some(destination) = destination.filter(|to| !is_kept(to)) {
            file.problem = format!("it is a link to {destination}, which is not kept: add that with --keep");
        } else if file.kind != OutputFile::SKIPPED {
            continue;
        }
        (file.kind, file.target) = Default::default();
    }
    kept.files
}

/// The same of whatever a task has made in a container.
pub(super) fn keep_all(order: &Order, folder: Folder<'_>) -> Vec<OutputFile> {
    let mut kept = Kept::new(order, folder);
    let wanted::Made { paths, skipped, more } = wanted::made(folder);
    paths.into_iter().for_each(|path| kept.add(path, None));
    if more {
        let why =
            format!("at most {KEPT_MAX} files are kept: name those that are wanted (--keep), or pack them (`tar`)");
        kept.add(ALL_MADE.to_owned(), Some(io::Error::other(why)));
    }
    let skipped = skipped.into_iter().take(KEPT_MAX - kept.files.len());
    kept.files.extend(skipped.map(|(path, why)| OutputFile {
        path,
        kind: OutputFile::SKIPPED.to_owned(),
        problem: why.to_owned(),
        ..OutputFile::default()
    }));
    kept.files
}

/// What is kept of a task so far.
struct Kept<'a> {
    order: &'a Order,
    folder: Folder<'a>,
    files: Vec<OutputFile>,
    paths: BTreeSet<String>,
    /// Bytes that may still be kept: with the record, and in all.
    small: u64,
    all: u64,
}

impl<'a> Kept<'a> {
    fn new(order: &'a Order, folder: Folder<'a>) -> Self {
        let (files, paths) = Default::default();
        Self { order, folder, files, paths, small: ALL_SMALL_BYTES_MAX, all: SAVED_BYTES_MAX }
    }

    fn add(&mut self, path: String, problem: Option<io::Error>) {
        // Two names may stand for one file.
        if !self.paths.insert(path.clone()) {
            return;
        }
        if let Some(last) = self.files.get_mut(KEPT_MAX - 1) {
            // Several names have too many files together. The last entry says so, and fails the task.
            let problem = format!("at most {KEPT_MAX} files are kept: pack them (`tar`)");
            *last = OutputFile { path, problem, ..OutputFile::default() };
        } else {
            let mut file = OutputFile { path, ..OutputFile::default() };
            if let Some(problem) = problem.or_else(|| self.take(&mut file).err()) {
                file.problem = problem.to_string();
            }
            self.files.push(file);
        }
    }

    fn take(&mut self, file: &mut OutputFile) -> io::Result<()> {
        if !is_contained_path(&file.path) {
            OutputFile::SKIPPED.clone_into(&mut file.kind);
            return Err(io::Error::other(
                "this is no path that can be kept: it is too long, or has strange characters",
            ));
        }
        let path = self.folder.root().join(&file.path);
        let found = fs::symlink_metadata(&path)?;
        if !found.is_file() {
            let (kind, description) = if found.is_dir() {
                (OutputFile::FOLDER, "it is an empty folder".to_owned())
            } else if !found.is_symlink() {
                (OutputFile::SKIPPED, "it is a socket, a pipe or a device".to_owned())
            } else if let Some(target) = portable_target(&fs::canonicalize(self.folder.root())?, &file.path)? {
                file.target = target;
                (OutputFile::LINK, format!("it is a link to {}", file.target))
            } else {
                (OutputFile::SKIPPED, "it is a link that leads out of the working folder".to_owned())
            };
            (file.kind, file.problem) = (kind.to_owned(), description);
            return Ok(());
        }
        let left = self.all.checked_sub(found.len());
        self.all = left.ok_or_else(|| io::Error::other(format!("all files have more than {SAVED_BYTES_MAX} bytes")))?;
        (file.bytes, file.executable) = (found.len(), found.permissions().mode() & ANY_MAY_RUN != 0);
        if found.len() > SMALL_BYTES_MAX.min(self.small) {
            let left_at = left_at(self.order, self.files.len());
            return match self.folder.shown {
                // Nothing may be taken from under an overlay. What the task has not made is only seen through that.
                Some(_) => fs::hard_link(self.folder.made.join(&file.path), &left_at)
                    .or_else(|_| fs::copy(path, left_at).map(drop)),
                None => fs::rename(path, left_at),
            };
        }
        open(&path)?.take(found.len()).read_to_end(&mut file.data)?;
        self.small -= found.len();
        Ok(())
    }
}

/// Opens what should be a file that a program has left: not a link to somebody else's, nor a pipe that nobody writes to.
pub(crate) fn open(path: &Path) -> io::Result<File> {
    let flags = i32::try_from((OFlags::NOFOLLOW | OFlags::NONBLOCK).bits()).unwrap_or(0);
    let file = OpenOptions::new().read(true).custom_flags(flags).open(path)?;
    if file.metadata()?.is_file() { Ok(file) } else { Err(io::Error::other("this is no file")) }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn what_cannot_be_kept_says_why() {
        let folder = tempfile::tempdir().unwrap();
        let home = folder.path().join("home");
        fs::create_dir_all(home.join("sub")).unwrap();
        fs::write(home.join("7.txt"), "seven").unwrap();
        std::os::unix::fs::symlink("/etc/passwd", home.join("link")).unwrap();
        let names = ["{index}.txt", "sub", "link", "gone", "{line}"].map(str::to_owned);
        let order = Order { index: 7, line: Some("../7.txt".to_owned()), ..Order::default() };
        let kept = keep(&names, &order, Folder::plain(&home));
        assert_eq!((kept[0].path.as_str(), kept[0].data.as_slice(), kept[0].bytes), ("7.txt", &b"seven"[..], 5));
        assert!(kept[0].problem.is_empty() && !kept[0].executable);
        let problems: Vec<&str> = kept[1..].iter().map(|file| file.problem.as_str()).collect();
        assert_eq!(
            problems[..2],
            ["the task has made no file there", "it is a link that leads out of the working folder"]
        );
        assert!(kept[1..].iter().all(OutputFile::is_missing));
        // A pipe that nobody writes to is not waited for.
        let pipe = home.join("pipe");
        assert!(std::process::Command::new("mkfifo").arg(&pipe).status().unwrap().success());
        assert_eq!(open(&pipe).unwrap_err().to_string(), "this is no file");
        assert!(problems[2].contains("No such file") && problems[3].contains("no path within"), "{problems:?}");
    }

    #[test]
    fn links_and_empty_folders_are_kept_and_the_rest_is_named() {
        let folder = tempfile::tempdir().unwrap();
        let (home, out) = (folder.path(), folder.path().join("out"));
        fs::create_dir_all(out.join("empty")).unwrap();
        fs::write(out.join("model"), "1").unwrap();
        fs::write(home.join(".hidden"), "1").unwrap();
        std::os::unix::fs::symlink(out.join("model"), home.join("latest")).unwrap();
        std::os::unix::fs::symlink("../..", out.join("outside")).unwrap();
        std::os::unix::net::UnixListener::bind(out.join("socket")).unwrap();
        let kinds = |files: &[OutputFile]| -> Vec<String> {
            files.iter().map(|file| format!("{} {} {}", file.path, file.kind, file.target).trim().to_owned()).collect()
        };
        let named = |names: &[&str]| {
            keep(
                &names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>(),
                &Order::default(),
                Folder::plain(home),
            )
        };
        let expected =
            ["latest link out/model", "out/empty folder", "out/model", "out/outside skipped", "out/socket skipped"];
        let kept = named(&["latest", "out"]);
        assert_eq!(kinds(&kept), expected);
        assert!(!kept.iter().any(OutputFile::is_missing));
        assert_eq!(
            kinds(&keep_all(&Order::default(), Folder::plain(home))),
            [&expected[..], &[".hidden skipped"]].concat()
        );
        let alone = named(&["latest"]);
        assert!(alone[0].is_missing() && alone[0].problem.contains("out/model, which is not kept"), "{alone:?}");
    }

    #[test]
    fn too_many_files_and_strange_names_are_reported() {
        let folder = tempfile::tempdir().unwrap();
        for name in ["a", "b"] {
            fs::create_dir(folder.path().join(name)).unwrap();
            (0..=KEPT_MAX / 2).for_each(|at| fs::write(folder.path().join(format!("{name}/{at}")), "").unwrap());
        }
        fs::write(folder.path().join("a/\n"), "").unwrap();
        let kept = keep(&["a", "b"].map(str::to_owned), &Order::default(), Folder::plain(folder.path()));
        assert_eq!((kept[0].path.as_str(), kept[0].kind.as_str()), ("a/\n", OutputFile::SKIPPED));
        assert!(kept.len() == KEPT_MAX && kept[KEPT_MAX - 1].is_missing());
    }

    #[test]
    fn a_file_is_kept_once() {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join("out")).unwrap();
        ["1", "2"].iter().for_each(|name| fs::write(folder.path().join("out").join(name), name).unwrap());
        let names = ["out/2", "out"].map(str::to_owned);
        let kept = keep(&names, &Order::default(), Folder::plain(folder.path()));
        let kept: Vec<(&str, &[u8])> = kept.iter().map(|file| (file.path.as_str(), file.data.as_slice())).collect();
        assert_eq!(kept, [("out/2", &b"2"[..]), ("out/1", &b"1"[..])]);
    }

    #[test]
    fn what_stands_in_doubled_braces_is_the_programs_own() {
        let order = Order { index: 7, line: Some("{index}".to_owned()), ..Order::default() };
        for (text, filled) in [
            ("a{index}b{line}", "a7b{index}"),
            ("f\"{{index}} {{line}} {index}\"", "f\"{index} {line} 7\""),
            ("{\"a\":{\"b\":{index}}}", "{\"a\":{\"b\":7}}"),
            ("{ind{index}ex} {", "{ind7ex} {"),
            ("{other}", "{other}"),
        ] {
            assert_eq!(fill(text, &order), filled);
        }
        assert_eq!(fill("{line} {{line}}", &Order::default()), "{line} {{line}}", "it has none");
    }
}
