//! The interface between the forward pass and the device that holds its tensors.
//!
//! Weights, activations and the KV cache have types that the device chooses, and every operation
//! covers a whole batch. A GPU can therefore run each operation as a few kernel launches, and it
//! copies only token ids, logits and the hidden states at the ends of a range of layers. Every
//! back end must give the bits of [`crate::CpuBackend`].

use matrixai_kernels::{Stopped, exact::PoolScope};
use matrixai_model::{ModelLoadError, weights::StoredTensor};
use matrixai_protocol::language::{AttentionKind, Decoder};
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
}

/// The dimensions of the keys and values of one token.
#[derive(Debug, Clone, Copy)]
pub struct KvShape {
    pub layers: usize,
    pub key_heads: usize,
    pub head_width: usize,
}

/// The embedding tables of a model.
#[derive(Debug)]
pub struct EmbeddingWeights<B: Backend> {
    pub tokens: B::Matrix,
    /// The factor of the token embeddings.
    pub scale: Option<f32>,
    /// The learned position embeddings, which are added last.
    pub positions: Option<B::Matrix>,
}

/// A normalisation layer, which is LayerNorm if it has a bias and RMSNorm otherwise.
#[derive(Debug)]
pub struct NormWeights<B: Backend> {
    pub weight: B::Vector,
    pub bias: Option<B::Vector>,
    pub epsilon: f32,
}

/// Linear layers that read the same input and write consecutive columns of one output.
#[derive(Debug)]
pub struct LinearWeights<B: Backend> {
    pub matrices: Vec<B::Matrix>,
    /// The biases, each with the first output column to which it applies.
    pub biases: Vec<(usize, B::Vector)>,
    /// Whether the matrices are stored as inputs × outputs, as in GPT-2's blocks.
    pub is_input_major: bool,
}

/// The LoRA matrices of one linear layer. A is rank × inputs and B is outputs × rank.
#[derive(Debug)]
pub struct LoraWeights<B: Backend> {
    pub a: B::Matrix,
    pub b: B::Matrix,
    pub scale: f32,
    /// The layer's first column in the output of its [`LinearWeights`].
    pub first_column: usize,
}

/// The parameters of one layer's causal attention.
#[derive(Debug)]
pub struct AttentionLayer<B: Backend> {
    /// The index of the layer among those that the KV cache holds.
    pub cache_layer: usize,
    /// The norms of each head's query and key, which precede RoPE.
    pub head_norms: Option<[NormWeights<B>; 2]>,
    /// The number of tokens that a query sees, including its own, or 0 for all earlier tokens.
    pub window: usize,
    /// The factor of the scores.
    pub scale: f32,
}

/// The activation function of a feed-forward network. The gated functions read the gate followed
/// by the up projection, so their output is half as wide as their input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ActivationFunction {
    Gelu,
    SwiGlu,
    GeGlu,
}

/// A device that stores tensors and runs the operations of a forward pass.
///
/// Operations resize their output buffers, and panic if the shapes of their inputs do not agree.
/// Each of them returns `Stopped` if the scope's throttle cancels it, and then leaves its output
/// partly written.
#[allow(clippy::missing_errors_doc)] // the errors are the same for all operations
pub trait Backend: Debug + Send + Sized {
    /// A weight matrix in its file's format.
    type Matrix: Debug + Send;
    /// The f32 weights of a norm or a bias.
    type Vector: Debug + Send;
    /// A matrix of f32 activations with one row per token.
    type Buffer: Debug + Default + Send;
    /// The cosines and sines of one RoPE configuration.
    type Rope: Debug + Send;
    /// The pages of a KV cache. A page takes memory from the time when it is first written.
    type KvPages: Debug + Send;

    /// Makes a matrix available on the device, or fails if the device has no room for it.
    fn load_matrix(&mut self, tensor: &StoredTensor) -> Result<Self::Matrix, ModelLoadError>;

    /// Copies a vector to the device, or fails if the device has no room for it.
    fn load_vector(&mut self, values: &[f32]) -> Result<Self::Vector, ModelLoadError>;

    /// Creates the RoPE table of an attention configuration.
    fn new_rope(&self, kind: &AttentionKind) -> Self::Rope;

    /// Creates an empty KV cache.
    fn new_kv_pages(&self, shape: KvShape) -> Self::KvPages;

    /// Returns the size of one page of a KV cache.
    fn page_bytes(&self, shape: KvShape) -> u64;

    /// Copies rows of `columns` values from the host.
    fn write(&mut self, values: &[f32], columns: usize, out: &mut Self::Buffer);

    /// Returns a buffer's rows in the host's memory.
    fn read<'a>(&'a mut self, buffer: &'a Self::Buffer) -> &'a [f32];

    /// Copies the given rows of `x`.
    fn gather(&mut self, x: &Self::Buffer, rows: &[usize], out: &mut Self::Buffer);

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

    /// Applies an activation function.
    fn activate(
        &mut self,
        scope: &mut PoolScope<'_>,
        function: ActivationFunction,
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
}

impl KvShape {
    pub(crate) const fn new(decoder: &Decoder, layers: usize) -> Self {
        Self {
            layers,
            key_heads: decoder.key_heads as usize,
            head_width: decoder.head_width as usize,
        }
    }
}

impl SequenceChunk<'_> {
    /// Returns the position that follows the chunk's last token.
    #[must_use]
    pub const fn end(&self) -> usize {
        self.position + self.tokens.len()
    }
}
