//! The interface between the forward and backward passes and the device that holds their tensors.
//! Every operation covers all rows of a micro-batch, and gives the same bits on every device.

pub(super) use super::buffers::{Columns, Normalised};

use super::{extended::ExtendedLayers, micro_batch::MicroBatch};
use matrixai_kernels::{Stopped, exact::Activation};
use matrixai_model::plan::{Linear, Norm};
use std::fmt::Debug;

/// A model's parameters, their gradients, and the operations on them.
///
/// An operation resizes its output unless that comes with [`Columns`] or is added to. Gradients are
/// accumulated in blocks of rows that end at `ends`. `Stopped` means that the throttle has cancelled
/// the work or that the device has failed.
pub(super) trait Layers {
    /// A row-major matrix of activations with one row per token.
    type Buffer: Debug + Default;

    /// Returns the operations of extended layers.
    ///
    /// # Panics
    /// Panics if the device lacks them.
    fn extended(&mut self) -> &mut dyn ExtendedLayers<Self::Buffer> {
        unreachable!("a model with extended layers stays on the CPU")
    }

    /// Sets a buffer's length. The contents are then arbitrary.
    fn fit(&mut self, buffer: &mut Self::Buffer, length: usize);

    fn fill(&mut self, buffer: &mut Self::Buffer, value: f32);

    /// Copies values from the host.
    fn write(&mut self, values: &[f32], to: &mut Self::Buffer);

    /// Copies a buffer to the host.
    fn read(&mut self, buffer: &Self::Buffer) -> Result<Vec<f32>, Stopped>;

    /// Returns the wrapping sum of each row's canonical bit patterns, for a witness.
    fn row_bits(&mut self, x: &Self::Buffer, width: usize) -> Result<Vec<u64>, Stopped>;

    /// Copies a buffer whose rows are as wide as the model.
    fn copy(&mut self, x: &Self::Buffer, to: &mut Self::Buffer);

    /// Computes `to += x` for rows that are as wide as the model.
    fn add(&mut self, x: &Self::Buffer, to: &mut Self::Buffer) -> Result<(), Stopped>;

    /// Announces the micro-batch of the following operations.
    fn begin(&mut self, micro_batch: &MicroBatch);

    /// Looks up the embeddings of the micro-batch's tokens and positions.
    fn embed(&mut self, micro_batch: &MicroBatch, out: &mut Self::Buffer) -> Result<(), Stopped>;

    /// Accumulates the gradients of the embeddings. `g` may be overwritten. The token embedding's
    /// gradient is kept apart from that of a tied output layer until [`Layers::end_batch`].
    fn embed_backward(&mut self, micro_batch: &MicroBatch, g: &mut Self::Buffer);

    /// Completes the token embedding's gradient after a batch's last backward pass.
    fn end_batch(&mut self);

    /// Multiplies the accumulated gradients of all trainable parameters.
    fn scale_gradients(&mut self, factor: f32);

    /// Writes x · W + b for each of the layers to consecutive columns of `y`, in the plan's precision.
    fn project(
        &mut self,
        layers: &[Linear],
        x: &Self::Buffer,
        y: (&mut Self::Buffer, Columns),
    ) -> Result<(), Stopped>;

    /// Saves (α / rank) · A · x in `low_rank` for the backward pass, and adds the LoRA term to `y` if
    /// that is given. For a layer without an adapter, this does nothing.
    fn adapt(
        &mut self,
        layer: &Linear,
        x: &Self::Buffer,
        low_rank: &mut Self::Buffer,
        y: Option<(&mut Self::Buffer, Columns)>,
    ) -> Result<(), Stopped>;

    /// Runs a linear layer's backward pass, from its input and saved `low_rank`, and the gradient
    /// `g` of its output. The gradient of x is written to `dx`, or added if the flag is set.
    fn linear_backward(
        &mut self,
        layer: &Linear,
        saved: (&Self::Buffer, &Self::Buffer),
        g: (&Self::Buffer, Columns),
        ends: &[usize],
        dx: (&mut Self::Buffer, bool),
    ) -> Result<(), Stopped>;

    fn norm(
        &mut self,
        norm: &Norm,
        x: &Self::Buffer,
        y: &mut Self::Buffer,
        saved: &mut Normalised<Self::Buffer>,
    ) -> Result<(), Stopped>;

    /// Runs a norm's backward pass, and adds the input's gradient to `dx`. The output's gradient
    /// `g` may be overwritten.
    fn norm_backward(
        &mut self,
        norm: &Norm,
        saved: &Normalised<Self::Buffer>,
        g: &mut Self::Buffer,
        ends: &[usize],
        dx: &mut Self::Buffer,
    ) -> Result<(), Stopped>;

    /// Applies RMSNorm in place. The columns may hold several heads, which are normalised
    /// separately with the same weight.
    fn norm_in_place(
        &mut self,
        norm: &Norm,
        x: (&mut Self::Buffer, Columns),
        saved: &mut Normalised<Self::Buffer>,
    ) -> Result<(), Stopped>;

    /// Runs the backward pass of [`Layers::norm_in_place`], which turns the output's gradient `g`
    /// into the input's.
    fn norm_in_place_backward(
        &mut self,
        norm: &Norm,
        saved: &Normalised<Self::Buffer>,
        g: (&mut Self::Buffer, Columns),
        ends: &[usize],
    ) -> Result<(), Stopped>;

    /// Applies RoPE to the queries and keys of a transformer block in place, and writes the
    /// concatenated outputs of all heads to `out`, which must have the right length.
    fn attend(
        &mut self,
        block: (usize, &MicroBatch),
        qkv: &mut Self::Buffer,
        out: &mut Self::Buffer,
    ) -> Result<(), Stopped>;

    /// Writes the gradient of `qkv` before RoPE, from `qkv`, the output and that output's gradient.
    fn attend_backward(
        &mut self,
        block: (usize, &MicroBatch),
        saved: [&Self::Buffer; 3],
        to: &mut Self::Buffer,
    ) -> Result<(), Stopped>;

    /// Applies an activation function to rows of `width` values. `y` must have the right length.
    fn activate(
        &mut self,
        function: Activation,
        x: (&Self::Buffer, usize),
        y: &mut Self::Buffer,
    ) -> Result<(), Stopped>;

    /// Replaces an activation function's input with its gradient, given the output's gradient `g`.
    fn activate_backward(
        &mut self,
        function: Activation,
        x: (&mut Self::Buffer, usize),
        g: &Self::Buffer,
    ) -> Result<(), Stopped>;

    /// Copies the rows that have these targets, and announces the targets for the next two
    /// operations.
    fn gather(&mut self, targets: &[(usize, u32)], x: &Self::Buffer, to: &mut Self::Buffer);

    /// Writes the loss of each row. If `shares` are given, each row's logits are replaced with the
    /// gradient of its share times its loss, before any soft cap. The pitch must be a multiple of 16.
    fn cross_entropy(
        &mut self,
        targets: &[(usize, u32)],
        logits: (&mut Self::Buffer, Columns),
        shares: Option<&[f32]>,
        losses: &mut [f32],
    ) -> Result<(), Stopped>;

    /// Copies rows back to the places from which [`Layers::gather`] took them.
    fn scatter(&mut self, targets: &[(usize, u32)], x: &Self::Buffer, to: &mut Self::Buffer);
}
