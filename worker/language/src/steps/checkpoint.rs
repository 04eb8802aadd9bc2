//! The checkpoints of step-synchronous training, and their evaluation.

use crate::{
    rounds::{checkpoint, run::TrainingRun},
    transformer::{BadCheckpoint, Transformer},
};
use matrixai_kernels::{Stopped, Throttle};
use matrixai_protocol::reading::CheckpointReading;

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

/// Evaluates the weights that a segment has produced, and returns the reading and its excerpt. The
/// model's weights and optimiser state are overwritten.
///
/// Returns `None` if the segment has diverged, which means that a weight or the training loss is
/// not finite. The previous checkpoint then takes the place of this one, with
/// [`evaluate_after_divergence`], and ends the job.
///
/// # Errors
/// Returns `Stopped` if the throttle cancels the computation.
pub fn evaluate(
    training_run: &TrainingRun<'_>,
    model: &mut Transformer,
    weights: &[u8],
    throttle: &mut dyn Throttle,
) -> Result<Option<(CheckpointReading, Vec<u8>)>, Stopped> {
    let weights = floats(weights);
    if !weights.iter().all(|weight| weight.is_finite()) {
        return Ok(None);
    }
    let evaluated = checkpoint::evaluate(training_run, model, &weights, None, throttle)?;
    Ok(Some(evaluated).filter(|(reading, _)| reading.loss_e6 < u32::MAX))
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
