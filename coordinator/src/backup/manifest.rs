//! The file `backup`, which is written last and marks a backup as complete. After the format's version, it
//! has the SHA-256 and the path of every other file, as `sha256sum` prints them.

use super::BackupError;
use crate::data_dir::{self, DataDirError, PRIVATE, io_error};
use matrixai_protocol::Sha256;
use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, BufRead as _, BufReader},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

const NAME: &str = "backup";
const FORMAT: &str = "matrixai-backup 1\n";
const READ_BYTES: usize = 1 << 20;

/// The hash of each file of a backup in hexadecimal, by its relative path.
#[derive(Debug, Default)]
pub(super) struct Manifest(BTreeMap<PathBuf, String>);

impl Manifest {
    /// Reads the manifest of a complete backup.
    pub(super) fn read(backup: &Path) -> Result<Self, BackupError> {
        let refuse = |problem| Err(BackupError::Unsuitable { path: backup.to_owned(), problem });
        if !backup.exists() {
            return refuse("does not exist");
        }
        if !backup.is_dir() {
            return refuse(
                "is a file, but a backup is a directory: see `cluster snapshot restore`",
            );
        }
        let Some(bytes) = data_dir::read(&backup.join(NAME))? else {
            return refuse("is not a backup that `cluster backup` has completed");
        };
        let text = String::from_utf8_lossy(&bytes);
        let Some(lines) = text.strip_prefix(FORMAT) else {
            return refuse("is damaged, or is a backup in the format of a later release");
        };
        let entries = lines.lines().filter_map(|line| line.split_once("  "));
        Ok(Self(entries.map(|(hash, path)| (path.into(), hash.to_owned())).collect()))
    }

    /// Writes the manifest of a backup. A hard link keeps its hash from the `earlier` manifest, so it is
    /// not read again, and damage to it stays detectable.
    pub(super) fn write(backup: &Path, earlier: &Self) -> Result<(), DataDirError> {
        let (mut text, mut dirs) = (FORMAT.to_owned(), vec![PathBuf::new()]);
        while let Some(dir) = dirs.pop() {
            for entry in fs::read_dir(backup.join(&dir)).map_err(io_error("list", backup))? {
                let entry = entry.map_err(io_error("list", backup))?;
                let (name, path) = (dir.join(entry.file_name()), entry.path());
                let metadata = entry.metadata().map_err(io_error("stat", &path))?;
                if metadata.is_dir() {
                    dirs.push(name);
                    continue;
                }
                let hash = match earlier.0.get(&name).filter(|_| metadata.nlink() > 1) {
                    Some(hash) => hash.clone(),
                    None => hash_of(&path).map_err(io_error("read", &path))?,
                };
                text.push_str(&format!("{hash}  {}\n", name.display()));
            }
        }
        data_dir::write(&backup.join(NAME), text.as_bytes(), PRIVATE)
    }

    /// Returns the files of a backup that are missing, unreadable or changed.
    pub(super) fn damaged(&self, backup: &Path) -> Vec<PathBuf> {
        let files = self.0.iter().map(|(name, hash)| (backup.join(name), hash));
        let damaged = files.filter(|(path, hash)| hash_of(path).ok().as_ref() != Some(hash));
        damaged.map(|(path, _)| path).collect()
    }

    /// Whether the backup should have a file with this relative path.
    pub(super) fn lists(&self, name: &Path) -> bool {
        self.0.contains_key(name)
    }
}

fn hash_of(path: &Path) -> io::Result<String> {
    let (mut file, mut hasher) =
        (BufReader::with_capacity(READ_BYTES, File::open(path)?), Sha256::new());
    loop {
        let bytes = file.fill_buf()?;
        if bytes.is_empty() {
            return Ok(hex::encode(hasher.finish()));
        }
        hasher.update(bytes);
        let length = bytes.len();
        file.consume(length);
    }
}
