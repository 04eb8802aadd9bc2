//! The passes of one sequence through a range of layers. Only the residual stream and its gradient
//! cross the boundary between two layers, so consecutive ranges compute the bits of a whole pass.

use super::{OnStage, Pass, sequence_loss};
use crate::transformer::{
    micro_batch::MicroBatch,
    witness::{Witness, canonical},
};
use matrixai_kernels::Stopped;
use std::ops::Range;

impl Pass<'_> {
    /// Runs the forward pass of `layers`, from `hidden` or else from the micro-batch's token ids.
    /// Returns a witness of the input of every output projection.
    pub(in crate::transformer) fn layers_forward(
        &mut self,
        (micro_batch, hidden): (&MicroBatch, Option<&[f32]>),
        layers: &Range<usize>,
        saves_activations: bool,
    ) -> Result<Witness, Stopped> {
        match hidden {
            Some(hidden) => self.set_residual(hidden),
            None => self.embed(micro_batch)?,
        }
        let mut witness = Witness::new();
        for index in 2 * layers.start..2 * layers.end {
            self.sublayers_forward(micro_batch, index..index + 1, saves_activations, None)?;
            let saved = &self.buffers.saved[if saves_activations { index } else { 0 }];
            witness.add_rows(&saved.mixed, self.plan.sublayers[index].output_projection.inputs);
        }
        Ok(witness)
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
        let losses = self.head(micro_batch, share)?;
        witness.add_rows(&losses, 1);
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
        on_stage: &mut OnStage<'_>,
    ) -> Result<(), Stopped> {
        self.sublayers_backward(micro_batch, 2 * layers.start..2 * layers.end, on_stage)
    }

    /// Replaces the residual stream or its gradient.
    pub(in crate::transformer) fn set_residual(&mut self, values: &[f32]) {
        self.buffers.residual.fit(values.len()).copy_from_slice(values);
    }

    /// Returns the residual stream or its gradient, with the same bits on every CPU.
    pub(in crate::transformer) fn residual(&self) -> Vec<f32> {
        self.buffers.residual.iter().copied().map(canonical).collect()
    }
}
