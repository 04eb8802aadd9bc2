//! Decides when a workspace's directory is saved, and makes each save.
//!
//! A save that takes `d` seconds replaces one that started at most `max(20, d + 10)` seconds
//! earlier. If the machine is lost, at most the last 60 s are therefore lost, provided that a save
//! takes at most 25 s.

use crate::run::array::programs::checkpoint::storing::{SENT_PARTS_TTL_MS, StoredCheckpoint};
use matrixai_encryption::Cipher;
use matrixai_proto::v1::{Checkpoint, CheckpointPart};
use matrixai_protocol::{
    Hash,
    checkpoint::{MANIFEST_BYTES_MAX, Origin, PARTS_MAX, SAVE_FAILED, SAVE_RECOVERED},
    sha256,
};
use matrixai_saves::{
    segments::{self, Segment, SegmentFiles},
    tree::{KeptDirectory, Omission, Tree, check_size, limit_error},
};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    io, mem,
    time::{Duration, SystemTime},
};

/// The interval between the starts of two saves.
const INTERVAL: Duration = Duration::from_secs(20);
/// The minimum pause between two saves. Coordinators need it to tell the parts of a replaced save
/// from those of the next one, and would otherwise keep them for a day.
const PAUSE_MIN: Duration = Duration::from_secs(10);
/// The duration of a save beyond which more than 60 s of work may be lost.
const SLOW: Duration = Duration::from_secs(25);
/// The number of attempts at the final save.
const FINAL_ATTEMPTS: u32 = 3;
/// The maximum number of scans in one save.
const SCANS_MAX: u32 = 4;
const CONCURRENT_UPLOADS: usize = 4;
/// The maximum number of omitted entries that are named in one line of the log.
const NAMED_MAX: usize = 10;

/// The state of the task whose directory is saved.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TaskState {
    Running,
    /// All of the task's processes have exited, and the final save is due.
    Ended,
    /// The lease is over, so nothing can be saved any more.
    Abandoned,
}

/// The surroundings of a [`Saver`], which are the worker or a simulation.
pub(super) trait SaveHost {
    /// Returns the time on a monotonic clock.
    fn now(&self) -> Duration;
    /// Returns the time on the clock from which files get their timestamps.
    fn file_clock(&self) -> SystemTime;
    fn state(&self) -> TaskState;
    /// Blocks until the given time, or until the task is no longer running.
    fn wait_until(&mut self, time: Duration);
    fn start_upload(&mut self, hash: Hash, artifact: Vec<u8>);
    /// Blocks until the oldest unfinished upload has succeeded or failed.
    fn finish_upload(&mut self) -> io::Result<()>;
    /// Records a manifest in the ledger. After an error, it may or may not have been recorded.
    fn commit(&mut self, manifest: Hash, bytes: u64) -> io::Result<()>;
    /// Adds a line to the task's log.
    fn log(&mut self, line: String);
}

/// A segment whose parts have been uploaded.
#[derive(Debug)]
struct SavedSegment {
    fingerprint: Hash,
    /// Whether the fingerprint was reliable when the files were read.
    had_settled: bool,
    /// The number of the save that read the files.
    save: u64,
    found: SegmentFiles,
    parts: Vec<(Hash, u32)>,
}

/// Saves one workspace's directory until its task has ended.
#[derive(Debug)]
pub(super) struct Saver {
    dir: KeptDirectory,
    origin: Origin,
    /// The newest save in the ledger, whose parts the coordinators retain.
    pub(super) stored: Option<StoredCheckpoint>,
    /// Whether the directory is also saved while the task runs.
    pub(super) is_periodic: bool,
    /// The key of the job or the volume, which is empty unless it is encrypted.
    pub(super) cipher: Cipher,
    /// The parts that were uploaded after that save, and the time before which none of them was.
    sent: BTreeSet<Hash>,
    sent_since: Duration,
    uploading: VecDeque<Hash>,
    segments: BTreeMap<Hash, SavedSegment>,
    /// The number of the current save, and the state of the task when it started.
    save: u64,
    state: TaskState,
    /// The omissions of the newest save, which the log has named.
    omitted: BTreeSet<Omission>,
}

impl Saver {
    /// Creates the saver of a task. A restored save passes on its origin, which is a part of every
    /// artifact, so that the restored files need not be uploaded again.
    pub(super) fn new(
        dir: KeptDirectory,
        task: Origin,
        restored: Option<(Origin, StoredCheckpoint)>,
    ) -> Self {
        let (origin, stored) = restored.unzip();
        Self {
            dir,
            origin: origin.unwrap_or(task),
            stored,
            is_periodic: true,
            cipher: Cipher::default(),
            sent: BTreeSet::new(),
            sent_since: Duration::ZERO,
            uploading: VecDeque::new(),
            segments: BTreeMap::new(),
            save: 0,
            state: TaskState::Running,
            omitted: BTreeSet::new(),
        }
    }

    /// Saves the directory periodically while the task runs, and once more after it has ended.
    /// Returns whether that final save has succeeded.
    pub(super) fn run(&mut self, host: &mut impl SaveHost) -> bool {
        let (name, mut is_failing, mut was_slow) = (self.dir.name.clone(), false, false);
        while host.state() == TaskState::Running {
            if !self.is_periodic {
                host.wait_until(Duration::MAX);
                continue;
            }
            let started = host.now();
            let result = self.save(host, TaskState::Running);
            if host.state() != TaskState::Running {
                break;
            }
            let took = host.now().saturating_sub(started);
            match &result {
                Err(error) if !is_failing => host.log(format!(
                    "The directory {name} {SAVE_FAILED} {error}. The worker keeps trying, \
                     and the previous save remains."
                )),
                Ok(()) if is_failing => host.log(format!("The directory {name} {SAVE_RECOVERED}")),
                Ok(()) if took > SLOW && !was_slow => host.log(format!(
                    "Saving the directory {name} took {} s. While saves are this slow, the loss \
                     of the machine can cost more than a minute of work.",
                    took.as_secs()
                )),
                Ok(()) | Err(_) => {}
            }
            (is_failing, was_slow) = (result.is_err(), took > SLOW);
            host.wait_until((started + INTERVAL).max(host.now() + PAUSE_MIN));
        }
        for attempt in 1..=FINAL_ATTEMPTS {
            let Err(error) = self.save(host, TaskState::Ended) else { return true };
            if attempt == FINAL_ATTEMPTS {
                // The error may name the user's files, so the worker's own log does not get it.
                tracing::warn!("the final save of a workspace failed");
                host.log(format!(
                    "The final save of the directory {name} failed: {error}. The changes since \
                     the previous save are lost."
                ));
            }
        }
        false
    }

    /// Makes one save, which fails as soon as the task leaves the given state.
    fn save(&mut self, host: &mut impl SaveHost, state: TaskState) -> io::Result<()> {
        (self.save, self.state) = (self.save + 1, state);
        let sent_for = host.now().saturating_sub(self.sent_since);
        if self.sent.is_empty() || sent_for > Duration::from_millis(SENT_PARTS_TTL_MS) {
            (self.sent, self.sent_since) = (BTreeSet::new(), host.now());
        }
        let result = self.upload_files(host).and_then(|tree| self.store_manifest(host, tree));
        // After a failure, the next save need not repeat the uploads that were still running.
        while !self.uploading.is_empty() {
            self.finish_upload(host).ok();
        }
        result
    }

    /// Uploads the segments that have changed, and returns the scan to which they belong.
    fn upload_files(&mut self, host: &mut impl SaveHost) -> io::Result<Tree> {
        let mut scans = 0;
        loop {
            self.check_state(host)?;
            let (tree, mut has_vanished) = (self.dir.scan()?, false);
            let mut segments = segments::split(&tree.files);
            // Small segments come first, so that they are read at nearly the time of the scan.
            segments.sort_by_cached_key(|segment| segment.bytes());
            for segment in segments {
                if !self.is_current(segment, host.file_clock()) {
                    let saved = self.upload_segment(host, segment)?;
                    has_vanished |= saved.found.has_vanished;
                    self.segments.insert(segment.key(), saved);
                }
            }
            // A file that has vanished may have been renamed, or replaced by a newer one that the
            // scan did not see. Without another scan, the save would have neither.
            scans += 1;
            if !has_vanished || scans == SCANS_MAX {
                return Ok(tree);
            }
        }
    }

    /// Whether an earlier upload of a segment can stand for it in this save.
    fn is_current(&self, segment: Segment<'_>, now: SystemTime) -> bool {
        let Some(saved) = self.segments.get(&segment.key()) else { return false };
        // Files that were read soon after a change are read once more when they have settled.
        let is_reliable =
            saved.had_settled || self.state == TaskState::Running && !segment.has_settled(now);
        let is_unchanged = is_reliable && saved.fingerprint == segment.fingerprint();
        !saved.found.has_vanished
            && (saved.save == self.save || is_unchanged)
            && saved.parts.iter().all(|(hash, _)| self.is_uploaded(hash))
    }

    fn upload_segment(
        &mut self,
        host: &mut impl SaveHost,
        segment: Segment<'_>,
    ) -> io::Result<SavedSegment> {
        let (dir, had_settled) = (self.dir.clone(), segment.has_settled(host.file_clock()));
        let (mut reader, mut parts) = (segment.reader(&dir), Vec::new());
        for data in reader.parts() {
            let data = data?;
            let bytes = u32::try_from(data.len()).map_err(io::Error::other)?;
            parts.push((self.upload(host, self.cipher.part_artifact(self.origin, &data))?, bytes));
        }
        let (fingerprint, found) = (segment.fingerprint(), reader.found);
        Ok(SavedSegment { fingerprint, had_settled, save: self.save, found, parts })
    }

    /// Builds and uploads the manifest of a scan whose segments are uploaded, and commits it.
    fn store_manifest(&mut self, host: &mut impl SaveHost, tree: Tree) -> io::Result<()> {
        // A directory that has always been empty has no save, so that `rent --from` can say so.
        if self.stored.is_none() && tree.entries() == 0 {
            self.log_omissions(host, tree.omitted);
            return Ok(());
        }
        let Tree { files, directories, links, mut omitted, .. } = tree;
        let mut manifest = Checkpoint { directories, links, ..Checkpoint::default() };
        let (mut earlier, mut parts) = (mem::take(&mut self.segments), BTreeSet::new());
        for segment in segments::split(&files) {
            let key = segment.key();
            let saved = earlier.remove(&key).expect("every segment of the scan was uploaded");
            manifest.files.extend_from_slice(&saved.found.files);
            omitted.extend_from_slice(&saved.found.omitted);
            for (hash, bytes) in &saved.parts {
                manifest.parts.push(CheckpointPart { sha256: hash.to_vec(), bytes: *bytes });
                parts.insert(*hash);
            }
            self.segments.insert(key, saved);
        }
        let bytes = manifest.files.iter().map(|file| file.bytes).sum();
        check_size(bytes)?;
        let artifact = self.cipher.manifest_artifact(self.origin, &manifest);
        if manifest.parts.len() > PARTS_MAX || artifact.len() as u64 > MANIFEST_BYTES_MAX {
            return Err(limit_error("a save's manifest can list"));
        }
        let hash = self.upload(host, artifact)?;
        while !self.uploading.is_empty() {
            self.finish_upload(host)?;
        }
        // An unchanged manifest is committed too, so that the ledger knows that it is current.
        if let Err(error) = host.commit(hash, bytes) {
            // The ledger now has the old save or the new one, so only their common parts are safe.
            self.sent.retain(|part| parts.contains(part));
            if let Some(stored) = &mut self.stored {
                stored.manifest = Hash::default();
                stored.parts.retain(|part| parts.contains(part));
            }
            self.stored.get_or_insert_default();
            return Err(error);
        }
        self.stored = Some(StoredCheckpoint { manifest: hash, bytes, parts });
        self.sent.clear();
        self.log_omissions(host, omitted);
        Ok(())
    }

    /// Starts uploading an artifact unless it is stored, and returns its hash.
    fn upload(&mut self, host: &mut impl SaveHost, artifact: Vec<u8>) -> io::Result<Hash> {
        self.check_state(host)?;
        let hash = sha256(&[&artifact]);
        if !self.is_uploaded(&hash) {
            if self.uploading.len() == CONCURRENT_UPLOADS {
                self.finish_upload(host)?;
            }
            host.start_upload(hash, artifact);
            self.uploading.push_back(hash);
        }
        Ok(hash)
    }

    fn finish_upload(&mut self, host: &mut impl SaveHost) -> io::Result<()> {
        let hash = self.uploading.pop_front();
        host.finish_upload().map(|()| self.sent.extend(hash))
    }

    /// Whether an artifact is stored, or will be before the current save is committed.
    fn is_uploaded(&self, hash: &Hash) -> bool {
        let is_stored =
            |stored: &StoredCheckpoint| stored.manifest == *hash || stored.parts.contains(hash);
        self.stored.as_ref().is_some_and(is_stored)
            || self.sent.contains(hash)
            || self.uploading.contains(hash)
    }

    fn check_state(&self, host: &impl SaveHost) -> io::Result<()> {
        if host.state() == self.state {
            Ok(())
        } else {
            Err(io::Error::other("the task has left its machine"))
        }
    }

    /// Names the entries that this save has left out and the previous one has not.
    fn log_omissions(&mut self, host: &mut impl SaveHost, omitted: Vec<Omission>) {
        let omitted = BTreeSet::from_iter(omitted);
        let new: Vec<&Omission> = omitted.difference(&self.omitted).collect();
        let describe = |(path, reason): &&Omission| {
            format!("{}/{} ({reason})", self.dir.name, String::from_utf8_lossy(path).escape_debug())
        };
        let mut names: Vec<String> = new.iter().take(NAMED_MAX).map(describe).collect();
        if new.len() > NAMED_MAX {
            names.push(format!("and {} more", new.len() - NAMED_MAX));
        }
        if !names.is_empty() {
            host.log(format!("The save leaves out {}.", names.join(", ")));
        }
        self.omitted = omitted;
    }
}
