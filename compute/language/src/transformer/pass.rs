//! The forward pass of a micro-batch from token ids to the loss or logits, and the backward pass to
//! the gradients.

mod partial;

use super::{
    extended::{Channels, ExtendedActivations},
    layers::{Columns, Layers, Normalised},
    micro_batch::{MicroBatch, ROWS_MAX},
};
use crate::{tokens::Example, tree::TokenTree};
use matrixai_kernels::Stopped;
use matrixai_model::plan::{Plan, Sublayer};
use std::ops::Range;

/// A function that is called when a stage of the backward pass has completed its gradients.
pub(super) type OnStage<'a, L> = dyn FnMut(usize, &mut L) -> Result<(), Stopped> + 'a;

/// The activation buffers of a micro-batch, reused from step to step.
#[derive(Debug, Default)]
pub(super) struct Activations<B> {
    /// The residual stream, or its gradient during the backward pass.
    residual: B,
    pub(super) channels: Channels,
    /// A buffer as wide as the residual stream, which holds a sublayer's output or the gradient of
    /// a norm's output.
    side: B,
    /// The saved activations of each sublayer. With recomputation or without a backward pass, all
    /// layers reuse the first two entries.
    saved: Vec<SavedActivations<B>>,
    /// With recomputation, the residual stream before each layer.
    layer_inputs: Vec<B>,
    final_norm: NormActivations<B>,
    /// The gradients of a sublayer's `projected` and `mixed` activations.
    projected: B,
    mixed: B,
    /// The rows of the final norm that contribute to the loss. `logits` holds their logits.
    loss_rows: B,
    logits: B,
}

/// The activations that a sublayer saves for the backward pass.
#[derive(Debug, Default)]
struct SavedActivations<B> {
    normed: NormActivations<B>,
    /// The concatenated outputs of the sublayer's input projections.
    projected: B,
    /// The activations of the norms of the queries and the keys.
    head_norms: [Normalised<B>; 2],
    /// The input of the sublayer's output projection.
    mixed: B,
    output_norm: Normalised<B>,
    /// The low-rank activations of the LoRA adapters.
    low_rank_inputs: [B; 4],
    low_rank_output: B,
    extended: ExtendedActivations,
}

/// A norm's output, and the activations saved for its backward pass.
#[derive(Debug, Default)]
struct NormActivations<B> {
    y: B,
    normalised: Normalised<B>,
}

pub(super) struct Pass<'a, L: Layers> {
    pub(super) plan: &'a Plan,
    pub(super) layers: L,
    pub(super) buffers: &'a mut Activations<L::Buffer>,
}

impl<L: Layers> Pass<'_, L> {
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
        Ok(mean_loss(total, examples))
    }

    /// Returns the sum of the losses of all unmasked tokens. If `share` is given, it also
    /// accumulates the gradients of `share` times that sum. For a single example, `on_stage` is
    /// called once after each of the [`Plan::backward_stages`].
    pub(super) fn loss_sum(
        &mut self,
        examples: &[Example<'_>],
        share: Option<f32>,
        on_stage: &mut OnStage<'_, L>,
    ) -> Result<f64, Stopped> {
        let with_gradients = share.is_some();
        let mut total = 0.0;
        for micro_batch in MicroBatch::split(examples) {
            self.forward(&micro_batch, with_gradients)?;
            let losses = self.head(&micro_batch, micro_batch.shares(share).as_deref())?;
            for rows in &micro_batch.sequences {
                let own = &losses
                    [micro_batch.targets_before(rows.start)..micro_batch.targets_before(rows.end)];
                total += sequence_loss(own);
            }
            if with_gradients {
                self.backward(&micro_batch, on_stage)?;
                self.layers.embed_backward(&micro_batch, &mut self.buffers.residual);
            }
        }
        if with_gradients {
            self.layers.end_batch();
        }
        on_stage(self.plan.sublayers.len(), &mut self.layers)?;
        Ok(total)
    }

    /// Returns the loss of each token of a tree's answers. If each answer's share is given, it also
    /// accumulates the gradients of the answers' losses times their shares.
    pub(super) fn tree_losses(
        &mut self,
        tree: &TokenTree<'_>,
        shares: Option<&[f32]>,
    ) -> Result<Vec<f32>, Stopped> {
        let micro_batch = MicroBatch::of_tree(tree);
        self.forward(&micro_batch, shares.is_some())?;
        let losses = self.head(&micro_batch, shares.map(|of| tree.per_token(of)).as_deref())?;
        if shares.is_some() {
            self.backward(&micro_batch, &mut |_, _| Ok(()))?;
            self.layers.embed_backward(&micro_batch, &mut self.buffers.residual);
            self.layers.end_batch();
        }
        Ok(losses)
    }

    /// Returns the logits after tokens that start at `position`. The layers must have a KV cache of
    /// all earlier ones.
    pub(super) fn logits(&mut self, ids: &[u32], position: usize) -> Result<Vec<f32>, Stopped> {
        let mut last = 0;
        for (ids, position) in ids.chunks(ROWS_MAX).zip((position..).step_by(ROWS_MAX)) {
            let mut micro_batch = MicroBatch::default();
            micro_batch.push(ids, position);
            self.forward(&micro_batch, false)?;
            last = ids.len() - 1;
        }
        self.head_logits(&[(last, 0)], self.plan.head.outputs)?;
        self.layers.read(&self.buffers.logits)
    }

    /// Runs the forward pass from the token ids to the final norm.
    fn forward(
        &mut self,
        micro_batch: &MicroBatch,
        saves_activations: bool,
    ) -> Result<(), Stopped> {
        self.layers.begin(micro_batch);
        self.embed(micro_batch)?;
        self.sublayers_forward(micro_batch, 0..self.plan.sublayers.len(), saves_activations)?;
        self.final_norm()
    }

    /// Starts the residual stream and the channels.
    fn embed(&mut self, micro_batch: &MicroBatch) -> Result<(), Stopped> {
        let Self { plan, layers, buffers: Activations { residual, channels, .. } } = self;
        layers.embed(micro_batch, residual)?;
        channels.values = Channels::zeros(&plan.channels, micro_batch.rows());
        plan.per_layer.map_or(Ok(()), |_| {
            layers.extended().embed_per_layer(&micro_batch.ids, residual, channels)
        })
    }

    /// Computes a sublayer into an entry of `saved`, and advances the residual stream.
    fn apply_sublayer(
        &mut self,
        micro_batch: &MicroBatch,
        (index, slot): (usize, usize),
    ) -> Result<(), Stopped> {
        self.sublayer_activations(micro_batch, (index, slot), true)?;
        let Self { plan, layers, buffers: Activations { residual, channels, side, saved, .. } } =
            self;
        layers.add(side, residual)?;
        let ending = &plan.sublayers[index].ending;
        if ending.is_empty() {
            return Ok(());
        }
        layers.extended().end_layer(ending, residual, (&mut saved[slot].extended, channels))
    }

    /// Adds the outputs of a range of sublayers to the residual stream.
    fn sublayers_forward(
        &mut self,
        micro_batch: &MicroBatch,
        range: Range<usize>,
        saves_activations: bool,
    ) -> Result<(), Stopped> {
        for index in range {
            if saves_activations && self.plan.options.recompute && index.is_multiple_of(2) {
                let Activations { layer_inputs, residual, .. } = &mut *self.buffers;
                layer_inputs.resize_with(self.plan.sublayers.len() / 2, Default::default);
                self.layers.copy(residual, &mut layer_inputs[index / 2]);
            }
            let slot = self.slot(index, saves_activations);
            self.apply_sublayer(micro_batch, (index, slot))?;
        }
        Ok(())
    }

    /// Returns the entry of `saved` that holds a sublayer's activations.
    const fn slot(&self, index: usize, saves_activations: bool) -> usize {
        if saves_activations && !self.plan.options.recompute { index } else { index % 2 }
    }

    /// Computes a sublayer's activations from the residual stream into an entry of `saved`. With
    /// `needs_output`, it leaves the sublayer's output in `side`.
    fn sublayer_activations(
        &mut self,
        micro_batch: &MicroBatch,
        (index, slot): (usize, usize),
        needs_output: bool,
    ) -> Result<(), Stopped> {
        let Self { plan, layers, buffers } = self;
        let (rows, all) = (micro_batch.rows(), Columns::all(plan.width()));
        buffers.saved.resize_with(plan.sublayers.len(), SavedActivations::default);
        let (sublayer, saved) = (&plan.sublayers[index], &mut buffers.saved[slot]);
        let (inputs, output) = (&sublayer.input_projections, &sublayer.output_projection);
        let (projected_width, NormActivations { y: normed, normalised }) =
            (sublayer.projected_width(), &mut saved.normed);
        layers.norm(&sublayer.norm, &buffers.residual, normed, normalised)?;
        layers.fit(&mut saved.projected, rows * projected_width);
        layers.project(inputs, normed, (&mut saved.projected, Columns::all(projected_width)))?;
        let projections = inputs.iter().zip(projection_columns(sublayer));
        for ((projection, columns), low_rank) in projections.zip(&mut saved.low_rank_inputs) {
            layers.adapt(projection, normed, low_rank, Some((&mut saved.projected, columns)))?;
        }
        let head_norms = sublayer.head_norms.iter().flatten().zip(&mut saved.head_norms);
        for ((norm, normalised), columns) in head_norms.zip(query_and_key_columns(plan)) {
            layers.norm_in_place(norm, (&mut saved.projected, columns), normalised)?;
        }
        layers.fit(&mut saved.mixed, rows * output.inputs);
        if let Some(mixer) = &sublayer.mixer {
            let kept = (&mut saved.extended, &mut buffers.channels);
            layers.extended().mix(
                (mixer, index / 2, micro_batch),
                &saved.projected,
                kept,
                &mut saved.mixed,
            )?;
        } else if sublayer.is_attention {
            layers.attend((index / 2, micro_batch), &mut saved.projected, &mut saved.mixed)?;
        } else {
            let x = (&saved.projected, projected_width);
            layers.activate(plan.activation(), x, &mut saved.mixed)?;
        }
        if !needs_output && sublayer.output_norm.is_none() {
            return layers.adapt(output, &saved.mixed, &mut saved.low_rank_output, None);
        }
        let (side, x) = (&mut buffers.side, &saved.mixed);
        layers.fit(side, rows * plan.width());
        layers.project(&[*output], x, (side, all.clone()))?;
        layers.adapt(output, x, &mut saved.low_rank_output, Some((side, all.clone())))?;
        match &sublayer.output_norm {
            Some(norm) => layers.norm_in_place(norm, (side, all), &mut saved.output_norm),
            None => Ok(()),
        }
    }

    /// Computes a layer's activations again from its input. The gradient in `residual` is kept.
    fn recompute(&mut self, micro_batch: &MicroBatch, layer: usize) -> Result<(), Stopped> {
        std::mem::swap(&mut self.buffers.residual, &mut self.buffers.layer_inputs[layer]);
        self.apply_sublayer(micro_batch, (2 * layer, 0))?;
        if self.plan.sublayers[2 * layer + 1].ending.embedding.is_some() {
            self.apply_sublayer(micro_batch, (2 * layer + 1, 1))?;
        } else {
            self.sublayer_activations(micro_batch, (2 * layer + 1, 1), false)?;
        }
        std::mem::swap(&mut self.buffers.residual, &mut self.buffers.layer_inputs[layer]);
        Ok(())
    }

    fn final_norm(&mut self) -> Result<(), Stopped> {
        let NormActivations { y, normalised } = &mut self.buffers.final_norm;
        self.layers.norm(&self.plan.norm, &self.buffers.residual, y, normalised)
    }

    /// Applies the output layer and returns the loss of each unmasked row. If `shares`, the rows'
    /// weights in the total, are given, it also leaves the gradient of the final norm's output in
    /// `side`. Masked rows would add only zeros and are skipped.
    fn head(
        &mut self,
        micro_batch: &MicroBatch,
        shares: Option<&[f32]>,
    ) -> Result<Vec<f32>, Stopped> {
        let mut losses = vec![0.0; micro_batch.targets.len()];
        let mut ends: Vec<usize> =
            micro_batch.ends.iter().map(|&end| micro_batch.targets_before(end)).collect();
        ends.dedup();
        self.layers.fill(&mut self.buffers.side, 0.0);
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
                shares.map(|shares| &shares[done..][..rows]),
                &mut losses[done..][..rows],
            )?;
            done += rows;
        }
    }

    fn head_rows(
        &mut self,
        targets: &[(usize, u32)],
        ends: &[usize],
        shares: Option<&[f32]>,
        losses: &mut [f32],
    ) -> Result<(), Stopped> {
        // Softmax needs rows padded to whole SIMD vectors.
        let columns = self.head_logits(targets, self.plan.head.outputs.next_multiple_of(16))?;
        let Self { plan: Plan { head, .. }, layers, buffers } = self;
        layers.cross_entropy(targets, (&mut buffers.logits, columns.clone()), shares, losses)?;
        if shares.is_some() {
            let (saved, g) =
                ((&buffers.loss_rows, &L::Buffer::default()), (&buffers.logits, columns));
            layers.linear_backward(head, saved, g, ends, (&mut buffers.mixed, false))?;
            layers.scatter(targets, &buffers.mixed, &mut buffers.side);
        }
        Ok(())
    }

    /// Computes the logits of the rows that have these targets, and returns their columns.
    fn head_logits(&mut self, targets: &[(usize, u32)], pitch: usize) -> Result<Columns, Stopped> {
        let (cap, Self { plan: Plan { head, .. }, layers, buffers }) =
            (self.plan.logit_cap(), self);
        let columns = Columns { pitch, range: 0..head.outputs };
        layers.gather(targets, &buffers.final_norm.y, &mut buffers.loss_rows);
        layers.fit(&mut buffers.logits, targets.len() * pitch);
        let logits = (&mut buffers.logits, columns.clone());
        layers.project(&[*head], &buffers.loss_rows, logits)?;
        if let Some(cap) = cap {
            layers.extended().cap_logits(cap, (&mut buffers.logits, columns.clone()))?;
        }
        Ok(columns)
    }

    /// Runs the backward pass from the gradient of the final norm's output to that of the
    /// embeddings.
    fn backward(
        &mut self,
        micro_batch: &MicroBatch,
        on_stage: &mut OnStage<'_, L>,
    ) -> Result<(), Stopped> {
        self.final_norm_backward(micro_batch)?;
        self.sublayers_backward(micro_batch, 0..self.plan.sublayers.len(), on_stage)
    }

    /// Starts the gradient of the residual stream from that of the final norm's output.
    fn final_norm_backward(&mut self, micro_batch: &MicroBatch) -> Result<(), Stopped> {
        let Self { plan, layers, buffers, .. } = self;
        buffers.channels.gradients = Channels::zeros(&plan.channels, micro_batch.rows());
        // −0 is the additive identity that preserves every bit, including the sign of a zero.
        layers.fill(&mut buffers.residual, -0.0);
        layers.norm_backward(
            &plan.norm,
            &buffers.final_norm.normalised,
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
        on_stage: &mut OnStage<'_, L>,
    ) -> Result<(), Stopped> {
        let (all, ends) = (Columns::all(self.plan.width()), &micro_batch.ends);
        for index in range.clone().rev() {
            // The forward pass has left the activations of the range's last layer.
            if self.plan.options.recompute && index % 2 == 1 && index + 1 < range.end {
                self.recompute(micro_batch, index / 2)?;
            }
            let (slot, Self { plan, layers, buffers }) = (self.slot(index, true), &mut *self);
            let (sublayer, saved) = (&plan.sublayers[index], &mut buffers.saved[slot]);
            if !sublayer.ending.is_empty() {
                layers.extended().end_layer_backward(
                    (&sublayer.ending, ends),
                    &mut buffers.residual,
                    &mut saved.extended,
                )?;
            }
            let g = if let Some(norm) = &sublayer.output_norm {
                layers.copy(&buffers.residual, &mut buffers.side);
                let g = (&mut buffers.side, all.clone());
                layers.norm_in_place_backward(norm, &saved.output_norm, g, ends)?;
                &buffers.side
            } else {
                &buffers.residual
            };
            let (input, dx) = ((&saved.mixed, &saved.low_rank_output), (&mut buffers.mixed, false));
            layers.linear_backward(
                &sublayer.output_projection,
                input,
                (g, all.clone()),
                ends,
                dx,
            )?;
            let projected = if let Some(mixer) = &sublayer.mixer {
                let passed = ([&saved.projected, &saved.mixed], &mut buffers.mixed);
                let kept = (&saved.extended, &mut buffers.channels);
                layers.extended().mix_backward(
                    (mixer, index / 2, micro_batch),
                    passed,
                    kept,
                    &mut buffers.projected,
                )?;
                &buffers.projected
            } else if sublayer.is_attention {
                let inputs = [&saved.projected, &saved.mixed, &buffers.mixed];
                layers.attend_backward((index / 2, micro_batch), inputs, &mut buffers.projected)?;
                let head_norms = sublayer.head_norms.iter().flatten().zip(&saved.head_norms);
                for ((norm, normalised), columns) in head_norms.zip(query_and_key_columns(plan)) {
                    layers.norm_in_place_backward(
                        norm,
                        normalised,
                        (&mut buffers.projected, columns),
                        ends,
                    )?;
                }
                &buffers.projected
            } else {
                let x = (&mut saved.projected, sublayer.projected_width());
                layers.activate_backward(plan.activation(), x, &buffers.mixed)?;
                &saved.projected
            };
            let projections = sublayer.input_projections.iter().zip(projection_columns(sublayer));
            for ((projection, columns), low_rank) in projections.zip(&saved.low_rank_inputs) {
                let (input, dx) =
                    ((&saved.normed.y, low_rank), (&mut buffers.side, columns.range.start > 0));
                layers.linear_backward(projection, input, (projected, columns), ends, dx)?;
            }
            let (side, residual) = (&mut buffers.side, &mut buffers.residual);
            layers.norm_backward(&sublayer.norm, &saved.normed.normalised, side, ends, residual)?;
            on_stage(plan.sublayers.len() - 1 - index, layers)?;
        }
        Ok(())
    }
}

/// Yields the columns of each input projection within their common output.
fn projection_columns(sublayer: &Sublayer) -> impl Iterator<Item = Columns> {
    let pitch = sublayer.projected_width();
    sublayer.input_projections.iter().scan(0, move |end, projection| {
        *end += projection.outputs;
        Some(Columns { pitch, range: *end - projection.outputs..*end })
    })
}

/// Returns the columns of the queries and of the keys within the input of the attention.
fn query_and_key_columns(Plan { decoder, .. }: &Plan) -> [Columns; 2] {
    let [queries, keys] =
        [decoder.heads, decoder.key_heads].map(|n| (n * decoder.head_width) as usize);
    [0..queries, queries..queries + keys].map(|range| Columns { pitch: queries + 2 * keys, range })
}

/// Returns the mean loss per unmasked token, from the sum of the examples' losses.
pub(super) fn mean_loss(total: f64, examples: &[Example<'_>]) -> f64 {
    let counted: usize = examples.iter().map(Example::loss_tokens).sum();
    // The NaN is canonicalised, because CPUs produce NaNs with different bits.
    Some(total / counted as f64).filter(|mean| !mean.is_nan()).unwrap_or(f64::NAN)
}

/// Adds the losses of one sequence's tokens in order.
fn sequence_loss(losses: &[f32]) -> f64 {
    losses.iter().fold(0.0, |sum, &loss| sum + f64::from(loss))
}
