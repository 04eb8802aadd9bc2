//! The tensors of a decoder: their shapes, their initialisation, and the layers that use them.

mod builder;
mod extended;
mod parts;
mod sublayer;

pub use extended::{
    DeltaTensors, EmbeddingGate, ExtendedAttention, ExtendedMixer, LayerEnding, PerLayerEmbedding,
    SharedKeys, StreamLayout,
};
pub use parts::{Adapter, HeadOrder, Initialiser, Linear, Norm, TensorId, TensorInfo, fraction};
pub use sublayer::{DenseBranch, Mixture, Sublayer};

use builder::PlanBuilder;
use matrixai_kernels::exact::Activation;
use matrixai_protocol::language::{Decoder, Family, LanguageSpec, Lora, TrainingOptions};
use std::ops::Range;

pub const HEAD_NAME: &str = "lm_head.weight";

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

    /// Returns the widths of the parts of the rows that pass between stages.
    #[must_use]
    pub fn stream(&self) -> StreamLayout {
        StreamLayout {
            widths: [self.width()].into_iter().chain(self.channels.iter().copied()).collect(),
        }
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
