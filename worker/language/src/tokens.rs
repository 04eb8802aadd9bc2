//! The data set of a language model: token ids, and a mask of those that count for the loss. No tokenizer is part of a proof.
//!
//! It is a safetensors file with `ids` (u32) and `mask` (u8) of all examples end to end, `ends` (u32: where each example ends),
//! `held_back` (one u32: so many of the last examples are not trained on) and `source` (32 u8: SHA-256 of the file that it was made of).

use matrixai_protocol::{Hash, language::LanguageSpec};
use safetensors::{Dtype, SafeTensors, tensor::TensorView};

/// One sequence of n + 1 ids. The first n are the input; where `counted[i]`, the prediction of `ids[i]` from those before it counts for
/// the loss. `counted[0]` is false, and at least one other is true.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Example<'a> {
    pub ids: &'a [u32],
    pub counted: &'a [bool],
}

/// Why bytes are no data set, or not that of a training.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TokenFault {
    #[error("the data set is no safetensors file: {0}")]
    File(String),
    #[error("the data set's tensor `{0}` is missing, or does not fit the others")]
    Tensor(&'static str),
    #[error("example {example} {what}")]
    Example { example: usize, what: &'static str },
    #[error("no example is left to train on")]
    Empty,
    #[error("examples have {found} tokens on average, and the order says {ordered}")]
    Mean { found: u32, ordered: u32 },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenSet {
    ids: Vec<u32>,
    counted: Vec<bool>,
    ends: Vec<u32>,
    held_back: usize,
    source: Hash,
}

impl TokenSet {
    /// Of these examples, of which the last `held_back` are not trained on; `source` is the hash of the file that they come from.
    ///
    /// # Errors
    /// An example that is not as [`Example`] says, or none to train on.
    pub fn new<'a>(
        examples: impl IntoIterator<Item = Example<'a>>,
        held_back: usize,
        source: Hash,
    ) -> Result<Self, TokenFault> {
        let mut set = Self { ids: Vec::new(), counted: Vec::new(), ends: Vec::new(), held_back, source };
        for example in examples {
            if example.ids.len() != example.counted.len() {
                return Err(TokenFault::Tensor("mask"));
            }
            set.ids.extend(example.ids);
            set.counted.extend(example.counted);
            set.ends.push(u32::try_from(set.ids.len()).map_err(|_| TokenFault::Tensor("ends"))?);
        }
        set.checked()
    }

    /// Reads the artifact of a training, and holds it against the order.
    ///
    /// # Errors
    /// As [`TokenSet::new`] and [`TokenSet::fits`], or it is no such file.
    pub fn parse(bytes: &[u8], spec: &LanguageSpec) -> Result<Self, TokenFault> {
        // The header names five tensors. The library accepts 100 MB, and parsing that would take gigabytes.
        const HEADER_BYTES_MAX: u64 = 1 << 20;
        if bytes.first_chunk().is_some_and(|length| u64::from_le_bytes(*length) > HEADER_BYTES_MAX) {
            return Err(TokenFault::File("its header is longer than 1 MiB".to_owned()));
        }
        let file = SafeTensors::deserialize(bytes).map_err(|error| TokenFault::File(error.to_string()))?;
        let tensor = |name: &'static str, dtype: Dtype| {
            let found = file.tensor(name).ok().filter(|tensor| tensor.dtype() == dtype);
            found.map(|tensor| tensor.data()).ok_or(TokenFault::Tensor(name))
        };
        let words = |name: &'static str| -> Result<Vec<u32>, TokenFault> {
            Ok(tensor(name, Dtype::U32)?.as_chunks().0.iter().copied().map(u32::from_le_bytes).collect())
        };
        let [held_back] = words("held_back")?[..] else { return Err(TokenFault::Tensor("held_back")) };
        let set = Self {
            ids: words("ids")?,
            counted: tensor("mask", Dtype::U8)?.iter().map(|&byte| byte != 0).collect(),
            ends: words("ends")?,
            held_back: held_back as usize,
            source: tensor("source", Dtype::U8)?.try_into().map_err(|_| TokenFault::Tensor("source"))?,
        }
        .checked()?;
        set.fits(spec)?;
        Ok(set)
    }

    /// # Errors
    /// An id beyond the vocabulary, an example above the sequence's length, or another mean than the order's, by which machines are credited.
    pub fn fits(&self, spec: &LanguageSpec) -> Result<(), TokenFault> {
        self.refuse("is longer than the sequence", |example| example.ids.len() - 1 > spec.sequence as usize)?;
        let vocabulary = spec.decoder.vocabulary;
        self.refuse("has an id beyond the vocabulary", |example| example.ids.iter().any(|&id| id >= vocabulary))?;
        let (found, ordered) = (self.mean_tokens(), spec.mean_tokens);
        if found == ordered { Ok(()) } else { Err(TokenFault::Mean { found, ordered }) }
    }

    /// The artifact.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let words = |words: &[u32]| {
            (Dtype::U32, words.len(), words.iter().flat_map(|word| word.to_le_bytes()).collect::<Vec<u8>>())
        };
        let tensors = [
            ("ids", words(&self.ids)),
            ("ends", words(&self.ends)),
            ("held_back", words(&[self.held_back as u32])),
            ("mask", (Dtype::U8, self.counted.len(), self.counted.iter().copied().map(u8::from).collect())),
            ("source", (Dtype::U8, self.source.len(), self.source.to_vec())),
        ];
        let views = tensors.iter().map(|(name, (dtype, length, bytes))| {
            (*name, TensorView::new(*dtype, vec![*length], bytes).expect("the length is that of the bytes"))
        });
        safetensors::serialize(views, None).expect("five tensors make a small header")
    }

    /// Examples that are trained on: the first so many.
    #[must_use]
    pub fn trained_on(&self) -> usize {
        self.ends.len() - self.held_back
    }

    /// Examples behind those.
    #[must_use]
    pub const fn held_back(&self) -> usize {
        self.held_back
    }

    #[must_use]
    pub const fn source(&self) -> &Hash {
        &self.source
    }

    /// Input tokens of all examples that are trained on.
    #[must_use]
    pub fn tokens(&self) -> u64 {
        u64::from(self.ends[self.trained_on() - 1]) - self.trained_on() as u64
    }

    /// The same of one, on average, rounded down.
    #[must_use]
    pub fn mean_tokens(&self) -> u32 {
        (self.tokens() / self.trained_on() as u64) as u32
    }

    /// # Panics
    /// There is no such example.
    #[must_use]
    pub fn example(&self, place: usize) -> Example<'_> {
        let start = place.checked_sub(1).map_or(0, |before| self.ends[before] as usize);
        let end = self.ends[place] as usize;
        Example { ids: &self.ids[start..end], counted: &self.counted[start..end] }
    }

    fn checked(self) -> Result<Self, TokenFault> {
        if self.held_back >= self.ends.len() {
            return Err(TokenFault::Empty);
        }
        if !self.ends.is_sorted() || self.ends.last().map(|&end| end as usize) != Some(self.ids.len()) {
            return Err(TokenFault::Tensor("ends"));
        }
        if self.counted.len() != self.ids.len() {
            return Err(TokenFault::Tensor("mask"));
        }
        self.refuse("has no token that counts", |example| !example.counted.contains(&true))?;
        self.refuse("counts its first token, which nothing predicts", |example| example.counted[0])?;
        Ok(self)
    }

    fn refuse(&self, what: &'static str, is_wrong: impl Fn(Example<'_>) -> bool) -> Result<(), TokenFault> {
        let wrong = (0..self.ends.len()).find(|&place| is_wrong(self.example(place)));
        wrong.map_or(Ok(()), |example| Err(TokenFault::Example { example, what }))
    }
}
