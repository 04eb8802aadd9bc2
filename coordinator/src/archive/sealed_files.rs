//! The sealed archive files on disk. They are indexed at start-up from their headers and seals,
//! fully verified whenever they are read, and quarantined if corrupt. Many threads may read while
//! one thread seals new files.

mod index;
mod packing;

use super::{
    ArchiveEntry, ArchiveFile, ArchiveHead,
    format::{self, ArchiveCorruption, ArchiveDecoder, ArchiveItem, HEADER_BYTES, SEAL_BYTES},
    hasher::ArchiveSeal,
};
use crate::files::{self, Files, FilesError};
use index::{Index, Storage};
use matrixai_protocol::Hash;
use std::{
    collections::BTreeMap,
    ops::Range,
    path::{Path, PathBuf},
    sync::Arc,
};

/// The file name extension of each part of an archive file.
const EXTENSION: &str = ".seg";
/// The suffix added to the name of a corrupt archive file part when it is quarantined.
const QUARANTINE_SUFFIX: &str = ".damaged";
/// The number of bytes that are read from an archive file at a time.
const READ_BYTES: usize = 1 << 20;

/// The reason that an archive file could not be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ArchiveReadError {
    /// The file's bytes differ from those that were sealed.
    #[error("{}: {damage}", path.display())]
    Damaged {
        /// The path of the file, or of its first part.
        path: PathBuf,
        /// The corruption that was found.
        damage: ArchiveCorruption,
    },
    /// A disk operation failed.
    #[error(transparent)]
    Files(#[from] FilesError),
}

/// Returns the file name of one part of an epoch's archive file.
pub(super) fn part_name(epoch: u64, part: u32) -> String {
    format!("{epoch:012}-{part:04}{EXTENSION}")
}

/// Parses the epoch and the part number from a file name.
fn parse_name(name: &str) -> Option<(u64, u32)> {
    let (epoch, part) = name.strip_suffix(EXTENSION)?.split_once('-')?;
    let parsed = (epoch.parse().ok()?, part.parse().ok()?);
    (part_name(parsed.0, parsed.1) == name).then_some(parsed)
}

/// The index of the sealed archive files in a directory.
#[derive(Debug)]
pub struct SealedFiles {
    storage: Arc<Storage>,
    cluster_id: Hash,
}

impl SealedFiles {
    /// Indexes the directory. Incomplete or corrupt archive files are quarantined, and unfinished
    /// temporary files are removed.
    ///
    /// # Errors
    /// Returns a [`FilesError`] if a disk operation fails. Corruption is not an error here.
    pub fn open(files: Arc<dyn Files>, dir: &Path, cluster_id: Hash) -> Result<Self, FilesError> {
        files.create_dir(dir)?;
        files::remove_unfinished(&*files, dir)?;
        let sealed_files = Self::empty(files, dir, cluster_id);
        let mut before: Option<ArchiveHead> = None;
        for (epoch, parts) in sealed_files.list_parts()? {
            let found = sealed_files.read_metadata(
                epoch,
                &parts,
                before.filter(|head| head.epoch + 1 == epoch),
            );
            match found {
                Ok(segment) => {
                    before = Some(segment.sealed.head);
                    sealed_files.insert(segment);
                }
                Err(ArchiveReadError::Files(error))
                    if !error.is_damage() && !matches!(error, FilesError::Missing { .. }) =>
                {
                    return Err(error);
                }
                Err(error) => {
                    tracing::error!(epoch, %error, "a sealed archive file is corrupt and has been \
                        quarantined");
                    sealed_files.rename_damaged(epoch, parts.iter().copied())?;
                }
            }
        }
        sealed_files.load_packs(true)?;
        // The caller continues the archive from its ends, so a failure to read them is fatal here.
        sealed_files.storage.find_by(|index| index.next_epoch(0))?;
        sealed_files.storage.find_by(|index| index.previous_epoch(u64::MAX))?;
        Ok(sealed_files)
    }

    /// Indexes the directory like [`SealedFiles::open`], but read-only, for audits. Indexing stops
    /// at the first incomplete or corrupt file, whose error is returned with the index.
    ///
    /// # Errors
    /// Returns a [`FilesError`] if the directory cannot be listed.
    pub fn inspect(
        files: Arc<dyn Files>,
        dir: &Path,
        cluster_id: Hash,
    ) -> Result<(Self, Option<ArchiveReadError>), FilesError> {
        let (sealed_files, mut broken) = (Self::empty(files, dir, cluster_id), None);
        for (epoch, parts) in sealed_files.list_parts()? {
            match sealed_files.read_metadata(epoch, &parts, None) {
                Ok(segment) => sealed_files.insert(segment),
                // A running coordinator has just moved this file into a pack.
                Err(ArchiveReadError::Files(FilesError::Missing { .. })) => {}
                Err(error) => {
                    broken = Some(error);
                    break;
                }
            }
        }
        sealed_files.load_packs(false)?;
        Ok((sealed_files, broken))
    }

    fn empty(files: Arc<dyn Files>, dir: &Path, cluster_id: Hash) -> Self {
        Self { storage: Storage::new(files, dir.to_owned(), cluster_id), cluster_id }
    }

    /// Returns the id of the cluster whose log this is.
    pub fn cluster_id(&self) -> &Hash {
        &self.cluster_id
    }

    /// Returns the archive file of an epoch, if it is present. This and the following lookups read
    /// the disk for a file in a pack that has not been used recently.
    pub fn get(&self, epoch: u64) -> Option<ArchiveFile> {
        self.find_by(|index| index.next_epoch(epoch).filter(|next| *next == epoch))
    }

    /// Returns the archive file that contains the entry `index`, if it is present.
    pub fn containing(&self, index: u64) -> Option<ArchiveFile> {
        let likely = self.storage.index().likely_epoch(index);
        if let Some(epoch) = likely {
            return self.get(epoch);
        }
        let at_most = |epoch: u64| self.find_by(|files| files.previous_epoch(epoch));
        // Epochs and indexes increase together, so a binary search finds the last epoch that starts
        // before the entry.
        let (oldest, newest) = self.oldest_and_newest()?;
        let (mut low, mut high) = (oldest.epoch(), newest.epoch());
        if index > newest.sealed.head.index {
            return None;
        }
        while low < high {
            let middle = low + (high - low).div_ceil(2);
            if at_most(middle)?.before.index < index {
                low = middle;
            } else {
                high = middle - 1;
            }
        }
        at_most(low).filter(|found| found.contains(index))
    }

    /// Returns the oldest archive file after `epoch`.
    pub fn after(&self, epoch: u64) -> Option<ArchiveFile> {
        self.find_by(|index| index.next_epoch(epoch + 1))
    }

    /// Returns the oldest archive file after `epoch` that is not in the operator's bucket.
    pub(super) fn local_after(&self, mut epoch: u64) -> Option<ArchiveFile> {
        loop {
            let index = self.storage.index();
            let span = index.packed.containing(index.next_epoch(epoch + 1)?);
            drop(index);
            match span.filter(|span| self.files().is_remote(&self.storage.packs().path(span.pack)))
            {
                Some(span) => epoch = span.last,
                None => return self.after(epoch),
            }
        }
    }

    /// Returns the oldest and the newest archive file.
    pub fn oldest_and_newest(&self) -> Option<(ArchiveFile, ArchiveFile)> {
        Some((self.after(0)?, self.find_by(|index| index.previous_epoch(u64::MAX))?))
    }

    /// Returns the number of archive files and their total size in bytes, by visiting all of them.
    pub fn size(&self) -> (u64, u64) {
        let segments = std::iter::successors(self.after(0), |segment| self.after(segment.epoch()));
        segments.fold((0, 0), |(count, bytes), segment| (count + 1, bytes + segment.bytes))
    }

    /// Returns the newest epoch in `from..=through` whose file is missing, with the expected hash
    /// if the following file is present.
    pub fn missing(&self, from: u64, through: u64) -> Option<(u64, Option<Hash>)> {
        let epoch = self.storage.index().newest_gap(from.max(1), through)?;
        Some((epoch, self.get(epoch + 1).map(|next| next.before.hash)))
    }

    fn find_by(&self, choose: impl Fn(&Index) -> Option<u64>) -> Option<ArchiveFile> {
        let found = self.storage.find_by(choose);
        found.inspect_err(|error| tracing::warn!(%error, "could not read a pack")).ok().flatten()
    }

    /// Returns an iterator over the entries of an archive file that verifies every byte.
    pub fn entries(&self, segment: &ArchiveFile) -> ArchiveEntries {
        ArchiveEntries {
            bytes: self.bytes(segment),
            decoder: ArchiveDecoder::new(self.cluster_id, Some(segment.before)),
            sealed: segment.sealed,
            ended: false,
        }
    }

    /// Returns an iterator over the raw bytes of an archive file, part by part.
    pub fn bytes(&self, segment: &ArchiveFile) -> ArchiveBytes {
        ArchiveBytes {
            storage: self.storage.clone(),
            before: segment.before,
            parts: 0..segment.parts,
            offset: 0,
        }
    }

    /// Whether `bytes` are the complete archive file, exactly as it was sealed.
    fn is_intact(&self, segment: &ArchiveFile, bytes: &[u8]) -> bool {
        let mut decoder = ArchiveDecoder::new(self.cluster_id, Some(segment.before));
        decoder.feed(bytes);
        while let Ok(Some(item)) = decoder.next_item() {
            if let ArchiveItem::Sealed(sealed) = item {
                return sealed == segment.sealed && decoder.finish().is_ok();
            }
        }
        false
    }

    /// Adds an archive file that is already on disk to the index.
    pub(super) fn insert(&self, segment: ArchiveFile) {
        self.storage.index().add_unpacked(segment);
    }

    /// Removes an archive file from the index and renames its parts, so that it is fetched again. A
    /// record in a pack is left in place, and the new copy supersedes it.
    ///
    /// # Errors
    /// Returns a [`FilesError`] if a part cannot be renamed.
    pub fn quarantine(&self, epoch: u64) -> Result<(), FilesError> {
        let known = self.storage.index().forget(epoch);
        self.rename_damaged(epoch, 0..known.map_or(0, |segment| segment.parts))
    }

    /// Handles a read error by quarantining the file if it is corrupt, so that it is fetched again.
    /// A transient disk error, or a file that retention has just removed, is not evidence of
    /// corruption.
    pub fn on_read_error(&self, epoch: u64, error: &ArchiveReadError) {
        let transient = matches!(error, ArchiveReadError::Files(error) if !error.is_damage());
        if transient || self.get(epoch).is_none() {
            return;
        }
        tracing::error!(epoch, %error, "a sealed archive file is corrupt and has been quarantined");
        if let Err(error) = self.quarantine(epoch) {
            tracing::warn!(%error, "could not quarantine a corrupt archive file");
        }
    }

    /// Removes all archive files except the newest `keep`.
    ///
    /// # Errors
    /// Returns a [`FilesError`] if a file cannot be removed.
    pub fn keep_newest(&self, keep: u64) -> Result<(), FilesError> {
        let index = self.storage.index();
        let through = index.previous_epoch(u64::MAX).unwrap_or(0).saturating_sub(keep);
        let old: Vec<ArchiveFile> =
            index.unpacked.range(..=through).map(|(_, segment)| *segment).collect();
        drop(index);
        for segment in old {
            // The last part is removed first, so that a crash midway leaves a file that is
            // recognisably incomplete.
            for part in (0..segment.parts).rev() {
                self.files().remove(&self.path(segment.epoch(), part))?;
            }
            self.storage.index().forget(segment.epoch());
        }
        let mut index = self.storage.index();
        let mut packs = index.packed.remove(0..=through);
        packs.retain(|pack| !index.packed.uses(*pack));
        drop(index);
        packs.into_iter().try_for_each(|pack| self.storage.packs().remove(pack))
    }

    pub(super) fn files(&self) -> &Arc<dyn Files> {
        &self.storage.files
    }

    pub(super) fn dir(&self) -> &Path {
        &self.storage.dir
    }

    fn path(&self, epoch: u64, part: u32) -> PathBuf {
        self.dir().join(part_name(epoch, part))
    }

    /// Returns the part numbers on disk for each epoch, in ascending order.
    fn list_parts(&self) -> Result<BTreeMap<u64, Vec<u32>>, FilesError> {
        let mut list_parts: BTreeMap<u64, Vec<u32>> = BTreeMap::new();
        for (epoch, part) in
            self.files().list(self.dir())?.iter().filter_map(|name| parse_name(name))
        {
            list_parts.entry(epoch).or_default().push(part);
        }
        Ok(list_parts)
    }

    /// Reads an archive file's metadata from its first header and its seal, without verifying the
    /// entries.
    fn read_metadata(
        &self,
        epoch: u64,
        parts: &[u32],
        before: Option<ArchiveHead>,
    ) -> Result<ArchiveFile, ArchiveReadError> {
        let damaged =
            |part, damage| ArchiveReadError::Damaged { path: self.path(epoch, part), damage };
        if let Some(gap) =
            (0..).zip(parts).find_map(|(expected, part)| (expected != *part).then_some(expected))
        {
            let (expected, found) =
                (format!("part {gap} of archive file {epoch}"), "a later part".to_owned());
            return Err(damaged(gap, ArchiveCorruption::Misplaced { expected, found }));
        }
        let next = before.map_or(1, |head| head.index + 1);
        let first = self.files().read(&self.path(epoch, 0), 0, HEADER_BYTES)?;
        let first = first
            .first_chunk()
            .ok_or_else(|| damaged(0, ArchiveCorruption::Truncated { after: next - 1 }))?;
        let header = format::header(first, next).map_err(|damage| damaged(0, damage))?;
        if header.cluster_id != self.cluster_id {
            return Err(damaged(0, ArchiveCorruption::Cluster(header.cluster_id)));
        }
        if header.before.epoch + 1 != epoch || before.is_some_and(|before| before != header.before)
        {
            let describe = |head: ArchiveHead| {
                format!(
                    "archive file {}, following the hash {}",
                    head.epoch + 1,
                    hex::encode(head.hash)
                )
            };
            let expected = before.map_or_else(|| format!("archive file {epoch}"), describe);
            return Err(damaged(
                0,
                ArchiveCorruption::Misplaced { expected, found: describe(header.before) },
            ));
        }
        let lengths = parts
            .iter()
            .map(|part| self.files().len(&self.path(epoch, *part)))
            .collect::<Result<Vec<_>, _>>()?;
        let (last, last_len) =
            (parts.len() as u32 - 1, lengths.last().copied().unwrap_or_default());
        let end = self.files().read(
            &self.path(epoch, last),
            last_len.saturating_sub(SEAL_BYTES as u64),
            SEAL_BYTES,
        )?;
        let sealed = end.first_chunk().and_then(|end| format::seal(end, header.before).ok());
        // If the seal is unreadable, a full scan finds the entry at which the intact data ends.
        let sealed = match sealed {
            Some(sealed) => sealed,
            None => return Err(self.first_damage(epoch, parts, header.before)),
        };
        Ok(ArchiveFile {
            before: header.before,
            sealed,
            parts: parts.len() as u32,
            bytes: lengths.iter().sum(),
        })
    }

    fn first_damage(&self, epoch: u64, parts: &[u32], before: ArchiveHead) -> ArchiveReadError {
        let mut bytes = ArchiveBytes {
            storage: self.storage.clone(),
            before,
            parts: 0..parts.len() as u32,
            offset: 0,
        };
        let mut decoder = ArchiveDecoder::new(self.cluster_id, Some(before));
        loop {
            let damage = match decoder.next_item() {
                Ok(Some(_)) => continue,
                Ok(None) => match bytes.next() {
                    Some(Ok(piece)) => {
                        decoder.feed(&piece);
                        continue;
                    }
                    Some(Err(error)) => return error,
                    None => decoder
                        .finish()
                        .err()
                        .unwrap_or(ArchiveCorruption::Seal { index: before.index }),
                },
                Err(damage) => damage,
            };
            return ArchiveReadError::Damaged {
                path: self.path(epoch, parts.last().copied().unwrap_or_default()),
                damage,
            };
        }
    }

    fn rename_damaged(
        &self,
        epoch: u64,
        parts: impl Iterator<Item = u32>,
    ) -> Result<(), FilesError> {
        for part in parts {
            let path = self.path(epoch, part);
            match self.files().rename(
                &path,
                &self.dir().join(format!("{}{QUARANTINE_SUFFIX}", part_name(epoch, part))),
            ) {
                Ok(()) | Err(FilesError::Missing { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        self.files().sync_dir(self.dir())
    }
}

/// An iterator over the raw bytes of an archive file, in chunks.
#[derive(Debug)]
pub struct ArchiveBytes {
    storage: Arc<Storage>,
    before: ArchiveHead,
    /// The parts that remain to be read, and the offset within the first of them.
    parts: Range<u32>,
    offset: u64,
}

impl ArchiveBytes {
    fn epoch(&self) -> u64 {
        self.before.epoch + 1
    }

    /// Returns the path of the pack or first part that holds the archive file.
    fn path(&self) -> PathBuf {
        match self.storage.index().packed.containing(self.epoch()) {
            Some(span) => self.storage.packs().path(span.pack),
            None => self.storage.dir.join(part_name(self.epoch(), 0)),
        }
    }

    /// Reads the next chunk of the current part. The chunk is empty at the end of the part.
    fn read_chunk(&mut self) -> Result<Vec<u8>, ArchiveReadError> {
        let location = match self.storage.find(self.epoch())?.and_then(|(_, location)| location) {
            Some(location) => location,
            None => {
                let path = self.storage.dir.join(part_name(self.epoch(), self.parts.start));
                match self.storage.files.read(&path, self.offset, READ_BYTES) {
                    Err(missing @ FilesError::Missing { .. }) => {
                        self.storage.search(self.epoch())?.ok_or(missing)?
                    }
                    read => return Ok(read?),
                }
            }
        };
        let damage = ArchiveCorruption::Record { index: self.before.index + 1 };
        let whole = self.storage.packs().read(location)?;
        let whole = whole.ok_or_else(|| ArchiveReadError::Damaged { path: self.path(), damage })?;
        let rest = whole.get(self.offset as usize..).unwrap_or_default();
        if rest.len() <= READ_BYTES {
            self.parts.start = self.parts.end;
        }
        Ok(rest[..rest.len().min(READ_BYTES)].to_vec())
    }
}

impl Iterator for ArchiveBytes {
    type Item = Result<Vec<u8>, ArchiveReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        while !self.parts.is_empty() {
            match self.read_chunk() {
                Ok(bytes) if bytes.is_empty() => {
                    (self.parts.start, self.offset) = (self.parts.start + 1, 0)
                }
                Ok(bytes) => {
                    self.offset += bytes.len() as u64;
                    return Some(Ok(bytes));
                }
                Err(error) => {
                    self.parts.start = self.parts.end;
                    return Some(Err(error));
                }
            }
        }
        None
    }
}

/// An iterator over the entries of an archive file, which ends after the first error.
#[derive(Debug)]
pub struct ArchiveEntries {
    bytes: ArchiveBytes,
    decoder: ArchiveDecoder,
    sealed: ArchiveSeal,
    ended: bool,
}

impl Iterator for ArchiveEntries {
    type Item = Result<ArchiveEntry, ArchiveReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        while !self.ended {
            let damage = match self.decoder.next_item() {
                Ok(Some(ArchiveItem::Entry(entry, _))) => return Some(Ok(entry)),
                Ok(Some(ArchiveItem::Part(_) | ArchiveItem::More)) => continue,
                Ok(Some(ArchiveItem::Sealed(sealed))) if sealed == self.sealed => continue,
                // The archive file's final seal record has changed since the file was indexed.
                Ok(Some(ArchiveItem::Sealed(sealed))) => {
                    ArchiveCorruption::Seal { index: sealed.head.index }
                }
                Ok(None) => match self.bytes.next() {
                    Some(Ok(bytes)) => {
                        self.decoder.feed(&bytes);
                        continue;
                    }
                    Some(Err(error)) => {
                        self.ended = true;
                        return Some(Err(error));
                    }
                    None => match self.decoder.finish() {
                        Ok(()) => break,
                        Err(damage) => damage,
                    },
                },
                Err(damage) => damage,
            };
            self.ended = true;
            return Some(Err(ArchiveReadError::Damaged { path: self.bytes.path(), damage }));
        }
        self.ended = true;
        None
    }
}
