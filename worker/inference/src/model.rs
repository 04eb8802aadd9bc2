//! A decoder, or a range of its layers, and its forward pass over a batch of sequences.

use crate::{
    backend::{ActivationFunction, AdapterId, Backend, EmbeddingWeights, KvShape, SequenceChunk},
    cpu::CpuBackend,
    error::{InferenceError, check_input, check_token},
    layers::{AdaptedLinear, HeadWeights, LayerLoader, SublayerWeights},
    request::GenerationRequest,
};
use matrixai_kernels::{Stopped, exact::PoolScope};
use matrixai_model::{ModelLoadError, WeightFile, plan::Plan};
use matrixai_protocol::language::{Decoder, Family, Lora, RANK_MAX};
use std::{mem, ops::Range};

/// A decoder's weights and adapters on a back end, with the buffers of its forward pass.
///
/// A model may hold only a range of the layers. Passing the hidden states from each range to the
/// next gives the bits of the whole model.
#[derive(Debug)]
pub struct Model<B: Backend = CpuBackend> {
    backend: B,
    decoder: Decoder,
    layers: Range<usize>,
    /// The embedding, if the range starts with the first layer.
    embedding: Option<EmbeddingWeights<B>>,
    sublayers: Vec<SublayerWeights<B>>,
    /// The output head, if the range ends with the last layer.
    head: Option<HeadWeights<B>>,
    /// The RoPE table of each attention configuration.
    ropes: Vec<B::Rope>,
    activation: ActivationFunction,
    adapters: usize,
    buffers: Buffers<B::Buffer>,
}

/// The activations of a batch, reused from step to step.
#[derive(Debug, Default)]
struct Buffers<T> {
    residual: T,
    /// The output of a norm.
    normed: T,
    /// The concatenated outputs of a sublayer's input projections.
    projected: T,
    /// The input of a sublayer's output projection.
    mixed: T,
    /// The output of a sublayer's output projection.
    update: T,
    logits: T,
}

impl Model {
    /// Loads a whole decoder for the CPU. Only norms and biases are read and copied, and the
    /// matrices stay in their files.
    ///
    /// # Errors
    /// Fails if the decoder is invalid, or the files do not hold exactly its tensors.
    pub fn load(decoder: &Decoder, files: &[WeightFile]) -> Result<Self, ModelLoadError> {
        Self::load_layers(CpuBackend::default(), decoder, files, 0..decoder.layers as usize)
    }
}

impl<B: Backend> Model<B> {
    /// Loads a range of a decoder's layers onto a back end. The embedding belongs to the first
    /// layer, and the output head to the last.
    ///
    /// # Errors
    /// Fails in the same cases as [`Model::load`], and if the range is empty or exceeds the layers.
    pub fn load_layers(
        mut backend: B,
        decoder: &Decoder,
        files: &[WeightFile],
        layers: Range<usize>,
    ) -> Result<Self, ModelLoadError> {
        decoder.validate().map_err(|error| ModelLoadError::Spec(error.to_string()))?;
        let count = decoder.layers as usize;
        if layers.is_empty() || layers.end > count {
            return Err(ModelLoadError::Spec(format!(
                "{layers:?} is not a range of its {count} layers"
            )));
        }
        let plan = Plan::new(decoder, None);
        let mut loader = LayerLoader::new(&mut backend, &plan, 0..plan.base_tensors, files)?;
        Ok(Self {
            embedding: (layers.start == 0).then(|| loader.embedding()).transpose()?,
            sublayers: loader.sublayers(layers.clone())?,
            head: (layers.end == count).then(|| loader.head()).transpose()?,
            ropes: decoder.attention_kinds().iter().map(|kind| backend.new_rope(kind)).collect(),
            activation: match decoder.family {
                Family::Gpt2 => ActivationFunction::Gelu,
                Family::Llama if decoder.features.gelu_gate => ActivationFunction::GeGlu,
                Family::Llama => ActivationFunction::SwiGlu,
            },
            backend,
            decoder: decoder.clone(),
            layers,
            adapters: 0,
            buffers: Buffers::default(),
        })
    }

    /// Adds a LoRA adapter from a file in PEFT's format. Requests choose an adapter by its id, and
    /// one batch may mix several of them.
    ///
    /// # Errors
    /// Fails if `lora` does not suit the decoder, or the file does not hold exactly its tensors.
    /// The model is then unchanged.
    pub fn add_adapter(
        &mut self,
        lora: &Lora,
        file: &WeightFile,
    ) -> Result<AdapterId, ModelLoadError> {
        let has_targets = lora.targets.iter().all(|one| self.decoder.projections().contains(one));
        if !(1..=RANK_MAX).contains(&lora.rank) || lora.targets.is_empty() || !has_targets {
            return Err(ModelLoadError::Spec(format!(
                "an adapter must have a rank of 1 to {RANK_MAX} and target the model's projections"
            )));
        }
        let plan = Plan::new(&self.decoder, Some(lora));
        let (wanted, files) = (plan.base_tensors..plan.tensors.len(), std::slice::from_ref(file));
        let mut loader = LayerLoader::new(&mut self.backend, &plan, wanted, files)?;
        let planned = plan.sublayers[2 * self.layers.start..2 * self.layers.end].iter();
        let loaded: Vec<_> = planned.map(|one| loader.adapter(one)).collect::<Result<_, _>>()?;
        for (sublayer, [input, output]) in self.sublayers.iter_mut().zip(loaded) {
            sublayer.input.adapters.push(input);
            sublayer.output.adapters.push(output);
        }
        self.adapters += 1;
        Ok(AdapterId(self.adapters - 1))
    }

    #[must_use]
    pub const fn decoder(&self) -> &Decoder {
        &self.decoder
    }

    /// Returns the range of layers that is loaded.
    #[must_use]
    pub fn layers(&self) -> Range<usize> {
        self.layers.clone()
    }

    /// Creates an empty KV cache for the loaded layers.
    #[must_use]
    pub fn new_kv_cache(&self) -> B::KvPages {
        self.backend.new_kv_pages(self.kv_shape())
    }

    /// Returns the size of a page of the KV cache, which holds `PAGE_TOKENS` tokens of the loaded
    /// layers.
    #[must_use]
    pub fn page_bytes(&self) -> u64 {
        self.backend.page_bytes(self.kv_shape())
    }

    /// Runs the loaded layers on a batch, and appends its tokens to the KV cache. `input` is `None`
    /// if the range starts with the first layer, and otherwise holds the [`Model::hidden_states`]
    /// of the preceding range for the same batch.
    ///
    /// # Errors
    /// Returns `Stopped` if the throttle cancels the pass. Earlier tokens in the cache are intact,
    /// so the same tokens can be run again.
    ///
    /// # Panics
    /// Panics if the batch is empty, if `input` does not suit the range and the batch, or if a
    /// chunk has a token, position, page or adapter that does not exist.
    pub fn forward(
        &mut self,
        scope: &mut PoolScope<'_>,
        cache: &mut B::KvPages,
        batch: &[SequenceChunk<'_>],
        input: Option<&[f32]>,
    ) -> Result<(), Stopped> {
        let Self { backend, buffers, ropes, .. } = self;
        let Buffers { residual, normed, projected, mixed, update, .. } = buffers;
        let rows: usize = batch.iter().map(|chunk| chunk.tokens.len()).sum();
        let width = self.decoder.width as usize;
        assert!(rows > 0, "a batch has tokens");
        match (&self.embedding, input) {
            (Some(embedding), None) => backend.embed(embedding, batch, residual),
            (None, Some(input)) if input.len() == rows * width => {
                backend.write(input, width, residual);
            }
            _ => panic!("exactly the later ranges of layers take one hidden state per token"),
        }
        let (output_batch, output_rows) = outputs(batch);
        let (mut batch, last_attention) = (batch, self.sublayers.len() - 2);
        for (index, sublayer) in self.sublayers.iter().enumerate() {
            backend.norm(scope, &sublayer.norm, residual, normed)?;
            linear(backend, scope, &sublayer.input, batch, normed, projected)?;
            if let Some((attention, kind)) = &sublayer.attention {
                backend.append_kv(
                    scope,
                    (attention, &mut ropes[*kind]),
                    batch,
                    projected,
                    cache,
                )?;
                // Once the last layer has stored its keys and values, a token matters only if its
                // logits are needed.
                if index == last_attention && self.head.is_some() && output_rows.len() < rows {
                    backend.gather(residual, &output_rows, update);
                    mem::swap(residual, update);
                    if output_rows.is_empty() {
                        return Ok(());
                    }
                    backend.gather(projected, &output_rows, mixed);
                    mem::swap(projected, mixed);
                    batch = &output_batch;
                }
                backend.attend(scope, (attention, cache), batch, projected, mixed)?;
            } else {
                backend.activate(scope, self.activation, projected, mixed)?;
            }
            linear(backend, scope, &sublayer.output, batch, mixed, update)?;
            if let Some(norm) = &sublayer.output_norm {
                backend.norm(scope, norm, update, normed)?;
                mem::swap(update, normed);
            }
            backend.add(scope, update, residual)?;
        }
        Ok(())
    }

    /// Returns the residual stream after the last forward pass. It has one row per token, except
    /// that the decoder's last layer keeps only the rows of each chunk's `outputs`.
    pub fn hidden_states(&mut self) -> &[f32] {
        self.backend.read(&self.buffers.residual)
    }

    /// Returns one row of logits for each of the given rows of [`Model::hidden_states`]. The caller
    /// bounds the memory for logits by asking for a few rows at a time.
    ///
    /// # Errors
    /// Returns `Stopped` if the throttle cancels the computation.
    ///
    /// # Panics
    /// Panics if the decoder's last layer is not loaded, or if a row does not exist.
    pub fn logits(&mut self, scope: &mut PoolScope<'_>, rows: &[usize]) -> Result<&[f32], Stopped> {
        let head = self.head.as_ref().expect("only the last range of layers has logits");
        if rows.is_empty() {
            return Ok(&[]);
        }
        let Buffers { residual, normed, update, logits, .. } = &mut self.buffers;
        self.backend.gather(residual, rows, update);
        self.backend.norm(scope, &head.norm, update, normed)?;
        self.backend.linear(scope, &head.linear, normed, logits)?;
        Ok(self.backend.read(logits))
    }

    /// Returns the output of the last sublayer of the last forward pass, before it was added to the
    /// residual stream. These values cannot be derived from the hidden states before and after.
    pub(crate) fn last_update(&mut self) -> &[f32] {
        self.backend.read(&self.buffers.update)
    }

    pub(crate) fn check_request(
        &self,
        request: &GenerationRequest,
        context: usize,
    ) -> Result<(), InferenceError> {
        let vocabulary = self.decoder.vocabulary;
        check_input(&request.prompt, context, vocabulary)?;
        request.draft.iter().try_for_each(|id| check_token(*id, vocabulary))?;
        if request.adapter.is_some_and(|adapter| adapter.0 >= self.adapters) {
            return Err(InferenceError::UnknownAdapter);
        }
        request.sampling.validate(vocabulary)
    }

    fn kv_shape(&self) -> KvShape {
        KvShape::new(&self.decoder, self.layers.len())
    }
}

/// Applies linear layers to all rows, and each adapter to the rows of the chunks that use it.
fn linear<B: Backend>(
    backend: &mut B,
    scope: &mut PoolScope<'_>,
    weights: &AdaptedLinear<B>,
    batch: &[SequenceChunk<'_>],
    x: &B::Buffer,
    out: &mut B::Buffer,
) -> Result<(), Stopped> {
    backend.linear(scope, &weights.base, x, out)?;
    let mut top = 0;
    for run in batch.chunk_by(|a, b| a.adapter == b.adapter) {
        let bottom = top + run.iter().map(|chunk| chunk.tokens.len()).sum::<usize>();
        for lora in run[0].adapter.iter().flat_map(|adapter| &weights.adapters[adapter.0]) {
            backend.add_lora(scope, lora, top..bottom, x, out)?;
        }
        top = bottom;
    }
    Ok(())
}

/// Returns the batch that consists of the tokens whose logits are needed, and their rows in
/// `batch`.
fn outputs<'a>(batch: &[SequenceChunk<'a>]) -> (Vec<SequenceChunk<'a>>, Vec<usize>) {
    let (mut chunks, mut rows, mut bottom) = (Vec::new(), Vec::new(), 0);
    for chunk in batch {
        bottom += chunk.tokens.len();
        if chunk.outputs > 0 {
            let skipped = chunk.tokens.len() - chunk.outputs;
            let (tokens, position) = (&chunk.tokens[skipped..], chunk.position + skipped);
            chunks.push(SequenceChunk { tokens, position, ..*chunk });
            rows.extend(bottom - chunk.outputs..bottom);
        }
    }
    (chunks, rows)
}
