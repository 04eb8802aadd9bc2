//! A job's Python environment: the files that list its packages, and the hash under which a machine
//! caches it.

use crate::{
    Error, Result, text,
    transfer::packing::{Source, UploadEntry},
};
use matrixai_platform::names::with_slashes;
use matrixai_proto::v1;
use matrixai_protocol::{Sha256, array::is_contained_path};
use std::{
    collections::BTreeMap,
    path::{Component, Path, PathBuf},
    sync::Arc,
};

/// The maximum number of requirements files reachable through includes.
const FILES_MAX: usize = 64;
/// The project files that uv reads. The first is required.
const UV_FILES: [&str; 3] = ["pyproject.toml", "uv.lock", ".python-version"];
const INCLUDES: [&str; 4] = ["--requirement", "--constraint", "-r", "-c"];

/// A Python environment and the files that it needs in the tasks' working directory.
pub(super) type EnvironmentFiles = (v1::PythonEnvironment, Vec<UploadEntry>);

/// Builds the environment for `--requirements FILE`. A file outside the project is placed at the
/// top of the tasks' working directory.
pub(super) fn of_requirements(file: &Path, base: &Path) -> Result<EnvironmentFiles> {
    let (root, first) = match normalise_relative(file) {
        Some(relative_path) => (base.to_owned(), Some(relative_path)),
        None => {
            let name = file.file_name().and_then(|name| normalise_relative(Path::new(name)));
            (base.join(file.parent().unwrap_or(Path::new(""))), name)
        }
    };
    let first = first.ok_or_else(|| {
        Error::usage(format!("{file:?} is not a valid path for a requirements file"))
    })?;
    let (mut files, mut pending) = (BTreeMap::new(), vec![first.clone()]);
    while let Some(relative_path) = pending.pop() {
        if files.contains_key(&relative_path) {
            continue;
        }
        if files.len() >= FILES_MAX {
            return Err(Error::usage(format!(
                "{first} includes more than {FILES_MAX} requirements files"
            )));
        }
        let bytes = text::bytes_of(&root.join(&relative_path), text::TEXT_FILE_BYTES_MAX)?;
        let text = text::utf8(bytes.clone())
            .map_err(|reason| Error::usage(format!("{relative_path}: {reason}")))?;
        for named in
            text.replace("\r\n", "\n").replace("\\\n", "").lines().filter_map(included_file)
        {
            let outside = || {
                Error::usage(format!(
                    "{relative_path} includes {named}, which is outside the job's directory"
                ))
            };
            pending.push(
                normalise_relative(&Path::new(&relative_path).with_file_name(named))
                    .ok_or_else(outside)?,
            );
        }
        files.insert(relative_path, bytes);
    }
    Ok(hash_environment(first, files))
}

/// Builds the description of a job's Python environment from a uv project, for the `--uv` option.
pub(super) fn of_project(base: &Path) -> Result<EnvironmentFiles> {
    if !base.join(UV_FILES[0]).exists() {
        return Err(Error::usage("--uv needs a pyproject.toml, and this directory has none"));
    }
    let existing = UV_FILES.into_iter().filter(|name| base.join(name).exists());
    let read = existing.map(|name| {
        Ok((name.to_owned(), text::bytes_of(&base.join(name), text::TEXT_FILE_BYTES_MAX)?))
    });
    Ok(hash_environment(String::new(), read.collect::<Result<_>>()?))
}

fn hash_environment(requirements: String, files: BTreeMap<String, Vec<u8>>) -> EnvironmentFiles {
    let mut hasher = Sha256::with_prefix(format!("{requirements}\0").as_bytes());
    let mut packed = Vec::new();
    for (path, bytes) in files {
        hasher.update(format!("{path}\0{}\0", bytes.len()).as_bytes());
        hasher.update(&bytes);
        packed.push(UploadEntry {
            path,
            bytes: bytes.len() as u64,
            source: Source::Buffered(Arc::new(bytes)),
            executable: false,
        });
    }
    (v1::PythonEnvironment { requirements, wanted: hasher.finish().to_vec() }, packed)
}

/// Returns the local file that a line of a requirements file includes. URLs are left for the
/// machine to fetch.
fn included_file(line: &str) -> Option<&str> {
    let line = line.split(" #").next()?.trim();
    let rest = INCLUDES.iter().find_map(|option| line.strip_prefix(option))?;
    let name = rest.trim_start_matches('=').trim().trim_matches(['"', '\'']);
    (!name.is_empty() && !name.contains("://")).then_some(name)
}

/// Resolves `.` and `..` in a relative path; `None` if the path escapes its base directory.
fn normalise_relative(path: &Path) -> Option<String> {
    let mut plain = PathBuf::new();
    for part in path.components() {
        match part {
            Component::Normal(name) => plain.push(name),
            Component::CurDir => {}
            Component::ParentDir => plain.pop().then_some(())?,
            Component::RootDir | Component::Prefix(_) => return None,
        }
    }
    plain.to_str().map(with_slashes).filter(|path| is_contained_path(path))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn included_requirements_files_are_hashed_and_uploaded() {
        let folder = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| fs::write(folder.path().join(path), text).unwrap();
        fs::create_dir(folder.path().join("needs")).unwrap();
        write(
            "needs/gpu.txt",
            "-r ../base.txt # all\n--require-hashes\n-r https://example.org/r.txt\ntorch\n",
        );
        write("base.txt", "--constraint=pins.txt\n-rneeds/gpu.txt\n");
        write("pins.txt", "numpy==2.1\n");
        let read = || of_requirements(Path::new("./needs/gpu.txt"), folder.path());
        let (first, files) = read().unwrap();
        assert_eq!(first.requirements, "needs/gpu.txt");
        assert_eq!(
            files.iter().map(|file| &file.path).collect::<Vec<_>>(),
            ["base.txt", "needs/gpu.txt", "pins.txt"]
        );
        write("pins.txt", "numpy==2.2\n");
        assert_ne!(read().unwrap().0.wanted, first.wanted);
        write("pins.txt", "-r ../other.txt\n");
        assert!(read().unwrap_err().message_with_hint().contains("outside"));
        assert!(
            of_project(folder.path()).unwrap_err().message_with_hint().contains("pyproject.toml")
        );
    }
}
