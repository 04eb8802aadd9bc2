//! The interface between the forward pass and the device that holds its tensors.
//!
//! Weights, activations and the KV cache have types that the device chooses, and every operation
//! covers a whole batch. A GPU can therefore run each operation as a few kernel launches, and it
//! copies only token ids, logits and the hidden states at the ends of a range of layers. Every
//! back end must give the bits of the CPU's.

use crate::{cache_layout::KvShape, experts::MixtureWeights};
use matrixai_kernels::{
    Stopped,
    exact::{Activation, DeltaHead, PoolScope},
    gpu::exact::DeviceError,
};
use matrixai_model::{
    ModelLoadError,
    plan::{ExtendedAttention, PerLayerEmbedding},
    weights::StoredTensor,
};
use matrixai_protocol::language::{AttentionKind, Precision, QueryScaling};
use std::{fmt::Debug, ops::Range};

/// A LoRA adapter of a [`crate::Model`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AdapterId(pub(crate) usize);

/// Consecutive tokens of one sequence. A batch is a list of chunks, and its activations have one
/// row for each of their tokens.
#[derive(Debug, Clone, Copy)]
pub struct SequenceChunk<'a> {
    pub tokens: &'a [u32],
    /// The position of the first token. The KV cache must hold all earlier tokens.
    pub position: usize,
    /// The sequence's page table, which must cover these tokens. Pages are numbered from 0. Other
    /// chunks of the batch may share only the pages that this chunk does not write to.
    pub pages: &'a [usize],
    pub adapter: Option<AdapterId>,
    /// The number of tokens, counted from the chunk's end, whose logits are needed.
    pub outputs: usize,
    pub state: StateAccess<'a>,
}

/// The pages of the recurrent states that a chunk reads and writes. Each state has [`crate::Model::state_pages`]
/// pages, so all are empty for a model without recurrent layers. No other chunk may use a page that is written.
#[derive(Debug, Clone, Copy, Default)]
pub struct StateAccess<'a> {
    /// The state before the chunk, which is not read at position 0.
    pub from: &'a [usize],
    /// The state after the chunk.
    pub to: &'a [usize],
    /// Further states to write, in ascending order of their positions.
    pub checkpoints: &'a [StateCheckpoint],
}

/// The maximum number of checkpoints that an engine writes in one chunk.
pub(crate) const CHUNK_CHECKPOINTS_MAX: usize = 3;

/// The recurrent state after a sequence's first `position` tokens.
#[derive(Debug, Clone)]
pub struct StateCheckpoint {
    pub position: usize,
    pub pages: Vec<usize>,
}

/// The embedding tables of a model.
#[derive(Debug)]
pub(crate) struct EmbeddingWeights<B: Backend> {
    pub(crate) tokens: B::Matrix,
    /// The factor of the token embeddings.
    pub(crate) scale: Option<f32>,
    /// The embedding of an encoder's first token type, which is added to every token.
    pub(crate) token_type: Option<B::Vector>,
    /// The learned position embeddings, which are added last.
    pub(crate) positions: Option<B::Matrix>,
}

/// A normalisation layer, which is LayerNorm if it has a bias and RMSNorm otherwise.
#[derive(Debug)]
pub(crate) struct NormWeights<B: Backend> {
    pub(crate) weight: B::Vector,
    pub(crate) bias: Option<B::Vector>,
    pub(crate) epsilon: f32,
}

/// Linear layers that read the same input and write consecutive columns of one output.
#[derive(Debug)]
pub(crate) struct LinearWeights<B: Backend> {
    pub(crate) matrices: Vec<B::Matrix>,
    /// The biases, each with the first output column to which it applies.
    pub(crate) biases: Vec<(usize, B::Vector)>,
    /// Whether the matrices are stored as inputs × outputs, as in GPT-2's blocks.
    pub(crate) is_input_major: bool,
}

/// The LoRA matrices of one linear layer. A is rank × inputs and B is outputs × rank.
#[derive(Debug)]
pub(crate) struct LoraWeights<B: Backend> {
    pub(crate) a: B::Matrix,
    pub(crate) b: B::Matrix,
    pub(crate) scale: f32,
    /// The layer's first column in the output of its [`LinearWeights`].
    pub(crate) first_column: usize,
}

/// The parameters of one layer's causal attention.
#[derive(Debug)]
pub(crate) struct AttentionLayer<B: Backend> {
    /// The position of the layer's keys and values within a page of the cache, in floats.
    pub(crate) cache_offset: usize,
    pub(crate) key_heads: usize,
    pub(crate) head_width: usize,
    /// The norms of each head's query, key and value, which precede RoPE.
    pub(crate) head_norms: [Option<NormWeights<B>>; 3],
    pub(crate) extended: Option<ExtendedAttention>,
    pub(crate) query_scaling: Option<QueryScaling>,
    /// The sink of each query head.
    pub(crate) sinks: Option<B::Vector>,
    /// The number of tokens that a query sees, including its own, or 0 for all earlier tokens.
    pub(crate) window: usize,
    /// The factor of the scores.
    pub(crate) scale: f32,
}

/// The heads of a Gated DeltaNet.
#[derive(Debug)]
pub(crate) struct DeltaLayer<B: Backend> {
    pub(crate) heads: B::DeltaHeads,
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

/// A device that stores tensors and runs the operations of a forward pass.
///
/// Operations resize their output buffers, and panic if the shapes of their inputs do not agree.
/// Each of them returns `Stopped` if the scope's throttle cancels it, and then leaves its output
/// partly written. A device that fails or runs out of memory reports that at the latest when a
/// buffer is read.
pub(crate) trait Backend: ExtendedOperations<Self> + Debug + Send + Sized {
    /// A weight matrix in its file's format.
    type Matrix: Clone + Debug + Send;
    /// The f32 weights of a norm or a bias.
    type Vector: Debug + Send;
    /// A matrix of f32 activations with one row per token.
    type Buffer: Debug + Default + Send;
    /// The cosines and sines of one RoPE configuration.
    type Rope: Debug + Send;
    /// The pages of a KV cache.
    type KvPages: Debug + Send;
    /// The weights of a mixture of experts.
    type Mixture: Debug + Send;
    /// The parameters of a Gated DeltaNet's heads.
    type DeltaHeads: Debug + Send;

    /// Returns the failure that has stopped the device.
    fn failure(&self) -> Option<&DeviceError> {
        None
    }

    /// Waits for the device, and checks that it still computes correctly.
    fn confirm(&self) -> Result<(), DeviceError> {
        Ok(())
    }

    /// Returns the size of the device's free memory in bytes, unless it uses the host's.
    fn free_bytes(&self) -> Option<u64> {
        None
    }

    /// Makes a device with memory of its own only allocate the outputs of operations, or compute
    /// them again.
    fn set_rehearsing(&mut self, _is_rehearsing: bool) {}

    /// Sets the precision of [`Backend::linear`].
    fn set_precision(&mut self, precision: Precision);

    /// Makes a matrix available on the device.
    fn load_matrix(&mut self, tensor: &StoredTensor) -> Self::Matrix;

    /// Makes a mixture of experts available on the device.
    fn load_mixture(&mut self, weights: MixtureWeights) -> Result<Self::Mixture, ModelLoadError>;

    /// Makes the heads of a Gated DeltaNet available on the device.
    fn load_delta_heads(&mut self, heads: Vec<DeltaHead>) -> Self::DeltaHeads;

    /// Copies a vector to the device.
    fn load_vector(&mut self, values: &[f32]) -> Self::Vector;

    /// Creates the RoPE table of an attention configuration.
    fn new_rope(&self, kind: &AttentionKind) -> Self::Rope;

    /// Creates an empty KV cache. A GPU allocates `pages` pages now, and the CPU any page when it
    /// is first written.
    fn new_kv_pages(&self, shape: KvShape, pages: usize) -> Self::KvPages;

    /// Copies the keys and values of one page to another.
    fn copy_page(&mut self, cache: &mut Self::KvPages, from: usize, to: usize);

    /// Copies rows of `columns` values from the host.
    fn write(&mut self, values: &[f32], columns: usize, out: &mut Self::Buffer);

    /// Returns the rows of one or two buffers in the host's memory.
    fn read<'a, const N: usize>(
        &'a mut self,
        buffers: [&'a Self::Buffer; N],
    ) -> Result<[&'a [f32]; N], Stopped>;

    /// Announces the batch of the following operations.
    fn begin_batch(&mut self, _batch: &[SequenceChunk<'_>]) {}

    /// Copies the given rows of `x`.
    fn gather(&mut self, x: &Self::Buffer, rows: &[usize], out: &mut Self::Buffer);

    /// Keeps only the given rows of each buffer. The rows must ascend.
    fn keep_rows(&mut self, buffers: Vec<&mut Self::Buffer>, rows: &[usize]);

    /// Looks up the embeddings of a batch's tokens.
    fn embed(
        &mut self,
        weights: &EmbeddingWeights<Self>,
        batch: &[SequenceChunk<'_>],
        out: &mut Self::Buffer,
    );

    /// Normalises each row.
    fn norm(
        &mut self,
        scope: &mut PoolScope<'_>,
        weights: &NormWeights<Self>,
        x: &Self::Buffer,
        out: &mut Self::Buffer,
    ) -> Result<(), Stopped>;

    /// Normalises each row of `x` in place. The contents of `spare` are then arbitrary.
    fn norm_in_place(
        &mut self,
        scope: &mut PoolScope<'_>,
        weights: &NormWeights<Self>,
        x: &mut Self::Buffer,
        spare: &mut Self::Buffer,
    ) -> Result<(), Stopped>;

    /// Computes x · W + b for each of the linear layers.
    fn linear(
        &mut self,
        scope: &mut PoolScope<'_>,
        weights: &LinearWeights<Self>,
        x: &Self::Buffer,
        out: &mut Self::Buffer,
    ) -> Result<(), Stopped>;

    /// Adds scale · B · A · x to the given rows of a linear layer's output.
    fn add_lora(
        &mut self,
        scope: &mut PoolScope<'_>,
        weights: &LoraWeights<Self>,
        rows: Range<usize>,
        x: &Self::Buffer,
        out: &mut Self::Buffer,
    ) -> Result<(), Stopped>;

    /// Passes each row through the experts that it is routed to. The inputs are the residual stream, which a
    /// router with a norm of its own reads, and the normalised stream.
    fn mix_experts(
        &mut self,
        scope: &mut PoolScope<'_>,
        mixture: &Self::Mixture,
        inputs: [&Self::Buffer; 2],
        out: &mut Self::Buffer,
    ) -> Result<(), Stopped>;

    /// Applies an activation function.
    fn activate(
        &mut self,
        scope: &mut PoolScope<'_>,
        function: Activation,
        x: &Self::Buffer,
        out: &mut Self::Buffer,
    ) -> Result<(), Stopped>;

    /// Computes `out += x`.
    fn add(
        &mut self,
        scope: &mut PoolScope<'_>,
        x: &Self::Buffer,
        out: &mut Self::Buffer,
    ) -> Result<(), Stopped>;

    /// Computes `x += update`, and normalises the sum into `out`.
    fn add_and_norm(
        &mut self,
        scope: &mut PoolScope<'_>,
        weights: &NormWeights<Self>,
        (update, x): (&Self::Buffer, &mut Self::Buffer),
        out: &mut Self::Buffer,
    ) -> Result<(), Stopped> {
        self.add(scope, update, x)?;
        self.norm(scope, weights, x, out)
    }

    /// Applies the head norms and RoPE to the queries and keys in place, and appends the keys and
    /// values to the KV cache. Each row of `qkv` holds the queries, the keys and the values.
    fn append_kv(
        &mut self,
        scope: &mut PoolScope<'_>,
        layer: (&AttentionLayer<Self>, &mut Self::Rope),
        batch: &[SequenceChunk<'_>],
        qkv: &mut Self::Buffer,
        cache: &mut Self::KvPages,
    ) -> Result<(), Stopped>;

    /// Computes causal attention for the queries in `qkv`, over a KV cache that already holds the
    /// batch's tokens.
    fn attend(
        &mut self,
        scope: &mut PoolScope<'_>,
        layer: (&AttentionLayer<Self>, &Self::KvPages),
        batch: &[SequenceChunk<'_>],
        qkv: &Self::Buffer,
        out: &mut Self::Buffer,
    ) -> Result<(), Stopped>;

    /// Computes an encoder's attention within each chunk, for this many heads and with this factor
    /// of the scores.
    fn attend_bidirectionally(
        &mut self,
        scope: &mut PoolScope<'_>,
        heads: (usize, f32),
        batch: &[SequenceChunk<'_>],
        qkv: &Self::Buffer,
        out: &mut Self::Buffer,
    ) -> Result<(), Stopped>;
}

/// The operations of extended layers, which follow the conventions of [`Backend`].
pub(crate) trait ExtendedOperations<B: Backend> {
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
        layer: (&DeltaLayer<B>, &mut B::KvPages),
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

impl<B: Backend> AttentionLayer<B> {
    /// Returns whether the layer takes the keys and values of an earlier one, which has normalised and
    /// rotated them.
    pub(crate) fn reads_keys(&self) -> bool {
        self.extended.is_some_and(|of| of.read_channel().is_some())
    }
}

impl SequenceChunk<'_> {
    /// Returns the position that follows the chunk's last token.
    #[must_use]
    pub const fn end(&self) -> usize {
        self.position + self.tokens.len()
    }
}
