//! The inputs, results and errors of a pipeline stage, as plain data.

use matrixai_kernels::Stopped;
use matrixai_protocol::Hash;

/// The target of a token whose prediction does not contribute to the loss.
pub const NO_TARGET: u32 = u32::MAX;

/// The part of a LoRA adapter that belongs to a range of layers, at the start of a step.
#[derive(Debug, Clone, PartialEq)]
pub struct StageAdapter {
    /// The number of steps that the weights have taken.
    pub step: u32,
    pub weights: Vec<f32>,
    /// AdamW's second moment of each weight. With `levels`, the moments determine the scales under
    /// which gradients are rounded to integers.
    pub second_moments: Vec<f32>,
    /// The floor and the level of each tensor in turn (protocol.md §2.10).
    pub levels: Vec<f32>,
}

/// The input of a stage for one micro-batch, which is a single sequence.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum StageInput<'a> {
    /// The token ids, for the first stage.
    Tokens(&'a [u32]),
    /// The previous stage's output as tokens × width, for every other stage.
    Hidden(&'a [f32]),
}

/// The data from which a stage's backward pass starts.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum BackwardStart<'a> {
    /// The id that each token should predict, or [`NO_TARGET`], for the last stage.
    Targets(&'a [u32]),
    /// The gradient that the next stage has returned, as tokens × width, for every other stage.
    Gradient(&'a [f32]),
}

/// The result of a stage's forward pass.
#[derive(Debug, Clone, PartialEq)]
pub struct ForwardOutput {
    /// The hidden states after the stage's last layer, as tokens × width.
    pub hidden: Vec<f32>,
    /// A hash of activations inside each of the stage's layers.
    pub witness: Hash,
}

/// The result of a stage's backward pass, besides the adapter's integer gradient.
#[derive(Debug, Clone, PartialEq)]
pub struct BackwardOutput {
    /// The gradient of the input as tokens × width, which is empty in the first stage.
    pub gradient: Vec<f32>,
    /// The sum of the targets' losses in nats, which only the last stage has.
    pub loss: Option<f64>,
    /// A hash of activations inside each layer and of the adapter's unrounded gradient.
    pub witness: Hash,
}

/// The result of evaluating a sequence in the last stage.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct LossOutput {
    /// The sum of the targets' losses, in nats.
    pub loss: f64,
    /// A hash of activations inside each layer and of each target's loss.
    pub witness: Hash,
}

/// The reason why a stage has not computed a call.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StageError {
    #[error("the stage has no adapter weights: send them before the first micro-batch")]
    NoAdapter,
    #[error("the micro-batch is from step {found}, but the stage has the weights of step {held}")]
    Step { found: u32, held: u32 },
    #[error("the {what} have {found} values, but the stage needs {wanted}")]
    Length { what: &'static str, found: usize, wanted: usize },
    #[error("the sequence has {found} tokens, but the job allows 1 to {max}")]
    Tokens { found: usize, max: usize },
    #[error("token id {0} is outside the model's vocabulary")]
    TokenId(u32),
    #[error("the stage's input is invalid: {0}")]
    Invalid(&'static str),
    #[error("the stage's computation was cancelled")]
    Stopped(#[from] Stopped),
}
