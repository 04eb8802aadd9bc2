//! The tensors of extended layers, and the row-wise steps of those layers that training and inference share.

use super::parts::{Linear, Norm, TensorId};
use matrixai_kernels::exact::{DeltaColumns, DeltaHead, InstructionSet};
use matrixai_protocol::language::{AttentionHeads, DeltaNet};
use std::ops::Range;

/// The token mixer of a decoder that has extended layers.
#[derive(Debug, Clone, Copy)]
pub enum ExtendedMixer {
    Attention(ExtendedAttention),
    DeltaNet(DeltaTensors),
}

/// An attention layer whose projections must first be *arranged* as queries, keys and values.
#[derive(Debug, Clone, Copy)]
pub struct ExtendedAttention {
    pub heads: usize,
    pub shape: AttentionHeads,
    /// The norms of each head's query and key.
    pub norms: [Option<Norm>; 2],
    /// The epsilon of the values' norm, if the layer applies one.
    pub value_epsilon: Option<f32>,
    pub sinks: Option<TensorId>,
    /// Whether a gate follows each head's query.
    pub has_gate: bool,
    pub shared: Option<SharedKeys>,
}

/// The channel that carries keys and values, after their norms and RoPE, from one layer to later ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SharedKeys {
    Writes(usize),
    Reads(usize),
}

/// The tensors of a Gated DeltaNet between its input projections and its output projection.
#[derive(Debug, Clone, Copy)]
pub struct DeltaTensors {
    pub net: DeltaNet,
    pub convolution: TensorId,
    pub rates: TensorId,
    pub biases: TensorId,
    pub norm: Norm,
}

/// The steps that end a layer, after its feed-forward network has joined the residual stream.
#[derive(Debug, Clone, Copy, Default)]
pub struct LayerEnding {
    pub embedding: Option<EmbeddingGate>,
    /// The factor of the residual stream.
    pub scalar: Option<TensorId>,
}

/// Adds norm(projection(activation(gate(x)) · e)) to the residual stream x, where e is the layer's embedding.
#[derive(Debug, Clone, Copy)]
pub struct EmbeddingGate {
    pub gate: Linear,
    pub projection: Linear,
    pub norm: Norm,
    /// The channel that carries e.
    pub channel: usize,
}

/// The tensors from which the first layer computes the embeddings of all layers.
#[derive(Debug, Clone, Copy)]
pub struct PerLayerEmbedding {
    /// The table with one row per token.
    pub table: TensorId,
    /// The projection of the scaled token embedding.
    pub projection: Linear,
    pub norm: Norm,
    /// The channel of the first layer's embedding.
    pub first_channel: usize,
}

impl ExtendedMixer {
    pub(super) fn tensors(&self) -> Vec<TensorId> {
        match self {
            Self::Attention(of) => {
                of.norms.iter().flatten().map(|norm| norm.weight).chain(of.sinks).collect()
            }
            Self::DeltaNet(of) => vec![of.convolution, of.rates, of.biases, of.norm.weight],
        }
    }
}

impl ExtendedAttention {
    /// Returns the columns of the queries, the keys and the values in an arranged row.
    #[must_use]
    pub const fn columns(&self) -> [Range<usize>; 3] {
        let width = self.shape.head_width as usize;
        let (queries, keys) = (self.heads * width, self.shape.key_heads as usize * width);
        [0..queries, queries..queries + keys, queries + keys..queries + 2 * keys]
    }

    /// Returns the width of an arranged row.
    #[must_use]
    pub const fn arranged_width(&self) -> usize {
        self.columns()[2].end
    }

    /// Returns the channel from which the layer takes its keys and values, if it has none of its own.
    #[must_use]
    pub const fn read_channel(&self) -> Option<usize> {
        if let Some(SharedKeys::Reads(channel)) = self.shared { Some(channel) } else { None }
    }

    /// Yields ranges of an arranged row, each with the projected column from which it is copied.
    pub fn sources(&self) -> impl Iterator<Item = (Range<usize>, usize)> {
        let ([queries, keys, values], width) = (self.columns(), self.shape.head_width as usize);
        let spread = 1 + usize::from(self.has_gate);
        let (first_key, skipped) =
            (spread * queries.end, usize::from(!self.shape.values_from_keys) * keys.len());
        let own = self
            .read_channel()
            .is_none()
            .then_some([(keys, first_key), (values, first_key + skipped)]);
        let heads = queries.step_by(width).map(move |first| (first..first + width, spread * first));
        heads.chain(own.into_iter().flatten())
    }

    /// Yields the columns of each head's output, with the projected columns of its gate.
    pub fn gates(&self) -> impl Iterator<Item = [Range<usize>; 2]> {
        let width = self.shape.head_width as usize;
        let heads = 0..if self.has_gate { self.heads } else { 0 };
        heads.map(move |head| [head, 2 * head + 1].map(|index| index * width..(index + 1) * width))
    }

    /// Arranges a row of projections. `shared` is the token's row of the [`Self::read_channel`], or empty.
    pub fn arrange(&self, projected: &[f32], shared: &[f32], to: &mut [f32]) {
        for (columns, first) in self.sources() {
            to[columns.clone()].copy_from_slice(&projected[first..][..columns.len()]);
        }
        to[self.arranged_width() - shared.len()..].copy_from_slice(shared);
    }
}

impl DeltaTensors {
    /// Returns the parameters of each value head, given the values of each tensor.
    pub fn heads<V: AsRef<[f32]>>(&self, values_of: impl Fn(TensorId) -> V) -> Vec<DeltaHead> {
        let net = self.net;
        let [key_heads, value_heads, key_width, value_width, taps, channels, values] = [
            net.key_heads,
            net.value_heads,
            net.key_width,
            net.value_width,
            net.taps,
            net.channels(),
            net.values(),
        ]
        .map(|number| number as usize);
        let all = [self.convolution, self.rates, self.biases, self.norm.weight].map(values_of);
        let [convolution, rates, biases, norm] = all.each_ref().map(AsRef::as_ref);
        let head = |index: usize| {
            let key_head = if net.is_converted {
                index % key_heads
            } else {
                index / (value_heads / key_heads)
            };
            let columns = DeltaColumns {
                query: key_head * key_width,
                key: (key_heads + key_head) * key_width,
                value: channels - values + index * value_width,
                gate: channels + index * value_width,
                beta: channels + values + index,
                decay: channels + values + value_heads + index,
            };
            let parts = [
                (columns.query, key_width),
                (columns.key, key_width),
                (columns.value, value_width),
            ];
            let own = move || parts.into_iter().flat_map(|(first, width)| first..first + width);
            DeltaHead {
                columns,
                key_width,
                taps: (0..taps)
                    .flat_map(|tap| own().map(move |channel| convolution[channel * taps + tap]))
                    .collect(),
                rate: if net.is_converted { rates[index] } else { -libm::expf(rates[index]) },
                bias: biases[index],
                norm: norm.to_vec(),
                epsilon: self.norm.epsilon,
            }
        };
        (0..value_heads).map(head).collect()
    }
}

impl LayerEnding {
    pub(super) fn tensors(self) -> impl Iterator<Item = TensorId> {
        let gated = self.embedding.map(|of| [of.gate.weight, of.projection.weight, of.norm.weight]);
        gated.into_iter().flatten().chain(self.scalar)
    }

    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.embedding.is_none() && self.scalar.is_none()
    }
}

impl PerLayerEmbedding {
    #[must_use]
    pub const fn tensors(&self) -> [TensorId; 3] {
        [self.table, self.projection.weight, self.norm.weight]
    }

    /// Returns the factors of a token's projection, of its row of the table and of their sum, for
    /// embeddings of this width.
    #[must_use]
    pub fn scales(&self, width: usize) -> [f32; 3] {
        let of_projection = 1.0 / (self.projection.inputs as f32).sqrt();
        [of_projection, (width as f32).sqrt(), std::f32::consts::FRAC_1_SQRT_2]
    }

    /// Turns a token's projection into the embeddings of all layers, given its row of the table and the
    /// norm's factors. The row is overwritten.
    pub fn combine(
        &self,
        simd: InstructionSet,
        projected: &mut [f32],
        row: &mut [f32],
        factors: &[f32],
    ) {
        let width = factors.len();
        let [of_projection, of_row, of_sum] = self.scales(width);
        simd.scale(projected, of_projection);
        simd.scale(row, of_row);
        let mut scratch = vec![0.0; 2 * width];
        let (input, unit) = scratch.split_at_mut(width);
        for layer in projected.chunks_exact_mut(width) {
            input.copy_from_slice(layer);
            simd.norm(input, factors, false, self.norm.epsilon, unit, layer);
        }
        simd.add(projected, row);
        simd.scale(projected, of_sum);
    }
}

/// The layout of the rows that pass between stages.
#[derive(Debug, Clone)]
pub struct StreamLayout {
    /// The width of the residual stream, followed by that of each channel.
    pub widths: Vec<usize>,
}

impl StreamLayout {
    /// Divides rows into the residual stream and each channel.
    #[must_use]
    pub fn split(&self, rows: &[f32]) -> Vec<Vec<f32>> {
        let (pitch, mut end) = (self.width(), 0);
        let part = |width: &usize| {
            end += width;
            rows.chunks_exact(pitch).flat_map(|row| &row[end - width..end]).copied().collect()
        };
        self.widths.iter().map(part).collect()
    }

    /// Reverses [`StreamLayout::split`].
    #[must_use]
    pub fn join(&self, parts: &[impl AsRef<[f32]>]) -> Vec<f32> {
        let count = parts[0].as_ref().len() / self.widths[0];
        let mut rows = Vec::with_capacity(count * self.width());
        for row in 0..count {
            for (part, width) in parts.iter().zip(&self.widths) {
                rows.extend(&part.as_ref()[row * width..][..*width]);
            }
        }
        rows
    }

    /// Returns the number of values that pass between stages for each token.
    #[must_use]
    pub fn width(&self) -> usize {
        self.widths.iter().sum()
    }
}
