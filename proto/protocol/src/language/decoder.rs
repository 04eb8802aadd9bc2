//! The architecture of a decoder-only transformer, with every setting of a `config.json` that
//! affects its arithmetic.

use super::features::{AttentionKind, DecoderFeatures, Experts};
use crate::limit::{SpecError, check, require};
use serde::{Deserialize, Serialize};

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
}

impl From<Decoder> for StoredDecoder {
    fn from(decoder: Decoder) -> Self {
        let family = match (decoder.family, decoder.features == DecoderFeatures::default()) {
            (Family::Gpt2, true) => StoredFamily::Gpt2,
            (Family::Llama, true) => StoredFamily::Llama,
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
    /// Returns the linear layers of a transformer block, in ascending order.
    #[must_use]
    pub const fn projections(&self) -> &'static [Projection] {
        if self.features.fused_projections { Family::Gpt2 } else { self.family }.projections()
    }

    /// Returns whether a projection exists and may have a bias or an adapter, which those of experts
    /// may not.
    #[must_use]
    pub fn is_adaptable(&self, projection: Projection) -> bool {
        self.projections().contains(&projection)
            && (self.features.experts.is_none() || projection < Projection::Gate)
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
        require(
            self.has(&self.biased),
            "biased must list projections of this model family in ascending order",
        )?;
        self.features.validate(self.layers, self.head_width)?;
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

    /// Returns the input and output dimensions of a projection.
    #[must_use]
    pub const fn dims(&self, projection: Projection) -> (u32, u32) {
        let (queries, keys) = (self.heads * self.head_width, self.key_heads * self.head_width);
        let is_fused = self.features.fused_projections;
        match (projection, self.family) {
            (Projection::Query, Family::Llama) if is_fused => (self.width, queries + 2 * keys),
            (Projection::Up, Family::Llama) if is_fused => (self.width, 2 * self.inner),
            (Projection::Query, Family::Gpt2) => (self.width, 3 * queries),
            (Projection::Query, Family::Llama) => (self.width, queries),
            (Projection::Key | Projection::Value, _) => (self.width, keys),
            (Projection::Output, _) => (queries, self.width),
            (Projection::Gate | Projection::Up, _) => (self.width, self.inner),
            (Projection::Down, _) => (self.inner, self.width),
        }
    }

    /// Returns the number of weights in one block's matrices, counting this many of its experts.
    fn block_weights(&self, experts: fn(Experts) -> u32) -> u64 {
        let (copies, router) = self.features.experts.map_or((1, 0), |of| (experts(of), of.count));
        let size = |projection: &Projection| {
            let ((inputs, outputs), is_shared) =
                (self.dims(*projection), *projection < Projection::Gate);
            u64::from(inputs) * u64::from(outputs) * if is_shared { 1 } else { u64::from(copies) }
        };
        self.projections().iter().map(size).sum::<u64>() + u64::from(router) * u64::from(self.width)
    }

    /// Returns the number of weights in one block that each token is multiplied by.
    #[must_use]
    pub fn multiplied_per_block(&self) -> u64 {
        self.block_weights(|experts| experts.active)
    }

    /// Returns the number of weights that each token is multiplied by, which are those of the
    /// blocks' matrices and the output head.
    #[must_use]
    pub fn multiplied(&self) -> u64 {
        self.multiplied_per_block() * u64::from(self.layers)
            + u64::from(self.vocabulary) * u64::from(self.width)
    }

    /// Returns the widths of the norm of the queries and of that of the keys, if the model has them.
    #[must_use]
    pub fn head_norm_widths(&self) -> Option<[u32; 2]> {
        let heads =
            if self.features.joint_head_norms { [self.heads, self.key_heads] } else { [1; 2] };
        self.features.head_norms.then(|| heads.map(|heads| heads * self.head_width))
    }

    /// Returns the total number of parameters. A tied output head is counted once.
    #[must_use]
    pub fn parameters(&self) -> u64 {
        let (width, layers) = (u64::from(self.width), u64::from(self.layers));
        let biases: u64 =
            self.biased.iter().map(|projection| u64::from(self.dims(*projection).1)).sum();
        let (norm, positions) = match self.family {
            Family::Gpt2 => (2 * width, u64::from(self.positions) * width),
            Family::Llama => (width, 0),
        };
        let embeddings = u64::from(self.vocabulary) * width * if self.tied { 1 } else { 2 };
        let norms = 2 * norm * (1 + u64::from(self.features.output_norms))
            + self.head_norm_widths().into_iter().flatten().map(u64::from).sum::<u64>();
        let matrices = self.block_weights(|experts| experts.count);
        embeddings + positions + layers * (matrices + biases + norms) + norm
    }
}
