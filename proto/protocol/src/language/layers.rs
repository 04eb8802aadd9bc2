//! The shape of each of a decoder's layers, from which loading, pricing and the estimates of memory follow.

use super::{AttentionHeads, Decoder, Experts, Family, Mixer, MixtureForm, Projection};
use std::ops::Range;

/// The dimensions of one layer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LayerShape {
    pub mixer: Mixer,
    /// The linear layers in the order of their use, each with its inputs and outputs. In a mixture, those
    /// of the feed-forward network are one expert's.
    pub projections: Vec<(Projection, (u32, u32))>,
    /// The intermediate size of the feed-forward network.
    pub inner: u32,
}

impl Decoder {
    /// Returns the token mixer of a layer.
    #[must_use]
    pub fn mixer(&self, layer: usize) -> Mixer {
        self.mixer_of_kind(self.layer_kind(layer))
    }

    /// Returns the token mixer of one of the [`Decoder::attention_kinds`].
    #[must_use]
    pub fn mixer_of_kind(&self, kind: usize) -> Mixer {
        let Self { key_heads, head_width, .. } = *self;
        let usual =
            Mixer::Attention(AttentionHeads { key_heads, head_width, values_from_keys: false });
        self.features.extensions.mixers.get(kind).copied().unwrap_or(usual)
    }

    /// Returns the earlier layer whose keys and values a layer uses, if it has none of its own.
    #[must_use]
    pub fn key_source(&self, layer: usize) -> Option<usize> {
        let own = (self.layers - self.features.extensions.shared_layers) as usize;
        if layer < own || matches!(self.mixer(layer), Mixer::DeltaNet(_)) {
            return None;
        }
        (0..own).rfind(|source| self.layer_kind(*source) == self.layer_kind(layer))
    }

    /// Returns the layers whose keys and values later layers use, in ascending order.
    #[must_use]
    pub fn key_sources(&self) -> Vec<usize> {
        let shared = self.layers - self.features.extensions.shared_layers..self.layers;
        let mut sources: Vec<_> =
            shared.filter_map(|layer| self.key_source(layer as usize)).collect();
        sources.sort_unstable();
        sources.dedup();
        sources
    }

    /// Returns the width of each *channel*, which is a value of every token that passes from layer to layer
    /// beside the residual stream. The keys and values of the [`Decoder::key_sources`] come first, and the
    /// embedding of each layer follows.
    #[must_use]
    pub fn channel_widths(&self) -> Vec<u32> {
        let shared = self.key_sources().into_iter().map(|layer| self.cached_values(layer));
        let embedded = self.features.extensions.per_layer_width;
        shared.chain((0..self.layers).map(|_| embedded).filter(|width| *width > 0)).collect()
    }

    /// Returns the number of values that pass between two pipeline stages for each token, which are the
    /// residual stream followed by all channels.
    #[must_use]
    pub fn stream_width(&self) -> u32 {
        self.width + self.channel_widths().iter().sum::<u32>()
    }

    /// Returns the number of values in the keys and values that a layer sees of each token.
    #[must_use]
    pub fn cached_values(&self, layer: usize) -> u32 {
        match self.mixer(layer) {
            Mixer::Attention(heads) => 2 * heads.key_heads * heads.head_width,
            Mixer::DeltaNet(_) => 0,
        }
    }

    #[must_use]
    pub fn layer_shape(&self, layer: usize) -> LayerShape {
        use Projection::{
            DeltaBeta, DeltaDecay, DeltaGate, DeltaInput, DeltaOutput, Down, Gate, Key, Output,
            Query, Up, Value,
        };
        let (extensions, width, mixer) = (&self.features.extensions, self.width, self.mixer(layer));
        let is_shared = self.key_source(layer).is_some();
        let inner = match extensions.shared_inner {
            wider if is_shared && wider > 0 => wider,
            _ => self.inner,
        };
        let is_fused = self.family == Family::Gpt2 || self.features.fused_projections;
        let mut projections = match mixer {
            Mixer::Attention(AttentionHeads { key_heads, head_width, values_from_keys }) => {
                let (queries, keys) = (self.heads * head_width, key_heads * head_width);
                let joined = u32::from(is_fused) * 2 * keys;
                let gates = u32::from(extensions.attention_gate) * queries;
                let has_keys = !is_fused && !is_shared;
                let all = [
                    Some((Query, (width, queries + joined + gates))),
                    has_keys.then_some((Key, (width, keys))),
                    (has_keys && !values_from_keys).then_some((Value, (width, keys))),
                    Some((Output, (queries, width))),
                ];
                all.into_iter().flatten().collect()
            }
            Mixer::DeltaNet(net) => vec![
                (DeltaInput, (width, net.channels())),
                (DeltaGate, (width, net.values())),
                (DeltaBeta, (width, net.value_heads)),
                (DeltaDecay, (width, net.value_heads)),
                (DeltaOutput, (net.values(), width)),
            ],
        };
        projections.extend((!is_fused).then_some((Gate, (width, inner))));
        let up = inner * (1 + u32::from(self.features.fused_projections));
        projections.extend([(Up, (width, up)), (Down, (inner, width))]);
        LayerShape { mixer, projections, inner }
    }

    /// Iterates over the shapes of a range of layers.
    pub fn layer_shapes(&self, layers: Range<usize>) -> impl Iterator<Item = LayerShape> {
        layers.map(|layer| self.layer_shape(layer))
    }

    #[must_use]
    pub const fn all_layers(&self) -> Range<usize> {
        0..self.layers as usize
    }

    /// Returns the number of weights in a layer's matrices, counting this many of its experts.
    fn layer_weights(&self, layer: usize, experts: fn(Experts) -> u32) -> u64 {
        let (copies, router) = self.features.experts.map_or((1, 0), |of| (experts(of), of.count));
        let size = |(projection, (inputs, outputs)): (Projection, (u32, u32))| {
            let copies = if projection.is_feed_forward() { copies } else { 1 };
            u64::from(inputs) * u64::from(outputs) * u64::from(copies)
        };
        let beside = match self.features.extensions.mixture {
            MixtureForm::SharedExpert { inner } => 3 * inner + 1,
            MixtureForm::BesideDense { inner } => 3 * inner,
            MixtureForm::Plain | MixtureForm::Clamped { .. } => 0,
        };
        // A per-layer embedding has a gate, an output matrix, and a part of the model's projection.
        let rows = router + beside + 3 * self.features.extensions.per_layer_width;
        self.layer_shape(layer).projections.into_iter().map(size).sum::<u64>()
            + u64::from(rows) * u64::from(self.width)
    }

    /// Returns the number of weights in a range of layers that each token is multiplied by.
    #[must_use]
    pub fn multiplied_in(&self, layers: Range<usize>) -> u64 {
        layers.map(|layer| self.layer_weights(layer, |experts| experts.active)).sum()
    }

    /// Returns the mean number of weights in a block that each token is multiplied by.
    #[must_use]
    pub fn multiplied_per_block(&self) -> u64 {
        self.multiplied_in(self.all_layers()) / u64::from(self.layers)
    }

    /// Returns the number of weights that each token is multiplied by, which are those of the
    /// blocks' matrices and the output head.
    #[must_use]
    pub fn multiplied(&self) -> u64 {
        self.multiplied_in(self.all_layers()) + u64::from(self.vocabulary) * u64::from(self.width)
    }

    /// Returns the operations of the token mixers' forward pass in a range of layers, for the mean token of
    /// a sequence of this length. Attention has two products over half of all pairs of tokens, and a Gated
    /// DeltaNet has seven operations for each number of its state.
    #[must_use]
    pub fn mixer_ops(&self, layers: Range<usize>, tokens: u64) -> u64 {
        let ops = |layer| match self.mixer(layer) {
            Mixer::Attention(heads) => 2 * u64::from(self.heads * heads.head_width) * tokens,
            Mixer::DeltaNet(net) => 7 * u64::from(net.values()) * u64::from(net.key_width),
        };
        layers.map(ops).sum()
    }

    /// Returns the widths of the norm of a layer's queries and of that of its keys, if it has them.
    #[must_use]
    pub fn head_norm_widths_of(&self, layer: usize) -> Option<[u32; 2]> {
        let Mixer::Attention(of) = self.mixer(layer) else { return None };
        let heads =
            if self.features.joint_head_norms { [self.heads, of.key_heads] } else { [1; 2] };
        self.features.head_norms.then(|| heads.map(|heads| heads * of.head_width))
    }

    /// Returns [`Decoder::head_norm_widths_of`] the first layer.
    #[must_use]
    pub fn head_norm_widths(&self) -> Option<[u32; 2]> {
        self.head_norm_widths_of(0)
    }

    /// Returns the number of a layer's parameters outside its matrices, given the size of one norm.
    fn layer_vectors(&self, layer: usize, norm: u64) -> u64 {
        let (features, shape) = (&self.features, self.layer_shape(layer));
        let (extensions, experts) =
            (&features.extensions, features.experts.map_or(0, |of| of.count));
        let biased = shape.projections.iter().filter(|(of, _)| self.biased.contains(of));
        let mixer = match shape.mixer {
            Mixer::Attention(_) => {
                let [query, key] = self.head_norm_widths_of(layer).unwrap_or_default();
                query
                    + u32::from(self.key_source(layer).is_none()) * key
                    + u32::from(extensions.attention_sinks) * self.heads
            }
            Mixer::DeltaNet(net) => {
                net.channels() * net.taps + 2 * net.value_heads + net.value_width
            }
        };
        let mixture = match extensions.mixture {
            MixtureForm::Plain | MixtureForm::SharedExpert { .. } => 0,
            MixtureForm::BesideDense { .. } => 4 * self.width + experts,
            MixtureForm::Clamped { .. } => experts * (1 + 2 * self.inner + self.width),
        };
        let norms =
            2 * (1 + u64::from(features.output_norms)) + u64::from(extensions.per_layer_width > 0);
        biased.map(|(_, (_, outputs))| u64::from(*outputs)).sum::<u64>()
            + norms * norm
            + u64::from(mixer + mixture + u32::from(extensions.layer_scalars))
    }

    /// Returns the total number of parameters. A tied output head is counted once.
    #[must_use]
    pub fn parameters(&self) -> u64 {
        let (width, vocabulary) = (u64::from(self.width), u64::from(self.vocabulary));
        let (norm, positions) = match self.family {
            Family::Gpt2 => (2 * width, u64::from(self.positions) * width),
            Family::Llama => (width, 0),
        };
        let per_layer = u64::from(self.features.extensions.per_layer_width);
        let embeddings = vocabulary * width * if self.tied { 1 } else { 2 }
            + per_layer * (vocabulary * u64::from(self.layers) + 1);
        let of_layer = |layer| {
            self.layer_weights(layer, |experts| experts.count) + self.layer_vectors(layer, norm)
        };
        embeddings + positions + self.all_layers().map(of_layer).sum::<u64>() + norm
    }
}
