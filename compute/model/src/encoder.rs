//! The dimensions of a BERT encoder, and the way in which its output becomes one embedding.

use crate::error::ModelLoadError;

const VOCABULARY_MAX: u32 = 1 << 20;
const POSITIONS_MAX: u32 = 1 << 16;
const TOKEN_TYPES_MAX: u32 = 256;
const WIDTH_MAX: u32 = 1 << 14;
const LAYERS_MAX: u32 = 256;
const INNER_MAX: u32 = 1 << 16;
/// An epsilon of 1, in units of 10⁻¹².
const EPSILON_E12_MAX: u64 = 1_000_000_000_000;

/// The way in which the hidden states of a text's tokens are reduced to one vector.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pooling {
    /// The mean over all tokens, including `[CLS]` and `[SEP]`.
    Mean,
    /// The hidden state of the first token, which is `[CLS]`.
    First,
}

/// A BERT encoder (Devlin et al., arXiv 1810.04805) with absolute positions and exact GELU.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EncoderConfig {
    pub vocabulary: u32,
    /// The number of learned position embeddings.
    pub positions: u32,
    /// The number of token type embeddings. Every token of a single text has type 0.
    pub token_types: u32,
    /// The hidden size, which is also the size of an embedding.
    pub width: u32,
    pub layers: u32,
    pub heads: u32,
    /// The intermediate size of the feed-forward network.
    pub inner: u32,
    /// The epsilon of LayerNorm, in units of 10⁻¹².
    pub norm_epsilon_e12: u64,
    /// The maximum length of a text in tokens, including `[CLS]` and `[SEP]`.
    pub sequence_max: u32,
    pub pooling: Pooling,
    /// Whether embeddings are scaled to unit length.
    pub normalises: bool,
}

impl EncoderConfig {
    /// Checks the dimensions against their limits and against each other.
    ///
    /// # Errors
    /// Names the first invalid setting as the model's config files do.
    pub fn validate(&self) -> Result<(), ModelLoadError> {
        let ranges: [(&str, u64, u64, u64); 9] = [
            ("vocab_size", self.vocabulary.into(), 1, VOCABULARY_MAX.into()),
            ("max_position_embeddings", self.positions.into(), 2, POSITIONS_MAX.into()),
            ("type_vocab_size", self.token_types.into(), 1, TOKEN_TYPES_MAX.into()),
            ("hidden_size", self.width.into(), 1, WIDTH_MAX.into()),
            ("num_hidden_layers", self.layers.into(), 1, LAYERS_MAX.into()),
            ("num_attention_heads", self.heads.into(), 1, self.width.into()),
            ("intermediate_size", self.inner.into(), 1, INNER_MAX.into()),
            ("layer_norm_eps × 10¹²", self.norm_epsilon_e12, 1, EPSILON_E12_MAX),
            ("max_seq_length", self.sequence_max.into(), 2, self.positions.into()),
        ];
        for (name, value, min, max) in ranges {
            if !(min..=max).contains(&value) {
                let reason = format!("{name} is {value}, and must be {min} to {max}");
                return Err(ModelLoadError::Spec(reason));
            }
        }
        if !self.width.is_multiple_of(self.heads) {
            let reason = "hidden_size must be a multiple of num_attention_heads";
            return Err(ModelLoadError::Spec(reason.to_owned()));
        }
        Ok(())
    }
}
