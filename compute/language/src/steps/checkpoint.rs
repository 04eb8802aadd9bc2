//! The checkpoints of step-synchronous training, and their evaluation.

use crate::{
    rounds::{checkpoint, run::TrainingRun},
    transformer::{BadCheckpoint, Transformer},
};
use matrixai_kernels::{Stopped, Throttle};
use matrixai_protocol::{reading::CheckpointReading, steps::LOSS_UNITS};

/// The number of steps before a checkpoint whose mean loss is its training loss.
const RECENT_STEPS: usize = 4;

/// The two artifacts from which training can continue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StepCheckpoint {
    /// The trainable parameters as little-endian f32.
    pub weights: Vec<u8>,
    /// See [`Transformer::optimiser_state`].
    pub optimiser: Vec<u8>,
}

impl StepCheckpoint {
    /// Saves a model's current state.
    #[must_use]
    pub fn of(model: &Transformer) -> Self {
        let weights = model.trained().iter().flat_map(|number| number.to_le_bytes()).collect();
        Self { weights, optimiser: model.optimiser_state() }
    }

    /// Returns a model to the saved state.
    ///
    /// # Errors
    /// Fails if the checkpoint belongs to a model of another size.
    pub fn restore(&self, model: &mut Transformer) -> Result<(), BadCheckpoint> {
        model.restore(&self.weights, &self.optimiser)
    }
}

/// Whether the training loss of every checkpoint but the first is taken from the steps before it.
/// The steps have already computed their losses, so this halves the evaluation that every member
/// repeats. A job without a validation set evaluates training examples instead, because it would
/// otherwise have no loss of the checkpoint's own weights, unless its buyer supplies the rewards.
#[must_use]
pub fn uses_step_losses(training_run: &TrainingRun<'_>) -> bool {
    training_run.tokens.validation_len() > 0
        || training_run.language.options.buyer_rewards.is_some()
}

/// Evaluates the weights that a segment has produced, and returns the reading and its excerpt.
/// `step_losses` holds the loss of each of the segment's steps in [`LOSS_UNITS`], and is empty for
/// checkpoint 0. The model's weights and optimiser state are overwritten.
///
/// Returns `None` if the segment has diverged, which means that a weight or a loss is not
/// finite. The previous checkpoint then takes the place of this one, with
/// [`evaluate_after_divergence`], and ends the job.
///
/// # Errors
/// Returns `Stopped` if the throttle cancels the computation.
pub fn evaluate(
    training_run: &TrainingRun<'_>,
    model: &mut Transformer,
    (weights, step_losses): (&[u8], &[u64]),
    throttle: &mut dyn Throttle,
) -> Result<Option<(CheckpointReading, Vec<u8>)>, Stopped> {
    let weights = floats(weights);
    if !weights.iter().all(|weight| weight.is_finite()) {
        return Ok(None);
    }
    let loss_e6 = recent_loss_e6(step_losses).filter(|_| uses_step_losses(training_run));
    let evaluated =
        checkpoint::evaluate_with_loss(training_run, model, &weights, (loss_e6, None), throttle)?;
    let is_finite = |reading: &CheckpointReading| {
        let validation_loss_e6 = loss_e6.and(reading.held_back_loss_e6);
        reading.loss_e6 < u32::MAX && validation_loss_e6 != Some(u32::MAX)
    };
    Ok(Some(evaluated).filter(|(reading, _)| is_finite(reading)))
}

/// Returns the mean loss of the last steps in millionths of a nat, rounded down.
#[must_use]
pub fn recent_loss_e6(step_losses: &[u64]) -> Option<u32> {
    let recent = step_losses.rchunks(RECENT_STEPS).next()?;
    let sum: u128 = recent.iter().copied().map(u128::from).sum();
    let mean_e6 = sum * 1_000_000 / (recent.len() as u128 * u128::from(LOSS_UNITS));
    Some(mean_e6.try_into().unwrap_or(u32::MAX))
}

/// Evaluates the `previous` weights as the checkpoint after `round` segments, the last of which has
/// diverged. Divergence is detected only at checkpoints, so it is dated to the segment's last step.
///
/// # Errors
/// Returns `Stopped` if the throttle cancels the computation.
pub fn evaluate_after_divergence(
    training_run: &TrainingRun<'_>,
    model: &mut Transformer,
    (round, previous): (u32, &[u8]),
    throttle: &mut dyn Throttle,
) -> Result<(CheckpointReading, Vec<u8>), Stopped> {
    let steps =
        round.checked_sub(1).map(|segment| training_run.spec.steps_of(segment).len() as u32);
    checkpoint::evaluate(training_run, model, &floats(previous), steps, throttle)
}

fn floats(bytes: &[u8]) -> Vec<f32> {
    bytes.as_chunks().0.iter().copied().map(f32::from_le_bytes).collect()
}
