//! The passes of one sequence through a range of layers. Only the residual stream, the channels and
//! their gradients cross the boundary between two layers, so consecutive ranges compute the bits of a whole pass.

use super::{OnStage, Pass, sequence_loss};
use crate::transformer::{
    layers::Layers,
    micro_batch::MicroBatch,
    witness::{Witness, canonical, row_bits},
};
use matrixai_kernels::{Stopped, exact::Floats};
use std::ops::Range;

impl<L: Layers> Pass<'_, L> {
    /// Runs the forward pass of `layers`, from `hidden` or else from the micro-batch's token ids.
    /// Returns a witness of the input of every output projection.
    pub(in crate::transformer) fn layers_forward(
        &mut self,
        (micro_batch, hidden): (&MicroBatch, Option<&[f32]>),
        layers: &Range<usize>,
        saves_activations: bool,
    ) -> Result<Witness, Stopped> {
        self.layers.begin(micro_batch);
        match hidden {
            Some(hidden) => self.buffers.channels.values = self.split_stream(hidden),
            None => self.embed(micro_batch)?,
        }
        let mut witness = Witness::new();
        for index in 2 * layers.start..2 * layers.end {
            witness.add_rows(self.sublayer_forward(micro_batch, index, saves_activations)?);
        }
        Ok(witness)
    }

    /// Runs the forward pass of one sublayer, and returns the [`row_bits`] of the input of its
    /// output projection.
    pub(in crate::transformer) fn sublayer_forward(
        &mut self,
        micro_batch: &MicroBatch,
        index: usize,
        saves_activations: bool,
    ) -> Result<Vec<u64>, Stopped> {
        self.sublayers_forward(micro_batch, index..index + 1, saves_activations)?;
        let saved = &self.buffers.saved[self.slot(index, saves_activations)];
        self.layers.row_bits(&saved.mixed, self.plan.sublayers[index].output_projection.inputs)
    }

    /// Runs the backward pass of one sublayer, whose activations must have been saved.
    pub(in crate::transformer) fn sublayer_backward(
        &mut self,
        micro_batch: &MicroBatch,
        index: usize,
    ) -> Result<(), Stopped> {
        self.sublayers_backward(micro_batch, index..index + 1, &mut |_, _| Ok(()))
    }

    /// Continues a forward pass after the model's last layer, and returns the sum of the targets'
    /// losses. If `share` is given, the residual stream is replaced by the gradient of `share`
    /// times that sum.
    pub(in crate::transformer) fn output_loss(
        &mut self,
        micro_batch: &MicroBatch,
        share: Option<f32>,
        witness: &mut Witness,
    ) -> Result<f64, Stopped> {
        self.final_norm()?;
        let losses = self.head(micro_batch, micro_batch.shares(share).as_deref())?;
        witness.add_rows(losses.chunks(1).map(row_bits));
        if share.is_some() {
            self.final_norm_backward(micro_batch)?;
        }
        // The NaN is canonicalised, because CPUs produce NaNs with different bits.
        Ok(Some(sequence_loss(&losses)).filter(|sum| !sum.is_nan()).unwrap_or(f64::NAN))
    }

    /// Runs the backward pass of `layers`, whose activations must have been saved, from the
    /// gradient that has replaced the residual stream.
    pub(in crate::transformer) fn layers_backward(
        &mut self,
        micro_batch: &MicroBatch,
        layers: &Range<usize>,
        on_stage: &mut OnStage<'_, L>,
    ) -> Result<(), Stopped> {
        self.sublayers_backward(micro_batch, 2 * layers.start..2 * layers.end, on_stage)
    }

    /// Sets the gradients of the residual stream and the channels, from the rows of the next stage.
    pub(in crate::transformer) fn set_stream_gradient(&mut self, rows: &[f32]) {
        self.buffers.channels.gradients = self.split_stream(rows);
    }

    /// Takes the residual stream or its gradient from another stage's rows, and returns the channels.
    fn split_stream(&mut self, rows: &[f32]) -> Vec<Floats> {
        let parts = self.plan.stream().split(rows);
        self.set_residual(&parts[0]);
        parts[1..].iter().map(|part| Floats::from(&part[..])).collect()
    }

    /// Returns the rows for the next stage, or with `is_gradient` those for the previous one.
    pub(in crate::transformer) fn stream(
        &mut self,
        is_gradient: bool,
    ) -> Result<Vec<f32>, Stopped> {
        let (residual, channels) =
            (self.layers.read(&self.buffers.residual)?, &self.buffers.channels);
        let channels = if is_gradient { &channels.gradients } else { &channels.values };
        let parts =
            Vec::from_iter([&residual[..]].into_iter().chain(channels.iter().map(|of| &of[..])));
        Ok(self.plan.stream().join(&parts).into_iter().map(canonical).collect())
    }

    /// Replaces the residual stream or its gradient.
    pub(in crate::transformer) fn set_residual(&mut self, values: &[f32]) {
        self.layers.write(values, &mut self.buffers.residual);
    }

    /// Returns the residual stream or its gradient, with the same bits on every device.
    pub(in crate::transformer) fn residual(&mut self) -> Result<Vec<f32>, Stopped> {
        Ok(self.layers.read(&self.buffers.residual)?.into_iter().map(canonical).collect())
    }
}
