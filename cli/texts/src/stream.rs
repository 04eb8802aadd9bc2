//! Incremental detokenisation: turns generated tokens into text as they arrive, in whole
//! characters.

use crate::{error::Result, tokenizer::ModelTokenizer};

/// The maximum number of tokens buffered while a multi-byte character is incomplete.
const PENDING_TOKENS_MAX: usize = 16;

/// The text of a growing sequence of tokens. Special tokens have no text.
#[derive(Clone, Debug)]
pub struct TextStream {
    /// The tokens whose text was emitted last, followed by the tokens whose text is pending.
    ids: Vec<u32>,
    /// The index in `ids` of the first pending token.
    pending_start: usize,
}

impl TextStream {
    /// Starts a stream that continues a prompt. The prompt's own text is not emitted.
    #[must_use]
    pub fn new(prompt_ids: &[u32]) -> Self {
        Self { ids: prompt_ids.to_vec(), pending_start: prompt_ids.len() }
    }

    /// Appends a token and returns the new text, which is empty while a character is incomplete.
    ///
    /// # Errors
    /// Fails if the tokenizer's decoder fails.
    pub fn push(&mut self, tokenizer: &ModelTokenizer, id: u32) -> Result<String> {
        self.ids.push(id);
        let text = tokenizer.decode(&self.ids)?;
        let pending = self.ids.len() - self.pending_start;
        if text.ends_with('\u{fffd}') && pending < PENDING_TOKENS_MAX {
            return Ok(String::new());
        }
        self.emit(tokenizer, &text)
    }

    /// Returns the text that is still pending. An incomplete character becomes U+FFFD.
    ///
    /// # Errors
    /// Fails if the tokenizer's decoder fails.
    pub fn finish(&mut self, tokenizer: &ModelTokenizer) -> Result<String> {
        if self.pending_start == self.ids.len() {
            return Ok(String::new());
        }
        let text = tokenizer.decode(&self.ids)?;
        self.emit(tokenizer, &text)
    }

    /// Returns the part of `text`, the decoding of all `ids`, that belongs to the pending tokens.
    /// Whether a token starts with a space can depend on the preceding tokens, so both are decoded
    /// together.
    fn emit(&mut self, tokenizer: &ModelTokenizer, text: &str) -> Result<String> {
        let before = tokenizer.decode(&self.ids[..self.pending_start])?;
        self.ids.drain(..self.pending_start);
        self.pending_start = self.ids.len();
        Ok(text.chars().skip(before.chars().count()).collect())
    }
}
