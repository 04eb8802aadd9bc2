//! The forward pass of a micro-batch from token ids to the loss or logits, and the backward pass to
//! the gradients.

mod partial;

use super::{
    attention::Attention,
    layers::{HEAVY, LIGHT, Layers, NormActivations, Normalised, shaped},
    micro_batch::{MicroBatch, ROWS_MAX},
};
use crate::tokens::Example;
use matrixai_kernels::{
    Stopped,
    exact::{Floats, Matrix, MatrixMut},
};
use matrixai_model::plan::Plan;
use matrixai_protocol::language::Family;
use matrixai_training::math::detlog;
use std::{collections::BTreeMap, ops::Range};

/// A function that is called when a stage of the backward pass has completed its gradients.
pub(super) type OnStage<'a> = dyn FnMut(usize, &mut Layers<'_>) -> Result<(), Stopped> + 'a;

/// The KV cache of one sequence.
#[derive(Debug, Clone, Default)]
pub struct KvCache {
    tokens: usize,
    /// The keys and values of each transformer block, with one row per token.
    blocks: Vec<Vec<f32>>,
}

/// The activation buffers of a micro-batch, reused from step to step.
#[derive(Debug, Default)]
pub(super) struct Activations {
    /// The residual stream, or its gradient during the backward pass.
    residual: Floats,
    /// A buffer as wide as the residual stream, which holds a sublayer's output or the gradient of
    /// a norm's output.
    side: Floats,
    /// The saved activations of each sublayer. If there is no backward pass, all sublayers reuse
    /// the first entry.
    saved: Vec<SavedActivations>,
    final_norm: NormActivations,
    /// The gradients of a sublayer's `projected` and `mixed` activations.
    projected: Floats,
    mixed: Floats,
    /// The rows of the final norm that contribute to the loss. `logits` holds their logits.
    loss_rows: Floats,
    logits: Floats,
}

/// The activations that a sublayer saves for the backward pass.
#[derive(Debug, Default)]
struct SavedActivations {
    normed: NormActivations,
    /// The concatenated outputs of the sublayer's input projections.
    projected: Floats,
    /// The activations of the norms of the queries and the keys.
    head_norms: [Normalised; 2],
    /// The input of the sublayer's output projection.
    mixed: Floats,
    output_norm: Normalised,
    /// The low-rank activations of the LoRA adapters.
    low_rank_inputs: [Floats; 3],
    low_rank_output: Floats,
}

pub(super) struct Pass<'a> {
    pub(super) plan: &'a Plan,
    pub(super) layers: Layers<'a>,
    pub(super) attention: &'a mut Attention,
    pub(super) buffers: &'a mut Activations,
}

impl KvCache {
    /// Returns the number of tokens in the KV cache.
    #[must_use]
    pub const fn tokens(&self) -> usize {
        self.tokens
    }
}

impl Pass<'_> {
    /// Returns the mean loss per unmasked token. If `with_gradients` is set, it also accumulates
    /// the gradients of that mean.
    pub(super) fn loss(
        &mut self,
        examples: &[Example<'_>],
        with_gradients: bool,
    ) -> Result<f64, Stopped> {
        let counted: usize = examples.iter().map(Example::loss_tokens).sum();
        let share = with_gradients.then_some(1.0 / counted as f32);
        let total = self.loss_sum(examples, share, &mut |_, _| Ok(()))?;
        // The NaN is canonicalised, because CPUs produce NaNs with different bits.
        Ok(Some(total / counted as f64).filter(|mean| !mean.is_nan()).unwrap_or(f64::NAN))
    }

    /// Returns the sum of the losses of all unmasked tokens. If `share` is given, it also
    /// accumulates the gradients of `share` times that sum. For a single example, `on_stage` is
    /// called once after each of the [`Plan::backward_stages`].
    pub(super) fn loss_sum(
        &mut self,
        examples: &[Example<'_>],
        share: Option<f32>,
        on_stage: &mut OnStage<'_>,
    ) -> Result<f64, Stopped> {
        let with_gradients = share.is_some();
        // The embedding's gradients are kept separate from those of a tied output layer until the
        // end.
        let (mut total, mut embedded) = (0.0, BTreeMap::new());
        for micro_batch in MicroBatch::split(examples) {
            self.forward(&micro_batch, with_gradients, None)?;
            let losses = self.head(&micro_batch, share)?;
            for rows in &micro_batch.sequences {
                let own = &losses
                    [micro_batch.targets_before(rows.start)..micro_batch.targets_before(rows.end)];
                total += sequence_loss(own);
            }
            if with_gradients {
                self.backward(&micro_batch, on_stage)?;
                self.embedding_backward(&micro_batch, &mut embedded);
            }
        }
        if let Some(gradient) =
            self.layers.store.gradient(self.plan.embedding, self.layers.gradients)
        {
            let mut gradient = MatrixMut::new(gradient, self.plan.width());
            for (id, sum) in embedded {
                self.layers.scope.instructions().add(gradient.row(id as usize), &sum);
            }
        }
        on_stage(self.plan.sublayers.len(), &mut self.layers)?;
        Ok(total)
    }

    pub(super) fn logits(
        &mut self,
        kv_cache: &mut KvCache,
        ids: &[u32],
    ) -> Result<Vec<f32>, Stopped> {
        kv_cache.blocks.resize(self.plan.decoder.layers as usize, Vec::new());
        for ids in ids.chunks(ROWS_MAX) {
            let mut micro_batch = MicroBatch::default();
            micro_batch.push(ids, kv_cache.tokens);
            self.forward(&micro_batch, false, Some(kv_cache))?;
            kv_cache.tokens += ids.len();
        }
        let (head, normed) = (&self.plan.head, &self.buffers.final_norm.y);
        let (last, mut logits) = (&normed[normed.len() - head.inputs..], vec![0.0; head.outputs]);
        self.layers.linear(
            head,
            last,
            &mut Floats::default(),
            MatrixMut::new(&mut logits, head.outputs),
        )?;
        Ok(logits)
    }

    /// Runs the forward pass from the token ids to the final norm.
    fn forward(
        &mut self,
        micro_batch: &MicroBatch,
        saves_activations: bool,
        kv_cache: Option<&mut KvCache>,
    ) -> Result<(), Stopped> {
        self.embed(micro_batch)?;
        let all = 0..self.plan.sublayers.len();
        self.sublayers_forward(micro_batch, all, saves_activations, kv_cache)?;
        self.final_norm()
    }

    /// Starts the residual stream with the embeddings of the token ids.
    fn embed(&mut self, micro_batch: &MicroBatch) -> Result<(), Stopped> {
        let Self { plan, layers, buffers, .. } = self;
        let (rows, width) = (micro_batch.rows(), plan.width());
        let (store, embedding_scale) = (layers.store, plan.embedding_scale());
        let positions = plan.positions.map(|id| Matrix::new(store.values(id), width));
        layers.scope.rows([shaped(&mut buffers.residual, rows, width)], LIGHT, &|simd, row, [x]| {
            store.copy_row(simd, plan.embedding, micro_batch.ids[row] as usize, x);
            if let Some(scale) = embedding_scale {
                simd.scale(x, scale);
            }
            if let Some(positions) = positions {
                simd.add(x, positions.row(micro_batch.positions[row]));
            }
        })
    }

    /// Adds the outputs of a range of sublayers to the residual stream.
    fn sublayers_forward(
        &mut self,
        micro_batch: &MicroBatch,
        range: Range<usize>,
        saves_activations: bool,
        mut kv_cache: Option<&mut KvCache>,
    ) -> Result<(), Stopped> {
        let Self { plan, layers, attention, buffers } = self;
        let (rows, width) = (micro_batch.rows(), plan.width());
        buffers.saved.resize_with(plan.sublayers.len(), SavedActivations::default);
        for index in range {
            let sublayer = &plan.sublayers[index];
            let saved = &mut buffers.saved[if saves_activations { index } else { 0 }];
            layers.norm(&sublayer.norm, &buffers.residual, &mut saved.normed)?;
            let mut projected = shaped(&mut saved.projected, rows, sublayer.projected_width());
            for (projection, low_rank) in
                sublayer.input_projections.iter().zip(&mut saved.low_rank_inputs)
            {
                layers.linear(
                    projection,
                    &saved.normed.y,
                    low_rank,
                    projected.take_columns(projection.outputs),
                )?;
            }
            let head_norms = sublayer.head_norms.iter().flatten().zip(&mut saved.head_norms);
            for ((norm, normalised), columns) in head_norms.zip(attention.query_and_key_columns()) {
                let mut all = MatrixMut::new(&mut saved.projected, sublayer.projected_width());
                layers.norm_in_place(norm, all.part(0..rows, columns), normalised)?;
            }
            let mixed = shaped(&mut saved.mixed, rows, sublayer.output_projection.inputs);
            if sublayer.is_attention {
                let kv_cache = kv_cache.as_mut().map(|kv_cache| &mut kv_cache.blocks[index / 2]);
                attention.forward(
                    &mut layers.scope,
                    (index / 2, micro_batch),
                    &mut saved.projected,
                    kv_cache,
                    mixed,
                )?;
            } else {
                let projected = Matrix::new(&saved.projected, sublayer.projected_width());
                layers.scope.rows([mixed], HEAVY, &|simd, row, [y]| match plan.decoder.family {
                    Family::Gpt2 => simd.gelu(projected.row(row), y),
                    Family::Llama if plan.decoder.features.gelu_gate => {
                        simd.geglu(projected.row(row), y)
                    }
                    Family::Llama => simd.swiglu(projected.row(row), y),
                })?;
            }
            layers.linear(
                &sublayer.output_projection,
                &saved.mixed,
                &mut saved.low_rank_output,
                shaped(&mut buffers.side, rows, width),
            )?;
            if let Some(norm) = &sublayer.output_norm {
                let output = MatrixMut::new(&mut buffers.side, width);
                layers.norm_in_place(norm, output, &mut saved.output_norm)?;
            }
            layers.add(&mut buffers.residual, Matrix::new(&buffers.side, width))?;
        }
        Ok(())
    }

    fn final_norm(&mut self) -> Result<(), Stopped> {
        self.layers.norm(&self.plan.norm, &self.buffers.residual, &mut self.buffers.final_norm)
    }

    /// Applies the output layer and returns the loss of each unmasked row. If `share`, each row's
    /// weight in the mean, is given, it also leaves the gradient of the final norm's output in
    /// `side`. Masked rows would add only zeros and are skipped.
    fn head(&mut self, micro_batch: &MicroBatch, share: Option<f32>) -> Result<Vec<f32>, Stopped> {
        let mut losses = vec![0.0; micro_batch.targets.len()];
        let mut ends: Vec<usize> =
            micro_batch.ends.iter().map(|&end| micro_batch.targets_before(end)).collect();
        ends.dedup();
        self.buffers.side.fill(0.0);
        let mut done = 0;
        // Process a few whole blocks at a time, so that the logits of a long sequence are never all
        // in memory.
        loop {
            let within = ends.iter().map(|end| end.saturating_sub(done));
            let ends: Vec<usize> = within.filter(|end| (1..=ROWS_MAX).contains(end)).collect();
            let Some(&rows) = ends.last() else { return Ok(losses) };
            self.head_rows(
                &micro_batch.targets[done..][..rows],
                &ends,
                share,
                &mut losses[done..][..rows],
            )?;
            done += rows;
        }
    }

    fn head_rows(
        &mut self,
        targets: &[(usize, u32)],
        ends: &[usize],
        share: Option<f32>,
        losses: &mut [f32],
    ) -> Result<(), Stopped> {
        let Self { plan: Plan { head, .. }, layers, buffers, .. } = self;
        let (rows, width, vocabulary) = (targets.len(), head.inputs, head.outputs);
        // Softmax needs rows padded to whole SIMD vectors.
        let pitch = vocabulary.next_multiple_of(16);
        for (to, (row, _)) in
            buffers.loss_rows.fit(rows * width).chunks_exact_mut(width).zip(targets)
        {
            to.copy_from_slice(&buffers.final_norm.y[row * width..][..width]);
        }
        let mut logits = shaped(&mut buffers.logits, rows, pitch);
        layers.linear(
            head,
            &buffers.loss_rows,
            &mut Floats::default(),
            logits.part(0..rows, 0..vocabulary),
        )?;
        layers.scope.rows(
            [logits, MatrixMut::new(losses, 1)],
            HEAVY,
            &|simd, row, [logits, loss]| {
                let target = targets[row].1 as usize;
                let wanted = logits[..vocabulary][target];
                let (top, total) = simd.softmax(logits, vocabulary, 1.0);
                // `detlog` works on the bit pattern and would turn a NaN into a number.
                loss[0] = if total.is_nan() { total } else { detlog(total) + top - wanted };
                if let Some(share) = share {
                    logits[target] -= 1.0;
                    simd.scale(logits, share);
                }
            },
        )?;
        if share.is_some() {
            let g = Matrix::new(&buffers.logits, pitch).part(0..rows, 0..vocabulary);
            layers.linear_backward(
                head,
                (&buffers.loss_rows, &[]),
                g,
                ends,
                (buffers.mixed.fit(rows * width), false),
            )?;
            for (from, (row, _)) in buffers.mixed.chunks_exact(width).zip(targets) {
                buffers.side[row * width..][..width].copy_from_slice(from);
            }
        }
        Ok(())
    }

    /// Runs the backward pass from the gradient of the final norm's output to that of the
    /// embeddings.
    fn backward(
        &mut self,
        micro_batch: &MicroBatch,
        on_stage: &mut OnStage<'_>,
    ) -> Result<(), Stopped> {
        self.final_norm_backward(micro_batch)?;
        self.sublayers_backward(micro_batch, 0..self.plan.sublayers.len(), on_stage)
    }

    /// Starts the gradient of the residual stream from that of the final norm's output.
    fn final_norm_backward(&mut self, micro_batch: &MicroBatch) -> Result<(), Stopped> {
        let Self { plan, layers, buffers, .. } = self;
        // −0 is the additive identity that preserves every bit, including the sign of a zero.
        buffers.residual.fill(-0.0);
        layers.norm_backward(
            &plan.norm,
            &buffers.final_norm,
            &mut buffers.side,
            &micro_batch.ends,
            &mut buffers.residual,
        )
    }

    /// Propagates the gradient of the residual stream from the end of a range of sublayers to its
    /// start.
    fn sublayers_backward(
        &mut self,
        micro_batch: &MicroBatch,
        range: Range<usize>,
        on_stage: &mut OnStage<'_>,
    ) -> Result<(), Stopped> {
        let Self { plan, layers, attention, buffers } = self;
        let (rows, width, ends) = (micro_batch.rows(), plan.width(), &micro_batch.ends);
        for index in range.rev() {
            let (sublayer, saved) = (&plan.sublayers[index], &mut buffers.saved[index]);
            let g = if let Some(norm) = &sublayer.output_norm {
                buffers.side.copy_from_slice(&buffers.residual);
                let g = (&mut *buffers.side, width, 0..width);
                layers.norm_in_place_backward(norm, &saved.output_norm, g, ends)?;
                &buffers.side
            } else {
                &buffers.residual
            };
            let (g, mixed) = (Matrix::new(g, width), buffers.mixed.fit(saved.mixed.len()));
            layers.linear_backward(
                &sublayer.output_projection,
                (&saved.mixed, &saved.low_rank_output),
                g,
                ends,
                (mixed, false),
            )?;
            let projected = if sublayer.is_attention {
                attention.backward(
                    &mut layers.scope,
                    (index / 2, micro_batch),
                    [&saved.projected, &saved.mixed, mixed],
                    buffers.projected.fit(saved.projected.len()),
                )?;
                let head_norms = sublayer.head_norms.iter().flatten().zip(&saved.head_norms);
                for ((norm, normalised), columns) in
                    head_norms.zip(attention.query_and_key_columns())
                {
                    let g = (&mut *buffers.projected, sublayer.projected_width(), columns);
                    layers.norm_in_place_backward(norm, normalised, g, ends)?;
                }
                &buffers.projected
            } else {
                let (projected, g) = (
                    MatrixMut::new(&mut saved.projected, sublayer.projected_width()),
                    Matrix::new(mixed, sublayer.output_projection.inputs),
                );
                layers.scope.rows(
                    [projected],
                    HEAVY,
                    &|simd, row, [x]| match plan.decoder.family {
                        Family::Gpt2 => simd.gelu_backward(x, g.row(row)),
                        Family::Llama if plan.decoder.features.gelu_gate => {
                            simd.geglu_backward(x, g.row(row))
                        }
                        Family::Llama => simd.swiglu_backward(x, g.row(row)),
                    },
                )?;
                &saved.projected
            };
            let mut first = 0;
            for (projection, low_rank) in
                sublayer.input_projections.iter().zip(&saved.low_rank_inputs)
            {
                let g = Matrix::new(projected, sublayer.projected_width())
                    .part(0..rows, first..first + projection.outputs);
                layers.linear_backward(
                    projection,
                    (&saved.normed.y, low_rank),
                    g,
                    ends,
                    (&mut buffers.side, first > 0),
                )?;
                first += projection.outputs;
            }
            layers.norm_backward(
                &sublayer.norm,
                &saved.normed,
                &mut buffers.side,
                ends,
                &mut buffers.residual,
            )?;
            on_stage(plan.sublayers.len() - 1 - index, layers)?;
        }
        Ok(())
    }

    fn embedding_backward(
        &mut self,
        micro_batch: &MicroBatch,
        embedded: &mut BTreeMap<u32, Vec<f32>>,
    ) {
        let Layers { scope, store, gradients, .. } = &mut self.layers;
        if store.gradient(self.plan.embedding, gradients).is_none() {
            return;
        }
        let (simd, width) = (scope.instructions(), self.plan.width());
        if let Some(scale) = self.plan.embedding_scale() {
            simd.scale(&mut self.buffers.residual, scale);
        }
        for (row, g) in self.buffers.residual.chunks_exact(width).enumerate() {
            simd.add(embedded.entry(micro_batch.ids[row]).or_insert_with(|| vec![0.0; width]), g);
            if let Some(gradient) = self.plan.positions.and_then(|id| store.gradient(id, gradients))
            {
                simd.add(&mut gradient[micro_batch.positions[row] * width..][..width], g);
            }
        }
    }
}

/// Adds the losses of one sequence's tokens in order.
fn sequence_loss(losses: &[f32]) -> f64 {
    losses.iter().fold(0.0, |sum, &loss| sum + f64::from(loss))
}
