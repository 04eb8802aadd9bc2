//! The store of records, and the two threads that write its tiles and merge its index.

use super::{
    error::RecordError,
    index::{Index, Indexed},
    keys::{self, Key},
    ranges::Ranges,
    tile_files::{Body, TileFiles},
};
use crate::{
    files::{Files, FilesError},
    telemetry::Metrics,
};
use matrixai_protocol::Hash;
use matrixai_state::{State, records::Tile};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::Range,
    path::Path,
    sync::{
        Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};
use tokio::sync::Notify;

/// The size of the queued tiles in bytes from which whoever adds another one waits for the writer.
const QUEUE_BYTES_MAX: usize = 32 << 20;
/// The time for which the writer collects tiles, unless somebody waits for it. Small runs would be
/// merged repeatedly.
const BATCH_WAIT: Duration = Duration::from_millis(500);
/// The delay before a failed write or merge is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The size of the decoded tiles that are cached, in bytes.
const CACHE_BYTES_MAX: usize = 4 << 20;
/// The name under which the directory is reported when its disk is full.
const DISK: &str = "records";

/// A tile whose keys are not in the index.
#[derive(Debug)]
pub(super) struct Unindexed {
    pub(super) tile: Arc<Tile>,
    keys: OnceLock<Result<Vec<Key>, RecordError>>,
}

impl Unindexed {
    fn new(tile: Tile) -> Arc<Self> {
        Arc::new(Self { tile: Arc::new(tile), keys: OnceLock::new() })
    }

    /// Returns the tile's keys in ascending order.
    pub(super) fn keys(&self) -> Result<&[Key], RecordError> {
        self.keys.get_or_init(|| keys::of_tile(&self.tile)).as_deref().map_err(Clone::clone)
    }
}

#[derive(Debug, Default)]
struct Queue {
    tiles: BTreeMap<u64, Arc<Unindexed>>,
    bytes: usize,
    /// The number of tiles ever added, and how many of the first of them are durable.
    added: u64,
    written: u64,
    is_urgent: bool,
    /// The number of failed writes, and the error if the last write has failed.
    failures: u64,
    error: Option<RecordError>,
    /// The indexed tiles that could not be read.
    damaged: BTreeSet<u64>,
    /// The tiles that no coordinator had when they were asked. Some may have been found since.
    lost: Ranges,
}

/// What a store holds at one moment.
#[derive(Debug)]
pub(super) struct Holdings {
    pub(super) indexed: Arc<Indexed>,
    pub(super) queued: BTreeMap<u64, Arc<Unindexed>>,
    pub(super) lost: Ranges,
}

impl Holdings {
    /// Returns the ranges of the first `tiles` tiles that are neither indexed nor queued.
    pub(super) fn gaps(&self, tiles: u64) -> Vec<Range<u64>> {
        let mut present = self.indexed.tiles.clone();
        self.queued.keys().for_each(|tile| present.insert(*tile..tile + 1));
        present.gaps(tiles)
    }
}

/// This coordinator's records.
#[derive(Debug)]
pub(crate) struct RecordStore {
    pub(super) files: TileFiles,
    pub(super) index: Index,
    queue: Mutex<Queue>,
    changed: Condvar,
    is_stopping: AtomicBool,
    /// Whether the last sync has failed, after which a frame that can be read may not be on the disk.
    is_unsynced: AtomicBool,
    threads: Mutex<Vec<JoinHandle<()>>>,
    /// The recently read tiles, with the newest use last.
    cache: Mutex<VecDeque<Arc<Tile>>>,
    /// The open tile of a recent view, with the position after its last record.
    open_tile: Mutex<Option<(u64, Arc<Unindexed>)>>,
    /// This wakes the task that fetches and repairs tiles.
    pub(super) needs_repair: Notify,
    metrics: Arc<Metrics>,
}

impl RecordStore {
    /// Opens the records of the cluster and era with the hash `history`, and starts the threads. This
    /// reads only the manifest of the index.
    ///
    /// # Errors
    /// Fails if a directory or a thread cannot be created.
    pub(crate) fn open(
        dir: &Path,
        files: Arc<dyn Files>,
        history: Hash,
        metrics: Arc<Metrics>,
    ) -> Result<Arc<Self>, FilesError> {
        let index = Index::open(&dir.join("index"), files.clone(), history)?;
        dir.parent().map_or(Ok(()), |parent| files.sync_dir(parent))?;
        let store = Arc::new(Self {
            files: TileFiles::new(dir, files),
            index,
            queue: Mutex::default(),
            changed: Condvar::new(),
            is_stopping: AtomicBool::new(false),
            is_unsynced: AtomicBool::new(false),
            threads: Mutex::default(),
            cache: Mutex::default(),
            open_tile: Mutex::default(),
            needs_repair: Notify::new(),
            metrics,
        });
        for (name, work) in [("records", Self::write_all as fn(&Self)), ("merge", Self::merge_all)]
        {
            let own = Arc::clone(&store);
            let thread = thread::Builder::new().name(name.to_owned()).spawn(move || work(&own));
            lock(&store.threads).push(thread.map_err(|error| FilesError::Io {
                action: "start a thread for",
                path: dir.to_owned(),
                detail: error.to_string(),
            })?);
        }
        Ok(store)
    }

    /// Stops the threads and waits for them. Queued tiles are dropped, because a restart replays them.
    pub(crate) fn stop(&self) {
        let queue = lock(&self.queue);
        self.is_stopping.store(true, Ordering::Relaxed);
        self.changed.notify_all();
        drop(queue);
        // A thread that has panicked has already reported it.
        lock(&self.threads).drain(..).for_each(|thread| drop(thread.join()));
    }

    /// Queues tiles, which queries find from now on. Blocks while the queue is full. If the disk refuses
    /// writes, the tiles stay in memory instead, as their rows did before.
    pub(crate) fn add(&self, tiles: Vec<Tile>) {
        for tile in tiles {
            let mut queue =
                self.wait(|queue| queue.bytes >= QUEUE_BYTES_MAX && queue.error.is_none());
            queue.bytes += size(&tile);
            queue.added += 1;
            queue.is_urgent |= queue.bytes >= QUEUE_BYTES_MAX / 8;
            if let Some(old) = queue.tiles.insert(tile.number(), Unindexed::new(tile)) {
                queue.bytes -= size(&old.tile);
            }
            self.changed.notify_all();
        }
    }

    /// Blocks until the tiles that have been added so far are durable.
    ///
    /// # Errors
    /// Fails if the next attempt to write them fails, or if the store stops first.
    pub(crate) fn wait_durable(&self) -> Result<(), RecordError> {
        let mut queue = lock(&self.queue);
        let (added, failures) = (queue.added, queue.failures);
        queue.is_urgent |= queue.written < added;
        self.changed.notify_all();
        drop(queue);
        let queue = self.wait(|queue| queue.written < added && queue.failures == failures);
        if queue.written >= added {
            return Ok(());
        }
        Err(queue.error.clone().unwrap_or(RecordError::Fetching))
    }

    /// Checks that the last write has succeeded.
    pub(super) fn check_writable(&self) -> Result<(), RecordError> {
        lock(&self.queue).error.clone().map_or(Ok(()), Err)
    }

    /// Returns the number of a state's tiles that this coordinator lacks, cannot read or cannot write.
    pub(crate) fn missing_tiles(&self, state: &State) -> u64 {
        let tiles = state.sealed_tiles();
        let wanted: u64 = self.wanted(tiles).iter().map(|gap| gap.end - gap.start).sum();
        let queue = lock(&self.queue);
        let unwritten = queue.error.as_ref().map_or(0, |_| queue.tiles.range(..tiles).count());
        wanted + unwritten as u64
    }

    /// Returns the ranges of the first `tiles` tiles that are missing or damaged, in ascending order.
    pub(super) fn wanted(&self, tiles: u64) -> Vec<Range<u64>> {
        let holdings = self.holdings();
        let mut wanted = holdings.gaps(tiles);
        let queue = lock(&self.queue);
        let damaged = queue.damaged.range(..tiles).filter(|tile| {
            holdings.indexed.tiles.contains(**tile) && !holdings.queued.contains_key(tile)
        });
        wanted.extend(damaged.map(|tile| *tile..tile + 1));
        wanted.sort_unstable_by_key(|range| range.start);
        wanted
    }

    pub(super) fn holdings(&self) -> Holdings {
        // The writer indexes a tile before it takes it from the queue, so this order misses none.
        let queue = lock(&self.queue);
        Holdings {
            queued: queue.tiles.clone(),
            lost: queue.lost.clone(),
            indexed: self.index.current(),
        }
    }

    pub(super) fn mark_lost(&self, tiles: Range<u64>) {
        lock(&self.queue).lost.insert(tiles);
    }

    /// Returns a view's open tile, if it has one.
    pub(super) fn open_tile(&self, view: &State) -> Option<Arc<Unindexed>> {
        let mut cached = lock(&self.open_tile);
        if cached.as_ref().is_none_or(|(end, _)| *end != view.records_end()) {
            *cached = view.open_tile().map(|tile| (view.records_end(), Unindexed::new(tile)));
        }
        cached.as_ref().map(|(_, tile)| Arc::clone(tile))
    }

    /// Returns the stored form of an indexed tile. A tile that cannot be read is marked for repair.
    pub(super) fn body(&self, number: u64) -> Result<Body, RecordError> {
        let absent = || RecordError::Damaged(format!("tile {number} is missing from its file"));
        let error = match self.files.read(number).and_then(|body| body.ok_or_else(absent)) {
            Err(error) if error.is_damage() => error,
            read => return read,
        };
        let mut queue = lock(&self.queue);
        if queue.damaged.insert(number) {
            tracing::error!(%error, "a tile of records is damaged; fetching it from a peer");
            self.needs_repair.notify_one();
        }
        Err(if queue.lost.contains(number) { RecordError::Lost } else { RecordError::Fetching })
    }

    /// Returns an indexed tile.
    pub(super) fn tile(&self, number: u64) -> Result<Arc<Tile>, RecordError> {
        let cached = lock(&self.cache).iter().rfind(|tile| tile.number() == number).cloned();
        if let Some(tile) = cached {
            return Ok(tile);
        }
        let tile = Arc::new(self.body(number)?.decode()?);
        let mut cache = lock(&self.cache);
        cache.push_back(Arc::clone(&tile));
        let mut bytes: usize = cache.iter().map(|tile| size(tile)).sum();
        while bytes > CACHE_BYTES_MAX && cache.len() > 1 {
            bytes -= cache.pop_front().map_or(0, |oldest| size(&oldest));
        }
        Ok(tile)
    }

    /// Discards an index that has proven to be damaged, so that it is built again.
    pub(super) fn discard_index(&self, damaged: &Arc<Indexed>, reason: &RecordError) {
        tracing::error!(%reason, "the index of the records is damaged; building it again");
        self.index.clear(damaged);
        self.needs_repair.notify_one();
    }

    /// Starts again with an empty index if its directory, or that of all records, has been deleted. No
    /// write could succeed otherwise, and so no snapshot.
    pub(super) fn recreate_if_deleted(&self) -> Result<(), RecordError> {
        if self.index.is_deleted() {
            let reason = RecordError::Damaged("its directory has been deleted".to_owned());
            self.discard_index(&self.index.current(), &reason);
            self.index.recreate_directory()?;
        }
        Ok(())
    }

    fn write_all(&self) {
        while !self.is_stopping() {
            let queue = self.wait(|queue| queue.tiles.is_empty());
            let is_idle = |queue: &mut Queue| !queue.is_urgent && !self.is_stopping();
            let waited = self.changed.wait_timeout_while(queue, BATCH_WAIT, is_idle);
            let mut queue = waited.unwrap_or_else(PoisonError::into_inner).0;
            let (batch, added) = (queue.tiles.clone(), queue.added);
            queue.is_urgent = false;
            drop(queue);
            let written = self.write(&batch);
            self.report(&written);
            let mut queue = lock(&self.queue);
            queue.error = written.err();
            if queue.error.is_some() {
                queue.failures += 1;
                self.changed.notify_all();
                drop(queue);
                self.pause();
                continue;
            }
            for (number, tile) in batch {
                queue.damaged.remove(&number);
                if queue.tiles.get(&number).is_some_and(|of| Arc::ptr_eq(of, &tile)) {
                    queue.tiles.remove(&number);
                    queue.bytes -= size(&tile.tile);
                }
            }
            queue.written = added;
            self.changed.notify_all();
        }
    }

    fn write(&self, batch: &BTreeMap<u64, Arc<Unindexed>>) -> Result<(), RecordError> {
        self.recreate_if_deleted()?;
        let has_failed = self.is_unsynced.load(Ordering::Relaxed);
        for (number, Unindexed { tile, .. }) in batch.iter().map(|(number, of)| (*number, &**of)) {
            let stored = match self.files.read(number) {
                Err(error) if error.is_damage() => None,
                read => read?,
            };
            let is_same = stored.map(|body| {
                body.split()
                    .is_ok_and(|(before, root, _)| (&before, root) == (&tile.before, tile.root))
            });
            if is_same == Some(false) && self.index.current().tiles.contains(number) {
                let reason = RecordError::Damaged(format!("tile {number} is from another log"));
                self.discard_index(&self.index.current(), &reason);
                lock(&self.cache).clear();
            }
            if is_same != Some(true) || has_failed {
                self.files.append(&Body::encode(tile)?)?;
            }
        }
        let synced = self.files.sync(batch.keys().copied());
        self.is_unsynced.store(synced.is_err(), Ordering::Relaxed);
        synced?;
        let (indexed, mut numbers, mut keys) = (self.index.current(), Vec::new(), Vec::new());
        for (number, tile) in batch.iter().filter(|(number, _)| !indexed.tiles.contains(**number)) {
            numbers.push(*number);
            keys.extend_from_slice(tile.keys()?);
        }
        if numbers.is_empty() { Ok(()) } else { self.index.add(&numbers, keys) }
    }

    fn report(&self, written: &Result<(), RecordError>) {
        match written {
            Ok(()) => self.metrics.full_disks.record(DISK, Ok(())),
            Err(RecordError::File(error)) => self.metrics.full_disks.record::<()>(DISK, Err(error)),
            Err(_) => {}
        }
        if let Err(error) = written
            && lock(&self.queue).error.is_none()
        {
            tracing::error!(%error, "cannot write records; no snapshot is saved until that succeeds");
        }
    }

    fn merge_all(&self) {
        let mut has_warned = false;
        while !self.is_stopping() {
            let (written, indexed) = (lock(&self.queue).written, self.index.current());
            match self.index.merge(|| self.is_stopping()) {
                Ok(true) => has_warned = false,
                Ok(false) => drop(self.wait(|queue| queue.written == written)),
                Err(error) if error.is_damage() => self.discard_index(&indexed, &error),
                Err(error) => {
                    if !std::mem::replace(&mut has_warned, true) && !self.is_stopping() {
                        tracing::warn!(%error, "cannot merge the index of the records; trying again");
                    }
                    self.pause();
                }
            }
        }
    }

    /// Locks the queue once `is_blocked` is false or the store is stopping.
    fn wait(&self, is_blocked: impl Fn(&Queue) -> bool) -> MutexGuard<'_, Queue> {
        let is_blocked = |queue: &mut Queue| is_blocked(queue) && !self.is_stopping();
        self.changed
            .wait_while(lock(&self.queue), is_blocked)
            .unwrap_or_else(PoisonError::into_inner)
    }

    fn pause(&self) {
        drop(
            self.changed
                .wait_timeout_while(lock(&self.queue), RETRY_DELAY, |_| !self.is_stopping()),
        );
    }

    fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed)
    }
}

fn size(tile: &Tile) -> usize {
    tile.records.iter().map(|record| record.len()).sum()
}

/// Locks a mutex, ignoring poisoning, because no change to its contents can panic halfway.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
