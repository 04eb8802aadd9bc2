//! The architecture of a decoder-only transformer, with every setting of a `config.json` that
//! affects its arithmetic.

use super::{AttentionKind, DecoderExtensions, DecoderFeatures, Experts};
use crate::limit::{SpecError, check, require};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

pub const VOCABULARY_MAX: u32 = 1 << 20;
pub const POSITIONS_MAX: u32 = 1 << 24;
pub const WIDTH_MAX: u32 = 1 << 14;
pub const INNER_MAX: u32 = 1 << 16;
pub const LAYERS_MAX: u32 = 256;
pub const HEADS_MAX: u32 = 256;
pub const HEAD_WIDTH_MAX: u32 = 1024;

/// The model family, which determines the layer types and the tensor names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Family {
    /// Learned position embeddings, LayerNorm, GELU, biases in every layer and a fused QKV
    /// projection.
    Gpt2,
    /// Rotary position embeddings (RoPE), RMSNorm, SwiGLU and grouped-query attention. With
    /// [`DecoderFeatures`], this family covers all supported decoders other than GPT-2.
    Llama,
}

/// A linear layer of a block. GPT-2's `c_attn` is `Query`, its `c_fc` is `Up`, and its two `c_proj`
/// are `Output` and `Down`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Projection {
    Query,
    Key,
    Value,
    Output,
    Gate,
    Up,
    Down,
    /// The queries, keys and values of a Gated DeltaNet (`in_proj_qkv`).
    DeltaInput,
    /// The gate of its output (`in_proj_z`).
    DeltaGate,
    /// The strength of its updates (`in_proj_b`).
    DeltaBeta,
    /// The decay of its state (`in_proj_a`).
    DeltaDecay,
    /// Its output projection (`out_proj`).
    DeltaOutput,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredDecoder", into = "StoredDecoder")]
pub struct Decoder {
    pub family: Family,
    pub vocabulary: u32,
    /// The maximum context length, in tokens.
    pub positions: u32,
    /// The hidden size, which is the width of the residual stream.
    pub width: u32,
    pub layers: u32,
    /// The number of query heads. `key_heads` is the number of key-value heads, each of which
    /// serves a group of query heads, and `head_width` is the dimension of a head.
    pub heads: u32,
    pub key_heads: u32,
    pub head_width: u32,
    /// The intermediate size of the feed-forward network.
    pub inner: u32,
    /// The epsilon that normalisation layers add under the square root, in units of 10⁻¹².
    pub norm_epsilon_e12: u64,
    /// The base frequency (theta) of RoPE, or 0 for learned position embeddings.
    pub rotary_base: u64,
    /// The projections that have a bias, in ascending order.
    pub biased: Vec<Projection>,
    /// Whether the output head shares its weights with the token embedding.
    pub tied: bool,
    pub features: DecoderFeatures,
}

/// The encoding of a [`Decoder`] in snapshots and hashes. The features are stored inside the
/// family's variant, so a decoder without them has the same bytes as in formats 3 to 5.
#[derive(Serialize, Deserialize)]
struct StoredDecoder {
    family: StoredFamily,
    vocabulary: u32,
    positions: u32,
    width: u32,
    layers: u32,
    heads: u32,
    key_heads: u32,
    head_width: u32,
    inner: u32,
    norm_epsilon_e12: u64,
    rotary_base: u64,
    biased: Vec<Projection>,
    tied: bool,
}

#[derive(Serialize, Deserialize)]
enum StoredFamily {
    Gpt2,
    Llama,
    WithFeatures(Family, DecoderFeatures),
    /// The last field is `joint_head_norms`.
    WithExperts(Family, DecoderFeatures, Experts, bool),
    WithExtensions(Family, DecoderFeatures, Option<Experts>, bool, Box<DecoderExtensions>),
}

impl From<Decoder> for StoredDecoder {
    fn from(decoder: Decoder) -> Self {
        let family = match (decoder.family, decoder.features == DecoderFeatures::default()) {
            (Family::Gpt2, true) => StoredFamily::Gpt2,
            (Family::Llama, true) => StoredFamily::Llama,
            (family, false) if decoder.is_extended() => {
                let DecoderFeatures { experts, joint_head_norms: joint, .. } = decoder.features;
                let extensions = decoder.features.extensions.clone();
                StoredFamily::WithExtensions(family, decoder.features, experts, joint, extensions)
            }
            (family, false) => {
                match (decoder.features.experts, decoder.features.joint_head_norms) {
                    (Some(experts), joint) => {
                        StoredFamily::WithExperts(family, decoder.features, experts, joint)
                    }
                    (None, _) => StoredFamily::WithFeatures(family, decoder.features),
                }
            }
        };
        Self {
            family,
            vocabulary: decoder.vocabulary,
            positions: decoder.positions,
            width: decoder.width,
            layers: decoder.layers,
            heads: decoder.heads,
            key_heads: decoder.key_heads,
            head_width: decoder.head_width,
            inner: decoder.inner,
            norm_epsilon_e12: decoder.norm_epsilon_e12,
            rotary_base: decoder.rotary_base,
            biased: decoder.biased,
            tied: decoder.tied,
        }
    }
}

impl From<StoredDecoder> for Decoder {
    fn from(stored: StoredDecoder) -> Self {
        let (family, features) = match stored.family {
            StoredFamily::Gpt2 => (Family::Gpt2, DecoderFeatures::default()),
            StoredFamily::Llama => (Family::Llama, DecoderFeatures::default()),
            StoredFamily::WithFeatures(family, features) => (family, features),
            StoredFamily::WithExperts(family, features, experts, joint_head_norms) => {
                (family, DecoderFeatures { experts: Some(experts), joint_head_norms, ..features })
            }
            StoredFamily::WithExtensions(
                family,
                features,
                experts,
                joint_head_norms,
                extensions,
            ) => (family, DecoderFeatures { experts, joint_head_norms, extensions, ..features }),
        };
        Self {
            family,
            vocabulary: stored.vocabulary,
            positions: stored.positions,
            width: stored.width,
            layers: stored.layers,
            heads: stored.heads,
            key_heads: stored.key_heads,
            head_width: stored.head_width,
            inner: stored.inner,
            norm_epsilon_e12: stored.norm_epsilon_e12,
            rotary_base: stored.rotary_base,
            biased: stored.biased,
            tied: stored.tied,
            features,
        }
    }
}

impl Projection {
    /// All projections, in ascending order.
    pub const ALL: [Self; 12] = [
        Self::Query,
        Self::Key,
        Self::Value,
        Self::Output,
        Self::Gate,
        Self::Up,
        Self::Down,
        Self::DeltaInput,
        Self::DeltaGate,
        Self::DeltaBeta,
        Self::DeltaDecay,
        Self::DeltaOutput,
    ];

    #[must_use]
    pub const fn is_feed_forward(self) -> bool {
        matches!(self, Self::Gate | Self::Up | Self::Down)
    }
}

impl Family {
    /// Returns the linear layers of a transformer block, in ascending order.
    #[must_use]
    pub const fn projections(self) -> &'static [Projection] {
        use Projection::{Down, Gate, Key, Output, Query, Up, Value};
        match self {
            Self::Gpt2 => &[Query, Output, Up, Down],
            Self::Llama => &[Query, Key, Value, Output, Gate, Up, Down],
        }
    }
}

impl Decoder {
    /// Returns the linear layers that occur in at least one transformer block, in ascending order.
    #[must_use]
    pub fn projections(&self) -> Vec<Projection> {
        let all = self.layer_shapes(self.all_layers()).flat_map(|shape| shape.projections);
        all.map(|(projection, _)| projection).collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Returns whether a projection exists and may have a bias or an adapter, which those of experts
    /// may not.
    #[must_use]
    pub fn is_adaptable(&self, projection: Projection) -> bool {
        self.dims(projection) != (0, 0)
            && (self.features.experts.is_none() || !projection.is_feed_forward())
    }

    /// Returns whether the decoder has [`DecoderExtensions`], which workers before rules version 7 lack.
    #[must_use]
    pub fn is_extended(&self) -> bool {
        *self.features.extensions != DecoderExtensions::default()
    }

    /// Returns whether the extensions change the arithmetic, and not only the names of the tensors.
    #[must_use]
    pub fn has_extended_layers(&self) -> bool {
        let nested = self.features.extensions.nested;
        *self.features.extensions != DecoderExtensions { nested, ..Default::default() }
    }

    /// Returns whether GPUs have the backward passes of all layers. A worker with a GPU trains any other
    /// model on its CPU.
    #[must_use]
    pub fn trains_on_gpu(&self) -> bool {
        self.features.experts.is_none() && !self.has_extended_layers()
    }

    /// Returns whether these projections are adaptable, and in strictly ascending order.
    pub(super) fn has(&self, projections: &[Projection]) -> bool {
        projections.is_sorted_by(|a, b| a < b)
            && projections.iter().all(|one| self.is_adaptable(*one))
    }

    /// Returns the model's attention configurations, of which there is at least one.
    #[must_use]
    pub fn attention_kinds(&self) -> Vec<AttentionKind> {
        if !self.features.attention_kinds.is_empty() {
            return self.features.attention_kinds.clone();
        }
        let rotary_width = if self.rotary_base == 0 { 0 } else { self.head_width };
        vec![AttentionKind::full(rotary_width, self.rotary_base)]
    }

    /// Returns the index of a layer's configuration in [`Decoder::attention_kinds`].
    #[must_use]
    pub fn layer_kind(&self, layer: usize) -> usize {
        self.features.layer_kinds.get(layer).map_or(0, |kind| *kind as usize)
    }

    /// Validates the architecture. The other methods assume that validation has succeeded.
    ///
    /// # Errors
    /// Reports the first parameter that is out of range or inconsistent with the others.
    pub fn validate(&self) -> Result<(), SpecError> {
        check("vocabulary", self.vocabulary, 2, VOCABULARY_MAX)?;
        check("positions", self.positions, 1, POSITIONS_MAX)?;
        check("width", self.width, 1, WIDTH_MAX)?;
        check("layers", self.layers, 1, LAYERS_MAX)?;
        check("heads", self.heads, 1, HEADS_MAX)?;
        check("key_heads", self.key_heads, 1, self.heads)?;
        check("head_width", self.head_width, 1, HEAD_WIDTH_MAX)?;
        check("inner", self.inner, 1, INNER_MAX)?;
        check("norm_epsilon_e12", self.norm_epsilon_e12, 1, 10u64.pow(12))?;
        require(
            self.heads.is_multiple_of(self.key_heads),
            "heads must be a multiple of key_heads",
        )?;
        self.features.validate(self)?;
        require(
            self.has(&self.biased) && self.biased.iter().all(|of| *of < Projection::DeltaInput),
            "biased must list projections of this model family in ascending order",
        )?;
        match self.family {
            Family::Gpt2 => {
                require(
                    self.features == DecoderFeatures::default(),
                    "GPT-2 models support no additional features",
                )?;
                require(
                    self.key_heads == self.heads,
                    "GPT-2 models do not support grouped-query attention",
                )?;
                require(
                    self.heads * self.head_width == self.width,
                    "heads times head_width must be the width",
                )?;
                require(
                    self.biased == self.family.projections(),
                    "GPT-2 models must have a bias in every projection",
                )?;
                check("rotary_base", self.rotary_base, 0, 0u64)
            }
            Family::Llama => {
                require(
                    self.head_width.is_multiple_of(2),
                    "rotary positions need an even head_width",
                )?;
                check("rotary_base", self.rotary_base, 2, 1u64 << 53)
            }
        }
    }

    /// Returns the input and output dimensions of a projection in the first layer that has it, or zeros if
    /// none does. [`Decoder::layer_shape`] has those of each layer.
    #[must_use]
    pub fn dims(&self, projection: Projection) -> (u32, u32) {
        let mut all = self.layer_shapes(self.all_layers()).flat_map(|shape| shape.projections);
        all.find(|(of, _)| *of == projection).map_or((0, 0), |(_, dims)| dims)
    }
}
