//! The checkpoints from which a training on this machine resumes. They are hidden files in its output
//! directory, named after the training, so a different training neither uses nor replaces them.
//!
//! A file consists of [`MAGIC`], the time that chat templates see in seconds, sections that each
//! begin with their length, and the SHA-256 of all that. Numbers have eight bytes and are little-endian.

use super::{metadata::mark_output_directory, preparation::recomputing};
use chrono::{DateTime, NaiveDateTime};
use matrixai_files::{PRIVATE, Replacement, Survives, TEMPORARY_SUFFIX};
use matrixai_platform::fs::FileExt as _;
use matrixai_proto::v1;
use matrixai_protocol::{Hash, Sha256, sha256, spec::TrainingSpec};
use prost::Message as _;
use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::{Path, PathBuf},
};

const MAGIC: &[u8; 24] = b"MatrixAI checkpoint v1\n\0";
const PREFIX: &str = ".matrixai-checkpoint-";

/// The place of one training's checkpoint.
#[derive(Debug)]
pub struct CheckpointFile {
    directory: PathBuf,
    name: String,
    template_time: NaiveDateTime,
}

impl CheckpointFile {
    /// Returns the time that a training into `directory` must show to chat templates. It is that of
    /// the newest checkpoint, so that a training which resumes on another day has the same examples.
    pub fn template_time(directory: &Path) -> NaiveDateTime {
        let newest = complete(directory)
            .max_by_key(|path| fs::metadata(path).and_then(|of| of.modified()).ok());
        let saved = newest.and_then(|path| {
            let mut seconds = [0; 8];
            File::open(path).ok()?.read_exact_at(&mut seconds, MAGIC.len() as u64).ok()?;
            DateTime::from_timestamp(i64::from_le_bytes(seconds), 0)
        });
        saved.map_or_else(|| chrono::Local::now().naive_local(), |time| time.naive_utc())
    }

    /// Names the checkpoint of a training. Recomputation changes no result, so it does not count.
    pub fn new(directory: &Path, spec: &TrainingSpec, template_time: NaiveDateTime) -> Self {
        let identity = sha256(&[&v1::TrainingSpec::from(&recomputing(spec)).encode_to_vec()]);
        let name = format!("{PREFIX}{}", hex::encode(&identity[..16]));
        Self { directory: directory.to_owned(), name, template_time }
    }

    /// Whether the directory holds the checkpoint of a different training.
    pub fn has_others(&self) -> bool {
        complete(&self.directory).any(|path| path != self.path())
    }

    /// Returns the checkpoint's sections, or `None` if there is no checkpoint.
    ///
    /// # Errors
    /// Fails if the file cannot be read or is damaged.
    pub fn read(&self) -> io::Result<Option<Vec<Vec<u8>>>> {
        let bytes = match fs::read(self.path()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => read?,
        };
        let damaged = || io::Error::new(io::ErrorKind::InvalidData, "the file is damaged");
        sections(&bytes).map(Some).ok_or_else(damaged)
    }

    /// Replaces the checkpoint. The earlier one stays until the new one is on the disk.
    ///
    /// # Errors
    /// Fails if the directory cannot be written.
    pub fn write(&self, sections: &[&[u8]]) -> io::Result<()> {
        mark_output_directory(&self.directory)?;
        let is_partial = |path: &PathBuf| path.to_string_lossy().ends_with(TEMPORARY_SUFFIX);
        all(&self.directory).filter(is_partial).for_each(|path| drop(fs::remove_file(path)));
        let mut file = Replacement::with_prefix(&self.path(), &self.name, PRIVATE)?;
        let mut hasher = Sha256::new();
        let mut put = |bytes: &[u8]| {
            hasher.update(bytes);
            file.write_all(bytes)
        };
        put(MAGIC)?;
        put(&self.template_time.and_utc().timestamp().to_le_bytes())?;
        for section in sections {
            put(&(section.len() as u64).to_le_bytes()).and_then(|()| put(section))?;
        }
        file.commit_bytes(&hasher.finish(), Survives::PowerLoss).map(drop)
    }

    /// Removes the checkpoint of a training that has ended.
    pub fn remove(&self) {
        let is_own = |path: &PathBuf| {
            path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(&self.name))
        };
        // A file that stays only takes space.
        all(&self.directory).filter(is_own).for_each(|path| drop(fs::remove_file(path)));
    }

    /// Returns the path of the checkpoint.
    pub fn path(&self) -> PathBuf {
        self.directory.join(&self.name)
    }
}

fn all(directory: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let own = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(PREFIX));
    own.map(|entry| entry.path())
}

fn complete(directory: &Path) -> impl Iterator<Item = PathBuf> {
    all(directory).filter(|path| !path.to_string_lossy().ends_with(TEMPORARY_SUFFIX))
}

fn sections(bytes: &[u8]) -> Option<Vec<Vec<u8>>> {
    let (body, hash): (_, &Hash) = bytes.split_last_chunk()?;
    let mut rest = body.strip_prefix(MAGIC)?.get(8..).filter(|_| sha256(&[body]) == *hash)?;
    let mut sections = Vec::new();
    while let Some((length, tail)) = rest.split_first_chunk() {
        let section;
        (section, rest) = tail.split_at_checked(u64::from_le_bytes(*length).try_into().ok()?)?;
        sections.push(section.to_vec());
    }
    rest.is_empty().then_some(sections)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::{
        super::{metadata::local_output_directory, work::tests::llama},
        *,
    };

    #[test]
    fn a_checkpoint_belongs_to_one_training_and_any_damage_is_noticed() {
        let (directory, time) = (tempfile::tempdir().unwrap(), NaiveDateTime::default());
        let out = directory.path().join("out");
        let spec =
            |seed| TrainingSpec::of_language(llama([1, 8, 1, 1, 8, 9], false, 4), b"", 1, seed);
        let [own, same, other] = [spec(1), recomputing(&spec(1)), spec(2)]
            .map(|of| CheckpointFile::new(&out, &of, time));
        own.write(&[b"first", b"", b"last"]).unwrap();
        assert_eq!(same.read().unwrap().unwrap(), [&b"first"[..], b"", b"last"]);
        assert!(other.read().unwrap().is_none() && other.has_others() && !own.has_others());
        assert_eq!(CheckpointFile::template_time(&out), time);
        local_output_directory(Some(&out), "name").unwrap();

        let bytes = fs::read(own.path()).unwrap();
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 1;
            assert!(sections(&changed).is_none() && sections(&bytes[..at]).is_none(), "{at}");
        }
        other.remove();
        assert!(own.path().exists());
        own.remove();
        assert!(!other.has_others());
    }
}
