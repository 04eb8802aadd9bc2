//! The tensors of a decoder: their shapes, their initialisation, and the layers that use them.

mod builder;
mod extended;

pub use extended::{
    DeltaTensors, EmbeddingGate, ExtendedAttention, ExtendedMixer, HeadOrder, LayerEnding,
    PerLayerEmbedding, SharedKeys, StreamLayout,
};

use builder::PlanBuilder;
use matrixai_kernels::exact::Activation;
use matrixai_protocol::language::{Decoder, E12, Family, LanguageSpec, Lora, TrainingOptions};
use std::ops::Range;

pub const HEAD_NAME: &str = "lm_head.weight";

/// The way in which a tensor is initialised before the first training step.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Initialiser {
    /// The tensor's initial values are loaded from a weight file.
    Loaded,
    /// The values are sampled from ½N(+2s, s²) + ½N(−2s, s²), where s is `deviation`.
    Mixture {
        deviation: f32,
    },
    /// The tensor's initial values are sampled uniformly within ± `bound`.
    Uniform {
        bound: f32,
    },
    Constant(f32),
}

/// A tensor's name, shape, initialisation and range among the trainable parameters.
#[derive(Debug, Clone, PartialEq)]
pub struct TensorInfo {
    pub name: String,
    pub shape: Vec<usize>,
    pub range: Range<usize>,
    pub initialiser: Initialiser,
}

/// An index into [`Plan::tensors`].
pub type TensorId = usize;

/// A linear layer, `y = x · W + b`.
#[derive(Debug, Clone, Copy)]
pub struct Linear {
    pub weight: TensorId,
    pub bias: Option<TensorId>,
    pub adapter: Option<Adapter>,
    pub inputs: usize,
    pub outputs: usize,
    /// Whether W is stored as inputs × outputs, as in GPT-2's blocks.
    pub is_input_major: bool,
}

/// A LoRA adapter. A is rank × inputs and B is outputs × rank, regardless of how W is stored.
#[derive(Debug, Clone, Copy)]
pub struct Adapter {
    pub a: TensorId,
    pub b: TensorId,
    pub rank: usize,
    /// The LoRA adapter's scale, α / rank.
    pub scale: f32,
    /// The base model's order of heads, if it differs from the adapter's.
    pub order: Option<HeadOrder>,
}

/// A normalisation layer, which is LayerNorm if it has a bias and RMSNorm otherwise.
#[derive(Debug, Clone, Copy)]
pub struct Norm {
    pub weight: TensorId,
    pub bias: Option<TensorId>,
    pub epsilon: f32,
    /// Whether the norm multiplies by 1 + w, rounded to f32, instead of its weight w.
    pub has_offset: bool,
}

/// The attention or feed-forward sublayer of a block: a norm, the input projections that read its
/// output, and an output projection into the residual stream.
#[derive(Debug, Clone)]
pub struct Sublayer {
    pub norm: Norm,
    pub input_projections: Vec<Linear>,
    /// The norms of each head's query and key, which precede RoPE. A `mixer` has its own.
    pub head_norms: Option<[Norm; 2]>,
    pub output_projection: Linear,
    /// The norm between the output projection and the residual stream.
    pub output_norm: Option<Norm>,
    /// Whether the sublayer mixes tokens, by attention or by a Gated DeltaNet.
    pub is_attention: bool,
    /// The mixture that the sublayer is. The projections above are then those of its dense branch, and
    /// are unused if it has none.
    pub mixture: Option<Mixture>,
    /// The token mixer, in a decoder that has extended layers.
    pub mixer: Option<ExtendedMixer>,
    pub ending: LayerEnding,
}

/// The tensors of a mixture of experts.
#[derive(Debug, Clone)]
pub struct Mixture {
    /// The matrix that gives each expert a logit.
    pub router: TensorId,
    pub router_bias: Option<TensorId>,
    /// The router's own norm of the residual stream, whose output is divided by √width.
    pub router_norm: Option<Norm>,
    /// The factor of each expert's share.
    pub share_factors: Option<TensorId>,
    /// The tensors of each expert, from which [`crate::experts::ExpertWeights`] are assembled.
    pub experts: Vec<Vec<TensorId>>,
    pub dense: Option<DenseBranch>,
}

/// The way in which a network that every token passes joins the output of a mixture's experts.
#[derive(Debug, Clone, Copy)]
pub enum DenseBranch {
    /// The network reads the experts' input, and its output is multiplied by the sigmoid of this projection.
    Gated(Linear),
    /// These are the norms of the network's input, of its output, and of the experts' output.
    Normalised([Norm; 3]),
}

#[derive(Debug, Clone)]
pub struct Plan {
    pub decoder: Decoder,
    /// The base model's tensors in the order of their use, followed by the adapters' tensors. Every
    /// range starts at 0.
    pub tensors: Vec<TensorInfo>,
    /// The number of tensors that belong to the base model.
    pub base_tensors: usize,
    pub embedding: TensorId,
    pub positions: Option<TensorId>,
    pub per_layer: Option<PerLayerEmbedding>,
    /// The decoder's `channel_widths`.
    pub channels: Vec<usize>,
    /// The sublayers, two per transformer block.
    pub sublayers: Vec<Sublayer>,
    pub norm: Norm,
    pub head: Linear,
    pub options: TrainingOptions,
}

/// Converts a hyperparameter from units of 10⁻¹² to a floating-point number.
pub fn fraction(e12: u64) -> f64 {
    e12 as f64 / E12 as f64
}

impl Initialiser {
    fn with_mean_square(square: f32) -> Self {
        Self::Mixture { deviation: (square / 5.0).sqrt() }
    }
}

impl Linear {
    /// Describes a matrix of outputs × inputs without a bias or an adapter.
    const fn plain(weight: TensorId, inputs: usize, outputs: usize) -> Self {
        Self { weight, bias: None, adapter: None, inputs, outputs, is_input_major: false }
    }
}

impl Mixture {
    /// Iterates over the tensors that choose the experts and their shares.
    pub fn router_tensors(&self) -> impl Iterator<Item = TensorId> {
        let norm = self.router_norm.map(|norm| norm.weight);
        [Some(self.router), self.router_bias, norm, self.share_factors].into_iter().flatten()
    }
}

impl Sublayer {
    /// Iterates over the norms of the sublayer's input, of plain attention's heads, and of its output.
    pub fn norms(&self) -> impl Iterator<Item = Norm> {
        [self.norm].into_iter().chain(self.head_norms.into_iter().flatten()).chain(self.output_norm)
    }

    /// Iterates over the sublayer's tensors, including its adapters.
    pub fn tensors(&self) -> impl Iterator<Item = TensorId> {
        let routed = self
            .mixture
            .iter()
            .flat_map(|of| of.experts.iter().flatten().copied().chain(of.router_tensors()));
        self.unrouted_tensors().chain(routed)
    }

    /// Iterates over the sublayer's tensors, apart from those of a router and its experts.
    pub fn unrouted_tensors(&self) -> impl Iterator<Item = TensorId> {
        let linears = self.input_projections.iter().chain([&self.output_projection]);
        let of_linears = linears.filter(|_| self.has_projections()).flat_map(|linear| {
            let adapter = linear.adapter.into_iter().flat_map(|adapter| [adapter.a, adapter.b]);
            [linear.weight].into_iter().chain(linear.bias).chain(adapter)
        });
        let of_norms = self.norms().flat_map(|norm| [norm.weight].into_iter().chain(norm.bias));
        let of_branch = match self.mixture.as_ref().and_then(|of| of.dense) {
            Some(DenseBranch::Gated(gate)) => vec![gate.weight],
            Some(DenseBranch::Normalised(norms)) => norms.map(|norm| norm.weight).into(),
            None => Vec::new(),
        };
        let of_mixer = self.mixer.iter().flat_map(ExtendedMixer::tensors);
        of_linears.chain(of_norms).chain(of_branch).chain(of_mixer).chain(self.ending.tensors())
    }

    /// Returns whether every token passes the sublayer's input and output projections.
    pub fn has_projections(&self) -> bool {
        self.mixture.as_ref().is_none_or(|mixture| mixture.dense.is_some())
    }

    /// Returns the channel that the sublayer reads or writes. It has at most one.
    pub fn channel(&self) -> Option<usize> {
        match self.mixer {
            Some(ExtendedMixer::Attention(attention)) => attention
                .shared
                .map(|(SharedKeys::Reads(channel) | SharedKeys::Writes(channel))| channel),
            _ => self.ending.embedding.map(|gate| gate.channel),
        }
    }

    /// Returns the total output width of the sublayer's input projections.
    pub fn projected_width(&self) -> usize {
        self.input_projections.iter().map(|entry| entry.outputs).sum()
    }
}

impl Plan {
    pub fn new(decoder: &Decoder, lora: Option<&Lora>) -> Self {
        let (width, vocabulary) = (decoder.width as usize, decoder.vocabulary as usize);
        let model = match decoder.family {
            Family::Gpt2 => "transformer",
            Family::Llama if decoder.features.extensions.nested => "model.language_model",
            Family::Llama => "model",
        };
        let [embedding, blocks, norm] = match decoder.family {
            Family::Gpt2 => ["wte.weight", "h", "ln_f"],
            Family::Llama => ["embed_tokens.weight", "layers", "norm"],
        }
        .map(|name| format!("{model}.{name}"));
        let mut list =
            PlanBuilder { decoder, tensors: Vec::new(), key_sources: decoder.key_sources() };
        let embedding = list.matrix(&embedding, &[vocabulary, width]);
        let positions = (decoder.family == Family::Gpt2)
            .then(|| list.matrix("transformer.wpe.weight", &[decoder.positions as usize, width]));
        let (per_layer, mut sublayers) = (list.per_layer_embedding(model), Vec::new());
        for layer in decoder.all_layers() {
            let block = format!("{blocks}.{layer}");
            sublayers.extend(
                [true, false].map(|is_attention| list.sublayer((&block, layer), is_attention)),
            );
        }
        let norm = list.norm(&norm, decoder.width);
        let weight =
            if decoder.tied { embedding } else { list.matrix(HEAD_NAME, &[vocabulary, width]) };
        let (head, own) = (Linear::plain(weight, width, vocabulary), list.tensors.len());
        for (shape, pair) in decoder.layer_shapes(decoder.all_layers()).zip(sublayers.chunks_mut(2))
        {
            let linears = pair.iter_mut().flat_map(|sublayer| {
                sublayer.input_projections.iter_mut().chain([&mut sublayer.output_projection])
            });
            for (linear, (projection, _)) in linears.zip(shape.projections) {
                linear.adapter = lora
                    .filter(|lora| lora.targets.contains(&projection))
                    .map(|lora| list.adapter(linear, (projection, shape.mixer), lora));
            }
        }
        Self {
            decoder: decoder.clone(),
            tensors: list.tensors,
            base_tensors: own,
            embedding,
            positions,
            per_layer,
            channels: decoder.channel_widths().into_iter().map(|width| width as usize).collect(),
            sublayers,
            norm,
            head,
            options: TrainingOptions::default(),
        }
    }

    /// Returns the plan of a training, with its adapters and its options.
    pub fn of_training(spec: &LanguageSpec) -> Self {
        Self { options: spec.options, ..Self::new(&spec.decoder, spec.lora.as_ref()) }
    }

    pub fn linears(&self) -> impl Iterator<Item = &Linear> {
        self.sublayers
            .iter()
            .flat_map(|sublayer| {
                let gated =
                    sublayer.ending.embedding.iter().flat_map(|of| [&of.gate, &of.projection]);
                sublayer.input_projections.iter().chain([&sublayer.output_projection]).chain(gated)
            })
            .chain([&self.head])
            .chain(self.per_layer.iter().map(|of| &of.projection))
    }

    /// Iterates over the tensors from which the first layer's input is computed.
    pub fn embedding_tensors(&self) -> impl Iterator<Item = TensorId> {
        let per_layer = self.per_layer.iter().flat_map(PerLayerEmbedding::tensors);
        [self.embedding].into_iter().chain(self.positions).chain(per_layer)
    }

    /// Returns the positions of a range of layers' adapters among all adapters, in tensors and in values.
    pub fn adapter_ranges(&self, layers: &Range<usize>) -> [Range<usize>; 2] {
        let before = |layer: usize| {
            let ids = self.sublayers[..2 * layer].iter().flat_map(Sublayer::unrouted_tensors);
            let sizes =
                ids.filter(|id| *id >= self.base_tensors).map(|id| self.tensors[id].range.len());
            sizes.fold([0, 0], |[tensors, values], size| [tensors + 1, values + size])
        };
        let (start, end) = (before(layers.start), before(layers.end));
        [start[0]..end[0], start[1]..end[1]]
    }

    /// Returns for each tensor the stage of the backward pass that completes its gradient. Stage n
    /// is the n-th sublayer from the end, counted from 0, and the last stage is the embedding.
    pub fn backward_stages(&self) -> Vec<usize> {
        let mut stages = vec![0; self.tensors.len()];
        for (stage, sublayer) in self.sublayers.iter().rev().enumerate() {
            sublayer.tensors().for_each(|id| stages[id] = stage);
        }
        for id in self.embedding_tensors() {
            stages[id] = self.sublayers.len();
        }
        stages
    }

    pub const fn width(&self) -> usize {
        self.decoder.width as usize
    }

    /// Returns the activation function of the feed-forward networks.
    pub const fn activation(&self) -> Activation {
        match self.decoder.family {
            Family::Gpt2 => Activation::Gelu,
            Family::Llama if self.decoder.features.gelu_gate => Activation::GeGlu,
            Family::Llama => Activation::SwiGlu,
        }
    }

    /// Returns the factor of the attention scores, for heads of the decoder's width.
    pub fn score_scale(&self) -> f32 {
        self.score_scale_of(self.decoder.head_width)
    }

    /// Returns the factor of the attention scores, for heads of this width.
    pub fn score_scale_of(&self, head_width: u32) -> f32 {
        let width = self.decoder.features.score_width;
        1.0 / (if width == 0 { head_width } else { width } as f32).sqrt()
    }

    /// Returns the bound of the soft cap on the logits, if the model has one.
    pub fn logit_cap(&self) -> Option<f32> {
        Some(self.decoder.features.extensions.logit_cap_e12)
            .filter(|e12| *e12 > 0)
            .map(|e12| fraction(e12) as f32)
    }

    /// Returns the factor of the token embeddings, if the model scales them.
    pub fn embedding_scale(&self) -> Option<f32> {
        self.decoder.features.scaled_embedding.then(|| (self.decoder.width as f32).sqrt())
    }
}
