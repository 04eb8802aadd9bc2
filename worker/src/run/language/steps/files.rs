//! The files of a step-synchronous job on a member's disk: recent checkpoints and totals. Nothing
//! is synced, because a member that restarts gets what it lacks from the others.
//!
//! All methods block.

use crate::{agent::TrainingState, run::failure::Failure};
use matrixai_language::steps::checkpoint::StepCheckpoint;
use matrixai_protocol::{Hash, sha256};
use std::{
    fs, io,
    ops::RangeBounds,
    path::{Path, PathBuf},
};

/// The directory with one subdirectory per checkpoint, in which its artifacts are named by hash.
pub(in crate::run::language) const CHECKPOINTS: &str = "checkpoints";
/// The directory with one file per step, which holds the coded blocks of its total. Each block is
/// preceded by its length as a little-endian u32.
const TOTALS: &str = "totals";
/// The names of a checkpoint's artifacts until they have been hashed.
const UNHASHED: [&str; 2] = ["weights", "optimiser"];

#[derive(Debug)]
pub(super) struct StepFiles {
    dir: PathBuf,
}

impl StepFiles {
    pub(super) const fn new(dir: PathBuf) -> Self {
        Self { dir }
    }

    pub(super) fn write_total(&self, step: u32, blocks: &[Vec<u8>]) -> Result<(), Failure> {
        let mut bytes = Vec::with_capacity(blocks.iter().map(|block| 4 + block.len()).sum());
        for block in blocks {
            bytes.extend_from_slice(&(block.len() as u32).to_le_bytes());
            bytes.extend_from_slice(block);
        }
        write(&self.dir.join(TOTALS), &step.to_string(), &bytes)
    }

    /// Returns the coded blocks of a step's total. The caller must verify them.
    pub(super) fn read_total(&self, step: u32) -> Result<Vec<Vec<u8>>, Failure> {
        let bytes = fs::read(self.dir.join(TOTALS).join(step.to_string())).map_err(failure)?;
        let (mut rest, mut blocks) = (bytes.as_slice(), Vec::new());
        while let Some((length, after)) = rest.split_first_chunk()
            && let Some((block, after)) =
                after.split_at_checked(u32::from_le_bytes(*length) as usize)
        {
            blocks.push(block.to_vec());
            rest = after;
        }
        Ok(blocks)
    }

    /// Writes a checkpoint without hashing it, which [`StepFiles::hash_checkpoint`] does later.
    pub(super) fn write_checkpoint(
        &self,
        round: u32,
        checkpoint: &StepCheckpoint,
    ) -> Result<(), Failure> {
        write(&self.checkpoint_dir(round), UNHASHED[0], &checkpoint.weights)?;
        write(&self.checkpoint_dir(round), UNHASHED[1], &checkpoint.optimiser)
    }

    /// Names the artifacts of a written checkpoint by their hashes, and returns these and the
    /// weights.
    pub(super) fn hash_checkpoint(&self, round: u32) -> Result<(TrainingState, Vec<u8>), Failure> {
        let dir = self.checkpoint_dir(round);
        let hashed = |name: &str| -> io::Result<(Hash, Vec<u8>)> {
            let bytes = fs::read(dir.join(name))?;
            let hash = sha256(&[&bytes]);
            fs::rename(dir.join(name), dir.join(hex::encode(hash))).map(|()| (hash, bytes))
        };
        let (momentum, _) = hashed(UNHASHED[1]).map_err(failure)?;
        let (weights, bytes) = hashed(UNHASHED[0]).map_err(failure)?;
        Ok((TrainingState { weights, momentum }, bytes))
    }

    /// Reads a checkpoint, and verifies it so that a damaged disk cannot cause a false report.
    pub(super) fn read_checkpoint(
        &self,
        round: u32,
        hashes: &TrainingState,
    ) -> Result<StepCheckpoint, Failure> {
        let read = |hash: &Hash| {
            let bytes = fs::read(self.checkpoint_dir(round).join(hex::encode(hash)));
            Some(bytes.map_err(failure)?)
                .filter(|bytes| sha256(&[bytes]) == *hash)
                .ok_or_else(|| Failure::internal("a stored checkpoint is damaged"))
        };
        Ok(StepCheckpoint { weights: read(&hashes.weights)?, optimiser: read(&hashes.momentum)? })
    }

    /// Removes all checkpoints and totals except those of these rounds and steps.
    pub(super) fn retain(&self, rounds: impl RangeBounds<u32>, steps: impl RangeBounds<u32>) {
        // A file that cannot be removed now is removed with the job's directory.
        for path in numbered(&self.dir.join(CHECKPOINTS), |round| !rounds.contains(&round)) {
            fs::remove_dir_all(path).ok();
        }
        for path in numbered(&self.dir.join(TOTALS), |step| !steps.contains(&step)) {
            fs::remove_file(path).ok();
        }
    }

    fn checkpoint_dir(&self, round: u32) -> PathBuf {
        self.dir.join(CHECKPOINTS).join(round.to_string())
    }
}

/// Lists the entries of a directory whose names are selected numbers.
fn numbered(dir: &Path, is_selected: impl Fn(u32) -> bool) -> Vec<PathBuf> {
    let number = |entry: &fs::DirEntry| entry.file_name().to_str()?.parse().ok();
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries
        .filter(|entry| number(entry).is_some_and(&is_selected))
        .map(|entry| entry.path())
        .collect()
}

fn write(dir: &Path, name: &str, bytes: &[u8]) -> Result<(), Failure> {
    let path = dir.join(name);
    let written = fs::create_dir_all(dir).and_then(|()| fs::write(&path, bytes));
    written.inspect_err(|_| drop(fs::remove_file(&path))).map_err(failure)
}

fn failure(error: io::Error) -> Failure {
    Failure::Internal(format!("cannot store or read a checkpoint or a gradient: {error}"))
}
