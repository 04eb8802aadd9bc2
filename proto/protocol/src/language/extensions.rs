//! The kinds of layer that workers support from rules version 7 on, as data. Like
//! [`super::DecoderFeatures`], they describe arithmetic and tensors, and never name a model family.

use super::{Decoder, E12, Family, HEAD_WIDTH_MAX, HEADS_MAX, INNER_MAX};
use crate::limit::{SpecError, check, require};
use serde::{Deserialize, Serialize};

/// The maximum width of a Gated DeltaNet's keys and values.
pub const DELTA_WIDTH_MAX: u32 = 256;
/// The maximum number of tokens that a Gated DeltaNet's convolution spans.
pub const TAPS_MAX: u32 = 8;
/// The maximum width of a per-layer embedding.
pub const PER_LAYER_WIDTH_MAX: u32 = 1024;

/// The default value adds nothing to a decoder.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DecoderExtensions {
    /// Whether the decoder is the `language_model` of a multimodal model. Its files may then hold the
    /// tensors of vision and audio towers, and its adapters have the names of that model's modules.
    pub nested: bool,
    /// The token mixer of each of the decoder's `attention_kinds`. If there are none, every layer has
    /// attention with the decoder's heads.
    pub mixers: Vec<Mixer>,
    /// Whether `Query` produces a gate after each head's query, whose sigmoid multiplies the head's
    /// output (Qwen3.5).
    pub attention_gate: bool,
    /// Whether each head has a learned score that takes part in its softmax, but has no value (gpt-oss).
    pub attention_sinks: bool,
    /// Whether RMSNorm without a weight is applied to each head's value (Gemma 4).
    pub value_norm: bool,
    pub query_scaling: Option<QueryScaling>,
    /// The number of last layers that have no keys and values. Each of them uses those of the last other
    /// layer of its kind (Gemma 4).
    pub shared_layers: u32,
    /// The intermediate size of the feed-forward networks in those layers, or 0 for the decoder's.
    pub shared_inner: u32,
    /// The width of the embedding that each layer mixes into its output, or 0 if there is none (Gemma 4).
    pub per_layer_width: u32,
    /// Whether the residual stream is multiplied by a learned number after each layer (Gemma 4).
    pub layer_scalars: bool,
    /// The bound c of the soft cap c · tanh(x / c) on the logits, in units of 10⁻¹², or 0 for none.
    pub logit_cap_e12: u64,
    /// The form of the decoder's mixture of experts, if it has one.
    pub mixture: MixtureForm,
}

/// The part of a layer through which a token sees earlier tokens.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mixer {
    Attention(AttentionHeads),
    /// The layer's [`super::AttentionKind`] has no effect.
    DeltaNet(DeltaNet),
}

/// The heads of an attention layer. The number of query heads is the decoder's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttentionHeads {
    pub key_heads: u32,
    pub head_width: u32,
    /// Whether the layer has no `Value`, and takes the output of `Key` in its place (Gemma 4).
    pub values_from_keys: bool,
}

/// A Gated DeltaNet (Yang et al., arXiv 2412.06464). Each value head has a recurrent state of
/// `key_width` × `value_width` numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeltaNet {
    pub key_heads: u32,
    pub value_heads: u32,
    pub key_width: u32,
    pub value_width: u32,
    /// The number of tokens that the causal convolution spans.
    pub taps: u32,
    /// Whether the weights are as llama.cpp's converter writes them. The tensor `A_log` then holds
    /// −exp(A_log), and value head h belongs to key head h mod `key_heads`. Adapters keep the order of
    /// `transformers`, in which the value heads of a key head are adjacent.
    pub is_converted: bool,
}

/// Multiplies the query at position p by 1 + β · ln(1 + ⌊p / `period`⌋) after RoPE (Ministral 3).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueryScaling {
    /// The number β, in units of 10⁻¹².
    pub beta_e12: u64,
    pub period: u32,
}

/// The parts of a mixture of experts besides its router and its experts, whose intermediate size is the
/// decoder's `inner`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum MixtureForm {
    #[default]
    Plain,
    /// Every token also passes through a network of this intermediate size, whose output has a sigmoid gate
    /// (Qwen3.5).
    SharedExpert { inner: u32 },
    /// The layer keeps a dense network of this intermediate size. That network, the router and the experts
    /// have norms of their own, and each expert's share has a learned factor (Gemma 4).
    BesideDense { inner: u32 },
    /// The router and the experts have biases. An expert computes (u + 1) · g · σ(`steepness` · g), where
    /// the gate g is at most `limit`, and u is within ± `limit` (gpt-oss). Both are in units of 10⁻¹².
    Clamped { limit_e12: u64, steepness_e12: u64, storage: ExpertStorage },
}

/// The way in which files store the matrices of [`MixtureForm::Clamped`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExpertStorage {
    /// Each expert has a gate, an up and a down matrix of outputs × inputs, as in GGUF.
    Separate,
    /// The matrices are inputs × outputs, and the outputs of the gate and of the up matrix alternate.
    InputMajor,
    /// The matrices are outputs × inputs in MXFP4, with their codes and their scales in separate tensors.
    /// The outputs of the gate and of the up matrix alternate.
    Mxfp4,
}

impl DeltaNet {
    /// Returns the number of the convolution's channels, which are the queries, the keys and the values.
    #[must_use]
    pub const fn channels(self) -> u32 {
        2 * self.key_heads * self.key_width + self.values()
    }

    /// Returns the width of all value heads together.
    #[must_use]
    pub const fn values(self) -> u32 {
        self.value_heads * self.value_width
    }

    /// Returns the number of values in one head's state: its matrix, whose rows are padded to SIMD vectors of
    /// 16, and the inputs that the convolution still needs.
    #[must_use]
    pub const fn head_state_values(self) -> u32 {
        let history = (self.taps - 1) * (2 * self.key_width + self.value_width);
        self.key_width * self.value_width.next_multiple_of(16) + history.next_multiple_of(16)
    }

    fn validate(self) -> Result<(), SpecError> {
        check("a DeltaNet's value_heads", self.value_heads, 1, HEADS_MAX)?;
        check("a DeltaNet's key_heads", self.key_heads, 1, self.value_heads)?;
        check("a DeltaNet's key_width", self.key_width, 1, DELTA_WIDTH_MAX)?;
        check("a DeltaNet's value_width", self.value_width, 1, DELTA_WIDTH_MAX)?;
        check("a DeltaNet's taps", self.taps, 1, TAPS_MAX)?;
        require(
            self.value_heads.is_multiple_of(self.key_heads),
            "a DeltaNet's value_heads must be a multiple of its key_heads",
        )
    }
}

impl DecoderExtensions {
    /// Validates the extensions of a decoder whose dimensions and list of layer kinds are valid.
    pub(super) fn validate(&self, decoder: &Decoder) -> Result<(), SpecError> {
        let features = &decoder.features;
        require(
            self.mixers.is_empty() || self.mixers.len() == features.attention_kinds.len(),
            "mixers must be empty or have one entry for each of the attention_kinds",
        )?;
        for mixer in &self.mixers {
            match *mixer {
                Mixer::Attention(AttentionHeads { key_heads, head_width, .. }) => {
                    check("a mixer's key_heads", key_heads, 1, decoder.heads)?;
                    check("a mixer's head_width", head_width, 1, HEAD_WIDTH_MAX)?;
                    require(
                        decoder.heads.is_multiple_of(key_heads),
                        "heads must be a multiple of each mixer's key_heads",
                    )?;
                }
                Mixer::DeltaNet(net) => net.validate()?,
            }
        }
        if let Some(QueryScaling { beta_e12, period }) = self.query_scaling {
            check("the beta of the query scaling", beta_e12, 1, 16 * E12)?;
            check("the period of the query scaling", period, 1, u32::MAX)?;
        }
        check("shared_layers", self.shared_layers, 0, decoder.layers - 1)?;
        check("shared_inner", self.shared_inner, 0, INNER_MAX)?;
        check("per_layer_width", self.per_layer_width, 0, PER_LAYER_WIDTH_MAX)?;
        check("logit_cap_e12", self.logit_cap_e12, 0, 10_000 * E12)?;
        require(
            (decoder.layers - self.shared_layers..decoder.layers)
                .all(|layer| decoder.key_source(layer as usize).is_some()),
            "each of the shared_layers needs an earlier attention layer of its kind",
        )?;
        require(
            self.shared_inner == 0 || self.shared_layers > 0 && features.experts.is_none(),
            "shared_inner needs shared_layers without experts",
        )?;
        require(
            !decoder.has_extended_layers()
                || decoder.family == Family::Llama
                    && !features.fused_projections
                    && !features.joint_head_norms,
            "extended layers support neither fused projections nor joint head norms",
        )?;
        self.mixture.validate(decoder)
    }
}

impl MixtureForm {
    fn validate(self, decoder: &Decoder) -> Result<(), SpecError> {
        let features = &decoder.features;
        if features.experts.is_none() {
            return require(self == Self::Plain, "the form of a mixture needs experts");
        }
        require(
            !features.fused_projections
                && features.output_norms == matches!(self, Self::BesideDense { .. }),
            "a mixture of experts supports no fused projections, and has output norms exactly if it \
             lies beside a dense network",
        )?;
        match self {
            Self::Plain => Ok(()),
            Self::SharedExpert { inner } | Self::BesideDense { inner } => {
                check("the inner width beside the experts", inner, 1, INNER_MAX)
            }
            Self::Clamped { limit_e12, steepness_e12, storage } => {
                check("the limit of the experts' gate", limit_e12, 1, 10_000 * E12)?;
                check("the steepness of the experts' gate", steepness_e12, 1, 16 * E12)?;
                require(
                    storage != ExpertStorage::Mxfp4
                        || decoder.width.is_multiple_of(32) && decoder.inner.is_multiple_of(32),
                    "MXFP4 needs a width and an inner width that are multiples of 32",
                )
            }
        }
    }
}
