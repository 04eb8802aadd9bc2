//! Reads and writes the files of a model directory. The directory is untrusted, so every read has a
//! size limit and a missing file fails verification.

use crate::{Error, Result};
use matrixai_files::{ORDINARY, Replacement, Survives};
use matrixai_model::WeightFile;
use matrixai_platform::console::quote;
use matrixai_proof::audit::EvidenceFile;
use std::{
    fmt::Display,
    fs::{self, File},
    io::{self, Read as _},
    path::{Path, PathBuf},
};

pub(super) const RECEIPT: &str = "receipt.json";
pub(super) const PICTURE: &str = "proof.svg";
/// The subdirectory of a model directory that holds the evidence of training and the coordinators'
/// signed record.
pub(super) const EVIDENCE: &str = "proof";
/// The maximum size of a receipt or a ledger record. It is enough for 1,000 rounds of 256 deltas.
pub(super) const RECORD_BYTES_MAX: u64 = 64 << 20;

#[derive(Debug, Clone)]
pub(super) struct ModelDirectory(pub(super) PathBuf);

/// Builds the error for a directory whose proof is invalid.
pub fn unproven(reason: impl Display) -> Error {
    Error::refused(format!("the proof does not hold: {reason}")).named("unproven")
}

/// Adds the remedy to the error about a wrong result that a machine has committed to, and that the
/// job's owner can challenge. `options` make `dispute open` recompute that same result.
pub fn disputable(error: Error, directory: &Path, options: &[&str]) -> Error {
    let directory = directory.display().to_string();
    let words = [directory.as_str()].into_iter().chain(options.iter().copied());
    let arguments = words.map(quote).collect::<Vec<_>>().join(" ");
    error.with_hint(format!(
        "; if you bought this result, run `matrixai dispute open {arguments}` soon, because the time for a \
         challenge is limited"
    ))
}

/// Returns the path of an evidence file relative to the model directory.
pub(super) fn evidence_path(evidence_file: &EvidenceFile) -> String {
    format!("{EVIDENCE}/{}", evidence_file.name)
}

impl ModelDirectory {
    pub(super) fn read(&self, name: &str, bytes_max: u64) -> Result<Vec<u8>> {
        self.bytes(name, bytes_max)
            .map_err(|error| unproven(format!("`{name}` cannot be read: {error}")))
    }

    /// Works like [`ModelDirectory::read`], but maps the file into memory.
    pub(super) fn map(&self, name: &str, bytes_max: u64) -> Result<WeightFile> {
        self.checked_path(name, bytes_max)
            .and_then(|(path, _)| WeightFile::map(&path))
            .map_err(|error| unproven(format!("`{name}` cannot be read: {error}")))
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.0.join(name).exists()
    }

    /// Whether the file `name` contains exactly `bytes`.
    pub(super) fn has_contents(&self, name: &str, bytes: &[u8]) -> Result<bool> {
        let is_longer =
            fs::metadata(self.0.join(name)).is_ok_and(|found| found.len() > bytes.len() as u64);
        Ok(!is_longer && self.read(name, bytes.len() as u64)? == bytes)
    }

    /// Returns a function that reads evidence files from this directory for an audit.
    pub(super) fn evidence(
        &self,
    ) -> impl Fn(&EvidenceFile) -> std::result::Result<Vec<u8>, String> {
        |evidence_file| {
            self.bytes(&evidence_path(evidence_file), evidence_file.bytes_max)
                .map_err(|error| error.to_string())
        }
    }

    /// Writes a file atomically and durably, without following a symbolic link of that name.
    pub(super) fn write(&self, name: &str, bytes: &[u8]) -> Result<()> {
        let (path, part) = (self.0.join(name), self.0.join(format!("{name}.part")));
        let write = || {
            fs::create_dir_all(self.0.join(EVIDENCE))?;
            Replacement::through(&path, part, ORDINARY)?
                .commit_bytes(bytes, Survives::PowerLoss)
                .map(drop)
        };
        write().map_err(|error| Error::local(&format!("write {}", path.display()), error))
    }

    /// Returns the sorted names of the directory's entries.
    pub(super) fn names(&self) -> Result<Vec<String>> {
        let entries = fs::read_dir(&self.0)
            .map_err(|error| Error::local(&format!("list {}", self.0.display()), error))?;
        let mut names: Vec<String> =
            entries.flatten().map(|one| one.file_name().to_string_lossy().into()).collect();
        names.sort();
        Ok(names)
    }

    fn bytes(&self, name: &str, bytes_max: u64) -> io::Result<Vec<u8>> {
        let (path, length) = self.checked_path(name, bytes_max)?;
        let mut bytes = Vec::with_capacity(length as usize);
        File::open(path)?.take(length).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    /// Returns the path and the length of a regular file of at most `bytes_max` bytes.
    fn checked_path(&self, name: &str, bytes_max: u64) -> io::Result<(PathBuf, u64)> {
        let path = self.0.join(name);
        let found = fs::metadata(&path)?;
        // Reading a named pipe could block forever.
        if !found.is_file() {
            return Err(io::Error::other("it is not a regular file"));
        }
        if found.len() > bytes_max {
            return Err(io::Error::other(format!(
                "it has {} bytes, more than the {bytes_max} expected",
                found.len()
            )));
        }
        Ok((path, found.len()))
    }
}
