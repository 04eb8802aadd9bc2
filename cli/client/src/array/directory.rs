//! Selects the files to upload with a job: explicit inputs and the project directory.

use super::omitted::OmittedPaths;
use crate::{
    Error, Notice, Observer, Result, text,
    transfer::packing::{Source, UploadEntry},
};
use ignore::WalkBuilder;
use matrixai_images::symlinks::portable_target;
use matrixai_platform::{
    attributes::{check_readable, portable_mode},
    dirs,
    fs::{FileStatus, canonicalize, permission_bits},
    names::{NameRules, with_slashes},
};
use matrixai_protocol::array::{PACK_FILES_MAX, PATH_BYTES_MAX, is_contained_path};
use std::{
    collections::BTreeSet,
    fs::{self, File, Metadata},
    io::{self, BufRead as _, BufReader, Read as _},
    path::{Path, PathBuf},
    sync::Arc,
};

/// The maximum size of a project directory that is uploaded implicitly, in bytes.
const FOLDER_BYTES_MAX: u64 = 10 << 30;
/// The size of the largest file that is checked for containing a private key, in bytes.
const KEY_BYTES_MAX: u64 = 8 << 10;
/// The parts of a file name that suggest a checksum.
const CHECKSUM_WORDS: [&str; 7] = ["sha2", "sha3", "blake", "checksum", "sums", "hash", "digest"];
/// Files that identify the data directory of a coordinator, a worker or `up`.
const DATA_DIR_MARKERS: [&str; 3] = ["node.key", "machine.key", "keys/buyer.key"];
/// Files that identify a Python virtual environment or conda environment, which would not work on
/// another machine.
const ENVIRONMENT_MARKERS: [&str; 2] = ["pyvenv.cfg", "conda-meta"];
/// The directory that holds the backups of project files that outputs have replaced. It contains
/// its own `.gitignore`, so it is neither uploaded nor committed.
pub const BACKUP_DIR: &str = ".matrixai-replaced";
const FIRST_LINE_BYTES_MAX: u64 = 1 << 10;
const CRLF_WARNINGS_MAX: usize = 5;
const UNREADABLE: &str = "not readable";
const NO_FOLDER_HINT: &str = "add --no-folder, and name what the job needs with --input";

/// Lists the files of one `--input`. A file or directory is placed under its last path component,
/// and the contents of `.` at the top level.
pub(crate) fn input(path: &Path, base: &Path, observer: &dyn Observer) -> Result<Vec<UploadEntry>> {
    named_input(None, path, base, observer)
}

/// Works like [`input`], but places the file or directory under `name` if there is one.
pub(super) fn named_input(
    name: Option<&str>,
    path: &Path,
    base: &Path,
    observer: &dyn Observer,
) -> Result<Vec<UploadEntry>> {
    let at = base.join(path);
    let failed = |error| Error::local(&format!("read {}", at.display()), error);
    let metadata = fs::metadata(&at).map_err(failed)?;
    let name = name.or(path.file_name().unwrap_or_default().to_str()).ok_or_else(|| {
        Error::usage(format!(
            "the name of the input {} is not UTF-8: rename the file",
            path.display()
        ))
    })?;
    if metadata.is_dir() {
        let (files, omitted) = named_folder(&at, name)?;
        omitted.report(observer);
        return Ok(files);
    }
    let (source, bytes) = if metadata.is_file() && metadata.len() > 0 {
        check_readable(&at, &metadata).map_err(failed)?;
        (Source::Explicit(at.clone()), metadata.len())
    } else {
        // Pipes and similar files do not report their size, so they are read now.
        let bytes = text::bytes(&at)?;
        let size = bytes.len() as u64;
        (Source::Buffered(Arc::new(bytes)), size)
    };
    Ok(vec![UploadEntry {
        path: name.to_owned(),
        source,
        bytes,
        executable: is_executable(&at, &metadata),
    }])
}

/// Lists the contents of a directory named by `--input`. A symlink to a file outside it is replaced
/// by that file, as the snapshots of model hubs require.
fn named_folder(folder: &Path, name: &str) -> Result<(Vec<UploadEntry>, OmittedPaths)> {
    let failed =
        |error: &dyn std::fmt::Display| Error::local(&format!("read {}", folder.display()), error);
    let root = canonicalize(Path::new(".").join(folder)).map_err(|error| failed(&error))?;
    let scan = Scan { root: &root, name: Path::new(name), is_named: true, image: None };
    let mut walk = walk(&root, None);
    walk.standard_filters(false);
    scan.run(&walk)
}

/// Lists the files of a project directory that are uploaded, excluding its image, and the paths
/// that are omitted.
pub(super) fn project_files(
    folder: &Path,
    image: Option<&Path>,
) -> Result<(Vec<UploadEntry>, OmittedPaths)> {
    let folder = canonicalize(Path::new(".").join(folder));
    let folder = folder.map_err(|error| Error::local("read the current directory", error))?;
    let home = dirs::home().and_then(|home| canonicalize(home).ok());
    if folder.parent().is_none() || home.as_ref() == Some(&folder) || is_data_dir(&folder) {
        let folder = folder.display();
        return Err(Error::usage(format!(
            "all of {folder} would be uploaded: change to a project directory, or {NO_FOLDER_HINT}"
        )));
    }
    let image = image.and_then(identity);
    let mut walk = walk(&folder, image);
    // Ignore files of parent directories apply only within the project's own repository, because a
    // home directory whose repository ignores everything is common.
    let in_repository = folder
        .ancestors()
        .any(|ancestor| ancestor.join(".git").exists() && Some(ancestor) != home.as_deref());
    walk.hidden(false).ignore(false).require_git(in_repository).parents(in_repository);
    Scan { root: &folder, name: Path::new(""), is_named: false, image }.run(&walk)
}

/// Returns the notice that announces the upload of a project directory with these entries.
pub(super) fn summary(entries: &[UploadEntry]) -> Notice {
    let count =
        |is: fn(&UploadEntry) -> bool| entries.iter().filter(|entry| is(entry)).count() as u64;
    Notice::ProjectDirectory {
        files: count(UploadEntry::is_file),
        links: count(|entry| matches!(entry.source, Source::Link(_))),
        empty_directories: count(|entry| entry.source == Source::Folder),
        bytes: entries.iter().map(|entry| entry.bytes).sum(),
    }
}

/// Warns about scripts with CRLF line endings, which Git and editors write on Windows. Linux reports
/// only that their interpreter is missing. The files are sent unchanged, because they may hold data.
pub(super) fn report_crlf_scripts(entries: &[UploadEntry], observer: &dyn Observer) {
    let has_crlf = |entry: &&UploadEntry| {
        let (Source::Explicit(path) | Source::Discovered(path)) = &entry.source else {
            return false;
        };
        let mut line = Vec::new();
        let read = |file: File| {
            BufReader::new(file.take(FIRST_LINE_BYTES_MAX)).read_until(b'\n', &mut line)
        };
        // Python accepts CRLF, and its scripts are usually passed to it.
        (entry.path.ends_with(".sh") || entry.executable && !entry.path.ends_with(".py"))
            && File::open(path).and_then(read).is_ok()
            && line.ends_with(b"\r\n")
    };
    if NameRules::LOCAL == NameRules::Windows {
        for entry in entries.iter().filter(has_crlf).take(CRLF_WARNINGS_MAX) {
            observer.notice(Notice::ScriptHasCrlf { path: entry.path.clone() });
        }
    }
}

/// The device and the inode of a file.
type FileIdentity = (u64, u64);

/// A directory scan, which either packs each entry or records why it is omitted.
struct Scan<'a> {
    /// The canonical path of the directory that is scanned for files to upload.
    root: &'a Path,
    /// The scanned directory's path as the job's tasks see it.
    name: &'a Path,
    /// Whether `--input` names the directory. If so, a regular file or subdirectory that cannot be
    /// sent is an error instead of being omitted.
    is_named: bool,
    image: Option<FileIdentity>,
}

impl Scan<'_> {
    fn run(&self, walk: &WalkBuilder) -> Result<(Vec<UploadEntry>, OmittedPaths)> {
        let (mut files, mut omitted, mut bytes) = (Vec::new(), OmittedPaths::default(), 0);
        let mut visited = BTreeSet::new();
        // An unreadable directory is still visited as an entry and reported there, so walk errors
        // can be dropped.
        for entry in walk.build().flatten() {
            match self.entry(entry.path())? {
                Ok(file) => {
                    bytes += file.bytes;
                    files.push(file);
                }
                Err(reason) => omitted.add(self.task_path(entry.path()), reason),
            }
            visited.insert(entry.into_path());
            if !self.is_named && bytes > FOLDER_BYTES_MAX {
                let (folder, max_gib) = (self.root.display(), FOLDER_BYTES_MAX >> 30);
                let reason = format!(
                    "{folder} is larger than {max_gib} GiB: exclude files with .gitignore, or \
                     {NO_FOLDER_HINT}"
                );
                return Err(Error::usage(reason));
            }
            check_count(
                files.len(),
                if self.is_named {
                    "pack some of them into an archive (`tar`)"
                } else {
                    NO_FOLDER_HINT
                },
            )?;
        }
        // The walker does not report the entries that it skips, so each directory is listed again
        // to find them.
        for folder in files.iter().filter(|file| file.source == Source::Folder) {
            let relative = Path::new(&folder.path).strip_prefix(self.name).unwrap_or(Path::new(""));
            let entries = fs::read_dir(self.root.join(relative)).into_iter().flatten().flatten();
            let skipped: BTreeSet<PathBuf> =
                entries.map(|entry| entry.path()).filter(|at| !visited.contains(at)).collect();
            for at in skipped.iter().filter(|at| !at.ends_with(BACKUP_DIR)) {
                omitted.add(
                    self.task_path(at),
                    excluded(at, self.image).unwrap_or("ignored by .gitignore"),
                );
            }
        }
        // Only empty directories need an entry; the others are created with their contents.
        let parents: BTreeSet<String> = files
            .iter()
            .filter_map(|file| parent_dirs(&file.path).last())
            .map(str::to_owned)
            .collect();
        files.retain(|file| !file.path.is_empty() && !parents.contains(&file.path));
        Ok((files, omitted))
    }

    /// Returns the entry that is sent for a path, or the reason why it is omitted.
    fn entry(&self, at: &Path) -> Result<std::result::Result<UploadEntry, &'static str>> {
        let shown = self.task_path(at);
        let Some(path) = shown
            .to_str()
            .map(with_slashes)
            .filter(|path| path.is_empty() || is_contained_path(path))
        else {
            if !self.is_named {
                return Ok(Err(
                    "the path is too long or not UTF-8, or has control characters or backslashes",
                ));
            }
            return Err(Error::usage(format!(
                "{at:?} cannot be sent: a path must be UTF-8 of at most {PATH_BYTES_MAX} bytes, \
                 without control characters or backslashes"
            )));
        };
        let unreadable = |error: io::Error| match self.is_named {
            true => Err(Error::local(&format!("read {}", at.display()), error)),
            false => Ok(Err(UNREADABLE)),
        };
        let mut metadata = match fs::symlink_metadata(at) {
            Ok(metadata) => metadata,
            Err(error) => return unreadable(error),
        };
        if metadata.is_symlink() {
            let relative =
                with_slashes(&at.strip_prefix(self.root).unwrap_or(at).to_string_lossy());
            match (portable_target(self.root, &relative), fs::metadata(at)) {
                (Err(error), _) => return unreadable(error),
                // In an `--input` directory, a symlink into an excluded subdirectory is also
                // replaced by its target file.
                (Ok(Some(target)), _) if !(self.is_named && self.leads_into_excluded(at)) => {
                    return Ok(Ok(UploadEntry {
                        path,
                        source: Source::Link(target),
                        bytes: 0,
                        executable: false,
                    }));
                }
                (Ok(_), Ok(file)) if self.is_named && file.is_file() => metadata = file,
                (Ok(_), _) => {
                    return Ok(Err(
                        "a link that leads out of the folder; --input sends what it names",
                    ));
                }
            }
        }
        if !metadata.is_dir() && !metadata.is_file() {
            return Ok(Err("a socket, a pipe or a device"));
        }
        if let Err(error) = check_readable(at, &metadata) {
            return unreadable(error);
        }
        if metadata.is_dir() {
            return Ok(Ok(UploadEntry {
                path,
                source: Source::Folder,
                bytes: 0,
                executable: false,
            }));
        }
        if is_key(at, &metadata) {
            return Ok(Err("a key"));
        }
        let source = if self.is_named {
            Source::Explicit(at.to_owned())
        } else {
            Source::Discovered(at.to_owned())
        };
        Ok(Ok(UploadEntry {
            path,
            source,
            bytes: metadata.len(),
            executable: is_executable(at, &metadata),
        }))
    }

    fn leads_into_excluded(&self, link: &Path) -> bool {
        let Ok(real) = canonicalize(link) else { return false };
        real.ancestors()
            .take_while(|at| *at != self.root)
            .any(|at| excluded(at, self.image).is_some())
    }

    /// Returns a local file's path as the job's tasks would see it.
    fn task_path(&self, at: &Path) -> PathBuf {
        self.name.iter().chain(at.strip_prefix(self.root).unwrap_or(at)).collect()
    }
}

/// Iterates over the ancestor directories of a path, outermost first.
pub(super) fn parent_dirs(path: &str) -> impl Iterator<Item = &str> {
    path.match_indices('/').filter_map(|(slash, _)| path.get(..slash))
}

/// Returns the reason why a path is never uploaded, regardless of `.gitignore`.
fn excluded(path: &Path, image: Option<FileIdentity>) -> Option<&'static str> {
    if path.ends_with(".git") {
        Some("Git's own data")
    } else if image.is_some() && identity(path) == image {
        Some("the image itself")
    } else if path.ends_with(BACKUP_DIR)
        || !path.is_symlink() && path.is_dir() && is_local_only(path)
    {
        Some("a Python environment or cache, or a data folder of matrixai")
    } else {
        None
    }
}

/// Whether a directory is specific to this machine, so that it is never uploaded and downloaded
/// outputs are never written into it.
pub(super) fn is_local_only(folder: &Path) -> bool {
    let rules = NameRules::LOCAL;
    folder
        .file_name()
        .is_some_and(|name| rules.fold(&name.to_string_lossy()) == rules.fold("__pycache__"))
        || ENVIRONMENT_MARKERS.iter().any(|mark| folder.join(mark).exists())
        || is_data_dir(folder)
}

/// Whether a file holds the private key of an account, a machine or a certificate. A checksum file
/// has the same format, so the file must also be owner-only or end in `.key`. Windows has no
/// modes, so there every such file counts as a key unless its name suggests a checksum.
pub(super) fn is_key(path: &Path, metadata: &Metadata) -> bool {
    let is_named_as_checksum = || {
        let name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
        CHECKSUM_WORDS.iter().any(|word| name.contains(word))
    };
    let looks_private = permission_bits(metadata)
        .map_or_else(|| !is_named_as_checksum(), |mode| mode & 0o077 == 0)
        || path.extension().is_some_and(|ending| ending == "key");
    if !looks_private || !metadata.is_file() || metadata.len() > KEY_BYTES_MAX {
        return false;
    }
    let Ok(Ok(text)) = fs::read(path).map(text::utf8) else { return false };
    let text = text.trim();
    text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
        || text
            .lines()
            .next()
            .is_some_and(|line| line.starts_with("-----BEGIN") && line.contains("PRIVATE KEY"))
}

pub(super) fn check_count(files: usize, hint: &str) -> Result<()> {
    if files <= PACK_FILES_MAX {
        return Ok(());
    }
    Err(Error::usage(format!("a job can upload at most {PACK_FILES_MAX} files: {hint}")))
}

fn is_data_dir(folder: &Path) -> bool {
    DATA_DIR_MARKERS
        .iter()
        .map(|mark| folder.join(mark))
        .any(|key| fs::metadata(&key).is_ok_and(|at| is_seed(&key, &at)))
}

/// Whether a file is a MatrixAI key seed. A web project may contain an unrelated `node.key`.
fn is_seed(path: &Path, metadata: &Metadata) -> bool {
    metadata.len() < 100 && is_key(path, metadata)
}

/// Builds a directory walker that sorts by name, so that the same files always produce the same
/// parts.
fn walk(folder: &Path, image: Option<FileIdentity>) -> WalkBuilder {
    let mut walk = WalkBuilder::new(folder);
    walk.sort_by_file_name(Ord::cmp)
        .filter_entry(move |entry| excluded(entry.path(), image).is_none());
    walk
}

fn identity(path: &Path) -> Option<FileIdentity> {
    FileStatus::of_path(path).ok().map(|status| status.identity())
}

fn is_executable(path: &Path, metadata: &Metadata) -> bool {
    portable_mode(path, metadata) & 0o111 != 0
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt as _;

    #[test]
    fn only_project_files_are_uploaded() {
        let folder = tempfile::tempdir().unwrap();
        let (root, key) = (folder.path(), "ab".repeat(32));
        for (path, text) in [
            (".gitignore", "data/\n*.log\n"),
            ("train.py", "1"),
            ("src/sum.sha256", &key),
            ("src/__pycache__/a.pyc", "1"),
            ("data/rows.csv", "1"),
            ("data/me.key", &key),
            ("run.log", "1"),
            (".git/config", "1"),
            ("any/pyvenv.cfg", "1"),
            ("image.tar", "1"),
            ("me.key", &key),
            ("c1/node.key", &key),
            ("c1/log/1", "1"),
        ] {
            fs::create_dir_all(root.join(path).parent().unwrap()).unwrap();
            fs::write(root.join(path), text).unwrap();
            fs::set_permissions(root.join(path), fs::Permissions::from_mode(0o644)).unwrap();
        }
        fs::create_dir_all(root.join("out/empty")).unwrap();
        fs::create_dir(root.join("data/empty")).unwrap();
        for (link, target) in [
            ("link", "train.py"),
            ("up", ".."),
            ("data/link", "../train.py"),
            ("data/same", "rows.csv"),
            ("data/src", "../src"),
        ] {
            std::os::unix::fs::symlink(target, root.join(link)).unwrap();
        }
        std::os::unix::net::UnixListener::bind(root.join("socket")).unwrap();
        let listed = |metadata: Result<(Vec<UploadEntry>, OmittedPaths)>| {
            let (files, omitted) = metadata.unwrap();
            let paths = files.into_iter().map(|UploadEntry { path, source, .. }| match source {
                Source::Folder => format!("{path}/"),
                Source::Link(target) => format!("{path} -> {target}"),
                Source::Explicit(_) | Source::Discovered(_) | Source::Buffered(_) => path,
            });
            (
                paths.collect::<Vec<_>>(),
                omitted.groups().map(|group| format!("not sent: {group}")).collect::<Vec<_>>(),
            )
        };
        let project =
            [".gitignore", "link -> train.py", "out/empty/", "src/sum.sha256", "train.py"];
        let (paths, omitted) = listed(project_files(root, Some(&root.join("image.tar"))));
        assert_eq!(paths, project);
        assert_eq!(
            omitted,
            [
                "not sent: .git (Git's own data)",
                "not sent: any, c1, src/__pycache__ (a Python environment or cache, or a data \
                 folder of matrixai)",
                "not sent: me.key (a key)",
                "not sent: up (a link that leads out of the folder; --input sends what it names)",
                "not sent: socket (a socket, a pipe or a device)",
                "not sent: data, run.log (ignored by .gitignore)",
                "not sent: image.tar (the image itself)",
            ]
        );
        fs::remove_dir_all(root.join(".git")).unwrap();
        assert_eq!(
            listed(project_files(root, Some(&root.join("image.tar")))).0,
            project,
            "also outside a repository"
        );
        let (paths, omitted) = listed(named_folder(&root.join("data"), "data"));
        assert_eq!(paths, ["data/empty/", "data/link", "data/rows.csv", "data/same -> rows.csv"]);
        assert!(
            omitted.len() == 2
                && omitted[0].contains("data/me.key")
                && omitted[1].contains("data/src"),
            "{omitted:?}"
        );
        assert_eq!(listed(named_folder(&root.join("out/empty"), "empty")).0, ["empty/"]);
        for refused in [Path::new("/"), &root.join("c1")] {
            assert!(
                project_files(refused, None)
                    .unwrap_err()
                    .message_with_hint()
                    .contains("--no-folder")
            );
        }
    }
}
