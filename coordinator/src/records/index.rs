//! The index over the stored tiles: a manifest and its sorted runs. It is derived data, so any damage
//! only empties it, and [`super::repair`] then builds it again from the files of tiles.
//!
//! A run is synced before the manifest lists it, and is removed after the manifest has stopped doing so.
//! The manifest is replaced atomically.

use super::{
    error::RecordError,
    keys::{KEY_BYTES, Key},
    ranges::Ranges,
    run::{BlockCache, Run, RunInfo, Source, merged, whole_key},
    tile_files::checksum,
};
use crate::files::{Files, FilesError, UNFINISHED, publish};
use matrixai_protocol::Hash;
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
};

/// The version of the keys and of the files. An index of another version is built again.
const FORMAT: u32 = 1;
const MANIFEST: &str = "manifest";
const MANIFEST_BYTES_MAX: usize = 16 << 20;
/// The number of runs of a similar size that are merged. A query reads at most three for each power of
/// four of the number of keys, and each key is rewritten once for each such power.
const FAN_IN: usize = 4;
const FAN_IN_MAX: usize = 64;
/// The free space that a merge leaves for the Raft log, in bytes.
const RESERVED_BYTES: u64 = 64 << 20;

#[derive(Debug, Serialize, Deserialize)]
struct Manifest {
    format: u32,
    history: Hash,
    tiles: Ranges,
    runs: Vec<RunInfo>,
}

/// The contents of the index at one moment.
#[derive(Debug, Clone, Default)]
pub(super) struct Indexed {
    /// The tiles that are durable and whose keys are in the runs.
    pub(super) tiles: Ranges,
    pub(super) runs: Vec<Arc<Run>>,
}

#[derive(Debug)]
pub(super) struct Index {
    dir: PathBuf,
    files: Arc<dyn Files>,
    /// The hash of the cluster's id and its era, which together identify a sequence of tiles.
    history: Hash,
    current: Mutex<Arc<Indexed>>,
    /// This lock serialises changes, so that readers never wait for the disk.
    changing: Mutex<()>,
    next_run: AtomicU64,
    pub(super) cache: BlockCache,
}

impl Index {
    /// Opens the index, or an empty one if it is unusable.
    pub(super) fn open(
        dir: &Path,
        files: Arc<dyn Files>,
        history: Hash,
    ) -> Result<Self, FilesError> {
        files.create_dir(dir)?;
        let mut index = Self {
            dir: dir.to_owned(),
            files,
            history,
            current: Mutex::default(),
            changing: Mutex::default(),
            next_run: AtomicU64::new(0),
            cache: BlockCache::default(),
        };
        let loaded = index.load();
        let is_valid = loaded.is_some();
        let indexed = loaded.unwrap_or_default();
        indexed.runs.iter().for_each(|run| run.set_listed(true));
        let kept: Vec<PathBuf> = indexed.runs.iter().map(|run| index.path(run.info.id)).collect();
        for name in index.files.list(dir)? {
            if !(kept.contains(&dir.join(&name)) || is_valid && name == MANIFEST) {
                index.files.remove(&dir.join(name))?;
            }
        }
        let next_run = indexed.runs.iter().map(|run| run.info.id + 1).max().unwrap_or(0);
        (index.next_run, index.current) = (next_run.into(), Mutex::new(Arc::new(indexed)));
        Ok(index)
    }

    fn load(&self) -> Option<Indexed> {
        let bytes = self.files.read(&self.dir.join(MANIFEST), 0, MANIFEST_BYTES_MAX).ok()?;
        let (sum, body) = bytes.split_first_chunk()?;
        let manifest: Manifest = postcard::from_bytes(body).ok()?;
        let is_whole = |info: &RunInfo| self.files.len(&self.path(info.id)) == Ok(info.bytes());
        let is_valid = *sum == checksum(&[body])
            && (manifest.format, manifest.history) == (FORMAT, self.history)
            && manifest.runs.iter().all(is_whole);
        let run = |info: RunInfo| Arc::new(Run::new(info, self.path(info.id), self.files.clone()));
        is_valid.then(|| Indexed {
            tiles: manifest.tiles,
            runs: manifest.runs.into_iter().map(run).collect(),
        })
    }

    pub(super) fn current(&self) -> Arc<Indexed> {
        Arc::clone(&self.current.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Whether the index's directory has been deleted since it was opened.
    pub(super) fn is_deleted(&self) -> bool {
        matches!(self.files.len(&self.dir), Err(FilesError::Missing { .. }))
    }

    /// Durably creates the index's directory again, and the directory of the records around it.
    pub(super) fn recreate_directory(&self) -> Result<(), FilesError> {
        self.files.create_dir(&self.dir)?;
        self.dir.ancestors().skip(1).take(2).try_for_each(|dir| self.files.sync_dir(dir))
    }

    /// Adds the keys of tiles that are durable.
    pub(super) fn add(&self, tiles: &[u64], mut keys: Vec<Key>) -> Result<(), RecordError> {
        keys.sort_unstable_by_key(whole_key);
        let run = self.write_run(keys.into_iter().rev().map(Ok))?;
        self.change(|indexed| {
            tiles.iter().for_each(|tile| indexed.tiles.insert(*tile..tile + 1));
            indexed.runs.push(run);
        })
    }

    /// Merges the smallest runs that are due, and returns whether there were any. `is_stopping` abandons
    /// the merge.
    pub(super) fn merge(&self, is_stopping: impl Fn() -> bool) -> Result<bool, RecordError> {
        let mut tiers: BTreeMap<u32, Vec<Arc<Run>>> = BTreeMap::new();
        for run in &self.current().runs {
            tiers.entry(run.info.keys.max(1).ilog2() / 2).or_default().push(Arc::clone(run));
        }
        let Some(mut runs) = tiers.into_values().find(|runs| runs.len() >= FAN_IN) else {
            return Ok(false);
        };
        runs.truncate(FAN_IN_MAX);
        let needed = runs.iter().map(|run| run.info.bytes()).sum::<u64>() + RESERVED_BYTES;
        if self.files.free(&self.dir)? < needed {
            return Err(FilesError::NoSpace { path: self.dir.clone(), needed }.into());
        }
        let sources =
            runs.iter().map(|run| Box::new(run.keys_from([0xff; KEY_BYTES], None)) as Source<'_>);
        let keys = merged(sources.collect(), whole_key);
        let run = self.write_run(
            keys.map(|key| if is_stopping() { Err(RecordError::Fetching) } else { key }),
        )?;
        self.change(|indexed| {
            let before = indexed.runs.len();
            indexed.runs.retain(|of| !runs.iter().any(|merged| Arc::ptr_eq(merged, of)));
            // The index may have been emptied during the merge.
            indexed.runs.extend((indexed.runs.len() < before).then_some(run));
        })?;
        Ok(true)
    }

    /// Empties the index, unless it has changed since it was `damaged`.
    pub(super) fn clear(&self, damaged: &Arc<Indexed>) {
        let _changing = self.changing.lock().unwrap_or_else(PoisonError::into_inner);
        if Arc::ptr_eq(damaged, &self.current()) {
            // If the manifest stays, the next start-up finds that its runs are missing.
            self.files.remove(&self.dir.join(MANIFEST)).ok();
            damaged.runs.iter().for_each(|run| run.set_listed(false));
            *self.current.lock().unwrap_or_else(PoisonError::into_inner) = Arc::default();
        }
    }

    fn write_run(
        &self,
        keys: impl Iterator<Item = Result<Key, RecordError>>,
    ) -> Result<Arc<Run>, RecordError> {
        let id = self.next_run.fetch_add(1, Ordering::Relaxed);
        let run = Run::write((id, self.path(id)), self.files.clone(), keys)?;
        self.files.sync_dir(&self.dir)?;
        Ok(Arc::new(run))
    }

    fn change(&self, change: impl FnOnce(&mut Indexed)) -> Result<(), RecordError> {
        let _changing = self.changing.lock().unwrap_or_else(PoisonError::into_inner);
        let before = self.current();
        let mut after = Indexed::clone(&before);
        change(&mut after);
        let runs = after.runs.iter().map(|run| run.info).collect();
        let manifest =
            Manifest { format: FORMAT, history: self.history, tiles: after.tiles.clone(), runs };
        let body =
            postcard::to_vec(&manifest).map_err(|error| RecordError::Damaged(error.to_string()))?;
        let unfinished = self.dir.join(format!("{MANIFEST}{UNFINISHED}"));
        let mut file = self.files.create(&unfinished)?;
        file.append(&[&checksum(&[&body])[..], &body].concat())?;
        file.sync()?;
        publish(self.files.as_ref(), &unfinished, &self.dir.join(MANIFEST))?;
        before.runs.iter().for_each(|run| run.set_listed(false));
        after.runs.iter().for_each(|run| run.set_listed(true));
        *self.current.lock().unwrap_or_else(PoisonError::into_inner) = Arc::new(after);
        Ok(())
    }

    fn path(&self, run: u64) -> PathBuf {
        self.dir.join(format!("{run}.run"))
    }
}
