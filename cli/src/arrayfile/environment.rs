//! Python packages that machines install for a job: the files that say which, and the hash by which a machine knows them again.

use crate::{
    error::{CliError, Result},
    text,
    transfer::packing::{Packed, Source},
};
use matrixai_proto::v1;
use matrixai_protocol::{Sha256, array::is_contained_path};
use std::{
    collections::BTreeMap,
    path::{Component, Path, PathBuf},
    sync::Arc,
};

/// Requirements files that name each other.
const FILES_MAX: usize = 64;
/// What uv reads of a project; the first must be there.
const UV_FILES: [&str; 3] = ["pyproject.toml", "uv.lock", ".python-version"];
const INCLUDES: [&str; 4] = ["--requirement", "--constraint", "-r", "-c"];

/// An environment, and what it needs in the tasks' folder.
pub(super) type Wanted = (v1::PythonEnvironment, Vec<Packed>);

/// `--requirements FILE`. One outside the folder lies at its top for the tasks.
pub(super) fn of_requirements(file: &Path, base: &Path) -> Result<Wanted> {
    let (root, first) = match inside(file) {
        Some(place) => (base.to_owned(), Some(place)),
        None => {
            let name = file.file_name().and_then(|name| inside(Path::new(name)));
            (base.join(file.parent().unwrap_or(Path::new(""))), name)
        }
    };
    let first = first.ok_or_else(|| CliError::usage(format!("{file:?} is no requirements file")))?;
    let (mut files, mut left) = (BTreeMap::new(), vec![first.clone()]);
    while let Some(place) = left.pop() {
        if files.contains_key(&place) {
            continue;
        }
        if files.len() >= FILES_MAX {
            return Err(CliError::usage(format!("{first} leads to more than {FILES_MAX} requirements files")));
        }
        let bytes = text::bytes_of(&root.join(&place), text::WRITTEN_BYTES_MAX)?;
        let text = text::utf8(bytes.clone()).map_err(|why| CliError::usage(format!("{place}: {why}")))?;
        for named in text.replace("\\\n", "").lines().filter_map(included) {
            let outside = || CliError::usage(format!("{place} names {named}, which is outside the job's folder"));
            left.push(inside(&Path::new(&place).with_file_name(named)).ok_or_else(outside)?);
        }
        files.insert(place, bytes);
    }
    Ok(wanted(first, files))
}

/// `--uv`
pub(super) fn of_project(base: &Path) -> Result<Wanted> {
    if !base.join(UV_FILES[0]).exists() {
        return Err(CliError::usage("--uv installs what pyproject.toml names, and there is none in this folder"));
    }
    let there = UV_FILES.into_iter().filter(|name| base.join(name).exists());
    let read = there.map(|name| Ok((name.to_owned(), text::bytes_of(&base.join(name), text::WRITTEN_BYTES_MAX)?)));
    Ok(wanted(String::new(), read.collect::<Result<_>>()?))
}

fn wanted(requirements: String, files: BTreeMap<String, Vec<u8>>) -> Wanted {
    let mut hasher = Sha256::with_prefix(format!("{requirements}\0").as_bytes());
    let mut packed = Vec::new();
    for (path, bytes) in files {
        hasher.update(format!("{path}\0{}\0", bytes.len()).as_bytes());
        hasher.update(&bytes);
        packed.push(Packed {
            path,
            bytes: bytes.len() as u64,
            source: Source::Read(Arc::new(bytes)),
            executable: false,
        });
    }
    (v1::PythonEnvironment { requirements, wanted: hasher.finish().to_vec() }, packed)
}

/// The file that a line of a requirements file names. What is on the web the machine fetches.
fn included(line: &str) -> Option<&str> {
    let line = line.split(" #").next()?.trim();
    let rest = INCLUDES.iter().find_map(|option| line.strip_prefix(option))?;
    let name = rest.trim_start_matches('=').trim().trim_matches(['"', '\'']);
    (!name.is_empty() && !name.contains("://")).then_some(name)
}

/// A relative path without `.` and `..`; none for one that leaves its folder.
fn inside(path: &Path) -> Option<String> {
    let mut plain = PathBuf::new();
    for part in path.components() {
        match part {
            Component::Normal(name) => plain.push(name),
            Component::CurDir => {}
            Component::ParentDir => plain.pop().then_some(())?,
            Component::RootDir | Component::Prefix(_) => return None,
        }
    }
    plain.to_str().filter(|path| is_contained_path(path)).map(str::to_owned)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn what_a_requirements_file_names_counts_and_goes_along() {
        let folder = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| fs::write(folder.path().join(path), text).unwrap();
        fs::create_dir(folder.path().join("needs")).unwrap();
        write("needs/gpu.txt", "-r ../base.txt # all\n--require-hashes\n-r https://example.org/r.txt\ntorch\n");
        write("base.txt", "--constraint=pins.txt\n-rneeds/gpu.txt\n");
        write("pins.txt", "numpy==2.1\n");
        let read = || of_requirements(Path::new("./needs/gpu.txt"), folder.path());
        let (first, files) = read().unwrap();
        assert_eq!(first.requirements, "needs/gpu.txt");
        assert_eq!(files.iter().map(|file| &file.path).collect::<Vec<_>>(), ["base.txt", "needs/gpu.txt", "pins.txt"]);
        write("pins.txt", "numpy==2.2\n");
        assert_ne!(read().unwrap().0.wanted, first.wanted);
        write("pins.txt", "-r ../other.txt\n");
        assert!(read().unwrap_err().message.contains("outside"));
        assert!(of_project(folder.path()).unwrap_err().message.contains("pyproject.toml"));
    }
}
