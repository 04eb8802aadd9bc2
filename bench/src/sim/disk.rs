//! A simulated in-memory disk with power failures. A write is durable only once its file has been
//! synced, and a power cut keeps or loses each unsynced sector at random.
//!
//! raft-engine lists, locks and syncs its directory without going through its `FileSystem` trait.
//! Those calls reach a real directory, on a memory file system if possible, that holds an empty
//! file for each simulated file. `disk/engine.rs` adapts the disk for raft-engine, and
//! `disk/files.rs` adapts it for snapshots and archives.

mod engine;
mod files;

pub use files::SYNC_FAILURE;

use super::rng::Rng;
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::{self, ErrorKind},
    ops::Range,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

/// The size of a sector in bytes. A sector is written atomically.
const SECTOR_BYTES: usize = 512;

/// A handle to a simulated disk. Clones refer to the same disk.
#[derive(Debug, Clone)]
pub struct Disk {
    inner: Arc<Mutex<Inner>>,
    /// The incarnation of the process that owns this handle. Handles of a crashed process have no
    /// effect.
    incarnation: u64,
}

#[derive(Debug)]
struct Inner {
    rng: Rng,
    files: BTreeMap<u64, File>,
    next_file: u64,
    /// The directory entries that readers see. `safe_names` holds the durable ones.
    names: BTreeMap<PathBuf, u64>,
    safe_names: BTreeMap<PathBuf, u64>,
    /// The directory changes that are not durable yet. A journalling file system keeps their order,
    /// so a power cut loses only the most recent ones.
    renamed: Vec<DirectoryChange>,
    incarnation: u64,
    /// The free space in bytes, or `None` if space is unlimited.
    free_space: Option<usize>,
    /// Whether the next sync of a snapshot or archive file will fail.
    sync_fails: bool,
    /// The number of disk operations until the simulated power failure.
    cut_in: Option<u64>,
    cut: bool,
    counts: DiskCounts,
}

#[derive(Debug, Clone)]
enum DirectoryChange {
    Created(PathBuf, u64),
    Removed(PathBuf),
    Moved(PathBuf, PathBuf),
}

fn rename(names: &mut BTreeMap<PathBuf, u64>, change: DirectoryChange) {
    match change {
        DirectoryChange::Created(path, file) => {
            names.insert(path, file);
        }
        DirectoryChange::Removed(path) => {
            names.remove(&path);
        }
        DirectoryChange::Moved(from, to) => {
            if let Some(file) = names.remove(&from) {
                names.insert(to, file);
            }
        }
    }
}

/// Counts of the operations that a disk has performed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DiskCounts {
    /// The number of writes to the simulated disk.
    pub writes: u64,
    /// The number of syncs of the simulated disk.
    pub syncs: u64,
    /// The number of writes that failed because the disk was full.
    pub refused: u64,
}

/// A file's visible contents and an undo log that restores its durable contents. With an undo log a
/// sync costs nothing, which matters because most writes are synced.
#[derive(Debug, Default)]
struct File {
    /// The contents that a reader sees, followed by implicit zeros up to `len`.
    live: Vec<u8>,
    len: usize,
    /// The length of the file that would survive a power failure.
    safe_len: usize,
    /// The changes to the file since its last sync, in order.
    dirty: Vec<Change>,
    /// The ranges that a failed sync did not write. Readers still see the data and later syncs
    /// succeed, but a power cut loses it.
    lost: Vec<Range<usize>>,
    /// Whether reading the file fails with a bad sector.
    unreadable: bool,
}

/// An entry in a simulated file's undo log, which lets a power failure revert an unsynced change.
#[derive(Debug)]
struct Change {
    /// The offset of the change. `bytes` is the number of bytes written, or 0 for a truncation.
    at: usize,
    bytes: usize,
    /// The contents that were overwritten or truncated.
    before: Vec<u8>,
    /// The length of the file before the change.
    end_before: usize,
}

impl File {
    fn write(&mut self, at: usize, bytes: &[u8]) {
        let (end, end_before) = (at + bytes.len(), self.live.len());
        let before = self.live.get(at..end.min(end_before)).unwrap_or_default().to_vec();
        if at >= end_before {
            self.live.resize(at, 0);
            self.live.extend_from_slice(bytes);
        } else {
            self.live.resize(end.max(end_before), 0);
            self.live[at..end].copy_from_slice(bytes);
        }
        self.len = self.len.max(end);
        self.lost.retain(|lost| lost.start < at || lost.end > end);
        self.dirty.push(Change { at, bytes: bytes.len(), before, end_before });
    }

    fn truncate(&mut self, len: usize) {
        let (before, end_before) =
            (self.live.get(len..).unwrap_or_default().to_vec(), self.live.len());
        self.live.truncate(len);
        self.len = len;
        self.dirty.push(Change { at: len, bytes: 0, before, end_before });
    }

    fn sync(&mut self) {
        self.dirty.clear();
        self.safe_len = self.len;
    }

    fn fail_sync(&mut self) {
        self.lost.extend(
            self.dirty
                .iter()
                .filter(|change| change.bytes > 0)
                .map(|change| change.at..change.at + change.bytes),
        );
        self.sync();
    }

    /// Simulates a power cut. `keeps` decides whether each unsynced sector, and the new length,
    /// reached the disk.
    fn lose_power(&mut self, mut keeps: impl FnMut() -> bool) {
        let dirty = std::mem::take(&mut self.dirty);
        let written = if dirty.is_empty() { Vec::new() } else { self.live.clone() };
        for change in dirty.iter().rev() {
            self.live.resize(change.end_before, 0);
            if !change.before.is_empty() {
                self.live[change.at..change.at + change.before.len()]
                    .copy_from_slice(&change.before);
            }
        }
        for Change { at, bytes, .. } in &dirty {
            let (mut from, end) = (*at, (at + bytes).min(written.len()));
            while from < end {
                let to = ((from / SECTOR_BYTES + 1) * SECTOR_BYTES).min(end);
                if keeps() {
                    if self.live.len() < to {
                        self.live.resize(to, 0);
                    }
                    self.live[from..to].copy_from_slice(&written[from..to]);
                    self.safe_len = self.safe_len.max(to);
                }
                from = to;
            }
        }
        if keeps() {
            self.safe_len = self.safe_len.max(self.len);
        }
        self.live.truncate(self.safe_len);
        self.len = self.safe_len;
        for lost in std::mem::take(&mut self.lost) {
            let (start, end) = (lost.start.min(self.live.len()), lost.end.min(self.live.len()));
            self.live[start..end].fill(0);
        }
    }
}

impl Disk {
    /// Creates an empty simulated disk.
    pub fn new(rng: Rng) -> Self {
        let inner = Inner {
            rng,
            files: BTreeMap::new(),
            next_file: 0,
            names: BTreeMap::new(),
            safe_names: BTreeMap::new(),
            renamed: Vec::new(),
            incarnation: 0,
            free_space: None,
            sync_fails: false,
            cut_in: None,
            cut: false,
            counts: DiskCounts::default(),
        };
        Self { inner: Arc::new(Mutex::new(inner)), incarnation: 0 }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks the disk, provided that this handle's process is alive and has power.
    fn alive(&self) -> Option<MutexGuard<'_, Inner>> {
        let inner = self.lock();
        (inner.incarnation == self.incarnation && !inner.cut).then_some(inner)
    }

    /// Counts one operation towards a scheduled power cut, and locks the disk if the power is still
    /// on.
    fn step(&self) -> Option<MutexGuard<'_, Inner>> {
        let mut inner = self.alive()?;
        if let Some(left) = &mut inner.cut_in {
            *left = left.saturating_sub(1);
            inner.cut = *left == 0;
        }
        (!inner.cut).then_some(inner)
    }

    /// Returns a handle for the next incarnation of the process and invalidates all earlier
    /// handles.
    pub fn next_incarnation(&self) -> Self {
        let mut inner = self.lock();
        inner.incarnation += 1;
        (inner.cut, inner.cut_in) = (false, None);
        Self { inner: Arc::clone(&self.inner), incarnation: inner.incarnation }
    }

    /// Simulates a process crash. If `power` is true, the machine also loses power, so unsynced
    /// data may be lost.
    pub fn crash(&self, power: bool) {
        let mut inner = self.lock();
        inner.incarnation += 1;
        if !power && !inner.cut {
            return;
        }
        let mut rng = inner.rng.fork(1);
        // In a quarter of the cases nothing unsynced survives, in a quarter everything does, and
        // otherwise a random part does.
        let mode = rng.below(4);
        let renamed = std::mem::take(&mut inner.renamed);
        let kept = rng.below(renamed.len() as u64 + 1) as usize;
        renamed.into_iter().take(kept).for_each(|change| rename(&mut inner.safe_names, change));
        inner.names = inner.safe_names.clone();
        let named: BTreeSet<u64> = inner.names.values().copied().collect();
        inner.files.retain(|file, _| named.contains(file));
        for file in inner.files.values_mut() {
            file.lose_power(|| match mode {
                0 => false,
                1 => true,
                _ => rng.one_in(2),
            });
        }
    }

    /// Schedules a power cut at the n-th disk operation from now.
    pub fn cut_in(&self, operations: u64) {
        self.lock().cut_in = Some(operations.max(1));
    }

    /// Cancels a scheduled power cut.
    pub fn cancel_power_cut(&self) {
        self.lock().cut_in = None;
    }

    /// Returns whether the simulated disk has lost power.
    pub fn is_cut(&self) -> bool {
        self.lock().cut
    }

    /// Limits the free space to this many bytes, or removes the limit with `None`.
    pub fn set_free_space(&self, free_space: Option<usize>) {
        self.lock().free_space = free_space;
    }

    /// Returns whether the free space is limited, so that the disk is full or nearly full.
    pub fn is_space_limited(&self) -> bool {
        self.lock().free_space.is_some()
    }

    /// Makes the next sync of a snapshot or archive file fail, so that its data never becomes
    /// durable.
    pub fn fail_sync(&self) {
        self.lock().sync_fails = true;
    }

    /// Makes the last file below a directory unreadable, and returns whether there was such a file.
    pub fn make_last_unreadable(&self, directory: &Path) -> bool {
        let mut inner = self.lock();
        let last = inner
            .names
            .iter()
            .rfind(|(path, _)| path.starts_with(directory))
            .map(|(_, file)| *file);
        last.and_then(|file| inner.files.get_mut(&file))
            .map(|file| file.unreadable = true)
            .is_some()
    }

    /// Flips one random bit in a file below a directory, and returns whether there was such a file.
    /// The machine must be powered off, so that all data is durable.
    pub fn flip_bit(&self, directory: &Path) -> bool {
        let mut inner = self.lock();
        let mut rng = inner.rng.fork(2);
        let below = inner
            .names
            .iter()
            .filter(|(path, _)| path.starts_with(directory))
            .map(|(_, file)| *file);
        let full = |file: &u64| inner.files.get(file).is_some_and(|file| !file.live.is_empty());
        let files: Vec<u64> = below.filter(full).collect();
        if files.is_empty() {
            return false;
        }
        let at = *rng.pick(&files);
        let Some(file) = inner.files.get_mut(&at) else { return false };
        let byte = rng.below(file.live.len() as u64) as usize;
        file.live[byte] ^= 1 << rng.below(8);
        true
    }

    /// Returns the counts of the disk's operations so far.
    pub fn counts(&self) -> DiskCounts {
        self.lock().counts
    }

    /// Returns the total size of all files, in bytes.
    pub fn bytes(&self) -> usize {
        self.lock().files.values().map(|file| file.live.len()).sum()
    }

    /// Makes a real directory contain exactly one empty file for each simulated file in it.
    ///
    /// # Errors
    /// Fails if the real directory cannot be read or written.
    pub fn mirror(&self, directory: &Path) -> io::Result<()> {
        fs::create_dir_all(directory)?;
        let inner = self.lock();
        for entry in fs::read_dir(directory)? {
            let path = entry?.path();
            if !inner.names.contains_key(&path) {
                fs::remove_file(&path)?;
            }
        }
        for path in inner.names.keys().filter(|path| path.parent() == Some(directory)) {
            if !path.exists() {
                fs::File::create(path)?;
            }
        }
        Ok(())
    }
}

impl Inner {
    fn id(&self, path: &Path) -> io::Result<u64> {
        let missing = || io::Error::new(ErrorKind::NotFound, "no such file on the simulated disk");
        self.names.get(path).copied().ok_or_else(missing)
    }

    fn file(&mut self, id: u64) -> io::Result<&mut File> {
        let missing =
            || io::Error::new(ErrorKind::NotFound, "the file is no longer on the simulated disk");
        self.files.get_mut(&id).ok_or_else(missing)
    }

    fn change(&mut self, change: DirectoryChange) {
        rename(&mut self.names, change.clone());
        self.renamed.push(change);
    }

    /// Creates a file, replacing any file of the same name.
    fn create_file(&mut self, path: &Path) -> u64 {
        self.next_file += 1;
        let id = self.next_file;
        self.files.insert(id, File::default());
        self.change(DirectoryChange::Created(path.to_owned(), id));
        id
    }

    /// Syncs a file. As in a journalling file system, this also makes pending directory changes
    /// durable.
    fn sync(&mut self, id: u64) -> io::Result<()> {
        self.counts.syncs += 1;
        self.file(id)?.sync();
        self.sync_names();
        Ok(())
    }

    fn sync_names(&mut self) {
        for change in std::mem::take(&mut self.renamed) {
            rename(&mut self.safe_names, change);
        }
    }

    /// Reserves space for a write and returns the number of bytes that fit, because a real disk
    /// also performs partial writes.
    fn reserve_space(&mut self, bytes: usize) -> io::Result<usize> {
        let Some(free_space) = &mut self.free_space else { return Ok(bytes) };
        let fits = bytes.min(*free_space);
        if fits == 0 && bytes > 0 {
            self.counts.refused += 1;
            // Return Linux's ENOSPC by number, because callers recognise the error that way.
            return Err(io::Error::from_raw_os_error(28));
        }
        *free_space -= fits;
        Ok(fits)
    }

    fn write(&mut self, id: u64, at: usize, bytes: &[u8]) -> io::Result<usize> {
        // Overwriting existing data needs no free space.
        let grows = self.file(id).map(|file| (at + bytes.len()).saturating_sub(file.live.len()))?;
        let fits = bytes.len() - (grows - self.reserve_space(grows)?);
        self.counts.writes += 1;
        self.file(id)?.write(at, &bytes[..fits]);
        Ok(fits)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use matrixai_coordinator::files::Files;

    fn disk() -> Disk {
        Disk::new(Rng::new(1)).next_incarnation()
    }

    fn put(disk: &Disk, path: &str, at: usize, bytes: &[u8]) {
        let mut inner = disk.lock();
        let id = inner.id(Path::new(path)).unwrap_or_else(|_| inner.create_file(Path::new(path)));
        inner.write(id, at, bytes).unwrap();
    }

    fn sync(disk: &Disk, path: &str) {
        let mut inner = disk.lock();
        let id = inner.id(Path::new(path)).unwrap();
        inner.sync(id).unwrap();
    }

    fn bytes_of(disk: &Disk, path: &str) -> Option<Vec<u8>> {
        let mut inner = disk.lock();
        let id = inner.id(Path::new(path)).ok()?;
        inner.file(id).ok().map(|file| file.live.clone())
    }

    #[test]
    fn synced_data_survives_and_unsynced_data_is_lost_by_sector() {
        let mut seen = std::collections::BTreeSet::new();
        for seed in 0..200 {
            let disk = Disk::new(Rng::new(seed)).next_incarnation();
            put(&disk, "a", 0, &[1; 700]);
            sync(&disk, "a");
            put(&disk, "a", 700, &[2; 1_000]);
            disk.crash(true);
            let left = bytes_of(&disk, "a").unwrap();
            assert_eq!(left[..700], [1; 700]);
            // Disk sectors end at bytes 1024 and 1536, so the write spans three sectors.
            for sector in [700..1_024, 1_024..1_536, 1_536..1_700] {
                let part = left.get(sector.start..sector.end.min(left.len())).unwrap_or_default();
                assert!(part.iter().all(|byte| *byte == 2) || part.iter().all(|byte| *byte == 0));
            }
            seen.insert(left.iter().filter(|byte| **byte == 2).count());
        }
        assert_eq!(seen.len(), 8, "every set of sectors is lost at some time");
    }

    #[test]
    fn data_from_a_failed_sync_is_lost_on_power_failure() {
        let disk = disk();
        put(&disk, "a", 0, &[1; 10]);
        sync(&disk, "a");
        put(&disk, "a", 10, &[2; 10]);
        disk.fail_sync();
        let file = Files::reopen(&disk, Path::new("a"));
        let mut file = file.unwrap();
        assert!(file.sync().is_err());
        file.append(&[3; 10]).unwrap();
        file.sync().unwrap();
        assert_eq!(bytes_of(&disk, "a").unwrap()[10..], [[2; 10], [3; 10]].concat());
        disk.crash(true);
        assert_eq!(bytes_of(&disk, "a").unwrap(), [[1; 10], [0; 10], [3; 10]].concat());
        let next = disk.next_incarnation();
        assert!(
            next.make_last_unreadable(Path::new(""))
                && Files::read(&next, Path::new("a"), 0, 1).unwrap_err().is_damage()
        );
    }

    #[test]
    fn a_killed_process_loses_nothing_and_its_handles_do_nothing() {
        let disk = disk();
        put(&disk, "a", 0, b"alpha");
        disk.crash(false);
        assert!(disk.alive().is_none());
        let next = disk.next_incarnation();
        assert_eq!(bytes_of(&next, "a").unwrap(), b"alpha");
        assert!(next.alive().is_some());
    }

    #[test]
    fn the_power_fails_at_the_operation_it_is_told() {
        let disk = disk();
        disk.cut_in(2);
        assert!(disk.step().is_some());
        assert!(disk.step().is_none() && disk.is_cut());
        assert!(disk.alive().is_none());
        disk.crash(false);
        assert!(disk.next_incarnation().step().is_some());
    }

    #[test]
    fn a_full_disk_takes_what_fits_and_then_refuses() {
        let disk = disk();
        put(&disk, "a", 0, b"12345");
        disk.set_free_space(Some(3));
        let mut inner = disk.lock();
        let a = inner.id(Path::new("a")).unwrap();
        assert_eq!(inner.write(a, 5, b"67890").unwrap(), 3);
        assert_eq!(inner.write(a, 8, b"9").unwrap_err().kind(), ErrorKind::StorageFull);
        assert_eq!(inner.write(a, 0, b"abc").unwrap(), 3, "what is there can be written over");
    }

    #[test]
    fn names_are_lost_from_the_end_unless_their_folder_is_synced() {
        let mut seen = BTreeSet::new();
        for seed in 0..50 {
            let disk = Disk::new(Rng::new(seed)).next_incarnation();
            put(&disk, "a", 0, b"old");
            sync(&disk, "a");
            put(&disk, "b", 0, b"new");
            let moved = DirectoryChange::Moved("b".into(), "a".into());
            disk.lock().change(moved);
            disk.crash(true);
            let names: Vec<PathBuf> = disk.lock().names.keys().cloned().collect();
            assert!(names.contains(&"a".into()), "a name that was safe is never lost");
            seen.insert(names.len());
        }
        assert_eq!(seen, [1, 2].into(), "before the new file or after the move, and in between");
    }
}
