//! The passes of one sequence through a range of layers. Only the residual stream and its gradient
//! cross the boundary between two layers, so consecutive ranges compute the bits of a whole pass.

use super::{OnStage, Pass, sequence_loss};
use crate::transformer::{
    layers::Layers,
    micro_batch::MicroBatch,
    witness::{Witness, canonical, row_bits},
};
use matrixai_kernels::Stopped;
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
            Some(hidden) => self.set_residual(hidden),
            None => self.layers.embed(micro_batch, &mut self.buffers.residual)?,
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

    /// Replaces the residual stream or its gradient.
    pub(in crate::transformer) fn set_residual(&mut self, values: &[f32]) {
        self.layers.write(values, &mut self.buffers.residual);
    }

    /// Returns the residual stream or its gradient, with the same bits on every device.
    pub(in crate::transformer) fn residual(&mut self) -> Result<Vec<f32>, Stopped> {
        Ok(self.layers.read(&self.buffers.residual)?.into_iter().map(canonical).collect())
    }
}
