//! The BERT encoder (Devlin et al., arXiv 1810.04805), which turns texts into embeddings on the
//! CPU. A text's embedding does not depend on the other texts of its batch.

use crate::{
    backend::{Backend, LinearWeights, NormWeights},
    cpu::{CpuBackend, CpuBuffer, HEAVY},
    error::{InferenceError, check_input},
    layers::widened,
    sequence::hash_floats,
};
use matrixai_kernels::{
    Stopped,
    exact::{
        Floats, InstructionSet, Matrix, MatrixMut, PoolScope, Product, ProductScratch,
        ThreadContext,
    },
};
use matrixai_model::{
    ModelLoadError, WeightFile,
    encoder::{EncoderConfig, Pooling},
    plan::fraction,
    weights::{self, StoredTensor},
};
use matrixai_protocol::{Hash, Sha256};
use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
};

/// The maximum number of tokens in a forward pass, unless a single text has more.
const BATCH_TOKENS: usize = 1024;
/// The number of queries whose attention weights exist at a time on each thread.
const QUERY_ROWS: usize = 96;
/// The softmax kernel needs rows that are padded to a multiple of this length.
const SOFTMAX_LANES: usize = 16;
/// The smallest divisor of L2 normalisation, as in PyTorch's `normalize`.
const LENGTH_MIN: f32 = 1e-12;
/// The prefixes of the tensors that only pre-training and classification use.
const UNUSED: [&str; 2] = ["pooler.", "cls."];
/// The maximum length of a tensor's name or shape that an error quotes.
const QUOTED_CHARS_MAX: usize = 200;

/// A BERT encoder whose matrices stay in their files.
#[derive(Debug)]
pub struct Encoder {
    config: EncoderConfig,
    /// The embeddings of tokens, token types and positions, in the order in which they are added.
    tables: [StoredTensor; 3],
    embedding_norm: NormWeights<CpuBackend>,
    /// The attention and feed-forward sublayers, alternately.
    sublayers: Vec<EncoderSublayer>,
    backend: CpuBackend,
    /// The hidden states, the input projections' output, the attention's output, and the sum that
    /// enters a norm.
    buffers: [CpuBuffer; 4],
    /// The attention buffers that no thread is using.
    scratch: Mutex<Vec<AttentionScratch>>,
}

/// A sublayer, whose norm follows the residual connection.
#[derive(Debug)]
struct EncoderSublayer {
    input: LinearWeights<CpuBackend>,
    output: LinearWeights<CpuBackend>,
    norm: NormWeights<CpuBackend>,
    is_attention: bool,
}

#[derive(Debug, Default)]
struct AttentionScratch {
    scores: Floats,
    product: ProductScratch,
}

/// The tensors of the files that have not been used yet, by their names in `BertModel`.
struct NamedTensors {
    tensors: BTreeMap<String, StoredTensor>,
    width: usize,
    epsilon: f32,
}

impl Encoder {
    /// Loads an encoder whose tensors have the names of `BertModel` in `transformers`, with or
    /// without the prefix `bert.`. The pooler and the pre-training heads are ignored.
    ///
    /// # Errors
    /// Fails if the configuration is invalid, or the files do not hold exactly its tensors.
    pub fn load(config: &EncoderConfig, files: &[WeightFile]) -> Result<Self, ModelLoadError> {
        config.validate()?;
        let (width, inner) = (config.width as usize, config.inner as usize);
        let mut named = NamedTensors::new(config, files)?;
        let mut table = |name: &str, rows: u32| {
            named.take(&format!("embeddings.{name}_embeddings.weight"), &[rows as usize, width])
        };
        let tables = [
            table("word", config.vocabulary)?,
            table("token_type", config.token_types)?,
            table("position", config.positions)?,
        ];
        let (embedding_norm, mut sublayers) = (named.norm("embeddings")?, Vec::new());
        for layer in 0..config.layers {
            let name = |part: &str| format!("encoder.layer.{layer}.{part}");
            let qkv = ["query", "key", "value"].map(|one| name(&format!("attention.self.{one}")));
            sublayers.push(EncoderSublayer {
                input: named.linear(&qkv, width, width)?,
                output: named.linear(&[name("attention.output.dense")], width, width)?,
                norm: named.norm(&name("attention.output"))?,
                is_attention: true,
            });
            sublayers.push(EncoderSublayer {
                input: named.linear(&[name("intermediate.dense")], width, inner)?,
                output: named.linear(&[name("output.dense")], inner, width)?,
                norm: named.norm(&name("output"))?,
                is_attention: false,
            });
        }
        if let Some(extra) = named.tensors.values().next() {
            return Err(ModelLoadError::Unknown(quoted(&extra.name)));
        }
        Ok(Self {
            config: config.clone(),
            tables,
            embedding_norm,
            sublayers,
            backend: CpuBackend::default(),
            buffers: Default::default(),
            scratch: Mutex::default(),
        })
    }

    #[must_use]
    pub const fn config(&self) -> &EncoderConfig {
        &self.config
    }

    /// Returns the embedding of each text. The texts already include their special tokens.
    ///
    /// # Errors
    /// Refuses all texts if one is empty, is longer than `sequence_max` or has an unknown token.
    /// Also fails if an embedding is not finite, or if the throttle cancels the computation.
    pub fn embed(
        &mut self,
        scope: &mut PoolScope<'_>,
        texts: &[Vec<u32>],
    ) -> Result<Vec<Vec<f32>>, InferenceError> {
        let all = self.embed_with_witnesses(scope, texts)?;
        Ok(all.into_iter().map(|(embedding, _)| embedding).collect())
    }

    /// Checks that a text can be embedded.
    ///
    /// # Errors
    /// Refuses a text that is empty, is longer than `sequence_max` or has an unknown token.
    pub fn check(&self, text: &[u32]) -> Result<(), InferenceError> {
        check_input(text, self.config.sequence_max as usize, self.config.vocabulary)
    }

    /// Works like [`Encoder::embed`], and also returns the hash of each text's last row before the
    /// final norm, which cannot be derived from its embedding.
    ///
    /// # Errors
    /// Fails in the same cases as [`Encoder::embed`].
    pub fn embed_with_witnesses(
        &mut self,
        scope: &mut PoolScope<'_>,
        mut texts: &[Vec<u32>],
    ) -> Result<Vec<(Vec<f32>, Hash)>, InferenceError> {
        texts.iter().try_for_each(|text| self.check(text))?;
        let mut embeddings = Vec::with_capacity(texts.len());
        while !texts.is_empty() {
            let mut tokens = 0;
            let fitting = texts.iter().take_while(|text| {
                tokens += text.len();
                tokens <= BATCH_TOKENS
            });
            let batch;
            (batch, texts) = texts.split_at(fitting.count().max(1));
            self.forward(scope, batch)?;
            let (hidden, mut top) = (self.buffers[0].matrix(), 0);
            for text in batch {
                let rows = hidden.part(top..top + text.len(), 0..hidden.columns());
                top += text.len();
                let mut witness = Sha256::new();
                hash_floats(&mut witness, self.buffers[3].matrix().row(top - 1));
                embeddings.push((self.pool(scope.instructions(), rows)?, witness.finish()));
            }
        }
        Ok(embeddings)
    }

    /// Leaves the last hidden states of the texts' tokens in the first buffer.
    fn forward(&mut self, scope: &mut PoolScope<'_>, texts: &[Vec<u32>]) -> Result<(), Stopped> {
        let Self { backend, buffers: [hidden, projected, mixed, sum], .. } = self;
        let (rows, width) = (texts.iter().map(Vec::len).sum(), self.config.width as usize);
        let tokens: Vec<_> = texts.iter().flat_map(|text| text.iter().enumerate()).collect();
        let [words, types, positions] = self.tables.each_ref().map(StoredTensor::matrix);
        let matrices = [sum.reshape(rows, width), mixed.reshape(rows, width)];
        scope.rows(matrices, HEAVY, &|simd, row, [sum, term]| {
            let (position, id) = tokens[row];
            simd.widen(&words, *id as usize, 0, sum);
            for (table, row) in [(&types, 0), (&positions, position)] {
                simd.widen(table, row, 0, term);
                simd.add(sum, term);
            }
        })?;
        backend.norm(scope, &self.embedding_norm, sum, hidden)?;
        for sublayer in &self.sublayers {
            backend.linear(scope, &sublayer.input, hidden, projected)?;
            let activated = if sublayer.is_attention {
                let (heads, out) = (self.config.heads as usize, mixed.reshape(rows, width));
                attend(scope, &self.scratch, texts, heads, projected.matrix(), out)?;
                &*mixed
            } else {
                scope.rows([projected.matrix_mut()], HEAVY, &|simd, _, [x]| simd.gelu_erf(x))?;
                &*projected
            };
            backend.linear(scope, &sublayer.output, activated, sum)?;
            backend.add(scope, hidden, sum)?;
            backend.norm(scope, &sublayer.norm, sum, hidden)?;
        }
        Ok(())
    }

    /// Reduces a text's hidden states to its embedding.
    fn pool(&self, simd: InstructionSet, hidden: Matrix<'_>) -> Result<Vec<f32>, InferenceError> {
        let mut embedding = hidden.row(0).to_vec();
        if self.config.pooling == Pooling::Mean {
            (1..hidden.rows()).for_each(|row| simd.add(&mut embedding, hidden.row(row)));
            embedding.iter_mut().for_each(|value| *value /= hidden.rows() as f32);
        }
        if self.config.normalises {
            let length = simd.dot(&embedding, &embedding).sqrt().max(LENGTH_MIN);
            embedding.iter_mut().for_each(|value| *value /= length);
        }
        let is_finite = embedding.iter().all(|value| value.is_finite());
        if is_finite { Ok(embedding) } else { Err(InferenceError::NotFinite) }
    }
}

impl NamedTensors {
    fn new(config: &EncoderConfig, files: &[WeightFile]) -> Result<Self, ModelLoadError> {
        let mut tensors = BTreeMap::new();
        for file in files {
            for tensor in weights::tensors(file)? {
                // Checkpoints converted from TensorFlow call a norm's parameters gamma and beta.
                let name = (tensor.name.strip_prefix("bert.").unwrap_or(&tensor.name))
                    .replace("LayerNorm.gamma", "LayerNorm.weight")
                    .replace("LayerNorm.beta", "LayerNorm.bias");
                if !UNUSED.iter().any(|prefix| name.starts_with(prefix))
                    && let Some(earlier) = tensors.insert(name, tensor)
                {
                    return Err(ModelLoadError::Duplicate(quoted(&earlier.name)));
                }
            }
        }
        let epsilon = fraction(config.norm_epsilon_e12) as f32;
        Ok(Self { tensors, width: config.width as usize, epsilon })
    }

    fn take(&mut self, name: &str, shape: &[usize]) -> Result<StoredTensor, ModelLoadError> {
        match self.tensors.remove(name) {
            Some(tensor) if tensor.shape == shape => Ok(tensor),
            Some(tensor) => Err(ModelLoadError::Shape {
                name: name.to_owned(),
                found: quoted(&format!("{:?}", tensor.shape)),
                wanted: shape.to_vec(),
            }),
            None => Err(ModelLoadError::Missing(name.to_owned())),
        }
    }

    fn norm(&mut self, parent: &str) -> Result<NormWeights<CpuBackend>, ModelLoadError> {
        let (shape, epsilon) = ([self.width], self.epsilon);
        let mut vector = |name| widened(&self.take(&format!("{parent}.LayerNorm.{name}"), &shape)?);
        Ok(NormWeights { weight: vector("weight")?, bias: Some(vector("bias")?), epsilon })
    }

    fn linear(
        &mut self,
        layers: &[String],
        inputs: usize,
        outputs: usize,
    ) -> Result<LinearWeights<CpuBackend>, ModelLoadError> {
        let (mut matrices, mut biases) = (Vec::new(), Vec::new());
        for (index, layer) in layers.iter().enumerate() {
            matrices.push(self.take(&format!("{layer}.weight"), &[outputs, inputs])?);
            let bias = self.take(&format!("{layer}.bias"), &[outputs])?;
            biases.push((index * outputs, widened(&bias)?));
        }
        Ok(LinearWeights { matrices, biases, is_input_major: false })
    }
}

/// Computes bidirectional attention within each text, with one task for each text and head.
fn attend(
    scope: &mut PoolScope<'_>,
    unused: &Mutex<Vec<AttentionScratch>>,
    texts: &[Vec<u32>],
    heads: usize,
    qkv: Matrix<'_>,
    mut out: MatrixMut<'_>,
) -> Result<(), Stopped> {
    let (width, head_width) = (out.columns(), out.columns() / heads);
    let (mut tasks, mut top) = (Vec::with_capacity(texts.len() * heads), 0);
    for text in texts {
        let mut out = out.take_rows(text.len());
        for head in 0..heads {
            let firsts = [0, 1, 2].map(|part| part * width + head * head_width);
            let inputs = firsts.map(|at| qkv.part(top..top + text.len(), at..at + head_width));
            tasks.push((inputs, out.take_columns(head_width)));
        }
        top += text.len();
    }
    let unused = || unused.lock().unwrap_or_else(PoisonError::into_inner);
    scope.each(tasks.into_iter(), |thread, (inputs, out)| {
        let mut scratch = unused().pop().unwrap_or_default();
        let outcome = attend_head(thread, &mut scratch, inputs, out);
        unused().push(scratch);
        outcome
    })
}

/// Writes softmax(Q · Kᵀ / √width) · V to `out`.
fn attend_head(
    thread: &mut ThreadContext<'_>,
    AttentionScratch { scores, product }: &mut AttentionScratch,
    [queries, keys, values]: [Matrix<'_>; 3],
    mut out: MatrixMut<'_>,
) -> Result<(), Stopped> {
    let (simd, tokens, width) = (thread.instructions, keys.rows(), keys.columns());
    let (pitch, scale) = (tokens.next_multiple_of(SOFTMAX_LANES), 1.0 / (width as f32).sqrt());
    let record_ops = &mut |ops| thread.record_ops(ops);
    for top in (0..tokens).step_by(QUERY_ROWS) {
        let out = out.take_rows(QUERY_ROWS);
        let (rows, scores) = (out.rows(), scores.fit(out.rows() * pitch));
        Product::of(queries.part(top..top + rows, 0..width), keys.transposed()).compute(
            simd,
            MatrixMut::new(scores, pitch).part(0..rows, 0..tokens),
            product,
            record_ops,
        )?;
        for row in scores.chunks_exact_mut(pitch) {
            simd.softmax(row, tokens, scale);
        }
        let weights = Matrix::new(scores, pitch).part(0..rows, 0..tokens);
        Product::of(weights, values).compute(simd, out, product, record_ops)?;
    }
    Ok(())
}

/// Shortens text from a file for an error message, and escapes its control characters.
fn quoted(text: &str) -> String {
    text.escape_debug().take(QUOTED_CHARS_MAX).collect()
}
