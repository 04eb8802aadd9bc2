//! Read-only access to a tokenizer, so that the threads of a server can share it: encoding without
//! the word cache, and the bytes of single tokens.

use crate::{
    error::Result,
    tokenizer::{ModelTokenizer, PIECE_BYTES_MAX, failed, pieces},
};
use tokenizers::DecoderWrapper;

impl ModelTokenizer {
    /// Tokenizes a text without adding any special token. The text of a special token, such as
    /// `<|im_end|>`, becomes that token.
    ///
    /// # Errors
    /// Fails if the tokenizer fails on the text.
    pub fn encode_verbatim(&self, text: &str) -> Result<Vec<u32>> {
        let mut ids = Vec::new();
        for piece in pieces(text, PIECE_BYTES_MAX / 2) {
            ids.extend(self.tokenizer.encode_fast(piece, false).map_err(failed)?.get_ids());
        }
        Ok(ids)
    }

    /// Returns the tokens that must precede the tokens `ids` of a plain text, such as BOS. With
    /// them, the tokens are those of [`ModelTokenizer::encode_text`].
    #[must_use]
    pub fn missing_prefix(&self, ids: &[u32]) -> Vec<u32> {
        if !ids.starts_with(&self.prefix_ids) {
            return self.prefix_ids.clone();
        }
        let start = self.special_tokens.first().filter(|_| ids.is_empty());
        start.and_then(|(_, text)| self.tokenizer.token_to_id(text)).into_iter().collect()
    }

    /// Decodes tokens into text, including special tokens.
    ///
    /// # Errors
    /// Fails if the tokenizer's decoder fails.
    pub fn decode_verbatim(&self, ids: &[u32]) -> Result<String> {
        self.tokenizer.decode(ids, false).map_err(failed)
    }

    /// Returns the text of the special token with a role such as `eos_token`.
    #[must_use]
    pub fn named_token(&self, role: &str) -> Option<&str> {
        self.special_tokens.iter().find(|(name, _)| *name == role).map(|(_, text)| text.as_str())
    }

    /// Returns the text of a token that [`ModelTokenizer::decode`] skips, or `None` for an ordinary
    /// token.
    #[must_use]
    pub fn skipped_text(&self, id: u32) -> Option<&str> {
        let added = self.tokenizer.get_added_vocabulary().get_added_tokens_decoder();
        added.get(&id).filter(|token| token.special).map(|token| token.content.as_str())
    }

    /// Returns the text of a token that is matched as a whole, whether or not it is special.
    #[must_use]
    pub fn added_text(&self, id: u32) -> Option<&str> {
        let added = self.tokenizer.get_added_vocabulary().get_added_tokens_decoder();
        added.get(&id).map(|token| token.content.as_str())
    }

    /// Iterates over the tokens that [`ModelTokenizer::decode`] skips, in no particular order.
    pub fn skipped_tokens(&self) -> impl Iterator<Item = (u32, &str)> {
        let added = self.tokenizer.get_added_vocabulary().get_added_tokens_decoder().iter();
        added.filter(|(_, token)| token.special).map(|(id, token)| (*id, token.content.as_str()))
    }

    /// Returns the bytes that a token stands for, which need not be whole characters. The result is
    /// empty for the ids with which some models pad their vocabulary.
    #[must_use]
    pub fn token_bytes(&self, id: u32) -> Vec<u8> {
        let added = self.tokenizer.get_added_vocabulary().get_added_tokens_decoder();
        if let Some(token) = added.get(&id) {
            return token.content.clone().into_bytes();
        }
        let token = self.tokenizer.id_to_token(id).unwrap_or_default();
        if self.tokenizer.get_decoder().is_some_and(is_byte_level) {
            let bytes: Option<Vec<u8>> = token.chars().map(byte_of).collect();
            return bytes.unwrap_or_else(|| token.into_bytes());
        }
        // SentencePiece writes a space as U+2581, and a single byte in the form `<0x0A>`.
        let digits = token.strip_prefix("<0x").and_then(|rest| rest.strip_suffix('>'));
        match digits.and_then(|digits| u8::from_str_radix(digits, 16).ok()) {
            Some(byte) => vec![byte],
            None => token.replace('\u{2581}', " ").into_bytes(),
        }
    }
}

fn is_byte_level(decoder: &DecoderWrapper) -> bool {
    match decoder {
        DecoderWrapper::Sequence(steps) => steps.get_decoders().iter().any(is_byte_level),
        decoder => matches!(decoder, DecoderWrapper::ByteLevel(_)),
    }
}

/// Inverts GPT-2's byte-level alphabet, in which a printable byte stands for itself and the other
/// bytes are numbered in ascending order from U+0100.
fn byte_of(symbol: char) -> Option<u8> {
    let is_printable = |byte: &u8| matches!(byte, b'!'..=b'~' | 0xa1..=0xac | 0xae..);
    match u8::try_from(symbol) {
        Ok(byte) => Some(byte).filter(is_printable),
        Err(_) => (0..=u8::MAX).filter(|byte| !is_printable(byte)).nth(symbol as usize - 0x100),
    }
}
