//! The BERT encoder (Devlin et al., arXiv 1810.04805), and the families with its layers. An
//! embedding model turns a text into an embedding, and a cross-encoder turns a pair of texts into a
//! score, which is treated as an embedding with one value.
//!
//! A text's embedding does not depend on the other texts of its batch.

use crate::{
    backend::{Backend, EmbeddingWeights, LinearWeights, NormWeights, SequenceChunk, StateAccess},
    cpu::CpuBackend,
    cpu_bidirectional::BidirectionalAttention,
    cuda::CudaBackend,
    encoder_host::{HostEmbedding, ScoreHead, distinct_word_ids},
    error::{InferenceError, check_input},
    layers::widened,
    sequence::hash_floats,
};
use matrixai_kernels::{
    Stopped,
    exact::{Activation, Floats, InstructionSet, Matrix, MatrixMut, PoolScope},
    gpu::exact::{ComputeDevice, DeviceError},
};
use matrixai_model::{
    ModelLoadError, WeightFile,
    encoder::{EncoderConfig, Pooling, RELATIVE_BIAS},
    plan::fraction,
    weights::{self, StoredTensor},
};
use matrixai_protocol::{Hash, Sha256};
use std::collections::BTreeMap;

/// The maximum number of tokens in a forward pass, unless a single text has more.
const BATCH_TOKENS: usize = 1024;
/// The smallest divisor of L2 normalisation, as in PyTorch's `normalize`.
const LENGTH_MIN: f32 = 1e-12;
/// The maximum length of a tensor's name or shape that an error quotes.
const QUOTED_CHARS_MAX: usize = 200;

/// An encoder. On the CPU, its matrices stay in their files.
#[derive(Debug)]
pub struct Encoder {
    config: EncoderConfig,
    network: DeviceEncoder,
    head: Option<Box<ScoreHead>>,
}

#[derive(Debug)]
enum DeviceEncoder {
    Cpu(Box<EncoderNetwork<CpuBackend>>),
    Cuda(Box<EncoderNetwork<CudaBackend>>),
}

#[derive(Debug)]
struct EncoderNetwork<B: Backend> {
    /// The embedding and its norm, unless the network continues from given hidden states.
    embedding: Option<(EncoderEmbedding<B>, NormWeights<B>)>,
    /// The attention and feed-forward sublayers, alternately.
    sublayers: Vec<EncoderSublayer<B>>,
    /// The number of attention heads, and the factor of their scores.
    heads: (usize, f32),
    /// The relative attention bias of each bucket and head, and the buffers of its attention.
    relative_bias: Option<(Vec<f32>, BidirectionalAttention)>,
    backend: B,
    /// The output of an operation that has run on the host.
    host_rows: Floats,
    /// The hidden states, the input projections' output, the input of the output projection, and the
    /// sum that enters a norm.
    buffers: [B::Buffer; 4],
}

#[derive(Debug)]
enum EncoderEmbedding<B: Backend> {
    Device(Box<EmbeddingWeights<B>>),
    Host(Box<HostEmbedding>),
}

/// A sublayer, whose norm follows the residual connection.
#[derive(Debug)]
struct EncoderSublayer<B: Backend> {
    input: LinearWeights<B>,
    output: LinearWeights<B>,
    norm: NormWeights<B>,
    is_attention: bool,
}

/// The tensors of the files that have not been used yet, by their names without a prefix.
struct NamedTensors<'a, B> {
    backend: &'a mut B,
    tensors: BTreeMap<String, StoredTensor>,
    width: usize,
    epsilon: f32,
}

impl Encoder {
    /// Loads an encoder whose tensors have the names of `transformers`, with or without a prefix
    /// such as `bert.`. The pre-training heads are ignored, and so is an embedding model's pooler.
    ///
    /// # Errors
    /// Fails if the configuration is invalid, or the files do not hold exactly its tensors.
    pub fn load(config: &EncoderConfig, files: &[WeightFile]) -> Result<Self, ModelLoadError> {
        Self::on_device(&ComputeDevice::Cpu, config, files)
    }

    /// Works like [`Encoder::load`], for any device. A model for which GPUs lack a kernel runs on the
    /// CPU, which gives the same bits.
    ///
    /// # Errors
    /// Also fails if the device fails or has too little memory.
    pub fn on_device(
        device: &ComputeDevice,
        config: &EncoderConfig,
        files: &[WeightFile],
    ) -> Result<Self, ModelLoadError> {
        config.validate()?;
        let (network, head) = match device.gpu().filter(|_| config.runs_on_gpu()) {
            None => {
                let (network, head) = EncoderNetwork::load(CpuBackend::default(), config, files)?;
                (DeviceEncoder::Cpu(network.into()), head)
            }
            Some(gpu) => {
                let (network, head) = EncoderNetwork::load(CudaBackend::new(gpu), config, files)?;
                (DeviceEncoder::Cuda(network.into()), head)
            }
        };
        let encoder = Self { config: config.clone(), network, head: head.map(Box::new) };
        encoder.confirm()?;
        Ok(encoder)
    }

    /// Works like [`crate::Model::confirm`].
    ///
    /// # Errors
    /// Returns the device's failure.
    pub fn confirm(&self) -> Result<(), DeviceError> {
        match &self.network {
            DeviceEncoder::Cpu(_) => Ok(()),
            DeviceEncoder::Cuda(network) => network.backend.confirm(),
        }
    }

    #[must_use]
    pub const fn config(&self) -> &EncoderConfig {
        &self.config
    }

    /// Returns the embedding of each text. The texts already include their special tokens, and
    /// those of a cross-encoder also [their token types](EncoderConfig::input_ids).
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
        check_input(text, self.config.sequence_max as usize, self.config.input_ids())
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
            let outputs = match &mut self.network {
                DeviceEncoder::Cpu(network) => network.forward(scope, batch)?,
                DeviceEncoder::Cuda(network) => network.forward(scope, batch)?,
            };
            let ([hidden, sums], mut top) =
                (outputs.map(|all| Matrix::new(all, self.config.width as usize)), 0);
            for text in batch {
                let rows = hidden.part(top..top + text.len(), 0..hidden.columns());
                top += text.len();
                let mut witness = Sha256::new();
                hash_floats(&mut witness, sums.row(top - 1));
                let embedding = match &self.head {
                    Some(head) => vec![head.score(scope.instructions(), rows.row(0))?],
                    None => pool(&self.config, scope.instructions(), rows)?,
                };
                embeddings.push((embedding, witness.finish()));
            }
        }
        Ok(embeddings)
    }
}

/// Reduces a text's hidden states to its embedding.
///
/// # Errors
/// Fails if the embedding is not finite.
pub fn pool(
    config: &EncoderConfig,
    simd: InstructionSet,
    hidden: Matrix<'_>,
) -> Result<Vec<f32>, InferenceError> {
    let mut embedding = hidden.row(0).to_vec();
    if config.pooling == Pooling::Mean {
        (1..hidden.rows()).for_each(|row| simd.add(&mut embedding, hidden.row(row)));
        embedding.iter_mut().for_each(|value| *value /= hidden.rows() as f32);
    }
    if config.normalises {
        let length = simd.dot(&embedding, &embedding).sqrt().max(LENGTH_MIN);
        embedding.iter_mut().for_each(|value| *value /= length);
    }
    let is_finite = embedding.iter().all(|value| value.is_finite());
    if is_finite { Ok(embedding) } else { Err(InferenceError::NotFinite) }
}

/// Returns a cross-encoder's score, given the last hidden states of a pair.
///
/// # Errors
/// Fails if `tensors` lacks one of the head's tensors, or the logit is not finite.
pub fn encoder_score(
    simd: InstructionSet,
    (config, tensors): (&EncoderConfig, Vec<StoredTensor>),
    hidden: Matrix<'_>,
) -> Result<f32, InferenceError> {
    let mut backend = CpuBackend::default();
    let named = NamedTensors::new(&mut backend, config, tensors);
    let head = named.and_then(|mut named| named.head(config)).ok().flatten();
    head.ok_or(InferenceError::UnexpectedInput)?.score(simd, hidden.row(0))
}

/// Runs one part of an encoder on a text: the embedding for part 0, and otherwise the layer before
/// that number, on the hidden states `input`. Returns the hidden states after the part, and the last
/// row before its last norm. The word embeddings of an extended encoder must have only the rows of
/// the text's [`distinct_word_ids`], because a multilingual table is too large to be evidence.
///
/// # Errors
/// Fails if `tensors` lacks one of the part's tensors, or the throttle cancels the computation.
pub fn encoder_part(
    scope: &mut PoolScope<'_>,
    (config, tensors): (&EncoderConfig, Vec<StoredTensor>),
    part: u32,
    (text, input): (&[u32], &[f32]),
) -> Result<[Vec<f32>; 2], InferenceError> {
    let (mut backend, unusable) = (CpuBackend::default(), |_| InferenceError::UnexpectedInput);
    let mut named = NamedTensors::new(&mut backend, config, tensors).map_err(unusable)?;
    let (embedding, layers) = match part.checked_sub(1) {
        None => {
            let word_ids = config.is_extended().then(|| distinct_word_ids(config, text));
            (Some(named.embedding(config, word_ids).map_err(unusable)?), (Vec::new(), None))
        }
        Some(layer) => {
            let sublayers = named.layer(config, layer).map_err(unusable)?;
            (None, (Vec::from(sublayers), named.relative_bias(config).map_err(unusable)?))
        }
    };
    let mut network = EncoderNetwork::assemble(backend, config, embedding, layers);
    network.backend.write(input, config.width as usize, &mut network.buffers[0]);
    let [hidden, sums] = network.forward(scope, &[text.to_vec()])?;
    Ok([hidden.to_vec(), sums[sums.len() - config.width as usize..].to_vec()])
}

impl<B: Backend> EncoderNetwork<B> {
    fn load(
        mut backend: B,
        config: &EncoderConfig,
        files: &[WeightFile],
    ) -> Result<(Self, Option<ScoreHead>), ModelLoadError> {
        let mut tensors = Vec::new();
        for file in files {
            tensors.extend(weights::tensors(file)?);
        }
        let mut named = NamedTensors::new(&mut backend, config, tensors)?;
        let (embedding, mut sublayers) = (named.embedding(config, None)?, Vec::new());
        for layer in 0..config.layers {
            sublayers.extend(named.layer(config, layer)?);
        }
        let (bias, head) = (named.relative_bias(config)?, named.head(config)?);
        if let Some(extra) = named.tensors.values().next() {
            return Err(ModelLoadError::Unknown(quoted(&extra.name)));
        }
        Ok((Self::assemble(backend, config, Some(embedding), (sublayers, bias)), head))
    }

    fn assemble(
        backend: B,
        config: &EncoderConfig,
        embedding: Option<(EncoderEmbedding<B>, NormWeights<B>)>,
        (sublayers, relative_bias): (Vec<EncoderSublayer<B>>, Option<Vec<f32>>),
    ) -> Self {
        let heads = (config.heads as usize, 1.0 / ((config.width / config.heads) as f32).sqrt());
        let relative_bias = relative_bias.map(|bias| (bias, BidirectionalAttention::default()));
        let (host_rows, buffers) = Default::default();
        Self { embedding, sublayers, heads, relative_bias, backend, host_rows, buffers }
    }

    /// Returns the last hidden states of the texts' tokens, and the same before the final norm.
    fn forward(
        &mut self,
        scope: &mut PoolScope<'_>,
        texts: &[Vec<u32>],
    ) -> Result<[&[f32]; 2], Stopped> {
        let Self { backend, host_rows, buffers: [hidden, projected, mixed, sum], .. } = self;
        let chunks = texts.iter().map(|tokens| SequenceChunk {
            tokens,
            position: 0,
            pages: &[],
            adapter: None,
            outputs: 0,
            state: StateAccess::default(),
        });
        let batch: Vec<_> = chunks.collect();
        let rows: usize = texts.iter().map(Vec::len).sum();
        backend.begin_batch(&batch);
        if let Some((embedding, norm)) = &self.embedding {
            match embedding {
                EncoderEmbedding::Device(tables) => backend.embed(tables, &batch, sum),
                EncoderEmbedding::Host(tables) => {
                    tables.look_up(scope.instructions(), texts, host_rows);
                    backend.write(host_rows, host_rows.len() / rows, sum);
                }
            }
            backend.norm(scope, norm, sum, hidden)?;
        }
        for sublayer in &self.sublayers {
            backend.linear(scope, &sublayer.input, hidden, projected)?;
            if !sublayer.is_attention {
                backend.activate(scope, Activation::GeluErf, projected, mixed)?;
            } else if let Some((bias, attention)) = &self.relative_bias {
                let [qkv] = backend.read([&*projected])?;
                let width = qkv.len() / rows / 3;
                let qkv = Matrix::new(qkv, 3 * width);
                let out = MatrixMut::new(host_rows.fit(rows * width), width);
                let heads = (self.heads, Some(bias.as_slice()));
                attention.attend_with_bias(scope, &batch, heads, qkv, out)?;
                backend.write(host_rows, width, mixed);
            } else {
                backend.attend_bidirectionally(scope, self.heads, &batch, projected, mixed)?;
            }
            backend.linear(scope, &sublayer.output, mixed, sum)?;
            backend.add(scope, hidden, sum)?;
            backend.norm(scope, &sublayer.norm, sum, hidden)?;
        }
        backend.read([hidden, sum])
    }
}

impl<'a, B: Backend> NamedTensors<'a, B> {
    fn new(
        backend: &'a mut B,
        config: &EncoderConfig,
        stored: Vec<StoredTensor>,
    ) -> Result<Self, ModelLoadError> {
        let mut tensors = BTreeMap::new();
        for tensor in stored {
            // Checkpoints converted from TensorFlow call a norm's parameters gamma and beta.
            let name = config
                .features
                .stem(&tensor.name)
                .replace("LayerNorm.gamma", "LayerNorm.weight")
                .replace("LayerNorm.beta", "LayerNorm.bias");
            if !config.features.is_unused(&name)
                && let Some(earlier) = tensors.insert(name, tensor)
            {
                return Err(ModelLoadError::Duplicate(quoted(&earlier.name)));
            }
        }
        let epsilon = fraction(config.norm_epsilon_e12) as f32;
        Ok(Self { backend, tensors, width: config.width as usize, epsilon })
    }

    /// Takes the embedding tables and their norm. If `word_ids` is given, the table of word
    /// embeddings has only their rows.
    fn embedding(
        &mut self,
        config: &EncoderConfig,
        word_ids: Option<Vec<u32>>,
    ) -> Result<(EncoderEmbedding<B>, NormWeights<B>), ModelLoadError> {
        let width = self.width;
        let mut table = |name: &str, rows: u32| {
            self.take(&format!("embeddings.{name}_embeddings.weight"), &[rows as usize, width])
        };
        let (vocabulary, padding_id) = (config.vocabulary, config.features.padding_id);
        let words = table("word", word_ids.as_ref().map_or(vocabulary, |ids| ids.len() as u32))?;
        let token_types = (config.token_types > 0)
            .then(|| table("token_type", config.token_types))
            .transpose()?;
        let positions = table("position", config.positions)?;
        let embedding = match token_types {
            Some(types) if !config.is_extended() => {
                EncoderEmbedding::Device(Box::new(EmbeddingWeights {
                    tokens: self.backend.load_matrix(&words),
                    scale: None,
                    token_type: Some(self.backend.load_vector(&widened(&types)?[..width])),
                    positions: Some(self.backend.load_matrix(&positions)),
                }))
            }
            token_types => EncoderEmbedding::Host(Box::new(HostEmbedding {
                words,
                word_ids,
                token_types,
                positions,
                vocabulary,
                padding_id,
            })),
        };
        Ok((embedding, self.norm("embeddings")?))
    }

    fn relative_bias(
        &mut self,
        config: &EncoderConfig,
    ) -> Result<Option<Vec<f32>>, ModelLoadError> {
        let shape = [config.features.relative_buckets as usize, config.heads as usize];
        let take = || widened(&self.take(&format!("{RELATIVE_BIAS}weight"), &shape)?);
        (shape[0] > 0).then(take).transpose()
    }

    fn head(&mut self, config: &EncoderConfig) -> Result<Option<ScoreHead>, ModelLoadError> {
        let Some(activation) = config.features.head else { return Ok(None) };
        let ([dense, output], width) = (config.features.layout.names().head, self.width);
        let mut layer = |name: &str, outputs: usize| {
            let weights = widened(&self.take(&format!("{name}.weight"), &[outputs, width])?)?;
            let biases = widened(&self.take(&format!("{name}.bias"), &[outputs])?)?;
            Ok::<_, ModelLoadError>([weights, biases])
        };
        Ok(Some(ScoreHead { dense: layer(dense, width)?, output: layer(output, 1)?, activation }))
    }

    fn layer(
        &mut self,
        config: &EncoderConfig,
        layer: u32,
    ) -> Result<[EncoderSublayer<B>; 2], ModelLoadError> {
        let (width, inner) = (self.width, config.inner as usize);
        let name = |part: &str| format!("encoder.layer.{layer}.{part}");
        let names = config.features.layout.names();
        let qkv = names.attention_inputs.map(name);
        let attention = EncoderSublayer {
            input: self.linear(&qkv, width, width)?,
            output: self.linear(&[name(names.attention_output)], width, width)?,
            norm: self.norm(&name(names.attention_norm))?,
            is_attention: true,
        };
        let feed_forward = EncoderSublayer {
            input: self.linear(&[name("intermediate.dense")], width, inner)?,
            output: self.linear(&[name("output.dense")], inner, width)?,
            norm: self.norm(&name("output"))?,
            is_attention: false,
        };
        Ok([attention, feed_forward])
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

    fn norm(&mut self, parent: &str) -> Result<NormWeights<B>, ModelLoadError> {
        let (shape, epsilon) = ([self.width], self.epsilon);
        let mut vector = |name| {
            let values = widened(&self.take(&format!("{parent}.LayerNorm.{name}"), &shape)?)?;
            Ok::<_, ModelLoadError>(self.backend.load_vector(&values))
        };
        Ok(NormWeights { weight: vector("weight")?, bias: Some(vector("bias")?), epsilon })
    }

    fn linear(
        &mut self,
        layers: &[String],
        inputs: usize,
        outputs: usize,
    ) -> Result<LinearWeights<B>, ModelLoadError> {
        let (mut matrices, mut biases) = (Vec::new(), Vec::new());
        for (index, layer) in layers.iter().enumerate() {
            let weights = self.take(&format!("{layer}.weight"), &[outputs, inputs])?;
            matrices.push(self.backend.load_matrix(&weights));
            let bias = self.take(&format!("{layer}.bias"), &[outputs])?;
            biases.push((index * outputs, self.backend.load_vector(&widened(&bias)?)));
        }
        Ok(LinearWeights { matrices, biases, is_input_major: false })
    }
}

/// Shortens text from a file for an error message, and escapes its control characters.
fn quoted(text: &str) -> String {
    text.escape_debug().take(QUOTED_CHARS_MAX).collect()
}
