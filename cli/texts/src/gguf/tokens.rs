//! The vocabulary of a GGUF file, and its BPE merges.

use crate::error::{Result, TextError, quoted};
use matrixai_model::{families::GgufArchitecture, gguf::GgufMetadata};
use serde::{Serialize, Serializer};
use std::collections::HashMap;

/// The tokens that end a text or a turn in most families. GGUF has no list of EOS tokens, so llama.cpp also recognises
/// them by their text.
const END_TOKENS: [&str; 7] = [
    "<|eot_id|>",
    "<|eom_id|>",
    "<|end_of_text|>",
    "<|im_end|>",
    "<|endoftext|>",
    "<|end|>",
    "<end_of_turn>",
];

const TOKENS: &str = "tokenizer.ggml.tokens";
const TYPES: &str = "tokenizer.ggml.token_type";
const SCORES: &str = "tokenizer.ggml.scores";
const MERGES: &str = "tokenizer.ggml.merges";
/// The maximum size of all tokens together. The largest vocabularies take about 2 MiB.
const VOCABULARY_BYTES_MAX: usize = 16 << 20;
/// The maximum size of a SentencePiece token. Finding its merges takes quadratic time.
const PIECE_BYTES_MAX: usize = 256;
/// The maximum number of merges, which is four times that of the largest vocabularies.
const MERGES_MAX: usize = 1 << 21;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TokenKind {
    Normal,
    /// A special token, which decoding skips. The unknown token is one of them.
    Control,
    /// A token that is matched in the raw text and is decoded like any other.
    UserDefined,
    /// A token that only pads the vocabulary to the size of the embedding matrix.
    Unused,
    /// A token such as `<0x0A>`, which SentencePiece uses for characters without a token.
    Byte,
}

/// The tokens in the order of their ids. The list serialises as the `vocab` of `tokenizer.json`.
#[derive(Debug)]
pub(super) struct TokenList<'a> {
    tokens: Vec<(&'a str, TokenKind)>,
    ids: HashMap<&'a str, u32>,
}

impl<'a> TokenList<'a> {
    pub(super) fn read(
        metadata: &GgufMetadata<'a>,
        architecture: &GgufArchitecture,
        vocabulary: u32,
    ) -> Result<Self> {
        let texts = metadata.texts(TOKENS)?.ok_or_else(|| missing(TOKENS))?;
        if texts.len() > vocabulary as usize {
            return Err(TextError::new(format!(
                "its tokenizer has {} tokens, but the model has only {vocabulary} embeddings",
                texts.len()
            )));
        }
        if texts.iter().map(|text| text.len()).sum::<usize>() > VOCABULARY_BYTES_MAX {
            let mib = VOCABULARY_BYTES_MAX >> 20;
            return Err(TextError::new(format!("its tokens exceed the limit of {mib} MiB")));
        }
        let types = metadata.integers(TYPES)?.unwrap_or_else(|| vec![1; texts.len()]);
        one_per_token(TYPES, types.len(), texts.len())?;
        let mut list = Self { tokens: Vec::new(), ids: HashMap::with_capacity(texts.len()) };
        for ((id, text), code) in (0..).zip(texts).zip(types) {
            let kind = match code {
                _ if text.is_empty() => TokenKind::Unused,
                // Older converters gave other types to some of these, such as Phi-3's `<|end|>`.
                _ if is_end_token(architecture, text) => TokenKind::Control,
                _ if architecture.special_tokens.contains(&text) => TokenKind::Control,
                1 => TokenKind::Normal,
                2 | 3 => TokenKind::Control,
                4 => TokenKind::UserDefined,
                6 => TokenKind::Byte,
                _ => TokenKind::Unused,
            };
            if kind != TokenKind::Unused && list.ids.insert(text, id).is_some() {
                return Err(TextError::new(format!("its token {:?} occurs twice", quoted(text))));
            }
            list.tokens.push((text, kind));
        }
        Ok(list)
    }

    pub(super) fn text(&self, id: u32) -> Option<&'a str> {
        let (text, kind) = self.tokens.get(id as usize)?;
        (*kind != TokenKind::Unused).then_some(text)
    }

    pub(super) fn of_kind(&self, wanted: TokenKind) -> impl Iterator<Item = (u32, &'a str)> {
        let tokens = (0..).zip(&self.tokens);
        tokens.filter(move |(_, (_, kind))| *kind == wanted).map(|(id, (text, _))| (id, *text))
    }

    /// Returns the merges that the file lists.
    pub(super) fn listed_merges(
        &self,
        metadata: &GgufMetadata<'a>,
    ) -> Result<Vec<(&'a str, &'a str)>> {
        let merges = metadata.texts(MERGES)?.ok_or_else(|| missing(MERGES))?;
        check_merge_count(merges.len())?;
        // The `tokenizers` crate reports a merge of unknown tokens, but panics if the result is
        // longer than every token.
        let longest = self.ids.keys().map(|text| text.len()).max().unwrap_or(0);
        let pair = |merge: &'a str| {
            let pair = merge.split_once(' ').filter(|(a, b)| a.len() + b.len() <= longest);
            pair.ok_or_else(|| {
                TextError::new(format!("its merge {:?} does not produce a token", quoted(merge)))
            })
        };
        merges.into_iter().map(pair).collect()
    }

    /// Derives merges from SentencePiece's scores. SentencePiece always joins the adjacent pair
    /// whose result has the highest score, so every way to split a token in two is a merge with
    /// that token's rank.
    pub(super) fn merges_from_scores(
        &self,
        metadata: &GgufMetadata<'a>,
    ) -> Result<Vec<(&'a str, &'a str)>> {
        let scores = metadata.numbers(SCORES)?.ok_or_else(|| missing(SCORES))?;
        one_per_token(SCORES, scores.len(), self.tokens.len())?;
        // A file that was converted without `tokenizer.model` has the same score for all tokens.
        // Their ids still follow the order of the merges.
        let has_scores = scores.windows(2).any(|pair| pair[0] != pair[1]);
        let mut merges = Vec::new();
        for (id, text) in self.of_kind(TokenKind::Normal) {
            if text.len() > PIECE_BYTES_MAX {
                return Err(TextError::new(format!(
                    "its token {id} exceeds the limit of {PIECE_BYTES_MAX} bytes"
                )));
            }
            let score = if has_scores { scores[id as usize] } else { -(id as f32) };
            let splits = text.char_indices().skip(1).map(|(at, _)| text.split_at(at));
            let pairs =
                splits.filter(|(a, b)| self.ids.contains_key(a) && self.ids.contains_key(b));
            merges.extend(pairs.map(|pair| (score, pair)));
            check_merge_count(merges.len())?;
        }
        // SentencePiece resolves a tie, as in a run of spaces, in favour of the leftmost pair. That
        // pair has the longest left part, because it has been growing.
        merges.sort_by(|(score, (left, _)), (other_score, (other_left, _))| {
            other_score.total_cmp(score).then(other_left.len().cmp(&left.len()))
        });
        Ok(merges.into_iter().map(|(_, pair)| pair).collect())
    }
}

impl Serialize for TokenList<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> std::result::Result<S::Ok, S::Error> {
        let ids = 0..self.tokens.len() as u32;
        serializer.collect_map(ids.filter_map(|id| Some((self.text(id)?, id))))
    }
}

/// Returns whether a token's text marks an end. An architecture may still continue after it.
pub(super) fn is_end_token(architecture: &GgufArchitecture, text: &str) -> bool {
    END_TOKENS.contains(&text) || architecture.end_tokens.contains(&text)
}

fn missing(key: &str) -> TextError {
    TextError::new(format!("its metadata has no `{key}`"))
}

fn one_per_token(key: &str, entries: usize, tokens: usize) -> Result<()> {
    if entries == tokens {
        return Ok(());
    }
    Err(TextError::new(format!("`{key}` has {entries} entries for {tokens} tokens")))
}

fn check_merge_count(merges: usize) -> Result<()> {
    if merges <= MERGES_MAX {
        return Ok(());
    }
    Err(TextError::new(format!("its tokenizer exceeds the limit of {MERGES_MAX} merges")))
}
