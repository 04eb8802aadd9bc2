//! The dataset of a language model: token ids and a loss mask. No tokenizer is part of a proof.
//!
//! The dataset is a safetensors file with the tensors `ids` (u32) and `mask` (u8) of all examples
//! concatenated, `ends` (u32, the end offset of each example), `validation_len` (one u32, the
//! number of final examples that form the validation set) and `source` (32 u8, the SHA-256 of the
//! original data file). The dataset of GRPO has further tensors, which [`RewardData`] describes. The index of
//! a sharded dataset has `shard_hashes` and `shard_sizes` too, and calls its ids `sample_ids`, so that
//! nothing can mistake its sample for the training set.

mod error;
mod example;
mod rewards;
mod shards;

pub use error::TokenDatasetError;
pub use example::Example;
pub use rewards::{PromptRecord, RewardData, TOKEN_BYTES_MAX};
pub use shards::{SHARD_BYTES_MAX, SHARDS_MAX, Shard, ShardEntry, ShardSource, Shards};

use crate::tree::TokenTree;
use matrixai_protocol::{
    Hash,
    language::{LanguageSpec, Objective},
};
use safetensors::{Dtype, SafeTensors, tensor::TensorView};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenDataset {
    ids: Vec<u32>,
    loss_mask: Vec<bool>,
    ends: Vec<u32>,
    validation_len: usize,
    source: Hash,
    reward_data: Option<RewardData>,
    shards: Shards,
}

impl TokenDataset {
    /// Builds a dataset whose last `validation` examples form the validation set. `source` is the
    /// hash of the original data file.
    ///
    /// # Errors
    /// Fails if an example violates the invariants of [`Example`] or no training example is left.
    pub fn new<'a>(
        examples: impl IntoIterator<Item = Example<'a>>,
        validation: usize,
        source: Hash,
    ) -> Result<Self, TokenDatasetError> {
        let mut set = Self {
            ids: Vec::new(),
            loss_mask: Vec::new(),
            ends: Vec::new(),
            validation_len: validation,
            source,
            reward_data: None,
            shards: Shards::default(),
        };
        for example in examples {
            if example.ids.len() != example.loss_mask.len() {
                return Err(TokenDatasetError::Tensor("mask"));
            }
            set.ids.extend(example.ids);
            set.loss_mask.extend(example.loss_mask);
            set.ends
                .push(u32::try_from(set.ids.len()).map_err(|_| TokenDatasetError::Tensor("ends"))?);
        }
        set.checked()
    }

    /// Adds what the rewards of GRPO need.
    ///
    /// # Errors
    /// Fails unless there is one record for each example.
    pub fn with_reward_data(self, data: RewardData) -> Result<Self, TokenDatasetError> {
        if data.records() != self.ends.len() {
            return Err(TokenDatasetError::Tensor("record_ends"));
        }
        Ok(Self { reward_data: Some(data), ..self })
    }

    #[must_use]
    pub const fn reward_data(&self) -> Option<&RewardData> {
        self.reward_data.as_ref()
    }

    /// Parses a job's dataset artifact and checks it against the spec.
    ///
    /// # Errors
    /// Fails if the file is malformed, and in the same cases as [`TokenDataset::new`] and
    /// [`TokenDataset::check_against`].
    pub fn parse(bytes: &[u8], spec: &LanguageSpec) -> Result<Self, TokenDatasetError> {
        let file = tensors_of(bytes)?;
        let tensor = |name: &'static str, dtype: Dtype| {
            let found = file.tensor(name).ok().filter(|tensor| tensor.dtype() == dtype);
            found.map(|tensor| tensor.data()).ok_or(TokenDatasetError::Tensor(name))
        };
        let words = |name: &'static str| -> Result<Vec<u32>, TokenDatasetError> {
            Ok(tensor(name, Dtype::U32)?
                .as_chunks()
                .0
                .iter()
                .copied()
                .map(u32::from_le_bytes)
                .collect())
        };
        let [validation] = words("held_back")?[..] else {
            return Err(TokenDatasetError::Tensor("held_back"));
        };
        let set = Self {
            ids: words(ids_name(spec.options.sharded))?,
            loss_mask: tensor("mask", Dtype::U8)?.iter().map(|&byte| byte != 0).collect(),
            ends: words("ends")?,
            validation_len: validation as usize,
            source: tensor("source", Dtype::U8)?
                .try_into()
                .map_err(|_| TokenDatasetError::Tensor("source"))?,
            reward_data: None,
            shards: Shards::default(),
        }
        .checked()?;
        let set = match spec.options.objective {
            Objective::Grpo(_) => {
                set.with_reward_data(RewardData::parse(&|name| tensor(name, Dtype::U8), &words)?)?
            }
            Objective::Sft if spec.options.sharded => Self {
                shards: Shards::of_tensors(
                    tensor("shard_hashes", Dtype::U8)?,
                    &words("shard_sizes")?,
                )?,
                ..set
            },
            Objective::Sft | Objective::Dpo { .. } => set,
        };
        set.check_against(spec)?;
        Ok(set)
    }

    /// Checks the dataset against a job's spec.
    ///
    /// # Errors
    /// Fails if a token id is outside the vocabulary, an example exceeds the sequence length, or
    /// the mean length differs from the spec's, by which machines are credited.
    pub fn check_against(&self, spec: &LanguageSpec) -> Result<(), TokenDatasetError> {
        self.reject_if("is longer than the sequence length", |example| {
            example.ids.len() - 1 > spec.sequence as usize
        })?;
        let vocabulary = spec.decoder.vocabulary;
        self.reject_if("has a token id outside the vocabulary", |example| {
            example.ids.iter().any(|&id| id >= vocabulary)
        })?;
        self.check_objective(spec)?;
        let (found, ordered) = (self.mean_tokens(), spec.mean_tokens);
        if found == ordered { Ok(()) } else { Err(TokenDatasetError::Mean { found, ordered }) }
    }

    fn check_objective(&self, spec: &LanguageSpec) -> Result<(), TokenDatasetError> {
        const TOO_LONG: &str = "has no room for its answer in the model's context";
        let positions = spec.decoder.positions as usize;
        match spec.options.objective {
            Objective::Sft => Ok(()),
            Objective::Dpo { .. } => {
                self.reject_if("is not a pair of answers", |example| example.pair().is_none())?;
                self.reject_if(TOO_LONG, |example| {
                    let fits = |tree: TokenTree<'_>| {
                        tree.branches().iter().all(|of| tree.prefix() + of <= positions)
                    };
                    !example.pair().is_some_and(fits)
                })
            }
            Objective::Grpo(settings) => {
                let data = self.reward_data.as_ref().ok_or(TokenDatasetError::Tensor("rewards"))?;
                data.check_against(spec)?;
                self.reject_if("is not a prompt", |example| {
                    example.prompt().len() != example.tokens()
                })?;
                let rows_max = positions.min(spec.sequence as usize);
                self.reject_if(TOO_LONG, |example| {
                    example.tokens() - 1 + settings.max_tokens as usize > rows_max
                })
            }
        }
    }

    /// Serialises the dataset as a safetensors artifact.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let words = |words: &[u32]| {
            (
                Dtype::U32,
                words.len(),
                words.iter().flat_map(|word| word.to_le_bytes()).collect::<Vec<u8>>(),
            )
        };
        let mut tensors = vec![
            (ids_name(self.is_sharded()), words(&self.ids)),
            ("ends", words(&self.ends)),
            ("held_back", words(&[self.validation_len as u32])),
            (
                "mask",
                (
                    Dtype::U8,
                    self.loss_mask.len(),
                    self.loss_mask.iter().copied().map(u8::from).collect(),
                ),
            ),
            ("source", (Dtype::U8, self.source.len(), self.source.to_vec())),
        ];
        if self.is_sharded() {
            let (hashes, sizes) = self.shards.tensors();
            tensors.extend([
                ("shard_hashes", (Dtype::U8, hashes.len(), hashes)),
                ("shard_sizes", words(&sizes)),
            ]);
        }
        if let Some(data) = &self.reward_data {
            let (bytes, lists) = data.tensors();
            tensors.extend(bytes.map(|(name, bytes)| (name, (Dtype::U8, bytes.len(), bytes))));
            tensors.extend(lists.map(|(name, list)| (name, words(list))));
        }
        let views = tensors.iter().map(|(name, (dtype, length, bytes))| {
            (
                *name,
                TensorView::new(*dtype, vec![*length], bytes)
                    .expect("the length is that of the bytes"),
            )
        });
        safetensors::serialize(views, None).expect("a few tensors make a small header")
    }

    /// Turns the dataset into the index of these shards. Its own training examples become a sample of theirs.
    ///
    /// # Errors
    /// Fails if the number or a size of the shards is impossible.
    pub fn with_shards(self, entries: Vec<ShardEntry>) -> Result<Self, TokenDatasetError> {
        Ok(Self { shards: Shards::new(entries)?, ..self })
    }

    #[must_use]
    pub const fn shards(&self) -> &Shards {
        &self.shards
    }

    #[must_use]
    pub const fn is_sharded(&self) -> bool {
        self.shards.examples > 0
    }

    /// Returns the number of training examples.
    #[must_use]
    pub fn training_len(&self) -> usize {
        if self.is_sharded() { self.shards.examples } else { self.sample_len() }
    }

    /// Returns the number of training examples that [`TokenDataset::example`] has, which come first. They are
    /// all of them, unless the dataset is sharded.
    #[must_use]
    pub fn sample_len(&self) -> usize {
        self.ends.len() - self.validation_len
    }

    /// Returns the number of validation examples, which follow the training examples.
    #[must_use]
    pub const fn validation_len(&self) -> usize {
        self.validation_len
    }

    #[must_use]
    pub const fn source(&self) -> &Hash {
        &self.source
    }

    /// Returns the total number of input tokens in the training examples.
    #[must_use]
    pub fn tokens(&self) -> u64 {
        if self.is_sharded() { self.shards.tokens } else { self.sample_tokens() }
    }

    /// Returns the number of input tokens in the examples that [`TokenDataset::sample_len`] counts.
    #[must_use]
    pub fn sample_tokens(&self) -> u64 {
        u64::from(self.ends[self.sample_len() - 1]) - self.sample_len() as u64
    }

    /// Returns the mean number of input tokens per training example, rounded down.
    #[must_use]
    pub fn mean_tokens(&self) -> u32 {
        (self.tokens() / self.training_len() as u64) as u32
    }

    /// Returns the example at `index`.
    ///
    /// # Panics
    /// Panics if the index is out of range.
    #[must_use]
    pub fn example(&self, index: usize) -> Example<'_> {
        let start = index.checked_sub(1).map_or(0, |before| self.ends[before] as usize);
        let end = self.ends[index] as usize;
        Example { ids: &self.ids[start..end], loss_mask: &self.loss_mask[start..end] }
    }

    fn checked(self) -> Result<Self, TokenDatasetError> {
        if self.validation_len >= self.ends.len() {
            return Err(TokenDatasetError::Empty);
        }
        if !self.ends.is_sorted()
            || self.ends.last().map(|&end| end as usize) != Some(self.ids.len())
        {
            return Err(TokenDatasetError::Tensor("ends"));
        }
        if self.loss_mask.len() != self.ids.len() {
            return Err(TokenDatasetError::Tensor("mask"));
        }
        self.reject_if("has no token that contributes to the loss", |example| {
            !example.loss_mask.contains(&true)
        })?;
        self.reject_if(
            "includes its first token in the loss, although nothing predicts it",
            |example| example.loss_mask[0],
        )?;
        Ok(self)
    }

    fn reject_if(
        &self,
        what: &'static str,
        is_wrong: impl Fn(Example<'_>) -> bool,
    ) -> Result<(), TokenDatasetError> {
        let wrong = (0..self.ends.len()).find(|&index| is_wrong(self.example(index)));
        wrong.map_or(Ok(()), |example| Err(TokenDatasetError::Example { example, what }))
    }
}

const fn ids_name(is_sharded: bool) -> &'static str {
    if is_sharded { "sample_ids" } else { "ids" }
}

fn tensors_of(bytes: &[u8]) -> Result<SafeTensors<'_>, TokenDatasetError> {
    // The header names a few tensors. The library accepts 100 MB, and parsing that would take
    // gigabytes.
    const HEADER_BYTES_MAX: u64 = 1 << 20;
    if bytes.first_chunk().is_some_and(|length| u64::from_le_bytes(*length) > HEADER_BYTES_MAX) {
        return Err(TokenDatasetError::File("its header is longer than 1 MiB".to_owned()));
    }
    SafeTensors::deserialize(bytes).map_err(|error| TokenDatasetError::File(error.to_string()))
}

/// Returns the hashes of the shards that a dataset's artifact lists, without checking its examples.
#[must_use]
pub fn shards_of(index: &[u8]) -> Option<Vec<Hash>> {
    let hashes = tensors_of(index).ok()?.tensor("shard_hashes").ok()?.data().as_chunks().0;
    (hashes.len() <= SHARDS_MAX).then(|| hashes.to_vec())
}
