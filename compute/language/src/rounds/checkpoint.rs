//! DiLoCo's outer step, which turns a round's deltas into the next checkpoint, and the evaluation
//! of a checkpoint. Every member computes both independently.

use super::{
    delta::{self, BadDelta},
    excerpt::Excerpt,
    run::TrainingRun,
};
use crate::{objective::ObjectiveEvaluation, tokens::Example, transformer::Transformer};
use matrixai_kernels::{Stopped, Throttle};
use matrixai_protocol::{
    Hash,
    language::ObjectiveTally,
    reading::{CheckpointReading, CheckpointTallies},
    sha256,
};
use matrixai_training::{reduce::outer_step, weights::Weights};

/// A language model's trainable parameters between two training rounds, and the outer optimiser's
/// momentum.
#[derive(Debug, Clone, PartialEq)]
pub struct LanguageCheckpoint {
    pub weights: Weights,
    pub momentum: Weights,
    /// See [`CheckpointReading::diverged_at`].
    pub diverged_at: Option<u32>,
}

/// The running sum of a round's deltas, which are added in the order of their virtual workers.
#[derive(Debug)]
pub struct DeltaSum {
    sum: Vec<f32>,
    diverged_at: Option<u32>,
}

impl DeltaSum {
    #[must_use]
    pub fn new(training_run: &TrainingRun<'_>) -> Self {
        Self {
            sum: vec![0.0; training_run.language.trainable_parameters() as usize],
            diverged_at: None,
        }
    }

    /// Adds one virtual worker's delta.
    ///
    /// # Errors
    /// Fails if the bytes are not a valid delta for this training job.
    pub fn add(&mut self, training_run: &TrainingRun<'_>, delta: &[u8]) -> Result<(), BadDelta> {
        let diverged_at = delta::add(training_run.language, delta, &mut self.sum)?;
        self.diverged_at = self.diverged_at.into_iter().chain(diverged_at).min();
        Ok(())
    }
}

impl LanguageCheckpoint {
    /// Creates checkpoint 0 from the trainable parameters of a model that has taken no step.
    #[must_use]
    pub fn first(weights: &[f32]) -> Self {
        let momentum = Weights::new(vec![0.0; weights.len()]);
        Self { weights: Weights::new(weights.to_vec()), momentum, diverged_at: None }
    }

    /// Applies the outer optimiser to the sum of all deltas of a round. If a segment or the outer
    /// step diverged, the weights stay unchanged.
    #[must_use]
    pub fn next(self, training_run: &TrainingRun<'_>, deltas: &DeltaSum) -> Self {
        if deltas.diverged_at.is_some() {
            return Self { diverged_at: deltas.diverged_at, ..self };
        }
        match outer_step(training_run.spec, &self.weights, &self.momentum, &deltas.sum) {
            Some((weights, momentum)) => Self { weights, momentum, diverged_at: None },
            None => Self { diverged_at: Some(training_run.spec.steps_per_round), ..self },
        }
    }
}

/// Evaluates a checkpoint. Returns the losses and excerpt hash that members report, and the excerpt
/// itself.
///
/// # Errors
/// Returns `Stopped` if the throttle cancels the computation.
pub fn evaluate(
    training_run: &TrainingRun<'_>,
    model: &mut Transformer,
    weights: &[f32],
    diverged_at: Option<u32>,
    throttle: &mut dyn Throttle,
) -> Result<(CheckpointReading, Vec<u8>), Stopped> {
    evaluate_with_loss(training_run, model, weights, (None, diverged_at), throttle)
}

/// Works like [`evaluate`], but evaluates no training examples if their loss is given.
///
/// # Errors
/// Returns `Stopped` if the throttle cancels the computation.
pub fn evaluate_with_loss(
    training_run: &TrainingRun<'_>,
    model: &mut Transformer,
    weights: &[f32],
    (loss_e6, diverged_at): (Option<u32>, Option<u32>),
    throttle: &mut dyn Throttle,
) -> Result<(CheckpointReading, Vec<u8>), Stopped> {
    let excerpt = Excerpt::encode(training_run, weights, throttle)?;
    model.restart(weights);
    if !training_run.language.options.objective.is_sft() {
        let (tokens, examples) = (training_run.tokens, training_run.objective_eval_examples());
        let evaluation =
            (model.evaluate_objective(tokens, &examples, throttle)?, tokens.validation_len() > 0);
        return Ok((
            objective_reading(sha256(&[&excerpt]), evaluation, (loss_e6, diverged_at)),
            excerpt,
        ));
    }
    let mut millionths = |examples: &[Example<'_>]| model.loss(examples, throttle).map(loss_e6_of);
    let [training, validation] = training_run.eval_examples();
    let loss_e6 = loss_e6.map_or_else(|| millionths(&training), Ok)?;
    let held_back_loss_e6 =
        (!validation.is_empty()).then(|| millionths(&validation)).transpose()?;
    let hash = sha256(&[&excerpt]);
    Ok((
        CheckpointReading { excerpt: hash, loss_e6, held_back_loss_e6, diverged_at, tallies: None },
        excerpt,
    ))
}

/// Returns the reading of a checkpoint of DPO or GRPO, without the tally of its steps. The evaluation
/// also stands for the training loss unless that is given, because sampling a second set would be costly.
#[must_use]
pub fn objective_reading(
    excerpt: Hash,
    (ObjectiveEvaluation { loss, tally }, is_validation): (ObjectiveEvaluation, bool),
    (loss_e6, diverged_at): (Option<u32>, Option<u32>),
) -> CheckpointReading {
    CheckpointReading {
        excerpt,
        loss_e6: loss_e6.unwrap_or_else(|| loss_e6_of(loss)),
        held_back_loss_e6: (is_validation && tally.examples > 0).then(|| loss_e6_of(loss)),
        diverged_at,
        tallies: Some(CheckpointTallies {
            steps: ObjectiveTally::default(),
            evaluated: tally,
            waited_ms: 0,
        }),
    }
}

/// Converts a loss in nats to millionths of a nat. NaN becomes the largest number.
#[must_use]
pub fn loss_e6_of(loss: f64) -> u32 {
    if loss.is_nan() { u32::MAX } else { (loss * 1e6).round() as u32 }
}
