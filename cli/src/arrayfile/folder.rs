//! Which files go to a job's tasks: those that are named, and the folder that it is started in.

use crate::{
    error::{CliError, Result},
    output, text,
    transfer::packing::{Packed, Source},
};
use ignore::WalkBuilder;
use matrixai_protocol::array::{PACK_FILES_MAX, PATH_BYTES_MAX, within};
use rustix::fs::Access;
use std::{
    fs::{self, Metadata},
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
        return named_folder(&at, name);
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

/// All that is in a folder which somebody has named. A link is the file that it leads to, as in the snapshots of model hubs.
fn named_folder(folder: &Path, name: &str) -> Result<Vec<Packed>> {
    let (mut files, mut left_out) = (Vec::new(), 0);
    for entry in walk(folder, None).standard_filters(false).build() {
        let entry = entry.map_err(|error| CliError::local(&format!("read {}", folder.display()), error))?;
        if entry.depth() == 0 || entry.file_type().is_some_and(|kind| kind.is_dir()) {
            continue;
        }
        let at = entry.path();
        let Some(found) = fs::metadata(at).ok().filter(|found| found.is_file() && !is_key(at, found)) else {
            left_out += 1;
            continue;
        };
        let path = place(&Path::new(name).join(at.strip_prefix(folder).unwrap_or(at))).ok_or_else(|| {
            CliError::usage(format!(
                "{at:?} cannot be sent: a path is UTF-8 of at most {PATH_BYTES_MAX} bytes, without control characters and backslashes"
            ))
        })?;
        let source = Source::Named(at.to_owned());
        files.push(Packed { path, source, bytes: found.len(), executable: is_executable(&found) });
        check_count(files.len(), "pack some of them (`tar`)")?;
    }
    if left_out > 0 {
        let (folder, files) = (folder.display(), output::count(left_out, "file"));
        output::note(&format!("left out of {folder}: {files} (keys, sockets, links that lead to no file)"));
    }
    Ok(files)
}

/// What goes along of the folder that a job is started in, but for its image.
pub(super) fn along(folder: &Path, image: Option<&Path>) -> Result<Vec<Packed>> {
    let folder = fs::canonicalize(Path::new(".").join(folder));
    let folder = folder.map_err(|error| CliError::local("read this folder", error))?;
    let home = std::env::var_os("HOME").and_then(|home| fs::canonicalize(home).ok());
    if folder.parent().is_none() || home.as_ref() == Some(&folder) || is_data(&folder) {
        let folder = folder.display();
        return Err(CliError::usage(format!(
            "all of {folder} would go along: go to a project's folder, or {OTHERWISE}"
        )));
    }
    let mut walk = walk(&folder, image);
    // Above a folder only its own repository has a say: a home folder that ignores everything is common.
    let in_repository = folder.ancestors().any(|above| above.join(".git").exists() && Some(above) != home.as_deref());
    walk.hidden(false).ignore(false).require_git(in_repository).parents(in_repository);
    let (mut files, mut bytes) = (Vec::new(), 0);
    for entry in walk.build().flatten() {
        let at = entry.path();
        let Some(found) = entry.metadata().ok().filter(Metadata::is_file) else { continue };
        let Some(path) = at.strip_prefix(&folder).ok().and_then(place) else { continue };
        if rustix::fs::access(at, Access::READ_OK).is_err() || is_key(at, &found) {
            continue;
        }
        let source = Source::Found(at.to_owned());
        files.push(Packed { path, source, bytes: found.len(), executable: is_executable(&found) });
        bytes += found.len();
        if bytes > FOLDER_BYTES_MAX {
            let (folder, most) = (folder.display(), FOLDER_BYTES_MAX >> 30);
            let why = format!("{folder} has more than {most} GiB: list what stays here in .gitignore, or {OTHERWISE}");
            return Err(CliError::usage(why));
        }
        check_count(files.len(), OTHERWISE)?;
    }
    Ok(files)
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
fn walk(folder: &Path, image: Option<&Path>) -> WalkBuilder {
    let identity = |path: &Path| fs::metadata(path).ok().map(|found| (found.dev(), found.ino()));
    let image = image.and_then(identity);
    let mut walk = WalkBuilder::new(PathBuf::from(folder));
    walk.sort_by_file_name(Ord::cmp).filter_entry(move |entry| {
        let is_folder = entry.file_type().is_some_and(|kind| kind.is_dir());
        let is_image = image.is_some() && identity(entry.path()) == image;
        !(entry.file_name() == ".git" || is_image || is_folder && stays(entry.path()))
    });
    walk
}

fn place(path: &Path) -> Option<String> {
    path.to_str().filter(|path| within(path)).map(str::to_owned)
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
        std::os::unix::fs::symlink("train.py", root.join("link")).unwrap();
        std::os::unix::fs::symlink("../train.py", root.join("data/link")).unwrap();
        let paths = |files: Result<Vec<Packed>>| files.unwrap().into_iter().map(|file| file.path).collect::<Vec<_>>();
        let project = [".gitignore", "src/sum.sha256", "train.py"];
        assert_eq!(paths(along(root, Some(&root.join("image.tar")))), project);
        fs::remove_dir_all(root.join(".git")).unwrap();
        assert_eq!(paths(along(root, Some(&root.join("image.tar")))), project, "also outside a repository");
        assert_eq!(paths(input(Path::new("data/"), root)), ["data/link", "data/rows.csv"]);
        for refused in [Path::new("/"), &root.join("c1")] {
            assert!(along(refused, None).unwrap_err().message.contains("--no-folder"));
        }
    }
}
