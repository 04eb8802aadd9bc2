//! The steps of one sublayer's forward pass, on any back end.

use crate::{
    backend::{AttentionLayer, Backend, NormWeights, SequenceChunk},
    layers::{AdaptedLinear, BranchWeights, SublayerWeights},
};
use matrixai_kernels::{
    Stopped,
    exact::{Activation, PoolScope},
};
use matrixai_model::plan::SharedKeys;

/// The activations of a batch, reused from step to step. On a GPU each buffer keeps its role, so that one
/// rehearsal finds its largest size, and its address is the same in every step.
#[derive(Debug, Default)]
pub(crate) struct Buffers<T> {
    pub(crate) residual: T,
    /// The values that pass from layer to layer beside the residual stream.
    pub(crate) channels: Vec<T>,
    /// The output of a norm.
    pub(crate) normed: T,
    /// The concatenated outputs of a sublayer's input projections.
    pub(crate) projected: T,
    /// The projections of an extended attention layer, whose queries, keys and values are in `projected`.
    pub(crate) unarranged: T,
    /// The input of a sublayer's output projection.
    pub(crate) mixed: T,
    /// The output of a sublayer's output projection.
    pub(crate) update: T,
    pub(crate) logits: T,
}

/// One sublayer at work on a batch.
pub(crate) struct SublayerPass<'a, 's, B: Backend> {
    pub(crate) backend: &'a mut B,
    pub(crate) scope: &'a mut PoolScope<'s>,
    pub(crate) buffers: &'a mut Buffers<B::Buffer>,
    pub(crate) weights: &'a SublayerWeights<B>,
    pub(crate) activation: Activation,
    pub(crate) batch: &'a [SequenceChunk<'a>],
}

impl<B: Backend> SublayerPass<'_, '_, B> {
    /// Applies the input projections to the normalised residual stream, unless the sublayer is a mixture.
    pub(crate) fn begin(&mut self) -> Result<(), Stopped> {
        let Self { backend, scope, buffers, weights, batch, .. } = self;
        if weights.is_mixture {
            return Ok(());
        }
        let is_extended = weights.attention.as_ref().is_some_and(|(of, _)| of.extended.is_some());
        let out = if is_extended { &mut buffers.unarranged } else { &mut buffers.projected };
        linear(*backend, scope, &weights.input, batch, &buffers.normed, out)
    }

    /// Turns the projections into queries, keys and values, and appends the last two to the KV cache.
    pub(crate) fn append_kv(
        &mut self,
        (layer, rope): (&AttentionLayer<B>, &mut B::Rope),
        cache: &mut B::KvPages,
    ) -> Result<(), Stopped> {
        let Self {
            backend,
            scope,
            buffers: Buffers { projected, unarranged, channels, .. },
            batch,
            ..
        } = self;
        if let Some(extended) = &layer.extended {
            let shared = extended.read_channel().map(|channel| &channels[channel]);
            backend.arrange(scope, extended, (unarranged, shared), projected)?;
        }
        backend.append_kv(scope, (layer, rope), batch, projected, cache)?;
        if let Some(extended) = &layer.extended
            && let Some(SharedKeys::Writes(channel)) = extended.shared
        {
            let [_, keys, values] = extended.columns();
            backend.copy_columns(projected, keys.start..values.end, &mut channels[channel]);
        }
        Ok(())
    }

    pub(crate) fn attend(
        &mut self,
        layer: &AttentionLayer<B>,
        cache: &B::KvPages,
    ) -> Result<(), Stopped> {
        let Self {
            backend,
            scope,
            buffers: Buffers { projected, unarranged, mixed, .. },
            batch,
            ..
        } = self;
        backend.attend(scope, (layer, cache), batch, projected, mixed)?;
        match layer.extended.as_ref().filter(|extended| extended.has_gate) {
            Some(extended) => backend.gate_heads(scope, extended, unarranged, mixed),
            None => Ok(()),
        }
    }

    /// Computes the feed-forward network, and leaves its output in `update`. Without its experts, a mixture
    /// takes their output from `update`.
    pub(crate) fn feed_forward(&mut self) -> Result<(), Stopped> {
        let Self { backend, scope, buffers, weights, activation, .. } = self;
        let Buffers { residual, normed, projected, mixed, update, .. } = buffers;
        if !weights.is_mixture {
            backend.activate(scope, *activation, projected, mixed)?;
            return self.project_output();
        }
        if let Some(experts) = &weights.experts {
            backend.mix_experts(scope, experts, [residual, normed], update)?;
        }
        let Some(branch) = &weights.branch else { return Ok(()) };
        if let BranchWeights::Normalised([input, _, of_experts]) = branch {
            backend.norm_in_place(scope, of_experts, update, mixed)?;
            backend.norm(scope, input, residual, normed)?;
        }
        backend.linear(scope, &weights.input.base, normed, projected)?;
        backend.activate(scope, *activation, projected, mixed)?;
        backend.linear(scope, &weights.output.base, mixed, projected)?;
        match branch {
            BranchWeights::Gated(gate) => {
                backend.linear(scope, gate, normed, mixed)?;
                backend.gate_rows(scope, mixed, projected)?;
            }
            BranchWeights::Normalised([_, output, _]) => {
                backend.norm_in_place(scope, output, projected, mixed)?
            }
        }
        backend.add(scope, projected, update)
    }

    pub(crate) fn project_output(&mut self) -> Result<(), Stopped> {
        let Self { backend, scope, buffers, weights, batch, .. } = self;
        linear(*backend, scope, &weights.output, batch, &buffers.mixed, &mut buffers.update)
    }

    /// Adds the sublayer's output to the residual stream, and ends the layer. It then applies the norm of
    /// the `next` sublayer, which a GPU computes in the same kernel as the addition.
    pub(crate) fn finish(&mut self, next: Option<&NormWeights<B>>) -> Result<(), Stopped> {
        let Self { backend, scope, buffers, weights, activation, .. } = self;
        let Buffers { residual, channels, normed, projected, mixed, update, .. } = buffers;
        if let Some(norm) = &weights.output_norm {
            backend.norm_in_place(scope, norm, update, normed)?;
        }
        if let (Some(next), None, None) = (next, &weights.embedding, weights.scalar) {
            return backend.add_and_norm(scope, next, (update, residual), normed);
        }
        backend.add(scope, update, residual)?;
        if let Some(embedding) = &weights.embedding {
            backend.linear(scope, &embedding.gate, residual, mixed)?;
            backend.concatenate([mixed, &channels[embedding.channel]], projected);
            backend.activate(scope, *activation, projected, mixed)?;
            backend.linear(scope, &embedding.projection, mixed, projected)?;
            backend.norm(scope, &embedding.norm, projected, normed)?;
            backend.add(scope, normed, residual)?;
        }
        weights.scalar.map_or(Ok(()), |factor| backend.scale(scope, factor, residual))?;
        next.map_or(Ok(()), |next| backend.norm(scope, next, residual, normed))
    }

    /// Keeps only these rows of the residual stream, of the channels, and of what the token mixer has computed.
    pub(crate) fn keep_rows(&mut self, rows: &[usize]) {
        let Buffers { residual, channels, projected, unarranged, mixed, .. } = self.buffers;
        let mut kept = vec![residual];
        match &self.weights.attention {
            Some((layer, _)) => {
                kept.push(projected);
                kept.extend(layer.extended.map(|_| unarranged));
            }
            None => kept.push(mixed),
        }
        kept.extend(channels);
        self.backend.keep_rows(kept, rows);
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
