//! The interface between the passes and the extended layers, whose own parameters are frozen.

use super::{
    buffers::{Columns, Normalised},
    micro_batch::MicroBatch,
};
use matrixai_kernels::{Stopped, exact::Floats};
use matrixai_model::plan::{ExtendedMixer, LayerEnding};

/// The values that pass from layer to layer beside the residual stream, and their gradients. Each channel is
/// written once in a forward pass, so the backward pass finds it unchanged.
#[derive(Debug, Default)]
pub(super) struct Channels {
    pub(super) values: Vec<Floats>,
    pub(super) gradients: Vec<Floats>,
}

/// The activations that an extended token mixer or the end of a layer saves for the backward pass.
#[derive(Debug, Default)]
pub(super) struct ExtendedActivations {
    /// The queries, keys and values of an attention layer, or a layer's embedding after its gate.
    pub(super) joined: Floats,
    /// The activations of the norms of the queries, the keys and the values, or of an ending's one norm.
    pub(super) norms: [Normalised<Floats>; 3],
    /// The heads' outputs before their gates.
    pub(super) ungated: Floats,
}

/// The operations of extended layers on buffers of type `B`, which follow the conventions of
/// [`super::layers::Layers`].
pub(super) trait ExtendedLayers<B> {
    /// Computes the embeddings of all layers from those of the tokens.
    fn embed_per_layer(
        &mut self,
        ids: &[u32],
        x: &B,
        channels: &mut Channels,
    ) -> Result<(), Stopped>;

    /// Runs a layer's token mixer on its projections. `out` must have the right length.
    fn mix(
        &mut self,
        layer: (&ExtendedMixer, usize, &MicroBatch),
        projected: &B,
        saved: (&mut ExtendedActivations, &mut Channels),
        out: &mut B,
    ) -> Result<(), Stopped>;

    /// Writes the gradient of the projections to `to`, given the projections, the output, and that output's
    /// gradient `g`, which may be overwritten.
    fn mix_backward(
        &mut self,
        layer: (&ExtendedMixer, usize, &MicroBatch),
        passed: ([&B; 2], &mut B),
        saved: (&ExtendedActivations, &mut Channels),
        to: &mut B,
    ) -> Result<(), Stopped>;

    /// Applies a layer's ending to the residual stream `x`.
    fn end_layer(
        &mut self,
        ending: &LayerEnding,
        x: &mut B,
        saved: (&mut ExtendedActivations, &Channels),
    ) -> Result<(), Stopped>;

    /// Turns the gradient `g` of the residual stream after a layer's ending into that before it.
    fn end_layer_backward(
        &mut self,
        ending: (&LayerEnding, &[usize]),
        g: &mut B,
        saved: &mut ExtendedActivations,
    ) -> Result<(), Stopped>;

    /// Applies the soft cap to logits.
    fn cap_logits(&mut self, cap: f32, logits: (&mut B, Columns)) -> Result<(), Stopped>;
}

impl Channels {
    /// Returns zeros for channels of these widths.
    pub(super) fn zeros(widths: &[usize], rows: usize) -> Vec<Floats> {
        widths.iter().map(|width| Floats::zeros(rows * width)).collect()
    }
}
