//! The BERT encoder (Devlin et al., arXiv 1810.04805), which turns texts into embeddings.
//! A text's embedding does not depend on the other texts of its batch.

use crate::{
    backend::{Backend, EmbeddingWeights, LinearWeights, NormWeights, SequenceChunk},
    cpu::CpuBackend,
    cuda::CudaBackend,
    error::{InferenceError, check_input},
    layers::widened,
    sequence::hash_floats,
};
use matrixai_kernels::{
    Stopped,
    exact::{Activation, InstructionSet, Matrix, PoolScope},
    gpu::exact::{ComputeDevice, DeviceError},
};
use matrixai_model::{
    ModelLoadError, WeightFile,
    encoder::{EncoderConfig, Pooling},
    plan::fraction,
    weights::{self, StoredTensor},
};
use matrixai_protocol::{Hash, Sha256};
use std::collections::BTreeMap;

/// The maximum number of tokens in a forward pass, unless a single text has more.
const BATCH_TOKENS: usize = 1024;
/// The smallest divisor of L2 normalisation, as in PyTorch's `normalize`.
const LENGTH_MIN: f32 = 1e-12;
/// The prefixes of the tensors that only pre-training and classification use.
const UNUSED: [&str; 2] = ["pooler.", "cls."];
/// The maximum length of a tensor's name or shape that an error quotes.
const QUOTED_CHARS_MAX: usize = 200;

/// A BERT encoder. On the CPU, its matrices stay in their files.
#[derive(Debug)]
pub struct Encoder {
    config: EncoderConfig,
    network: DeviceEncoder,
}

#[derive(Debug)]
enum DeviceEncoder {
    Cpu(Box<EncoderNetwork<CpuBackend>>),
    Cuda(Box<EncoderNetwork<CudaBackend>>),
}

#[derive(Debug)]
struct EncoderNetwork<B: Backend> {
    /// The embedding and its norm, unless the network continues from given hidden states.
    embedding: Option<(EmbeddingWeights<B>, NormWeights<B>)>,
    /// The attention and feed-forward sublayers, alternately.
    sublayers: Vec<EncoderSublayer<B>>,
    /// The number of attention heads, and the factor of their scores.
    heads: (usize, f32),
    backend: B,
    /// The hidden states, the input projections' output, the input of the output projection, and the
    /// sum that enters a norm.
    buffers: [B::Buffer; 4],
}

/// A sublayer, whose norm follows the residual connection.
#[derive(Debug)]
struct EncoderSublayer<B: Backend> {
    input: LinearWeights<B>,
    output: LinearWeights<B>,
    norm: NormWeights<B>,
    is_attention: bool,
}

/// The tensors of the files that have not been used yet, by their names in `BertModel`.
struct NamedTensors<'a, B> {
    backend: &'a mut B,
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
        Self::on_device(&ComputeDevice::Cpu, config, files)
    }

    /// Works like [`Encoder::load`], for any device.
    ///
    /// # Errors
    /// Also fails if the device fails or has too little memory.
    pub fn on_device(
        device: &ComputeDevice,
        config: &EncoderConfig,
        files: &[WeightFile],
    ) -> Result<Self, ModelLoadError> {
        config.validate()?;
        let network = match device.gpu() {
            None => DeviceEncoder::Cpu(
                EncoderNetwork::load(CpuBackend::default(), config, files)?.into(),
            ),
            Some(gpu) => DeviceEncoder::Cuda(
                EncoderNetwork::load(CudaBackend::new(gpu), config, files)?.into(),
            ),
        };
        let encoder = Self { config: config.clone(), network };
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
                embeddings
                    .push((pool(&self.config, scope.instructions(), rows)?, witness.finish()));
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

/// Runs one part of an encoder on a text: the embedding for part 0, and otherwise the layer before
/// that number, on the hidden states `input`. Returns the hidden states after the part, and the last
/// row before its last norm.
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
    let (embedding, sublayers) = match part.checked_sub(1) {
        None => (Some(named.embedding(config).map_err(unusable)?), Vec::new()),
        Some(layer) => (None, named.layer(config, layer).map_err(unusable)?.into()),
    };
    let mut network = EncoderNetwork::assemble(backend, config, embedding, sublayers);
    network.backend.write(input, config.width as usize, &mut network.buffers[0]);
    let [hidden, sums] = network.forward(scope, &[text.to_vec()])?;
    Ok([hidden.to_vec(), sums[sums.len() - config.width as usize..].to_vec()])
}

impl<B: Backend> EncoderNetwork<B> {
    fn load(
        mut backend: B,
        config: &EncoderConfig,
        files: &[WeightFile],
    ) -> Result<Self, ModelLoadError> {
        let mut tensors = Vec::new();
        for file in files {
            tensors.extend(weights::tensors(file)?);
        }
        let mut named = NamedTensors::new(&mut backend, config, tensors)?;
        let (embedding, mut sublayers) = (named.embedding(config)?, Vec::new());
        for layer in 0..config.layers {
            sublayers.extend(named.layer(config, layer)?);
        }
        if let Some(extra) = named.tensors.values().next() {
            return Err(ModelLoadError::Unknown(quoted(&extra.name)));
        }
        Ok(Self::assemble(backend, config, Some(embedding), sublayers))
    }

    fn assemble(
        backend: B,
        config: &EncoderConfig,
        embedding: Option<(EmbeddingWeights<B>, NormWeights<B>)>,
        sublayers: Vec<EncoderSublayer<B>>,
    ) -> Self {
        let heads = (config.heads as usize, 1.0 / ((config.width / config.heads) as f32).sqrt());
        Self { embedding, sublayers, heads, backend, buffers: Default::default() }
    }

    /// Returns the last hidden states of the texts' tokens, and the same before the final norm.
    fn forward(
        &mut self,
        scope: &mut PoolScope<'_>,
        texts: &[Vec<u32>],
    ) -> Result<[&[f32]; 2], Stopped> {
        let Self { backend, buffers: [hidden, projected, mixed, sum], .. } = self;
        let chunks = texts.iter().map(|tokens| SequenceChunk {
            tokens,
            position: 0,
            pages: &[],
            adapter: None,
            outputs: 0,
        });
        let batch: Vec<_> = chunks.collect();
        backend.begin_batch(&batch);
        if let Some((embedding, norm)) = &self.embedding {
            backend.embed(embedding, &batch, sum);
            backend.norm(scope, norm, sum, hidden)?;
        }
        for sublayer in &self.sublayers {
            backend.linear(scope, &sublayer.input, hidden, projected)?;
            if sublayer.is_attention {
                backend.attend_bidirectionally(scope, self.heads, &batch, projected, mixed)?;
            } else {
                backend.activate(scope, Activation::GeluErf, projected, mixed)?;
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
            let name = (tensor.name.strip_prefix("bert.").unwrap_or(&tensor.name))
                .replace("LayerNorm.gamma", "LayerNorm.weight")
                .replace("LayerNorm.beta", "LayerNorm.bias");
            if !UNUSED.iter().any(|prefix| name.starts_with(prefix))
                && let Some(earlier) = tensors.insert(name, tensor)
            {
                return Err(ModelLoadError::Duplicate(quoted(&earlier.name)));
            }
        }
        let epsilon = fraction(config.norm_epsilon_e12) as f32;
        Ok(Self { backend, tensors, width: config.width as usize, epsilon })
    }

    fn embedding(
        &mut self,
        config: &EncoderConfig,
    ) -> Result<(EmbeddingWeights<B>, NormWeights<B>), ModelLoadError> {
        let width = self.width;
        let mut table = |name: &str, rows: u32| {
            self.take(&format!("embeddings.{name}_embeddings.weight"), &[rows as usize, width])
        };
        let [words, types, positions] = [
            table("word", config.vocabulary)?,
            table("token_type", config.token_types)?,
            table("position", config.positions)?,
        ];
        let embedding = EmbeddingWeights {
            tokens: self.backend.load_matrix(&words),
            scale: None,
            token_type: Some(self.backend.load_vector(&widened(&types)?[..width])),
            positions: Some(self.backend.load_matrix(&positions)),
        };
        Ok((embedding, self.norm("embeddings")?))
    }

    fn layer(
        &mut self,
        config: &EncoderConfig,
        layer: u32,
    ) -> Result<[EncoderSublayer<B>; 2], ModelLoadError> {
        let (width, inner) = (self.width, config.inner as usize);
        let name = |part: &str| format!("encoder.layer.{layer}.{part}");
        let qkv = ["query", "key", "value"].map(|one| name(&format!("attention.self.{one}")));
        let attention = EncoderSublayer {
            input: self.linear(&qkv, width, width)?,
            output: self.linear(&[name("attention.output.dense")], width, width)?,
            norm: self.norm(&name("attention.output"))?,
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
