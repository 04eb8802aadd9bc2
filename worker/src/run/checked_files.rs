//! Detects that a mapped file has changed since its hash was verified.
//!
//! A mapping shows whatever later happens to its file, and the coordinators cannot tell a result from
//! damaged weights from a lie. The files are therefore checked again before a result leaves the machine.
//! The check uses CRC-32, which is as fast as reading the memory. It need not resist an attacker, because
//! whoever can write to the files controls the worker anyway.

use super::failure::Failure;
use crate::artifacts::blocking;
use matrixai_model::WeightFile;
use std::{
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

/// Mapped files with the checksum that they had when they were verified.
#[derive(Debug)]
pub(super) struct CheckedFiles {
    files: Vec<WeightFile>,
    checksum: u32,
    /// The end and the duration of the latest check, or `None` once one has failed.
    latest: Mutex<Option<(Instant, Duration)>>,
}

impl CheckedFiles {
    /// Records the checksum of files whose hashes have just been verified. This call blocks.
    pub(super) fn new(files: impl IntoIterator<Item = WeightFile>) -> Arc<Self> {
        let started = Instant::now();
        let files = Vec::from_iter(files);
        let checksum = checksum(&files);
        Arc::new(Self {
            files,
            checksum,
            latest: Mutex::new(Some((Instant::now(), started.elapsed()))),
        })
    }

    fn latest(&self) -> Option<(Instant, Duration)> {
        *self.latest.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether a check has failed. The files must then be loaded and verified again.
    pub(super) fn are_damaged(&self) -> bool {
        self.latest().is_none()
    }

    /// Returns the time until checking again would take at most one part in `share` of the time.
    pub(super) fn pause(&self, share: u32) -> Duration {
        self.latest().map_or(Duration::ZERO, |(ended, duration)| {
            duration.saturating_mul(share).saturating_sub(ended.elapsed())
        })
    }

    /// Reads all files, and returns whether they have always been unchanged. This call blocks.
    pub(super) fn are_intact(&self) -> bool {
        let started = Instant::now();
        let is_equal = checksum(&self.files) == self.checksum;
        let mut latest = self.latest.lock().unwrap_or_else(PoisonError::into_inner);
        if !is_equal && latest.is_some() {
            tracing::error!(
                "a cached model file has changed while it was in use, so its results are discarded \
                 and it is fetched again: check this machine's disk and memory"
            );
        }
        *latest = latest.filter(|_| is_equal).map(|_| (Instant::now(), started.elapsed()));
        latest.is_some()
    }

    /// Works like [`Self::are_intact`], but relies on a check whose [pause](Self::pause) has not passed.
    pub(super) fn were_recently_intact(&self, share: u32) -> bool {
        !self.pause(share).is_zero() || self.are_intact()
    }

    /// Fails unless the files have always been unchanged.
    pub(super) async fn check(self: &Arc<Self>) -> Result<(), Failure> {
        let files = Arc::clone(self);
        if blocking(move || files.are_intact()).await { Ok(()) } else { Err(Failure::DamagedFile) }
    }
}

fn checksum(files: &[WeightFile]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    files.iter().for_each(|file| hasher.update(file.bytes()));
    hasher.finalize()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::{fs, os::unix::fs::FileExt as _};

    #[test]
    fn one_changed_bit_is_found_and_stays_known_after_it_is_undone() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("weights");
        fs::write(&path, [7; 10_000]).unwrap();
        let files = CheckedFiles::new([vec![1, 2].into(), WeightFile::map(&path).unwrap()]);
        assert!(files.are_intact() && !files.are_damaged());
        let file = fs::File::options().write(true).open(&path).unwrap();
        file.write_all_at(&[6], 9_999).unwrap();
        assert!(!files.were_recently_intact(0) && files.are_damaged());
        file.write_all_at(&[7], 9_999).unwrap();
        assert!(!files.are_intact() && !files.were_recently_intact(u32::MAX));
    }
}
