//! The files of the statement index: one small metadata file, and one file per run that holds the
//! run's rows followed by its block list.
//!
//! A run's file is synced before the metadata references it, and removed only after the metadata no
//! longer does. An unreferenced file is therefore left over from a crash and is removed, whereas a
//! missing file causes the index to be rebuilt. The metadata is replaced atomically. A failed write
//! leaves no incorrect state in memory, so it can be retried.

use crate::files::{Files, FilesError, UNFINISHED, publish};
use matrixai_protocol::sha256;
use matrixai_state::ids::AccountId;
use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::Arc,
};

/// The free space that the index leaves for others. The Raft log may share the disk, and a leader
/// that cannot write steps down.
const RESERVED_BYTES: u64 = 4 << 20;
/// The maximum size of the metadata, enough for about 100,000 runs of hundreds of thousands of rows
/// each.
const METADATA_BYTES_MAX: usize = 4 << 20;
/// The target size of a block, in bytes. The last row may exceed it.
const BLOCK_ROWS_BYTES: u32 = 32 << 10;
/// The size of the write buffer, in bytes.
const WRITE_BYTES: usize = 1 << 18;
/// The size of one entry in a run's block list, in bytes.
const BLOCK_BYTES: usize = 20 + 8 + 8 + 4;

/// The reason that the index's rows cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub(super) enum StoreError {
    /// A file operation failed.
    #[error(transparent)]
    File(#[from] FilesError),
    /// The stored data of the account statement index is malformed.
    #[error("{0}")]
    Format(String),
    /// The file of one run is missing, unreadable or malformed.
    #[error("run {run} is damaged: {reason}")]
    Damaged { run: u64, reason: String },
}

impl StoreError {
    /// Attributes an error from reading a run to that run, unless a later attempt may succeed.
    pub(super) fn in_run(self, run: u64) -> Self {
        match self {
            Self::File(FilesError::Missing { .. } | FilesError::Unreadable { .. })
            | Self::Format(_) => Self::Damaged { run, reason: self.to_string() },
            Self::File(_) | Self::Damaged { .. } => self,
        }
    }
}

/// The directory of the statement index.
#[derive(Debug)]
pub(super) struct Store {
    metadata: PathBuf,
    rows: PathBuf,
    files: Arc<dyn Files>,
}

/// A row to write: its account, its sequence number and its encoded bytes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Row<'a> {
    pub(super) account: AccountId,
    pub(super) sequence: u64,
    pub(super) bytes: &'a [u8],
}

/// A run's id and the offset of its block list, which follows the rows.
#[derive(Debug, Clone, Copy)]
pub(super) struct RunFile {
    pub(super) id: u64,
    pub(super) rows_bytes: u64,
}

/// A block's position in its run's file, and the key of its first row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Block {
    pub(super) account: AccountId,
    pub(super) sequence: u64,
    pub(super) offset: u64,
    pub(super) length: u32,
}

impl Store {
    /// Opens the directory, creating it if necessary.
    pub(super) fn open(dir: &Path, files: Arc<dyn Files>) -> Result<Self, StoreError> {
        let (metadata, rows) = (dir.join("index"), dir.join("rows"));
        files.create_dir(&rows)?;
        Ok(Self { metadata, rows, files })
    }

    /// Checks that the disk has space for `bytes` more bytes, plus a reserve.
    pub(super) fn check_space(&self, bytes: u64) -> Result<(), FilesError> {
        let needed = bytes.saturating_add(RESERVED_BYTES);
        if self.files.free(&self.rows)? >= needed {
            return Ok(());
        }
        Err(FilesError::NoSpace { path: self.rows.clone(), needed })
    }

    /// Reads the metadata of the account statement index. Returns `None` for a new directory.
    pub(super) fn metadata(&self) -> Result<Option<Vec<u8>>, StoreError> {
        let mut bytes = match self.files.read(&self.metadata, 0, METADATA_BYTES_MAX) {
            Err(FilesError::Missing { .. }) => return Ok(None),
            read => read?,
        };
        let sum = bytes.split_off(bytes.len().saturating_sub(32));
        if sum != sha256(&[&bytes]) {
            return Err(StoreError::Format(format!("{} is corrupt", self.metadata.display())));
        }
        Ok(Some(bytes))
    }

    /// Durably replaces the metadata of the account statement index.
    pub(super) fn write_metadata(&self, metadata: &[u8]) -> Result<(), StoreError> {
        let unfinished = self.metadata.with_extension(&UNFINISHED[1..]);
        let mut file = self.files.create(&unfinished)?;
        file.append(&[metadata, &sha256(&[metadata])].concat())?;
        file.sync()?;
        Ok(publish(self.files.as_ref(), &unfinished, &self.metadata)?)
    }

    /// Durably writes the rows as a new run file, and returns the offset of its block list.
    pub(super) fn create<'a>(
        &self,
        run: u64,
        rows: impl Iterator<Item = Row<'a>>,
    ) -> Result<RunFile, StoreError> {
        let path = self.path(run);
        let written = self.write(&path, rows);
        if written.is_err() {
            // The partial file is removed because the disk may be full. If that fails too, the next
            // start-up removes it.
            let _ = self.files.remove(&path);
        }
        Ok(RunFile { id: run, rows_bytes: written? })
    }

    /// Writes the rows and their block list to a file, and returns the size of the rows.
    fn write<'a>(
        &self,
        path: &Path,
        rows: impl Iterator<Item = Row<'a>>,
    ) -> Result<u64, StoreError> {
        let (mut file, mut buffer) = (self.files.create(path)?, Vec::with_capacity(WRITE_BYTES));
        let (mut list, mut block): (Vec<u8>, Option<Block>) = (Vec::new(), None);
        for Row { account, sequence, bytes } in rows {
            if buffer.len() + bytes.len() > WRITE_BYTES {
                file.append(&buffer)?;
                buffer.clear();
            }
            buffer.extend_from_slice(bytes);
            let length = u32::try_from(bytes.len())
                .map_err(|error| StoreError::Format(error.to_string()))?;
            match &mut block {
                Some(block) if block.length < BLOCK_ROWS_BYTES => block.length += length,
                filling => {
                    let offset = filling.as_ref().map_or(0, Block::end);
                    filling.iter().for_each(|full| full.put(&mut list));
                    *filling = Some(Block { account, sequence, offset, length });
                }
            }
        }
        block.iter().for_each(|last| last.put(&mut list));
        file.append(&buffer)?;
        file.append(&list)?;
        file.sync()?;
        self.files.sync_dir(&self.rows)?;
        Ok(block.as_ref().map_or(0, Block::end))
    }

    /// Reads the list of the blocks of rows that make up one sorted run of the account statement
    /// index.
    pub(super) fn blocks(&self, run: RunFile) -> Result<Vec<Block>, StoreError> {
        let length = self.files.len(&self.path(run.id))?.saturating_sub(run.rows_bytes);
        let list = self.read(run.id, run.rows_bytes, length)?;
        match list.as_chunks::<BLOCK_BYTES>() {
            (blocks @ [_, ..], []) => Ok(blocks.iter().map(block).collect()),
            _ => Err(StoreError::Format(format!("the block list of run {} is truncated", run.id))),
        }
    }

    /// Removes the files of sorted runs that the account statement index no longer references.
    pub(super) fn remove(&self, runs: &[u64]) -> Result<(), StoreError> {
        Ok(runs.iter().try_for_each(|run| self.files.remove(&self.path(*run)))?)
    }

    /// Keeps the file of a damaged run as `damaged.run`, in place of the previous one.
    pub(super) fn quarantine(&self, run: u64) -> Result<(), FilesError> {
        self.files.rename(&self.path(run), &self.metadata.with_file_name("damaged.run"))
    }

    /// Removes the files of all other runs, and checks that the files of these runs exist.
    pub(super) fn retain(&self, runs: &BTreeSet<u64>) -> Result<(), StoreError> {
        let kept: BTreeSet<String> = runs.iter().map(|run| name(*run)).collect();
        for file in self.files.list(&self.rows)?.iter().filter(|file| !kept.contains(*file)) {
            self.files.remove(&self.rows.join(file))?;
        }
        runs.iter().try_for_each(|run| self.files.len(&self.path(*run)).map(drop))?;
        Ok(())
    }

    /// Reads all rows of one sorted run of the account statement index.
    pub(super) fn rows(&self, run: RunFile) -> Result<Vec<u8>, StoreError> {
        self.read(run.id, 0, run.rows_bytes)
    }

    /// Reads the rows of one block within a sorted run of the account statement index.
    pub(super) fn block(&self, run: u64, block: &Block) -> Result<Vec<u8>, StoreError> {
        self.read(run, block.offset, block.length.into())
    }

    /// Reads exactly `length` bytes from the file of a sorted run.
    fn read(&self, run: u64, offset: u64, length: u64) -> Result<Vec<u8>, StoreError> {
        let wanted =
            usize::try_from(length).map_err(|error| StoreError::Format(error.to_string()))?;
        let bytes = self.files.read(&self.path(run), offset, wanted)?;
        if bytes.len() != wanted {
            return Err(StoreError::Format(format!("the file of run {run} is truncated")));
        }
        Ok(bytes)
    }

    fn path(&self, run: u64) -> PathBuf {
        self.rows.join(name(run))
    }
}

fn name(run: u64) -> String {
    format!("{run}.run")
}

impl Block {
    fn end(&self) -> u64 {
        self.offset + u64::from(self.length)
    }

    fn put(&self, list: &mut Vec<u8>) {
        list.extend_from_slice(&self.account.0);
        list.extend_from_slice(&self.sequence.to_be_bytes());
        list.extend_from_slice(&self.offset.to_be_bytes());
        list.extend_from_slice(&self.length.to_be_bytes());
    }
}

fn block(bytes: &[u8; BLOCK_BYTES]) -> Block {
    let mut block = Block { account: AccountId([0; 20]), sequence: 0, offset: 0, length: 0 };
    let number = |from: usize| {
        bytes[from..from + 8].iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
    };
    block.account.0.copy_from_slice(&bytes[..20]);
    (block.sequence, block.offset) = (number(20), number(28));
    block.length = bytes[36..].iter().fold(0, |number, byte| number << 8 | u32::from(*byte));
    block
}
