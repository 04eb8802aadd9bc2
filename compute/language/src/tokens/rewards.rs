//! The part of GRPO's dataset that turns sampled tokens into rewards.

use super::error::TokenDatasetError;
use matrixai_protocol::{
    Hash,
    language::{GroupSettings, LanguageSpec},
};
use matrixai_rewards::{CompletionText, Interrupted, Rewards, ScoredGroup, Scores};

/// The maximum size of a token's text in bytes.
pub const TOKEN_BYTES_MAX: usize = 1024;
/// The maximum number of tokens that end a completion.
const STOP_IDS_MAX: usize = 64;
/// The separator of a record's fields, which JSON text cannot contain.
const SEPARATOR: char = '\0';

/// The facts about a prompt that its tokens do not hold.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PromptRecord<'a> {
    /// The prompt's row of the data file as JSON text, which reward programs get.
    pub json: &'a str,
    /// The text by which people recognise the prompt.
    pub title: &'a str,
    /// The correct answers.
    pub answers: Vec<&'a str>,
}

/// The rewards, each example's [`PromptRecord`], and the text of each token.
///
/// They are stored as the tensors `rewards` (u8), `records` (u8) with `record_ends` (u32),
/// `token_texts` (u8) with `token_ends` (u32), and `stop_ids` (u32). A record's fields are joined by NUL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RewardData {
    rewards: Rewards,
    records: ByteStrings,
    token_texts: ByteStrings,
    stop_ids: Vec<u32>,
}

/// Concatenated byte strings, with the end offset of each.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct ByteStrings {
    bytes: Vec<u8>,
    ends: Vec<u32>,
}

/// A function that returns the contents of a dataset's tensor.
type TensorReader<'a, T> = dyn Fn(&'static str) -> Result<T, TokenDatasetError> + 'a;

impl RewardData {
    /// Collects the data. `token_texts` has the bytes of each token, in the order of their ids.
    ///
    /// # Errors
    /// Fails if the records or the texts exceed 4 GiB.
    pub fn new<'a>(
        rewards: Rewards,
        records: impl IntoIterator<Item = PromptRecord<'a>>,
        token_texts: impl IntoIterator<Item = impl AsRef<[u8]>>,
        stop_ids: Vec<u32>,
    ) -> Result<Self, TokenDatasetError> {
        let joined = |PromptRecord { json, title, answers }| {
            let fields = [json, title].into_iter().chain(answers);
            let fields: Vec<String> = fields.map(|field| field.replace(SEPARATOR, "")).collect();
            fields.join(&SEPARATOR.to_string())
        };
        Ok(Self {
            rewards,
            records: ByteStrings::of(records.into_iter().map(joined), "records")?,
            token_texts: ByteStrings::of(token_texts, "token_texts")?,
            stop_ids,
        })
    }

    pub(super) fn parse(
        bytes: &TensorReader<'_, &[u8]>,
        words: &TensorReader<'_, Vec<u32>>,
    ) -> Result<Self, TokenDatasetError> {
        let strings = |name: &'static str, ends_name: &'static str| {
            let (bytes, ends) = (bytes(name)?.to_vec(), words(ends_name)?);
            let is_valid =
                ends.is_sorted() && ends.last().map(|end| *end as usize) == Some(bytes.len());
            is_valid
                .then_some(ByteStrings { bytes, ends })
                .ok_or(TokenDatasetError::Tensor(ends_name))
        };
        let records = strings("records", "record_ends")?;
        if records.iter().any(|record| str::from_utf8(record).is_err()) {
            return Err(TokenDatasetError::Tensor("records"));
        }
        Ok(Self {
            rewards: Rewards::parse(bytes("rewards")?)?,
            token_texts: strings("token_texts", "token_ends")?,
            stop_ids: words("stop_ids")?,
            records,
        })
    }

    /// Returns the tensors of bytes and those of words, with their names.
    #[expect(clippy::type_complexity, reason = "the type lists the tensors")]
    pub(super) fn tensors(&self) -> ([(&'static str, Vec<u8>); 3], [(&'static str, &[u32]); 3]) {
        let Self { rewards, records, token_texts, stop_ids } = self;
        (
            [
                ("rewards", rewards.to_bytes()),
                ("records", records.bytes.clone()),
                ("token_texts", token_texts.bytes.clone()),
            ],
            [
                ("record_ends", &records.ends),
                ("token_ends", &token_texts.ends),
                ("stop_ids", stop_ids),
            ],
        )
    }

    pub(super) fn check_against(&self, spec: &LanguageSpec) -> Result<(), TokenDatasetError> {
        if self.token_texts.ends.len() != spec.decoder.vocabulary as usize
            || self.token_texts.iter().any(|text| text.len() > TOKEN_BYTES_MAX)
        {
            return Err(TokenDatasetError::Tensor("token_texts"));
        }
        if self.stop_ids.len() > STOP_IDS_MAX {
            return Err(TokenDatasetError::Tensor("stop_ids"));
        }
        Ok(())
    }

    /// Returns the number of records.
    #[must_use]
    pub const fn records(&self) -> usize {
        self.records.ends.len()
    }

    #[must_use]
    pub const fn rewards(&self) -> &Rewards {
        &self.rewards
    }

    /// Returns a copy with other rewards.
    #[must_use]
    pub fn with_rewards(&self, rewards: Rewards) -> Self {
        Self { rewards, ..self.clone() }
    }

    /// Returns the tokens that end a completion.
    #[must_use]
    pub fn stop_ids(&self) -> &[u32] {
        &self.stop_ids
    }

    /// Returns the record of the example at `index`.
    ///
    /// # Panics
    /// Panics if the index is out of range.
    #[must_use]
    pub fn record(&self, index: usize) -> PromptRecord<'_> {
        let record = str::from_utf8(self.records.get(index)).expect("records are text");
        let mut fields = record.split(SEPARATOR);
        let [json, title] = [(); 2].map(|()| fields.next().unwrap_or_default());
        PromptRecord { json, title, answers: fields.collect() }
    }

    /// Decodes a completion. Bytes that are not UTF-8 become replacement characters. Like the answer of a
    /// served model, the text has no leading spaces, which separate it from a template's role.
    ///
    /// # Panics
    /// Panics if a token is outside the vocabulary.
    #[must_use]
    pub fn text(&self, ids: &[u32]) -> CompletionText {
        let finished = ids.last().is_some_and(|id| self.stop_ids.contains(id));
        let (all, ids) = (ids.to_vec(), &ids[..ids.len() - usize::from(finished)]);
        let bytes: Vec<u8> =
            ids.iter().flat_map(|id| self.token_texts.get(*id as usize)).copied().collect();
        CompletionText {
            text: String::from_utf8_lossy(&bytes).trim_start_matches(' ').to_owned(),
            ids: all,
            tokens: ids.len() as u32,
            finished,
        }
    }

    /// Applies the rewards to completions of the example at `index`.
    ///
    /// # Errors
    /// Fails like [`Rewards::score`], which also describes `proceed`.
    pub fn score(
        &self,
        (index, seed): (usize, Hash),
        completions: &[CompletionText],
        GroupSettings { max_tokens, fuel, .. }: GroupSettings,
        proceed: &mut dyn FnMut() -> bool,
    ) -> Result<Scores, Interrupted> {
        let PromptRecord { json, answers, .. } = self.record(index);
        let group =
            ScoredGroup { example: json, answers: &answers, completions, max_tokens, fuel, seed };
        self.rewards.score(&group, proceed)
    }
}

impl ByteStrings {
    fn of(
        strings: impl IntoIterator<Item = impl AsRef<[u8]>>,
        name: &'static str,
    ) -> Result<Self, TokenDatasetError> {
        let mut all = Self::default();
        for string in strings {
            all.bytes.extend(string.as_ref());
            all.ends
                .push(u32::try_from(all.bytes.len()).map_err(|_| TokenDatasetError::Tensor(name))?);
        }
        Ok(all)
    }

    fn get(&self, index: usize) -> &[u8] {
        let start = index.checked_sub(1).map_or(0, |before| self.ends[before]);
        &self.bytes[start as usize..self.ends[index] as usize]
    }

    fn iter(&self) -> impl Iterator<Item = &[u8]> {
        (0..self.ends.len()).map(|index| self.get(index))
    }
}
