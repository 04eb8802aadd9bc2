//! Step-synchronous training (protocol.md §2.10). A step's [`share`]s may be computed on any
//! machines, and their total gives the same weights as a [`LocalTrainer`] gets on one. A
//! [`checkpoint`] holds the weights and AdamW's state between two segments. A [`pipeline`] gets
//! the same weights from machines that each hold only some of the layers.

pub mod checkpoint;
pub mod pipeline;
pub mod recorded_rewards;
pub mod share;
#[cfg(test)]
mod tests;

use crate::{
    rounds::run::{BatchSampler, TrainingRun},
    transformer::{StepOutcome, Transformer},
};
use checkpoint::StepCheckpoint;
use matrixai_kernels::{Stopped, Throttle};
use matrixai_protocol::{
    language::ObjectiveTally,
    steps::{EXAMPLE_LOSS_MAX, LOSS_UNITS},
};

/// Takes whole steps on one machine.
#[derive(Debug)]
pub struct LocalTrainer<'a> {
    training_run: TrainingRun<'a>,
    sampler: BatchSampler<'a>,
    sums: Vec<i32>,
    /// The losses of the steps since the start of the last segment, in [`LOSS_UNITS`].
    losses: Vec<u64>,
    /// The tallies of the same steps.
    tallies: Vec<ObjectiveTally>,
}

impl<'a> LocalTrainer<'a> {
    #[must_use]
    pub fn new(training_run: TrainingRun<'a>) -> Self {
        let sums = vec![0; training_run.language.trainable_parameters() as usize];
        Self {
            training_run,
            sampler: training_run.sampler(),
            sums,
            losses: Vec::new(),
            tallies: Vec::new(),
        }
    }

    /// Takes a step, counted from 0. The model must have taken exactly the steps before it. The
    /// outcome's loss is NaN if an example's loss is not finite.
    ///
    /// # Errors
    /// Returns `Stopped` if the throttle cancels the step. The model must then be restored.
    pub fn step(
        &mut self,
        model: &mut Transformer,
        step: u32,
        throttle: &mut dyn Throttle,
    ) -> Result<StepOutcome, Stopped> {
        let batch = self.sampler.try_batch(step.into(), 0)?;
        let rate = self.training_run.rate(0, step);
        let batch: Vec<_> =
            (0..batch.len() as u32).map(|position| batch.placed(position)).collect();
        let (units, tally, finite) = model.integer_step(&batch, rate, &mut self.sums, throttle)?;
        self.tallies.push(tally);
        self.losses.push(units);
        Ok(StepOutcome { loss: nats(units), finite })
    }

    /// Computes the segment that starts from the checkpoint after `round` segments, and returns the
    /// next checkpoint before its evaluation. The model must hold the starting checkpoint.
    ///
    /// # Errors
    /// Returns `Stopped` if the throttle cancels the computation.
    pub fn segment(
        &mut self,
        model: &mut Transformer,
        round: u32,
        throttle: &mut dyn Throttle,
    ) -> Result<StepCheckpoint, Stopped> {
        self.losses.clear();
        self.tallies.clear();
        for step in self.training_run.spec.steps_of(round) {
            self.step(model, step, throttle)?;
        }
        Ok(StepCheckpoint::of(model))
    }

    /// Returns the loss of each step of the last [`LocalTrainer::segment`], in [`LOSS_UNITS`].
    #[must_use]
    pub fn losses(&self) -> &[u64] {
        &self.losses
    }

    /// Returns the tally of each of the same steps.
    #[must_use]
    pub fn tallies(&self) -> &[ObjectiveTally] {
        &self.tallies
    }
}

/// Takes a step, counted from 0, with the total of its shares, and resets the total to 0. Returns
/// whether all weights are still finite.
///
/// # Errors
/// Returns `Stopped` if the throttle cancels the step. The model must then be restored.
pub fn apply(
    training_run: &TrainingRun<'_>,
    model: &mut Transformer,
    step: u32,
    total: &mut [i32],
    throttle: &mut dyn Throttle,
) -> Result<bool, Stopped> {
    // The schedule depends only on the step's number in the job, as if it had a single round.
    model.apply_total((total, training_run.spec.batch), training_run.rate(0, step), throttle)
}

/// Converts a step's loss from [`LOSS_UNITS`] to nats, or to NaN if an example's loss is not
/// finite.
fn nats(units: u64) -> f64 {
    if units < EXAMPLE_LOSS_MAX { units as f64 / LOSS_UNITS as f64 } else { f64::NAN }
}
