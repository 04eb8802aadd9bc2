//! The forward pass of a range of a decoder's layers over a batch of sequences, on any back end.

use crate::{
    backend::{AdapterId, Backend, EmbeddingWeights, PerLayerWeights, SequenceChunk, StateAccess},
    cache_layout::KvShape,
    layers::{HeadWeights, LayerLoader, SublayerWeights},
    scheduler::EngineLimits,
    sublayer::{Buffers, SublayerPass},
};
use matrixai_kernels::{
    Stopped, Unthrottled,
    exact::{Activation, InstructionSet, PAGE_TOKENS, PoolScope, ThreadPool},
    gpu::exact::DeviceError,
};
use matrixai_model::{
    ModelLoadError, WeightFile,
    plan::{Plan, StreamLayout, TensorId},
    weights::StoredTensor,
};
use matrixai_protocol::language::{Decoder, Lora, Precision, RANK_MAX};
use std::ops::Range;

/// The weights, the KV cache and the activations of a [`crate::Model`], whose methods describe those
/// of the same names here.
#[derive(Debug)]
pub(crate) struct Network<B: Backend> {
    backend: B,
    stream: StreamLayout,
    kv_shape: KvShape,
    cache: B::KvPages,
    /// The embedding, if the range starts with the first layer.
    embedding: Option<EmbeddingWeights<B>>,
    per_layer: Option<PerLayerWeights<B>>,
    sublayers: Vec<SublayerWeights<B>>,
    /// The output head, if the range ends with the last layer.
    head: Option<HeadWeights<B>>,
    /// The RoPE table of each attention configuration.
    ropes: Vec<B::Rope>,
    activation: Activation,
    buffers: Buffers<B::Buffer>,
    /// The rows for the next stage, in a decoder with channels.
    joined: Vec<f32>,
}

impl<B: Backend> Network<B> {
    /// Loads a valid range of a valid decoder's layers.
    pub(crate) fn load(
        mut backend: B,
        decoder: &Decoder,
        files: &[WeightFile],
        layers: Range<usize>,
    ) -> Result<Self, ModelLoadError> {
        let plan = Plan::new(decoder, None);
        let mut loader = LayerLoader::new(&mut backend, &plan, 0..plan.base_tensors, files)?;
        let embedding = (layers.start == 0).then(|| loader.embedding());
        let per_layer = if layers.start == 0 { loader.per_layer_embedding()? } else { None };
        let sublayers = loader.sublayers(layers.clone())?;
        let head = (layers.end == decoder.layers as usize).then(|| loader.head()).transpose()?;
        let network =
            Self { embedding, per_layer, head, ..Self::new(backend, &plan, layers, sublayers) };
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
        let mut sublayer = loader.sublayer(index, index / 2)?;
        let [input, output] = loader.adapter(&plan.sublayers[index]);
        (sublayer.input.adapters, sublayer.output.adapters) = (vec![input], vec![output]);
        Ok(Self::new(backend, plan, index / 2..index / 2 + 1, vec![sublayer]))
    }

    fn new(
        backend: B,
        plan: &Plan,
        layers: Range<usize>,
        sublayers: Vec<SublayerWeights<B>>,
    ) -> Self {
        let (kv_shape, kinds) =
            (KvShape::new(&plan.decoder, layers), plan.decoder.attention_kinds());
        let channels = plan.channels.iter().map(|_| B::Buffer::default()).collect();
        Self {
            embedding: None,
            per_layer: None,
            sublayers,
            head: None,
            ropes: kinds.iter().map(|kind| backend.new_rope(kind)).collect(),
            activation: plan.activation(),
            stream: plan.stream(),
            kv_shape,
            cache: backend.new_kv_pages(kv_shape, 1),
            backend,
            buffers: Buffers { channels, ..Buffers::default() },
            joined: Vec::new(),
        }
    }

    pub(crate) const fn kv_shape(&self) -> KvShape {
        self.kv_shape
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
            SequenceChunk {
                tokens,
                position,
                pages: &pages,
                adapter,
                outputs: count,
                state: StateAccess::default(),
            }
        };
        let prompts = (0..limits.batch_tokens).step_by(limits.context);
        let prompts = prompts.map(|done| chunk(limits.context.min(limits.batch_tokens - done)));
        let mut batch: Vec<_> = prompts.chain(vec![chunk(1); limits.batch_sequences + 1]).collect();
        // A token without an output makes the buffers change roles, so each is tried in both.
        batch.last_mut().into_iter().for_each(|last| last.outputs = 0);
        let rows: usize = batch.iter().map(|chunk| chunk.tokens.len()).sum();
        let input = self.embedding.is_none().then(|| vec![0.0; rows * self.stream.width()]);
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
        let rows: usize = batch.iter().map(|chunk| chunk.tokens.len()).sum();
        assert!(rows > 0, "a batch has tokens");
        self.backend.begin_batch(batch);
        match (&self.embedding, input) {
            (Some(embedding), None) => {
                self.backend.embed(embedding, batch, &mut self.buffers.residual);
                self.begin_channels(scope, batch, rows)?;
            }
            (None, Some(input)) if input.len() == rows * self.stream.width() => {
                match &self.stream.widths[..] {
                    [_] => self.set_input(0, input),
                    _ => self
                        .stream
                        .split(input)
                        .iter()
                        .enumerate()
                        .for_each(|(part, of)| self.set_input(part, of)),
                }
            }
            _ => panic!("exactly the later ranges of layers take one hidden state per token"),
        }
        self.run_sublayers(scope, batch)
    }

    /// Sets the residual stream, which is part 0, or a channel.
    pub(crate) fn set_input(&mut self, part: usize, values: &[f32]) {
        let Buffers { residual, channels, .. } = &mut self.buffers;
        let buffer = part.checked_sub(1).map_or(residual, |channel| &mut channels[channel]);
        self.backend.write(values, self.stream.widths[part], buffer);
    }

    /// Supplies the output of a mixture's experts, for a sublayer that was loaded without them.
    pub(crate) fn set_routed(&mut self, values: &[f32]) {
        self.backend.write(values, self.stream.widths[0], &mut self.buffers.update);
    }

    /// Computes the embeddings of all layers, and clears the channels that later layers write.
    fn begin_channels(
        &mut self,
        scope: &mut PoolScope<'_>,
        batch: &[SequenceChunk<'_>],
        rows: usize,
    ) -> Result<(), Stopped> {
        let Self { backend, buffers: Buffers { residual, channels, projected, .. }, .. } = self;
        let first = self.per_layer.as_ref().map_or(channels.len(), |of| of.plan.first_channel);
        for (channel, width) in channels[..first].iter_mut().zip(&self.stream.widths[1..]) {
            backend.write(&vec![0.0; rows * width], *width, channel);
        }
        let Some(weights) = &self.per_layer else { return Ok(()) };
        backend.linear(scope, &weights.projection, residual, projected)?;
        backend.extended().embed_per_layer(scope, weights, batch, projected)?;
        let width = self.stream.widths[1 + first];
        for (layer, channel) in channels[first..].iter_mut().enumerate() {
            backend.extended().copy_columns(projected, layer * width..(layer + 1) * width, channel);
        }
        Ok(())
    }

    pub(crate) fn run_sublayers(
        &mut self,
        scope: &mut PoolScope<'_>,
        batch: &[SequenceChunk<'_>],
    ) -> Result<(), Stopped> {
        let Self { backend, buffers, ropes, cache, sublayers, .. } = self;
        let (output_batch, output_rows) = outputs(batch);
        // Once the last layer has filled the cache, a token matters only if its logits are needed.
        let drops_rows =
            self.head.is_some() && batch.iter().any(|chunk| chunk.outputs < chunk.tokens.len());
        let last =
            sublayers.iter().rposition(|sublayer| sublayer.fills_cache).filter(|_| drops_rows);
        let mut batch = batch;
        for (index, weights) in sublayers.iter().enumerate() {
            let mut pass = SublayerPass {
                backend,
                scope,
                buffers,
                weights,
                activation: self.activation,
                batch,
            };
            pass.begin()?;
            if let Some((layer, kind)) = &weights.attention {
                pass.append_kv((layer, &mut ropes[*kind]), cache)?;
            } else if let Some(layer) = &weights.delta_net {
                let Buffers { projected, mixed, .. } = pass.buffers;
                pass.backend.extended().delta_net(
                    pass.scope,
                    (layer, cache),
                    batch,
                    projected,
                    mixed,
                )?;
            } else {
                pass.feed_forward()?;
                pass.finish()?;
                continue;
            }
            if last == Some(index) {
                pass.keep_rows(&output_rows);
                if output_rows.is_empty() {
                    return Ok(());
                }
                batch = &output_batch;
                pass.batch = batch;
                pass.backend.begin_batch(batch);
            }
            weights.attention.iter().try_for_each(|(layer, _)| pass.attend(layer, cache))?;
            pass.project_output()?;
            pass.finish()?;
        }
        Ok(())
    }

    pub(crate) fn hidden_states(&mut self) -> Result<[&[f32]; 2], Stopped> {
        if self.buffers.channels.is_empty() {
            return self.backend.read([&self.buffers.residual, &self.buffers.update]);
        }
        let parts: Result<Vec<_>, _> =
            (0..self.stream.widths.len()).map(|part| self.output(part)).collect();
        self.joined = self.stream.join(&parts?);
        Ok([&self.joined, self.backend.read([&self.buffers.update])?[0]])
    }

    /// Returns the residual stream, which is part 0, or a channel.
    pub(crate) fn output(&mut self, part: usize) -> Result<Vec<f32>, Stopped> {
        let Buffers { residual, channels, .. } = &self.buffers;
        Ok(self
            .backend
            .read([part.checked_sub(1).map_or(residual, |channel| &channels[channel])])?[0]
            .to_vec())
    }

    /// Returns the last sublayer's output.
    pub(crate) fn update(&mut self) -> Result<Vec<f32>, Stopped> {
        Ok(self.backend.read([&self.buffers.update])?[0].to_vec())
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
        head.cap.map_or(Ok(()), |cap| self.backend.extended().soft_cap(scope, cap, logits))?;
        Ok(self.backend.read([logits])?[0])
    }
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
