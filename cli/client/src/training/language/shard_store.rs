//! Keeps the tokens of a sharded training set in the user's cache, and assembles its shards from them.
//!
//! Each part of the data is one file: the length of a JSON header (u32), the header, and blocks of examples
//! in the layout of a shard. A shard consists of blocks from all over the data, so it is not stored again.

use crate::{Error, Result};
use matrixai_files::{PRIVATE, Replacement, Survives};
use matrixai_language::tokens::{Example, Shard, ShardEntry, ShardSource, TokenDatasetError};
use matrixai_model::WeightFile;
use matrixai_platform::{attributes::touch, fs::FileExt as _};
use matrixai_protocol::{Hash, sha256};
use matrixai_texts::examples::Tokenized;
use serde::{Deserialize, Serialize};
use std::{
    fs::File,
    io::{self, Read, Write},
    path::{Path, PathBuf},
    sync::{Mutex, PoisonError},
};

/// The description of a tokenized part.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct PartHeader {
    pub(super) statistics: Tokenized,
    pub(super) longest: usize,
    pub(super) highest_id: u32,
    /// The numbers of examples and bytes of each block.
    blocks: Vec<(u32, u32)>,
    #[serde(skip)]
    start: u64,
}

/// Some consecutive examples in the file of a part.
#[derive(Debug, Clone, Copy)]
pub(super) struct Block {
    part: u32,
    offset: u64,
    pub(super) bytes: u32,
    pub(super) examples: u32,
    /// The number of its first examples that belong to the validation set instead.
    pub(super) held_back: u32,
}

/// The shards of a prepared job.
#[derive(Debug)]
pub struct ShardStore {
    pub(super) directory: PathBuf,
    pub(super) parts: Vec<Hash>,
    /// The hash and the blocks of each shard.
    pub(super) shards: Vec<(Hash, Vec<Block>)>,
    failure: Mutex<Option<Error>>,
}

impl PartHeader {
    /// Reads the header of a stored part, unless the file is missing or incomplete.
    pub(super) fn read(path: &Path) -> Option<Self> {
        let (mut file, mut length, mut json) = (File::open(path).ok()?, [0; 4], Vec::new());
        file.read_exact(&mut length).ok()?;
        (&file).take(u32::from_le_bytes(length).into()).read_to_end(&mut json).ok()?;
        let header = Self {
            start: (length.len() + json.len()) as u64,
            ..serde_json::from_slice(&json).ok()?
        };
        (file.metadata().ok()?.len() == header.start + header.bytes()).then_some(header)
    }

    /// Stores a part's examples in blocks of about `block_bytes`.
    pub(super) fn write(
        path: &Path,
        tokenized: &Tokenized,
        block_bytes: usize,
    ) -> io::Result<Self> {
        let examples: Vec<Example<'_>> = tokenized.iter().collect();
        let (mut rest, mut body, mut blocks) = (&examples[..], Vec::new(), Vec::new());
        while !rest.is_empty() {
            let mut bytes = 0;
            let last = rest.iter().position(|example| {
                bytes += example.shard_bytes();
                bytes >= block_bytes
            });
            let block;
            (block, rest) = rest.split_at(last.map_or(rest.len(), |last| last + 1));
            Shard::encode(block, &mut body);
            blocks.push((block.len() as u32, bytes as u32));
        }
        let mut header = Self {
            statistics: Tokenized::default(),
            longest: tokenized.longest(),
            highest_id: tokenized.highest_id(),
            blocks,
            start: 0,
        };
        header.statistics.merge_statistics(tokenized, (0, None));
        let (json, mut file) = (serde_json::to_vec(&header)?, Replacement::new(path, PRIVATE)?);
        let length = (json.len() as u32).to_le_bytes();
        [&length[..], &json, &body].iter().try_for_each(|bytes| file.write_all(bytes))?;
        file.commit(Survives::Kill)?;
        Ok(Self { start: (length.len() + json.len()) as u64, ..header })
    }

    pub(super) fn bytes(&self) -> u64 {
        self.blocks.iter().map(|(_, bytes)| u64::from(*bytes)).sum()
    }

    pub(super) fn blocks(&self, part: u32) -> impl Iterator<Item = Block> {
        self.blocks.iter().scan(self.start, move |end, &(examples, bytes)| {
            let offset = std::mem::replace(end, *end + u64::from(bytes));
            Some(Block { part, offset, bytes, examples, held_back: 0 })
        })
    }
}

impl ShardStore {
    pub(super) fn new(directory: PathBuf, parts: Vec<Hash>) -> Self {
        Self { directory, parts, shards: Vec::new(), failure: Mutex::default() }
    }

    pub(super) fn block(&self, block: &Block) -> Result<Shard> {
        let (path, mut bytes) = (
            self.directory.join(hex::encode(self.parts[block.part as usize])),
            vec![0; block.bytes as usize],
        );
        File::open(&path)
            .and_then(|file| file.read_exact_at(&mut bytes, block.offset))
            .map_err(|error| Error::local(&format!("read {}", path.display()), error))?;
        Shard::parse(bytes.into(), block.examples as usize).ok_or_else(|| self.damaged())
    }

    /// Returns the shard that consists of these blocks.
    pub(super) fn assemble(&self, blocks: &[Block]) -> Result<Vec<u8>> {
        let read = blocks.iter().map(|block| self.block(block)).collect::<Result<Vec<_>>>()?;
        let examples = read
            .iter()
            .zip(blocks)
            .flat_map(|(read, block)| read.examples().skip(block.held_back as usize));
        let mut bytes = Vec::with_capacity(blocks.iter().map(|block| block.bytes as usize).sum());
        Shard::encode(&examples.collect::<Vec<_>>(), &mut bytes);
        Ok(bytes)
    }

    /// Returns the shard with this hash.
    pub(super) fn shard(&self, hash: &Hash) -> Result<Vec<u8>> {
        // The cache deletes what has not been used for a week.
        touch(&self.directory).ok();
        let (_, blocks) =
            self.shards.iter().find(|(known, _)| known == hash).ok_or_else(|| self.damaged())?;
        Some(self.assemble(blocks)?)
            .filter(|bytes| sha256(&[bytes]) == *hash)
            .ok_or_else(|| self.damaged())
    }

    /// Returns the reason why a shard could not be supplied to a training on this machine.
    pub fn take_failure(&self) -> Option<Error> {
        self.failure.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    fn fail(&self, error: Error) {
        *self.failure.lock().unwrap_or_else(PoisonError::into_inner) = Some(error);
    }

    fn damaged(&self) -> Error {
        let reason = format!(
            "they are damaged, so delete {} and repeat the command",
            self.directory.display()
        );
        Error::local("read the cached tokens", reason)
    }
}

impl ShardSource for ShardStore {
    /// Maps the shard from an unlinked file, so that a long training does not fill the memory.
    fn fetch(&self, entry: &ShardEntry) -> Option<WeightFile> {
        let mapped = self.shard(&entry.hash).and_then(|bytes| {
            let mapped = tempfile::tempfile_in(&self.directory).and_then(|mut file| {
                file.write_all(&bytes).and_then(|()| WeightFile::map_file(&file))
            });
            mapped.map_err(|error| {
                Error::local(&format!("write in {}", self.directory.display()), error)
            })
        });
        mapped.map_err(|error| self.fail(error)).ok()
    }

    fn reject(&self, error: TokenDatasetError) {
        self.fail(Error::usage(error.to_string()));
    }
}
