//! The forward pass of a range of a decoder's layers over a batch of sequences, on any back end.

use crate::{
    backend::{Backend, EmbeddingWeights, PerLayerWeights, SequenceChunk, StateAccess},
    cache_layout::KvShape,
    layers::{HeadWeights, LayerLoader, SublayerWeights},
    sublayer::{Buffers, SublayerPass},
};
use matrixai_kernels::{
    Stopped,
    exact::{Activation, PoolScope},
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
    pub(crate) backend: B,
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

    /// Returns the width of the hidden states that the layers take, unless they start with the embedding.
    pub(crate) fn input_width(&self) -> Option<usize> {
        self.embedding.is_none().then(|| self.stream.width())
    }

    pub(crate) const fn has_head(&self) -> bool {
        self.head.is_some()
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
                // A stage also sends the channels that only later stages write.
                if self.head.is_none() {
                    let channels = &mut self.buffers.channels;
                    let end =
                        self.per_layer.as_ref().map_or(channels.len(), |of| of.plan.first_channel);
                    for (channel, width) in channels[..end].iter_mut().zip(&self.stream.widths[1..])
                    {
                        self.backend.write(&vec![0.0; rows * width], *width, channel);
                    }
                }
                self.backend.embed(embedding, batch, &mut self.buffers.residual);
                self.embed_per_layer(scope, batch)?;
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

    /// Writes the embedding of each layer to its channel, if the decoder has such embeddings.
    fn embed_per_layer(
        &mut self,
        scope: &mut PoolScope<'_>,
        batch: &[SequenceChunk<'_>],
    ) -> Result<(), Stopped> {
        let Self { backend, buffers: Buffers { residual, channels, projected, .. }, .. } = self;
        let Some(weights) = &self.per_layer else { return Ok(()) };
        backend.linear(scope, &weights.projection, residual, projected)?;
        backend.embed_per_layer(scope, weights, batch, projected)?;
        let first = weights.plan.first_channel;
        let width = self.stream.widths[1 + first];
        for (layer, channel) in channels[first..].iter_mut().enumerate() {
            backend.copy_columns(projected, layer * width..(layer + 1) * width, channel);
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
        if let Some(first) = sublayers.first() {
            backend.norm(scope, &first.norm, &buffers.residual, &mut buffers.normed)?;
        }
        for (index, weights) in sublayers.iter().enumerate() {
            let next = sublayers.get(index + 1).map(|next| &next.norm);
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
                pass.backend.delta_net(pass.scope, (layer, cache), batch, projected, mixed)?;
            } else {
                pass.feed_forward()?;
                pass.finish(next)?;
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
            pass.finish(next)?;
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
        head.cap.map_or(Ok(()), |cap| self.backend.soft_cap(scope, cap, logits))?;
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
            // All recurrent states have been written when the other rows are dropped.
            chunks.push(SequenceChunk {
                tokens,
                position,
                state: StateAccess::default(),
                ..*chunk
            });
            rows.extend(bottom - chunk.outputs..bottom);
        }
    }
    (chunks, rows)
}
