//! The files of tiles. Each file is for 256 consecutive tiles, and is a sequence of frames in any order.
//! A later frame of a tile replaces an earlier one, so a repair only appends.
//!
//! | field of a frame | contents |
//! |---|---|
//! | magic | `MAIT` |
//! | number, length | the tile's number (u64 LE), and the length of the body (u32 LE) |
//! | header checksum | 8 bytes of SHA-256 over the frame's offset (u64 LE) and the three fields before |
//! | body checksum | 8 bytes of SHA-256 over the body |
//! | body | the peaks over the earlier tiles, the tile's root, and its records compressed with Zstandard |
//!
//! Before compression, each record is preceded by its length (u32 LE).

use super::{error::RecordError, ranges::Ranges};
use crate::files::{Files, FilesError, OsFiles, stub_of};
use matrixai_protocol::{Hash, sha256};
use matrixai_state::records::{Peaks, TILE_BYTES_MAX, TILE_RECORDS, Tile};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
};

/// The number of tiles that one file is for.
pub(super) const FILE_TILES: u64 = 256;
/// The subdirectory for the files of a backup, whose tiles are verified before they are used.
pub(crate) const IMPORT: &str = "import";
const MAGIC: &[u8; 4] = b"MAIT";
const HEADER_BYTES: usize = 4 + 8 + 4 + 8;
const CHECKSUM_BYTES: usize = 8;
/// The fastest level of Zstandard that still finds the repeated fields of similar jobs.
const COMPRESSION_LEVEL: i32 = 1;
/// The number of files whose tables of frames stay in memory, each with 4 KiB.
const TABLES_MAX: usize = 1_024;
/// The size of each read when a damaged file is searched for its next frame, in bytes.
const SEARCH_BYTES: usize = 1 << 20;

/// A tile in its stored form.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Body {
    pub(super) number: u64,
    pub(super) bytes: Vec<u8>,
}

impl Body {
    pub(super) fn encode(tile: &Tile) -> Result<Self, RecordError> {
        let mut plain = Vec::new();
        for record in &tile.records {
            plain.extend_from_slice(&(record.len() as u32).to_le_bytes());
            plain.extend_from_slice(record);
        }
        let packed = zstd::bulk::compress(&plain, COMPRESSION_LEVEL)
            .map_err(|error| RecordError::Damaged(format!("cannot compress a tile: {error}")))?;
        let bytes = [tile.before.hashes().as_flattened(), &tile.root, &packed].concat();
        Ok(Self { number: tile.number(), bytes })
    }

    /// Returns the peaks over the earlier tiles and this tile's root, and then the compressed records.
    pub(super) fn split(&self) -> Result<(Peaks, Hash, &[u8]), RecordError> {
        let split = || {
            let (peaks, rest) =
                self.bytes.split_at_checked(32 * self.number.count_ones() as usize)?;
            let (root, packed) = rest.split_first_chunk()?;
            Some((Peaks::new(self.number, peaks.as_chunks().0.to_vec())?, *root, packed))
        };
        split().ok_or_else(|| self.malformed())
    }

    /// Decodes the tile, without comparing its records with its root.
    pub(super) fn decode(&self) -> Result<Tile, RecordError> {
        let (before, root, packed) = self.split()?;
        let size = zstd::zstd_safe::get_frame_content_size(packed).ok().flatten();
        let size = size.filter(|size| *size <= TILE_BYTES_MAX as u64);
        let plain = size.and_then(|size| zstd::bulk::decompress(packed, size as usize).ok());
        let plain = plain.ok_or_else(|| self.malformed())?;
        let (mut rest, mut records) = (plain.as_slice(), Vec::new());
        while let Some((length, after)) = rest.split_first_chunk()
            && let Some((record, after)) =
                after.split_at_checked(u32::from_le_bytes(*length) as usize)
            && (records.len() as u64) < TILE_RECORDS
        {
            records.push(record.into());
            rest = after;
        }
        if !rest.is_empty() || records.is_empty() {
            return Err(self.malformed());
        }
        Ok(Tile { before, root, records })
    }

    fn malformed(&self) -> RecordError {
        RecordError::Damaged(format!("tile {} is malformed", self.number))
    }
}

/// The positions of the frames in one file.
#[derive(Debug, Clone)]
struct Table {
    /// The offset of each tile's newest frame and the length of its body, which is 0 if it has none.
    frames: Vec<(u64, u32)>,
    /// The offset at which the next frame belongs.
    end: u64,
}

/// The directory with the files of tiles. Only one thread may append.
#[derive(Debug)]
pub(super) struct TileFiles {
    dir: PathBuf,
    files: Arc<dyn Files>,
    tables: Mutex<BTreeMap<u64, Table>>,
}

impl TileFiles {
    pub(super) fn new(dir: &Path, files: Arc<dyn Files>) -> Self {
        Self { dir: dir.to_owned(), files, tables: Mutex::default() }
    }

    /// Returns the files that an operator has copied from a backup. They have a directory of their own,
    /// because a file of the same name here may have newer tiles.
    pub(super) fn imported(&self) -> Self {
        Self::new(&self.dir.join(IMPORT), Arc::clone(&self.files))
    }

    /// Returns a tile's stored form, or `None` if it has no frame.
    pub(super) fn read(&self, number: u64) -> Result<Option<Body>, RecordError> {
        let (offset, length) =
            self.with_table(number / FILE_TILES, |table| table.frames[slot(number)])?;
        if length == 0 {
            return Ok(None);
        }
        let (path, wanted) = (self.path(number / FILE_TILES), CHECKSUM_BYTES + length as usize);
        let mut sum = self.files.read(&path, offset + HEADER_BYTES as u64, wanted)?;
        let bytes = sum.split_off(sum.len().min(CHECKSUM_BYTES));
        if sum != checksum(&[&bytes]) {
            return Err(RecordError::Damaged(format!(
                "tile {number} in {} is corrupt",
                path.display()
            )));
        }
        Ok(Some(Body { number, bytes }))
    }

    /// Appends a tile's frame, which is durable after [`Self::sync`].
    pub(super) fn append(&self, Body { number, bytes }: &Body) -> Result<(), RecordError> {
        let (file, path) = (number / FILE_TILES, self.path(number / FILE_TILES));
        let length = self.len(&path)?;
        let mut offset = self.with_table(file, |table| table.end)?;
        if length != offset {
            // Something else may have replaced or removed the file.
            self.forget(file);
            offset = self.with_table(file, |table| table.end)?;
        }
        if length > offset {
            // A crash or a full disk has left a part of a frame.
            self.files.truncate(&path, offset)?;
        }
        let mut out =
            if offset == 0 { self.files.create(&path)? } else { self.files.reopen(&path)? };
        let size = bytes.len() as u32;
        out.append(&[&header(offset, *number, size)[..], &checksum(&[bytes]), bytes].concat())?;
        self.with_table(file, |table| {
            table.frames[slot(*number)] = (offset, size);
            table.end = frame_end(offset, size);
        })
    }

    /// Makes the frames of these tiles durable.
    pub(super) fn sync(&self, tiles: impl Iterator<Item = u64>) -> Result<(), RecordError> {
        for file in tiles.map(|number| number / FILE_TILES).collect::<BTreeSet<_>>() {
            self.files.reopen(&self.path(file))?.sync()?;
        }
        Ok(self.files.sync_dir(&self.dir)?)
    }

    /// Reads a file's frames again at their next use, because an operator may have restored it.
    pub(super) fn forget(&self, file: u64) {
        self.tables.lock().unwrap_or_else(PoisonError::into_inner).remove(&file);
    }

    /// Returns those of the first `count` files that are neither on the disk nor in the bucket.
    pub(super) fn absent(&self, count: u64) -> Result<Vec<u64>, FilesError> {
        let names = self.files.list(&self.dir)?;
        Ok((0..count).filter(|file| names.binary_search(&name(*file)).is_err()).collect())
    }

    /// Whether the operator's bucket holds a file.
    pub(super) fn is_remote(&self, file: u64) -> bool {
        self.files.is_remote(&self.path(file))
    }

    fn with_table<T>(
        &self,
        file: u64,
        work: impl FnOnce(&mut Table) -> T,
    ) -> Result<T, RecordError> {
        let is_known =
            self.tables.lock().unwrap_or_else(PoisonError::into_inner).contains_key(&file);
        if !is_known && self.is_remote(file) {
            // The writer needs the lock too, so the file is downloaded before it is taken.
            self.files.read(&self.path(file), 0, 1)?;
        }
        // The lock is held during a scan, or the result could replace a table that has a newer frame.
        let mut tables = self.tables.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(table) = tables.get_mut(&file) {
            return Ok(work(table));
        }
        let table = self.scan(file)?;
        if tables.len() >= TABLES_MAX {
            tables.pop_first();
        }
        Ok(work(tables.entry(file).or_insert(table)))
    }

    /// Finds the frames of a file.
    fn scan(&self, file: u64) -> Result<Table, RecordError> {
        let (path, frames) = (self.path(file), vec![(0, 0); FILE_TILES as usize]);
        let (length, mut table, mut offset) = (self.len(&path)?, Table { frames, end: 0 }, 0);
        while offset < length {
            let bytes = self.readable(&path, offset, HEADER_BYTES)?;
            match parse_header(offset, &bytes).filter(|(number, _)| number / FILE_TILES == file) {
                Some((_, size)) if frame_end(offset, size) > length => break,
                Some((number, size)) => {
                    table.frames[slot(number)] = (offset, size);
                    offset = frame_end(offset, size);
                    table.end = offset;
                }
                None => {
                    let ahead = self.readable(&path, offset + 1, SEARCH_BYTES + MAGIC.len())?;
                    let next = ahead.windows(MAGIC.len()).position(|of| of == MAGIC);
                    offset += 1 + next.unwrap_or(SEARCH_BYTES) as u64;
                }
            }
        }
        Ok(table)
    }

    /// Reads bytes, and returns none where the disk reports damage.
    fn readable(&self, path: &Path, offset: u64, length: usize) -> Result<Vec<u8>, FilesError> {
        self.files.read(path, offset, length).or_else(|error| match error.is_damage() {
            true => Ok(Vec::new()),
            false => Err(error),
        })
    }

    fn len(&self, path: &Path) -> Result<u64, FilesError> {
        match self.files.len(path) {
            Err(FilesError::Missing { .. }) => Ok(0),
            length => length,
        }
    }

    fn path(&self, file: u64) -> PathBuf {
        self.dir.join(name(file))
    }
}

fn name(file: u64) -> String {
    format!("{file:010}.tiles")
}

/// Returns how many of the first `tiles` tiles have no frame in a directory. A file in the bucket counts as complete.
///
/// # Errors
/// Fails if a file cannot be read.
pub(crate) fn missing_tiles(dir: &Path, tiles: u64) -> Result<u64, RecordError> {
    let (files, mut present) = (TileFiles::new(dir, Arc::new(OsFiles)), Ranges::default());
    for file in 0..tiles.div_ceil(FILE_TILES) {
        if stub_of(&files.path(file)).exists() && !files.path(file).exists() {
            present.insert(file * FILE_TILES..(file + 1) * FILE_TILES);
        }
        let frames = (file * FILE_TILES..).zip(files.scan(file)?.frames);
        frames.filter(|(_, (_, size))| *size > 0).for_each(|(at, _)| present.insert(at..at + 1));
    }
    Ok(present.gaps(tiles).iter().map(|gap| gap.end - gap.start).sum())
}

const fn slot(number: u64) -> usize {
    (number % FILE_TILES) as usize
}

fn frame_end(offset: u64, size: u32) -> u64 {
    offset + (HEADER_BYTES + CHECKSUM_BYTES) as u64 + u64::from(size)
}

fn header(offset: u64, number: u64, size: u32) -> Vec<u8> {
    let fields = [&MAGIC[..], &number.to_le_bytes(), &size.to_le_bytes()].concat();
    [&fields[..], &checksum(&[&offset.to_le_bytes(), &fields])].concat()
}

fn parse_header(offset: u64, bytes: &[u8]) -> Option<(u64, u32)> {
    let (number, rest) = bytes.strip_prefix(MAGIC)?.split_first_chunk()?;
    let (number, size) = (u64::from_le_bytes(*number), u32::from_le_bytes(*rest.first_chunk()?));
    (bytes == header(offset, number, size)).then_some((number, size))
}

pub(super) fn checksum(parts: &[&[u8]]) -> [u8; CHECKSUM_BYTES] {
    sha256(parts).first_chunk().copied().unwrap_or_default()
}
