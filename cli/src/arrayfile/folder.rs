//! Which files go to a job's tasks: those that are named, and the folder that it is started in.

mod omitted;

pub(crate) use omitted::Omitted;

use crate::{
    error::{CliError, Result},
    output, text,
    transfer::packing::{Packed, Source},
};
use ignore::WalkBuilder;
use indicatif::HumanBytes;
use matrixai_protocol::array::{PACK_FILES_MAX, PATH_BYTES_MAX, is_contained_path};
use matrixai_worker::symlinks::portable_target;
use rustix::fs::Access;
use std::{
    collections::BTreeSet,
    fs::{self, Metadata},
    io,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    sync::Arc,
};

/// Most that goes along without having been named, bytes.
const FOLDER_BYTES_MAX: u64 = 10 << 30;
/// Largest file that is looked into for a key, bytes.
const KEY_BYTES_MAX: u64 = 8 << 10;
/// What only the data folder of a coordinator or a worker has, and the folder of `up`.
const DATA_MARKS: [&str; 3] = ["node.key", "machine.key", "keys/buyer.key"];
/// What only an environment of Python or conda has: it works on no other machine.
const ENVIRONMENT_MARKS: [&str; 2] = ["pyvenv.cfg", "conda-meta"];
/// Where `run` keeps the files that it has replaced.
pub(crate) const REPLACED: &str = ".matrixai-replaced";
const UNREADABLE: &str = "not readable";
const OTHERWISE: &str = "add --no-folder, and name what the job needs with --input";

/// The files of `--input`: a file or a folder under its last name, what is in `.` as it lies there.
pub(super) fn input(path: &Path, base: &Path) -> Result<Vec<Packed>> {
    let at = base.join(path);
    let failed = |error| CliError::local(&format!("read {}", at.display()), error);
    let found = fs::metadata(&at).map_err(failed)?;
    let name = path.file_name().unwrap_or_default().to_str().ok_or_else(|| {
        CliError::usage(format!("the name of the input {} is not UTF-8: give the file another one", path.display()))
    })?;
    if found.is_dir() {
        let (files, omitted) = named_folder(&at, name)?;
        omitted.note("not sent");
        return Ok(files);
    }
    let (source, bytes) = if found.is_file() && found.len() > 0 {
        rustix::fs::access(&at, Access::READ_OK).map_err(|error| failed(error.into()))?;
        (Source::Named(at), found.len())
    } else {
        // Pipes and the like do not say how much they have.
        let bytes = text::bytes(&at)?;
        let size = bytes.len() as u64;
        (Source::Read(Arc::new(bytes)), size)
    };
    Ok(vec![Packed { path: name.to_owned(), source, bytes, executable: is_executable(&found) }])
}

/// All that is in a folder which somebody has named. A link to a file outside it is that file, as in the snapshots of model hubs.
fn named_folder(folder: &Path, name: &str) -> Result<(Vec<Packed>, Omitted)> {
    let failed = |error: &dyn std::fmt::Display| CliError::local(&format!("read {}", folder.display()), error);
    let root = fs::canonicalize(Path::new(".").join(folder)).map_err(|error| failed(&error))?;
    let scan = Scan { root: &root, name: Path::new(name), is_named: true, image: None };
    let mut walk = walk(&root, None);
    walk.standard_filters(false);
    scan.run(&walk)
}

/// Lists the paths of a job's folder that are sent, apart from its image, and those that are omitted.
pub(super) fn along(folder: &Path, image: Option<&Path>) -> Result<(Vec<Packed>, Omitted)> {
    let folder = fs::canonicalize(Path::new(".").join(folder));
    let folder = folder.map_err(|error| CliError::local("read this folder", error))?;
    let home = std::env::var_os("HOME").and_then(|home| fs::canonicalize(home).ok());
    if folder.parent().is_none() || home.as_ref() == Some(&folder) || is_data(&folder) {
        let folder = folder.display();
        return Err(CliError::usage(format!(
            "all of {folder} would go along: go to a project's folder, or {OTHERWISE}"
        )));
    }
    let image = image.and_then(identity);
    let mut walk = walk(&folder, image);
    // Above a folder only its own repository has a say: a home folder that ignores everything is common.
    let in_repository = folder.ancestors().any(|above| above.join(".git").exists() && Some(above) != home.as_deref());
    walk.hidden(false).ignore(false).require_git(in_repository).parents(in_repository);
    Scan { root: &folder, name: Path::new(""), is_named: false, image }.run(&walk)
}

/// For example `3 files, 1 link, 2 empty folders, 12 KiB`.
pub(super) fn summary(files: &[Packed]) -> String {
    let count = |is: fn(&Source) -> bool| files.iter().filter(|file| is(&file.source)).count() as u64;
    let (links, folders) =
        (count(|source| matches!(source, Source::Link(_))), count(|source| *source == Source::Folder));
    let mut parts = vec![output::count(files.len() as u64 - links - folders, "file")];
    parts.extend((links > 0).then(|| output::count(links, "link")));
    parts.extend((folders > 0).then(|| output::count(folders, "empty folder")));
    format!("{}, {}", parts.join(", "), HumanBytes(files.iter().map(|file| file.bytes).sum()))
}

/// The device and the inode of a file.
type Identity = (u64, u64);

/// One pass over a folder, after which every entry of it is either packed or named with a reason.
struct Scan<'a> {
    /// Canonical.
    root: &'a Path,
    /// The folder's path for the tasks.
    name: &'a Path,
    /// Whether `--input` names it. What cannot be sent of such a folder is an error, if it is an ordinary file or folder.
    is_named: bool,
    image: Option<Identity>,
}

impl Scan<'_> {
    fn run(&self, walk: &WalkBuilder) -> Result<(Vec<Packed>, Omitted)> {
        let (mut files, mut omitted, mut bytes) = (Vec::new(), Omitted::default(), 0);
        let mut visited = BTreeSet::new();
        // A folder that cannot be listed is visited all the same, and is reported then.
        for entry in walk.build().flatten() {
            match self.entry(entry.path())? {
                Ok(file) => {
                    bytes += file.bytes;
                    files.push(file);
                }
                Err(reason) => omitted.add(self.shown(entry.path()), reason),
            }
            visited.insert(entry.into_path());
            if !self.is_named && bytes > FOLDER_BYTES_MAX {
                let (folder, most) = (self.root.display(), FOLDER_BYTES_MAX >> 30);
                let why =
                    format!("{folder} has more than {most} GiB: list what stays here in .gitignore, or {OTHERWISE}");
                return Err(CliError::usage(why));
            }
            check_count(files.len(), if self.is_named { "pack some of them (`tar`)" } else { OTHERWISE })?;
        }
        // The walk does not say what it passes over.
        for folder in files.iter().filter(|file| file.source == Source::Folder) {
            let relative = Path::new(&folder.path).strip_prefix(self.name).unwrap_or(Path::new(""));
            let entries = fs::read_dir(self.root.join(relative)).into_iter().flatten().flatten();
            let passed: BTreeSet<PathBuf> =
                entries.map(|entry| entry.path()).filter(|at| !visited.contains(at)).collect();
            for at in passed.iter().filter(|at| !at.ends_with(REPLACED)) {
                omitted.add(self.shown(at), excluded(at, self.image).unwrap_or("ignored by .gitignore"));
            }
        }
        // A folder with anything in it is made for that.
        let parents: BTreeSet<String> =
            files.iter().filter_map(|file| above(&file.path).last()).map(str::to_owned).collect();
        files.retain(|file| !file.path.is_empty() && !parents.contains(&file.path));
        Ok((files, omitted))
    }

    /// Returns the entry that is sent for a path, or the reason why it is omitted.
    fn entry(&self, at: &Path) -> Result<std::result::Result<Packed, &'static str>> {
        let shown = self.shown(at);
        let Some(path) = shown.to_str().filter(|path| path.is_empty() || is_contained_path(path)).map(str::to_owned) else {
            if !self.is_named {
                return Ok(Err("the path is too long or not UTF-8, or has control characters or backslashes"));
            }
            return Err(CliError::usage(format!(
                "{at:?} cannot be sent: a path is UTF-8 of at most {PATH_BYTES_MAX} bytes, without control characters and backslashes"
            )));
        };
        let unreadable = |error: io::Error| match self.is_named {
            true => Err(CliError::local(&format!("read {}", at.display()), error)),
            false => Ok(Err(UNREADABLE)),
        };
        let mut found = match fs::symlink_metadata(at) {
            Ok(found) => found,
            Err(error) => return unreadable(error),
        };
        if found.is_symlink() {
            let relative = at.strip_prefix(self.root).unwrap_or(at).to_string_lossy();
            match (portable_target(self.root, &relative), fs::metadata(at)) {
                (Err(error), _) => return unreadable(error),
                // In a named folder, a link into a part that stays here is the file itself, too.
                (Ok(Some(target)), _) if !(self.is_named && self.leads_into_excluded(at)) => {
                    return Ok(Ok(Packed { path, source: Source::Link(target), bytes: 0, executable: false }));
                }
                (Ok(_), Ok(file)) if self.is_named && file.is_file() => found = file,
                (Ok(_), _) => return Ok(Err("a link that leads out of the folder; --input sends what it names")),
            }
        }
        if !found.is_dir() && !found.is_file() {
            return Ok(Err("a socket, a pipe or a device"));
        }
        let needed = if found.is_dir() { Access::READ_OK | Access::EXEC_OK } else { Access::READ_OK };
        if let Err(error) = rustix::fs::access(at, needed) {
            return unreadable(error.into());
        }
        if found.is_dir() {
            return Ok(Ok(Packed { path, source: Source::Folder, bytes: 0, executable: false }));
        }
        if is_key(at, &found) {
            return Ok(Err("a key"));
        }
        let source = if self.is_named { Source::Named(at.to_owned()) } else { Source::Found(at.to_owned()) };
        Ok(Ok(Packed { path, source, bytes: found.len(), executable: is_executable(&found) }))
    }

    fn leads_into_excluded(&self, link: &Path) -> bool {
        let Ok(real) = fs::canonicalize(link) else { return false };
        real.ancestors().take_while(|at| *at != self.root).any(|at| excluded(at, self.image).is_some())
    }

    /// A path as the tasks would see it.
    fn shown(&self, at: &Path) -> PathBuf {
        self.name.iter().chain(at.strip_prefix(self.root).unwrap_or(at)).collect()
    }
}

/// The folders that a file is in, the outermost first.
pub(crate) fn above(path: &str) -> impl Iterator<Item = &str> {
    path.match_indices('/').filter_map(|(slash, _)| path.get(..slash))
}

/// Why a path is never sent, whatever `.gitignore` says.
fn excluded(path: &Path, image: Option<Identity>) -> Option<&'static str> {
    if path.ends_with(".git") {
        Some("Git's own data")
    } else if image.is_some() && identity(path) == image {
        Some("the image itself")
    } else if path.ends_with(REPLACED) || !path.is_symlink() && path.is_dir() && stays(path) {
        Some("a Python environment or cache, or a data folder of matrixai")
    } else {
        None
    }
}

/// Whether a folder is this machine's own business: nothing of it is sent, and nothing that comes back is put there.
pub(crate) fn stays(folder: &Path) -> bool {
    folder.file_name().is_some_and(|name| name == "__pycache__")
        || ENVIRONMENT_MARKS.iter().any(|mark| folder.join(mark).exists())
        || is_data(folder)
}

/// Whether a file holds the key of an account, a machine or a certificate. A checksum looks the same, but is no secret to its owner.
pub(crate) fn is_key(path: &Path, found: &Metadata) -> bool {
    let guarded = found.permissions().mode() & 0o077 == 0 || path.extension().is_some_and(|ending| ending == "key");
    if !guarded || !found.is_file() || found.len() > KEY_BYTES_MAX {
        return false;
    }
    let Ok(text) = fs::read_to_string(path) else { return false };
    let text = text.trim();
    text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
        || text.lines().next().is_some_and(|line| line.starts_with("-----BEGIN") && line.contains("PRIVATE KEY"))
}

pub(super) fn check_count(files: usize, otherwise: &str) -> Result<()> {
    if files <= PACK_FILES_MAX {
        return Ok(());
    }
    Err(CliError::usage(format!("a job takes at most {PACK_FILES_MAX} files along: {otherwise}")))
}

fn is_data(folder: &Path) -> bool {
    DATA_MARKS.iter().map(|mark| folder.join(mark)).any(|key| fs::metadata(&key).is_ok_and(|at| is_seed(&key, &at)))
}

/// A web project may have a `node.key` too, which is no key of ours.
fn is_seed(path: &Path, found: &Metadata) -> bool {
    found.len() < 100 && is_key(path, found)
}

/// In the order of names, so that the same files make the same parts.
fn walk(folder: &Path, image: Option<Identity>) -> WalkBuilder {
    let mut walk = WalkBuilder::new(folder);
    walk.sort_by_file_name(Ord::cmp).filter_entry(move |entry| excluded(entry.path(), image).is_none());
    walk
}

fn identity(path: &Path) -> Option<Identity> {
    fs::metadata(path).ok().map(|found| (found.dev(), found.ino()))
}

fn is_executable(found: &Metadata) -> bool {
    found.permissions().mode() & 0o111 != 0
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn only_the_project_goes_along() {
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
        let listed = |found: Result<(Vec<Packed>, Omitted)>| {
            let (files, omitted) = found.unwrap();
            let paths = files.into_iter().map(|Packed { path, source, .. }| match source {
                Source::Folder => format!("{path}/"),
                Source::Link(target) => format!("{path} -> {target}"),
                Source::Named(_) | Source::Found(_) | Source::Read(_) => path,
            });
            (paths.collect::<Vec<_>>(), omitted.lines("not sent"))
        };
        let project = [".gitignore", "link -> train.py", "out/empty/", "src/sum.sha256", "train.py"];
        let (paths, omitted) = listed(along(root, Some(&root.join("image.tar"))));
        assert_eq!(paths, project);
        assert_eq!(
            omitted,
            [
                "not sent: .git (Git's own data)",
                "not sent: any, c1, src/__pycache__ (a Python environment or cache, or a data folder of matrixai)",
                "not sent: me.key (a key)",
                "not sent: up (a link that leads out of the folder; --input sends what it names)",
                "not sent: socket (a socket, a pipe or a device)",
                "not sent: data, run.log (ignored by .gitignore)",
                "not sent: image.tar (the image itself)",
            ]
        );
        fs::remove_dir_all(root.join(".git")).unwrap();
        assert_eq!(listed(along(root, Some(&root.join("image.tar")))).0, project, "also outside a repository");
        let (paths, omitted) = listed(named_folder(&root.join("data"), "data"));
        assert_eq!(paths, ["data/empty/", "data/link", "data/rows.csv", "data/same -> rows.csv"]);
        assert!(
            omitted.len() == 2 && omitted[0].contains("data/me.key") && omitted[1].contains("data/src"),
            "{omitted:?}"
        );
        assert_eq!(listed(named_folder(&root.join("out/empty"), "empty")).0, ["empty/"]);
        for refused in [Path::new("/"), &root.join("c1")] {
            assert!(along(refused, None).unwrap_err().message.contains("--no-folder"));
        }
    }
}
