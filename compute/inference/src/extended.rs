//! The operations and the weights that only extended layers need.

use crate::backend::{Backend, LinearWeights, NormWeights, SequenceChunk};
use matrixai_kernels::{
    Stopped,
    exact::{DeltaHead, PoolScope},
};
use matrixai_model::plan::{ExtendedAttention, PerLayerEmbedding};
use std::ops::Range;

/// The heads of a Gated DeltaNet.
#[derive(Debug)]
pub(crate) struct DeltaLayer {
    pub(crate) heads: Vec<DeltaHead>,
    /// The position of the first head among those whose states the cache holds.
    pub(crate) first_slot: usize,
}

/// The weights from which the first layer computes the embeddings of all layers.
#[derive(Debug)]
pub(crate) struct PerLayerWeights<B: Backend> {
    pub(crate) plan: PerLayerEmbedding,
    pub(crate) table: B::Matrix,
    pub(crate) projection: LinearWeights<B>,
    pub(crate) norm: NormWeights<B>,
}

/// The weights of a [`matrixai_model::plan::EmbeddingGate`].
#[derive(Debug)]
pub(crate) struct EmbeddingGateWeights<B: Backend> {
    pub(crate) gate: LinearWeights<B>,
    pub(crate) projection: LinearWeights<B>,
    pub(crate) norm: NormWeights<B>,
    pub(crate) channel: usize,
}

/// The weights of a [`matrixai_model::plan::DenseBranch`].
#[derive(Debug)]
pub(crate) enum BranchWeights<B: Backend> {
    Gated(LinearWeights<B>),
    Normalised([NormWeights<B>; 3]),
}

/// The operations of extended layers, which follow the conventions of [`Backend`]. Only the CPU has them, and
/// [`crate::Model::load_layers`] gives no other device such a decoder.
pub(crate) trait ExtendedOperations<B: Backend>: Send {
    /// Copies some columns of `x`.
    fn copy_columns(&mut self, x: &B::Buffer, columns: Range<usize>, out: &mut B::Buffer);

    /// Writes each row of `left`, followed by the same row of `right`.
    fn concatenate(&mut self, parts: [&B::Buffer; 2], out: &mut B::Buffer);

    /// Multiplies all values by a number.
    fn scale(
        &mut self,
        scope: &mut PoolScope<'_>,
        factor: f32,
        x: &mut B::Buffer,
    ) -> Result<(), Stopped>;

    /// Replaces each value x with cap · tanh(x / cap).
    fn soft_cap(
        &mut self,
        scope: &mut PoolScope<'_>,
        cap: f32,
        x: &mut B::Buffer,
    ) -> Result<(), Stopped>;

    /// Multiplies each row by the sigmoid of the only value in the same row of `gates`.
    fn gate_rows(
        &mut self,
        scope: &mut PoolScope<'_>,
        gates: &B::Buffer,
        x: &mut B::Buffer,
    ) -> Result<(), Stopped>;

    /// Arranges an attention layer's projections and any shared keys and values as queries, keys and values.
    fn arrange(
        &mut self,
        scope: &mut PoolScope<'_>,
        layer: &ExtendedAttention,
        inputs: (&B::Buffer, Option<&B::Buffer>),
        out: &mut B::Buffer,
    ) -> Result<(), Stopped>;

    /// Applies the gates among an attention layer's projections to its heads' outputs.
    fn gate_heads(
        &mut self,
        scope: &mut PoolScope<'_>,
        layer: &ExtendedAttention,
        projected: &B::Buffer,
        x: &mut B::Buffer,
    ) -> Result<(), Stopped>;

    /// Runs a Gated DeltaNet, and writes the states that the chunks ask for.
    fn delta_net(
        &mut self,
        scope: &mut PoolScope<'_>,
        layer: (&DeltaLayer, &mut B::KvPages),
        batch: &[SequenceChunk<'_>],
        projected: &B::Buffer,
        out: &mut B::Buffer,
    ) -> Result<(), Stopped>;

    /// Turns the projections of a batch's token embeddings into the embeddings of all layers.
    fn embed_per_layer(
        &mut self,
        scope: &mut PoolScope<'_>,
        weights: &PerLayerWeights<B>,
        batch: &[SequenceChunk<'_>],
        projected: &mut B::Buffer,
    ) -> Result<(), Stopped>;
}
