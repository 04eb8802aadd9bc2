//! The shards of a training set that is too large for one artifact. The job's dataset is then an index,
//! which lists the shards and holds only the examples on which checkpoints are evaluated.
//!
//! A shard has no header. It consists of the token ids of all its examples (u32), the end offset of each
//! example (u32) and the loss mask (one byte per token, 0 or 1), so that a mapped file is used in place.

#[cfg(test)]
mod tests;

use super::{Example, TokenDatasetError};
use matrixai_model::WeightFile;
use matrixai_protocol::{Hash, language::LanguageSpec};
use std::{fmt, sync::OnceLock};

/// The maximum size of a shard in bytes.
pub const SHARD_BYTES_MAX: u32 = 16 << 20;
/// The maximum number of shards of a dataset.
pub const SHARDS_MAX: usize = 1 << 14;
const WORD: usize = size_of::<u32>();

/// A shard as the index lists it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShardEntry {
    pub hash: Hash,
    pub examples: u32,
    pub bytes: u32,
}

/// A supplier of shards, which a sampler asks when a batch first needs one.
pub trait ShardSource: fmt::Debug + Sync {
    /// Returns the file with the entry's hash. A source that returns `None` keeps the reason for its owner.
    fn fetch(&self, entry: &ShardEntry) -> Option<WeightFile>;

    /// Receives the reason why a fetched file is not a valid shard.
    fn reject(&self, error: TokenDatasetError);
}

/// A sequence of examples in the layout of a shard.
#[derive(Debug, Clone)]
pub struct Shard {
    file: WeightFile,
    ids: usize,
    examples: usize,
}

/// The list of a dataset's shards, and those that have been attached.
#[derive(Debug, Clone, Default)]
pub struct Shards {
    entries: Vec<ShardEntry>,
    attached: Vec<OnceLock<Shard>>,
    /// The numbers of examples and of input tokens in all shards.
    pub(super) examples: usize,
    pub(super) tokens: u64,
}

/// Returns the number of token ids in a shard of this size, if that size is possible.
fn id_count(bytes: usize, examples: usize) -> Option<usize> {
    let rest = bytes.checked_sub(examples.checked_mul(WORD)?)?;
    Some(rest / (WORD + 1))
        .filter(|ids| rest % (WORD + 1) == 0 && examples > 0 && *ids >= 2 * examples)
}

impl Example<'_> {
    /// Returns the number of bytes that the example takes in a shard.
    #[must_use]
    pub const fn shard_bytes(&self) -> usize {
        (WORD + 1) * self.ids.len() + WORD
    }
}

impl Shard {
    /// Appends the shard of these examples to `bytes`.
    pub fn encode(examples: &[Example<'_>], bytes: &mut Vec<u8>) {
        examples.iter().for_each(|of| bytes.extend_from_slice(bytemuck::cast_slice(of.ids)));
        let mut end = 0;
        for example in examples {
            end += example.ids.len() as u32;
            bytes.extend(end.to_le_bytes());
        }
        examples.iter().for_each(|of| bytes.extend_from_slice(bytemuck::cast_slice(of.loss_mask)));
    }

    /// Checks that a file consists of this many examples, each of which meets the invariants of [`Example`].
    #[must_use]
    pub fn parse(file: WeightFile, examples: usize) -> Option<Self> {
        let ids = id_count(file.bytes().len(), examples)?;
        let is_aligned = |file: &WeightFile| file.bytes().as_ptr().cast::<u32>().is_aligned();
        let file = if is_aligned(&file) { file } else { file.bytes().to_vec().into() };
        let (words, mask) = file.bytes().split_at(WORD * (ids + examples));
        let mut start = 0;
        for end in &bytemuck::try_cast_slice::<u8, u32>(words).ok()?[ids..] {
            let (first, rest) = mask.get(start..*end as usize)?.split_first()?;
            if *first != 0 || rest.iter().fold(0, |all, flag| all | flag) != 1 {
                return None;
            }
            start = *end as usize;
        }
        (start == ids).then_some(Self { file, ids, examples })
    }

    /// Returns the example at `index`.
    ///
    /// # Panics
    /// Panics if the index is out of range.
    #[must_use]
    pub fn example(&self, index: usize) -> Example<'_> {
        let (words, mask) = self.file.bytes().split_at(WORD * (self.ids + self.examples));
        let (ids, ends) = bytemuck::cast_slice::<u8, u32>(words).split_at(self.ids);
        let range =
            index.checked_sub(1).map_or(0, |before| ends[before] as usize)..ends[index] as usize;
        Example { ids: &ids[range.clone()], loss_mask: bytemuck::checked::cast_slice(&mask[range]) }
    }

    pub fn examples(&self) -> impl Iterator<Item = Example<'_>> {
        (0..self.examples).map(|index| self.example(index))
    }
}

impl Shards {
    pub(super) fn new(entries: Vec<ShardEntry>) -> Result<Self, TokenDatasetError> {
        let invalid = TokenDatasetError::Tensor("shard_sizes");
        if !(1..=SHARDS_MAX).contains(&entries.len()) {
            return Err(invalid);
        }
        let (mut examples, mut tokens) = (0, 0);
        for entry in &entries {
            let ids = id_count(entry.bytes as usize, entry.examples as usize);
            let Some(ids) = ids.filter(|_| entry.bytes <= SHARD_BYTES_MAX) else {
                return Err(invalid);
            };
            examples += entry.examples as usize;
            tokens += ids as u64 - u64::from(entry.examples);
        }
        Ok(Self { attached: vec![OnceLock::new(); entries.len()], entries, examples, tokens })
    }

    /// Returns the shards, of which a dataset that is not sharded has none.
    #[must_use]
    pub fn entries(&self) -> &[ShardEntry] {
        &self.entries
    }

    /// Returns the shard at a position of the index, if it has been attached.
    #[must_use]
    pub fn get(&self, position: usize) -> Option<&Shard> {
        self.attached.get(position)?.get()
    }

    /// Makes the shard at a position of the index available. The caller has verified the file's hash.
    ///
    /// # Errors
    /// Fails if the file is malformed, or differs from the index, or has an example that the spec excludes.
    ///
    /// # Panics
    /// Panics if the position is out of range.
    pub fn attach(
        &self,
        position: usize,
        file: WeightFile,
        spec: &LanguageSpec,
    ) -> Result<&Shard, TokenDatasetError> {
        if let Some(shard) = self.get(position) {
            return Ok(shard);
        }
        let (entry, invalid) =
            (self.entries[position], |what| TokenDatasetError::Shard { shard: position, what });
        let shard = Shard::parse(file, entry.examples as usize)
            .filter(|of| of.file.bytes().len() == entry.bytes as usize);
        let shard = shard.ok_or(invalid("is malformed, or differs from the index"))?;
        if shard.examples().any(|example| example.tokens() > spec.sequence as usize) {
            return Err(invalid("has an example that is longer than the sequence length"));
        }
        if shard.examples().flat_map(|example| example.ids).any(|id| *id >= spec.decoder.vocabulary)
        {
            return Err(invalid("has a token id outside the vocabulary"));
        }
        Ok(self.attached[position].get_or_init(|| shard))
    }

    /// Returns the index's tensors `shard_hashes` and `shard_sizes`, which has the numbers of examples and bytes.
    pub(super) fn tensors(&self) -> (Vec<u8>, Vec<u32>) {
        (
            self.entries.iter().flat_map(|of| of.hash).collect(),
            self.entries.iter().flat_map(|of| [of.examples, of.bytes]).collect(),
        )
    }

    pub(super) fn of_tensors(hashes: &[u8], sizes: &[u32]) -> Result<Self, TokenDatasetError> {
        match (hashes.as_chunks(), sizes.as_chunks()) {
            ((hashes, []), (sizes, [])) if hashes.len() == sizes.len() => Self::new(
                hashes
                    .iter()
                    .zip(sizes)
                    .map(|(&hash, &[examples, bytes])| ShardEntry { hash, examples, bytes })
                    .collect(),
            ),
            _ => Err(TokenDatasetError::Tensor("shard_hashes")),
        }
    }
}

impl PartialEq for Shards {
    fn eq(&self, other: &Self) -> bool {
        self.entries == other.entries
    }
}

impl Eq for Shards {}
