//! The differences between a model family's transformer block and Llama's, as data. Training and
//! inference read only these values and never a family's name, so a new family that combines them
//! differently needs only a mapping from its `config.json`.

use super::{Decoder, DecoderExtensions, Mixer};
use crate::limit::{SpecError, check, require};
use serde::{Deserialize, Serialize};

/// The maximum number of different attention configurations in one model.
pub const ATTENTION_KINDS_MAX: u32 = 4;
/// The maximum number of experts in a layer.
pub const EXPERTS_MAX: u32 = 512;
const ONE_E12: u64 = 1_000_000_000_000;

/// The default value describes a plain Llama block.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DecoderFeatures {
    /// Whether RMSNorm is applied to each head's query and key before RoPE (Qwen3, Gemma 3).
    pub head_norms: bool,
    /// Whether RMSNorm is applied to each sublayer's output before it joins the residual stream
    /// (Gemma 3).
    pub output_norms: bool,
    /// Whether norms multiply by 1 + w instead of their weight w (Gemma 3).
    pub norm_offset: bool,
    /// Whether the feed-forward gate uses GELU in its tanh approximation instead of SiLU (Gemma 3).
    pub gelu_gate: bool,
    /// Whether token embeddings are multiplied by √width (Gemma 3).
    pub scaled_embedding: bool,
    /// Whether `Query` also produces the keys and values, and `Up` produces the gate followed by
    /// its own output (Phi-3).
    pub fused_projections: bool,
    /// Attention scores are divided by the square root of this number, or of the head width if it
    /// is 0.
    pub score_width: u32,
    /// The attention configurations. If there are none, every layer attends to all earlier tokens
    /// and rotates whole heads with the decoder's `rotary_base`.
    pub attention_kinds: Vec<AttentionKind>,
    /// The index into `attention_kinds` of each layer. It is empty if that list is.
    pub layer_kinds: Vec<u32>,
    /// The mixture that replaces every feed-forward network. This field and the following ones are encoded by
    /// the decoder, so that other features keep the bytes of formats 3 to 5.
    #[serde(skip)]
    pub experts: Option<Experts>,
    /// Whether each of the head norms spans all heads together (OLMoE).
    #[serde(skip)]
    pub joint_head_norms: bool,
    #[serde(skip)]
    pub extensions: Box<DecoderExtensions>,
}

/// A mixture of experts. Each expert is a feed-forward network of the decoder's `inner` width.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Experts {
    pub count: u32,
    /// The number of experts that each token is routed to.
    pub active: u32,
    /// Whether the probabilities of a token's experts are divided by their sum.
    pub normalises: bool,
}

/// The sliding window and the rotary position embedding (RoPE) of an attention layer.
///
/// Pair i of a head, which consists of the elements i and i + `rotary_width` / 2, is rotated by the
/// angle position / (`rotary_base`^(2i / `rotary_width`) · factor i). Linear, Llama 3, YaRN and
/// LongRoPE scaling differ only in those factors and in the magnitude.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttentionKind {
    /// The number of tokens that a query sees, including its own, or 0 for all earlier tokens.
    pub window: u32,
    /// The number of leading elements of each head that are rotated, or 0 for a layer without RoPE.
    pub rotary_width: u32,
    pub rotary_base: u64,
    /// The factor of each pair's period, in units of 10⁻¹². It is empty if all factors are 1. In a
    /// decoder with extended layers, 0 stands for a pair that is not rotated.
    pub period_factors_e12: Vec<u64>,
    /// The factor of all cosines and sines, in units of 10⁻¹².
    pub magnitude_e12: u64,
}

impl DecoderFeatures {
    pub(super) fn validate(&self, decoder: &Decoder) -> Result<(), SpecError> {
        let (kinds, layers) = (self.attention_kinds.len() as u64, decoder.layers);
        check("score_width", self.score_width, 0, 1u32 << 16)?;
        check("the number of attention_kinds", kinds, 0, ATTENTION_KINDS_MAX)?;
        require(
            self.layer_kinds.len() as u64 == if kinds == 0 { 0 } else { layers.into() }
                && self.layer_kinds.iter().all(|kind| u64::from(*kind) < kinds),
            "layer_kinds must name one of the attention_kinds for every layer",
        )?;
        require(
            !self.joint_head_norms || self.head_norms && self.experts.is_some(),
            "joint_head_norms needs head_norms and experts",
        )?;
        if let Some(Experts { count, active, .. }) = self.experts {
            check("the number of experts", count, 1, EXPERTS_MAX)?;
            check("the number of active experts", active, 1, count)?;
        }
        self.extensions.validate(decoder)?;
        let factor_min = u64::from(!decoder.has_extended_layers());
        self.attention_kinds.iter().enumerate().try_for_each(|(index, kind)| {
            let head_width = match decoder.mixer_of_kind(index) {
                Mixer::Attention(heads) => heads.head_width,
                Mixer::DeltaNet(_) => 0,
            };
            kind.validate(head_width, factor_min)
        })
    }
}

impl AttentionKind {
    /// Returns attention over all earlier tokens with unscaled RoPE.
    #[must_use]
    pub const fn full(rotary_width: u32, rotary_base: u64) -> Self {
        Self {
            window: 0,
            rotary_width,
            rotary_base,
            period_factors_e12: Vec::new(),
            magnitude_e12: ONE_E12,
        }
    }

    fn validate(&self, head_width: u32, factor_min: u64) -> Result<(), SpecError> {
        check("rotary_width", self.rotary_width, 0, head_width)?;
        require(self.rotary_width.is_multiple_of(2), "rotary_width must be even")?;
        check("rotary_base", self.rotary_base, 2, 1u64 << 53)?;
        check("magnitude_e12", self.magnitude_e12, 1, 16 * ONE_E12)?;
        require(
            [0, self.rotary_width as usize / 2].contains(&self.period_factors_e12.len()),
            "period_factors_e12 must be empty or have one factor for each rotated pair",
        )?;
        (self.period_factors_e12.iter())
            .try_for_each(|factor| check("a RoPE factor", *factor, factor_min, 1_000_000 * ONE_E12))
    }
}
