//! A sorted run: an immutable file of keys, stored as a B-tree that is written from the leaves up.
//! Writing and reading need memory for only one block of each level.
//!
//! A block is a checksum (8 bytes), its level (1 byte) and its entries. An entry is the number of bytes
//! that its key shares with the previous one (1 byte), and the rest of that key. Above the leaves, the
//! key is a child's last one, and the child's offset (u64 LE) and length (u32 LE) follow. Keys are in
//! descending order, because every list is read newest first.

use super::{
    error::RecordError,
    keys::{KEY_BYTES, Key},
    tile_files::checksum,
};
use crate::files::{AppendFile, Files};
use serde::{Deserialize, Serialize};
use std::{
    collections::HashMap,
    path::PathBuf,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};

/// The number of entries in a block, which then has 2 to 5 KiB.
const BLOCK_ENTRIES: usize = 128;
/// The size of the write buffer, in bytes.
const WRITE_BYTES: usize = 1 << 18;
/// The number of blocks in each of the cache's two generations, which makes at most 6 MiB in all.
const CACHED_BLOCKS: usize = 512;

/// The offset and the length of a block, in bytes.
type Extent = (u64, u32);

/// The description of a run in the index's manifest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RunInfo {
    pub(super) id: u64,
    pub(super) keys: u64,
    root: Extent,
}

impl RunInfo {
    /// Returns the size of the file, whose last block is the root.
    pub(super) fn bytes(&self) -> u64 {
        self.root.0 + u64::from(self.root.1)
    }
}

#[derive(Debug, Default)]
struct Block {
    keys: Vec<Key>,
    /// The child of each key. A leaf has none.
    children: Vec<Extent>,
}

impl Block {
    fn encode(&self, level: u8) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(BLOCK_ENTRIES * (KEY_BYTES + 1) + 9);
        bytes.extend_from_slice(&[0, 0, 0, 0, 0, 0, 0, 0, level]);
        let mut previous = &[0; KEY_BYTES];
        for (at, key) in self.keys.iter().enumerate() {
            let shared = key.iter().zip(previous).take_while(|(one, other)| one == other).count();
            bytes.push(shared as u8);
            bytes.extend_from_slice(&key[shared..]);
            if let Some((offset, length)) = self.children.get(at) {
                bytes.extend_from_slice(&offset.to_le_bytes());
                bytes.extend_from_slice(&length.to_le_bytes());
            }
            previous = key;
        }
        let sum = checksum(&[&bytes[8..]]);
        bytes[..8].copy_from_slice(&sum);
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (sum, body) = bytes.split_first_chunk()?;
        let (level, mut rest) = body.split_first().filter(|_| *sum == checksum(&[body]))?;
        let keys = Vec::with_capacity(BLOCK_ENTRIES);
        let (mut block, mut key) = (Self { keys, children: Vec::new() }, [0; KEY_BYTES]);
        while let Some((shared, after)) = rest.split_first() {
            let own = key.get_mut(usize::from(*shared)..)?;
            let (suffix, after) = after.split_at_checked(own.len())?;
            own.copy_from_slice(suffix);
            block.keys.push(key);
            rest = after;
            if *level > 0 {
                let (offset, after) = rest.split_first_chunk()?;
                let (length, after) = after.split_first_chunk()?;
                block.children.push((u64::from_le_bytes(*offset), u32::from_le_bytes(*length)));
                rest = after;
            }
        }
        Some(block)
    }
}

/// The recently used blocks of all runs. When the newer generation is full, the older one is dropped.
#[derive(Debug, Default)]
pub(super) struct BlockCache(Mutex<[Generation; 2]>);

/// Blocks by their run and their offset.
type Generation = HashMap<(u64, u64), Arc<Block>>;

impl BlockCache {
    fn get(&self, at: (u64, u64)) -> Option<Arc<Block>> {
        let mut generations = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(block) = generations[0].get(&at) {
            return Some(Arc::clone(block));
        }
        let block = generations[1].remove(&at)?;
        drop(generations);
        self.insert(at, Arc::clone(&block));
        Some(block)
    }

    fn insert(&self, at: (u64, u64), block: Arc<Block>) {
        let [newer, older] = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if newer.len() >= CACHED_BLOCKS {
            *older = std::mem::take(newer);
        }
        newer.insert(at, block);
    }
}

/// A run's file. Unless the manifest lists the run, the file is removed when its last reader is done.
#[derive(Debug)]
pub(super) struct Run {
    pub(super) info: RunInfo,
    path: PathBuf,
    files: Arc<dyn Files>,
    is_listed: AtomicBool,
}

impl Run {
    pub(super) fn new(info: RunInfo, path: PathBuf, files: Arc<dyn Files>) -> Self {
        Self { info, path, files, is_listed: AtomicBool::new(false) }
    }

    /// Writes and syncs a run of keys that are in descending order. Repeated keys are stored once.
    pub(super) fn write(
        (id, path): (u64, PathBuf),
        files: Arc<dyn Files>,
        keys: impl Iterator<Item = Result<Key, RecordError>>,
    ) -> Result<Self, RecordError> {
        // After a failure, dropping the run removes its file.
        let mut run = Self::new(RunInfo { id, keys: 0, root: (0, 0) }, path, files);
        let file = run.files.create(&run.path)?;
        let mut writer =
            Writer { file, buffer: Vec::new(), offset: 0, levels: vec![Block::default()] };
        let mut previous = None;
        for key in keys {
            let key = key?;
            if previous.replace(key) != Some(key) {
                writer.push(0, key, None)?;
                run.info.keys += 1;
            }
        }
        run.info.root = writer.finish()?;
        Ok(run)
    }

    pub(super) fn set_listed(&self, is_listed: bool) {
        self.is_listed.store(is_listed, Ordering::Release);
    }

    /// Returns the keys up to `last`, in descending order.
    pub(super) fn keys_from<'a>(&'a self, last: Key, cache: Option<&'a BlockCache>) -> Keys<'a> {
        Keys { run: self, cache, last, path: Vec::new(), next_block: Some(self.info.root) }
    }

    fn block(
        &self,
        (offset, length): Extent,
        cache: Option<&BlockCache>,
    ) -> Result<Arc<Block>, RecordError> {
        if let Some(block) = cache.and_then(|cache| cache.get((self.info.id, offset))) {
            return Ok(block);
        }
        let block = Block::decode(&self.files.read(&self.path, offset, length as usize)?);
        let corrupt = || RecordError::Damaged(format!("{} is corrupt", self.path.display()));
        let block = Arc::new(block.ok_or_else(corrupt)?);
        cache
            .into_iter()
            .for_each(|cache| cache.insert((self.info.id, offset), Arc::clone(&block)));
        Ok(block)
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        if !self.is_listed.load(Ordering::Acquire) {
            // If this fails, the next start-up removes the file.
            self.files.remove(&self.path).ok();
        }
    }
}

/// An iterator over the keys of a run, which ends after an error.
#[derive(Debug)]
pub(super) struct Keys<'a> {
    run: &'a Run,
    cache: Option<&'a BlockCache>,
    last: Key,
    /// The blocks from the root down, each with the place of its next entry.
    path: Vec<(Arc<Block>, usize)>,
    next_block: Option<Extent>,
}

impl Iterator for Keys<'_> {
    type Item = Result<Key, RecordError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(extent) = self.next_block.take() {
                match self.run.block(extent, self.cache) {
                    Ok(block) => {
                        let first = block.keys.partition_point(|key| *key > self.last);
                        self.path.push((block, first));
                    }
                    Err(error) => {
                        self.path.clear();
                        return Some(Err(error));
                    }
                }
            }
            let (block, place) = self.path.last_mut()?;
            let (key, child) =
                (block.keys.get(*place).copied(), block.children.get(*place).copied());
            *place += 1;
            match (key, child) {
                (None, _) => drop(self.path.pop()),
                (Some(key), None) => return Some(Ok(key)),
                (Some(_), Some(child)) => self.next_block = Some(child),
            }
        }
    }
}

struct Writer {
    file: Box<dyn AppendFile>,
    buffer: Vec<u8>,
    offset: u64,
    /// The unfinished block of each level, starting with the leaf.
    levels: Vec<Block>,
}

impl Writer {
    fn push(&mut self, level: usize, key: Key, child: Option<Extent>) -> Result<(), RecordError> {
        if level == self.levels.len() {
            self.levels.push(Block::default());
        }
        if self.levels[level].keys.len() == BLOCK_ENTRIES {
            self.close(level)?;
        }
        self.levels[level].keys.push(key);
        self.levels[level].children.extend(child);
        Ok(())
    }

    /// Writes a level's block, and adds it to its parent.
    fn close(&mut self, level: usize) -> Result<(), RecordError> {
        let Some(last) = self.levels[level].keys.last().copied() else { return Ok(()) };
        let extent = self.write(level)?;
        self.push(level + 1, last, Some(extent))
    }

    fn write(&mut self, level: usize) -> Result<Extent, RecordError> {
        let (block, offset) = (&mut self.levels[level], self.offset);
        let bytes = block.encode(level as u8);
        block.keys.clear();
        block.children.clear();
        self.offset += bytes.len() as u64;
        self.buffer.extend_from_slice(&bytes);
        if self.buffer.len() >= WRITE_BYTES {
            self.file.append(&self.buffer)?;
            self.buffer.clear();
        }
        Ok((offset, bytes.len() as u32))
    }

    /// Writes the remaining blocks, and returns the root.
    fn finish(mut self) -> Result<Extent, RecordError> {
        let mut level = 0;
        while level + 1 < self.levels.len() {
            self.close(level)?;
            level += 1;
        }
        let root = self.write(level)?;
        self.file.append(&self.buffer)?;
        self.file.sync()?;
        Ok(root)
    }
}

/// A source of keys in descending order.
pub(super) type Source<'a> = Box<dyn Iterator<Item = Result<Key, RecordError>> + 'a>;

/// Merges sources whose keys are in descending order of `rank`.
pub(super) fn merged<'a, R: Ord + 'a>(
    mut sources: Vec<Source<'a>>,
    rank: fn(&Key) -> R,
) -> impl Iterator<Item = Result<Key, RecordError>> + 'a {
    let mut heads = std::collections::BinaryHeap::new();
    let mut unread: Vec<usize> = (0..sources.len()).collect();
    std::iter::from_fn(move || {
        while let Some(source) = unread.pop() {
            match sources[source].next() {
                Some(Ok(key)) => heads.push((rank(&key), source, key)),
                Some(Err(error)) => return Some(Err(error)),
                None => {}
            }
        }
        let (_, source, key) = heads.pop()?;
        unread.push(source);
        Some(Ok(key))
    })
}

/// Returns two numbers that sort like a key, and are faster to compare.
pub(super) fn whole_key(key: &Key) -> [u128; 2] {
    let (halves, _) = key.as_chunks::<16>();
    [u128::from_be_bytes(halves[0]), u128::from_be_bytes(halves[1])]
}
