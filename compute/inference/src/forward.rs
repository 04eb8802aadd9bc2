//! The forward pass of a range of a decoder's layers over a batch of sequences, on any back end.

use crate::{
    backend::{AdapterId, Backend, EmbeddingWeights, KvShape, SequenceChunk},
    layers::{AdaptedLinear, HeadWeights, LayerLoader, SublayerWeights},
    scheduler::EngineLimits,
};
use matrixai_kernels::{
    Stopped, Unthrottled,
    exact::{Activation, InstructionSet, PAGE_TOKENS, PoolScope, ThreadPool},
    gpu::exact::DeviceError,
};
use matrixai_model::{
    ModelLoadError, WeightFile,
    plan::{Plan, TensorId},
    weights::StoredTensor,
};
use matrixai_protocol::language::{Decoder, Lora, Precision, RANK_MAX};
use std::{mem, ops::Range};

/// The weights, the KV cache and the activations of a [`crate::Model`], whose methods describe those
/// of the same names here.
#[derive(Debug)]
pub(crate) struct Network<B: Backend> {
    backend: B,
    width: usize,
    kv_shape: KvShape,
    cache: B::KvPages,
    /// The embedding, if the range starts with the first layer.
    embedding: Option<EmbeddingWeights<B>>,
    sublayers: Vec<SublayerWeights<B>>,
    /// The output head, if the range ends with the last layer.
    head: Option<HeadWeights<B>>,
    /// The RoPE table of each attention configuration.
    ropes: Vec<B::Rope>,
    activation: Activation,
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

impl<B: Backend> Network<B> {
    /// Loads a valid range of a valid decoder's layers.
    pub(crate) fn load(
        mut backend: B,
        decoder: &Decoder,
        files: &[WeightFile],
        layers: Range<usize>,
    ) -> Result<Self, ModelLoadError> {
        let (plan, kv_shape) = (Plan::new(decoder, None), KvShape::new(decoder, layers.len()));
        let mut loader = LayerLoader::new(&mut backend, &plan, 0..plan.base_tensors, files)?;
        let network = Self {
            embedding: (layers.start == 0).then(|| loader.embedding()),
            sublayers: loader.sublayers(layers.clone())?,
            head: (layers.end == decoder.layers as usize).then(|| loader.head()).transpose()?,
            ropes: decoder.attention_kinds().iter().map(|kind| backend.new_rope(kind)).collect(),
            activation: plan.activation(),
            width: plan.width(),
            kv_shape,
            cache: backend.new_kv_pages(kv_shape, 1),
            backend,
            buffers: Buffers::default(),
        };
        network.confirm()?;
        Ok(network)
    }

    /// Loads one sublayer, with the plan's LoRA matrices as adapter 0.
    pub(crate) fn of_sublayer(
        mut backend: B,
        plan: &Plan,
        tensors: Vec<(TensorId, StoredTensor)>,
        index: usize,
    ) -> Result<Self, ModelLoadError> {
        let mut loader = LayerLoader::of_tensors(&mut backend, plan, tensors);
        let mut sublayer = loader.sublayer(index, 0)?;
        let [input, output] = loader.adapter(&plan.sublayers[index]);
        (sublayer.input.adapters, sublayer.output.adapters) = (vec![input], vec![output]);
        let (kv_shape, kinds) = (KvShape::new(&plan.decoder, 1), plan.decoder.attention_kinds());
        Ok(Self {
            embedding: None,
            sublayers: vec![sublayer],
            head: None,
            ropes: kinds.iter().map(|kind| backend.new_rope(kind)).collect(),
            activation: plan.activation(),
            width: plan.width(),
            kv_shape,
            cache: backend.new_kv_pages(kv_shape, 1),
            backend,
            buffers: Buffers::default(),
        })
    }

    pub(crate) fn add_adapter(
        &mut self,
        (decoder, layers): (&Decoder, &Range<usize>),
        lora: &Lora,
        file: &WeightFile,
    ) -> Result<(), ModelLoadError> {
        let has_targets = lora.targets.iter().all(|one| decoder.is_adaptable(*one));
        if !(1..=RANK_MAX).contains(&lora.rank) || lora.targets.is_empty() || !has_targets {
            return Err(ModelLoadError::Spec(format!(
                "an adapter must have a rank of 1 to {RANK_MAX} and target the model's projections"
            )));
        }
        let plan = Plan::new(decoder, Some(lora));
        let (wanted, files) = (plan.base_tensors..plan.tensors.len(), std::slice::from_ref(file));
        let mut loader = LayerLoader::new(&mut self.backend, &plan, wanted, files)?;
        let planned = plan.sublayers[2 * layers.start..2 * layers.end].iter();
        let loaded: Vec<_> = planned.map(|one| loader.adapter(one)).collect();
        for (sublayer, [input, output]) in self.sublayers.iter_mut().zip(loaded) {
            sublayer.input.adapters.push(input);
            sublayer.output.adapters.push(output);
        }
        Ok(())
    }

    pub(crate) fn remove_adapters(&mut self) {
        for sublayer in &mut self.sublayers {
            sublayer.input.adapters.clear();
            sublayer.output.adapters.clear();
        }
    }

    pub(crate) fn reserve_pages(&mut self, pages: usize) {
        self.cache = self.backend.new_kv_pages(self.kv_shape, pages);
    }

    pub(crate) fn copy_page(&mut self, from: usize, to: usize) {
        self.backend.copy_page(&mut self.cache, from, to);
    }

    pub(crate) fn set_precision(&mut self, precision: Precision) {
        self.backend.set_precision(precision);
    }

    pub(crate) fn confirm(&self) -> Result<(), DeviceError> {
        self.backend.confirm()
    }

    pub(crate) fn failure(&self) -> Option<&DeviceError> {
        self.backend.failure()
    }

    /// Allocates the activations of the largest batch and a KV cache of at most `pages`, on a device
    /// with memory of its own. Returns the number of pages.
    pub(crate) fn reserve(
        &mut self,
        limits: &EngineLimits,
        adapter: Option<AdapterId>,
        (pages, page_bytes): (usize, u64),
    ) -> Result<usize, DeviceError> {
        if self.backend.free_bytes().is_none() {
            return Ok(pages);
        }
        self.backend.set_rehearsing(true);
        // The back end records any failure.
        self.rehearse(limits, adapter).ok();
        self.backend.set_rehearsing(false);
        // Half of the memory is left for other models, such as those that check answers. A smaller
        // context would change answers, so one context is allocated in any case.
        let (context, free) = (limits.context.div_ceil(PAGE_TOKENS), self.backend.free_bytes());
        let room = usize::try_from(free.unwrap_or(0) / 2 / page_bytes).unwrap_or(usize::MAX);
        // A stage holds the sequences of all stages' batches.
        let is_whole = self.embedding.is_some() && self.head.is_some();
        let useful = context.saturating_mul(limits.batch_sequences * if is_whole { 1 } else { 16 });
        let pages = pages.min(room).min(useful).max(context);
        self.reserve_pages(pages);
        self.confirm().map(|()| pages)
    }

    /// Runs a batch that has the most sequences, tokens and positions that the limits allow.
    fn rehearse(
        &mut self,
        limits: &EngineLimits,
        adapter: Option<AdapterId>,
    ) -> Result<(), Stopped> {
        let (tokens, pages) =
            (vec![0; limits.context], vec![0; limits.context.div_ceil(PAGE_TOKENS)]);
        let chunk = |count: usize| {
            let (tokens, position) = (&tokens[..count], limits.context - count);
            SequenceChunk { tokens, position, pages: &pages, adapter, outputs: count }
        };
        let prompts = (0..limits.batch_tokens).step_by(limits.context);
        let prompts = prompts.map(|done| chunk(limits.context.min(limits.batch_tokens - done)));
        let mut batch: Vec<_> = prompts.chain(vec![chunk(1); limits.batch_sequences + 1]).collect();
        // A token without an output makes the buffers change roles, so each is tried in both.
        batch.last_mut().into_iter().for_each(|last| last.outputs = 0);
        let rows: usize = batch.iter().map(|chunk| chunk.tokens.len()).sum();
        let input = self.embedding.is_none().then(|| vec![0.0; rows * self.width]);
        let (mut thread_pool, mut throttle) =
            (ThreadPool::new(InstructionSet::fastest(), 1), Unthrottled);
        let scope = &mut thread_pool.scope(&mut throttle);
        for _ in 0..2 {
            self.forward(scope, &batch, input.as_deref())?;
        }
        if self.head.is_some() {
            self.logits(scope, &Vec::from_iter(0..limits.batch_sequences))?;
        }
        Ok(())
    }

    pub(crate) fn forward(
        &mut self,
        scope: &mut PoolScope<'_>,
        batch: &[SequenceChunk<'_>],
        input: Option<&[f32]>,
    ) -> Result<(), Stopped> {
        let Self { backend, buffers, ropes, cache, .. } = self;
        let Buffers { residual, normed, projected, mixed, update, .. } = buffers;
        let rows: usize = batch.iter().map(|chunk| chunk.tokens.len()).sum();
        let width = self.width;
        assert!(rows > 0, "a batch has tokens");
        backend.begin_batch(batch);
        match (&self.embedding, input) {
            (Some(embedding), None) => backend.embed(embedding, batch, residual),
            (None, Some(input)) if input.len() == rows * width => {
                backend.write(input, width, residual);
            }
            _ => panic!("exactly the later ranges of layers take one hidden state per token"),
        }
        let (output_batch, output_rows) = outputs(batch);
        let (mut batch, last_attention) = (batch, self.sublayers.len().saturating_sub(2));
        for (index, sublayer) in self.sublayers.iter().enumerate() {
            backend.norm(scope, &sublayer.norm, residual, normed)?;
            if let Some(mixture) = &sublayer.mixture {
                backend.mix_experts(scope, mixture, normed, update)?;
                backend.add(scope, update, residual)?;
                continue;
            }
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
                    backend.begin_batch(batch);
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

    pub(crate) fn hidden_states(&mut self) -> Result<[&[f32]; 2], Stopped> {
        self.backend.read([&self.buffers.residual, &self.buffers.update])
    }

    pub(crate) fn logits(
        &mut self,
        scope: &mut PoolScope<'_>,
        rows: &[usize],
    ) -> Result<&[f32], Stopped> {
        let head = self.head.as_ref().expect("only the last range of layers has logits");
        if rows.is_empty() {
            return Ok(&[]);
        }
        let Buffers { residual, normed, update, logits, .. } = &mut self.buffers;
        self.backend.gather(residual, rows, update);
        self.backend.norm(scope, &head.norm, update, normed)?;
        self.backend.linear(scope, &head.linear, normed, logits)?;
        Ok(self.backend.read([logits])?[0])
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
