//! From all deltas of a round to the next checkpoint, and what is read off it. Every member does this for itself.

use super::{
    course::Course,
    delta::{self, BadDelta},
    excerpt::Excerpt,
};
use crate::{tokens::Example, transformer::Transformer};
use matrixai_kernels::{Pace, Stopped};
use matrixai_protocol::{reading::CheckpointReading, sha256};
use matrixai_training::{reduce::outer_step, weights::Weights};

/// The trained numbers between two rounds, and the outer momentum.
#[derive(Debug, Clone, PartialEq)]
pub struct LanguageCheckpoint {
    pub weights: Weights,
    pub momentum: Weights,
    /// See [`CheckpointReading::diverged_at`].
    pub diverged_at: Option<u32>,
}

/// The deltas of a round so far, in the order of their virtual workers.
#[derive(Debug)]
pub struct DeltaSum {
    sum: Vec<f32>,
    diverged_at: Option<u32>,
}

impl DeltaSum {
    #[must_use]
    pub fn new(course: &Course<'_>) -> Self {
        Self { sum: vec![0.0; course.language.trainable_parameters() as usize], diverged_at: None }
    }

    /// # Errors
    /// It is no delta of this training.
    pub fn add(&mut self, course: &Course<'_>, delta: &[u8]) -> Result<(), BadDelta> {
        let diverged_at = delta::add(course.language, delta, &mut self.sum)?;
        self.diverged_at = self.diverged_at.into_iter().chain(diverged_at).min();
        Ok(())
    }
}

impl LanguageCheckpoint {
    /// Checkpoint 0, of the trained numbers of a model that has taken no step.
    #[must_use]
    pub fn first(weights: &[f32]) -> Self {
        let momentum = Weights::new(vec![0.0; weights.len()]);
        Self { weights: Weights::new(weights.to_vec()), momentum, diverged_at: None }
    }

    /// The one behind a round with all its deltas. Where a segment or the outer step diverged the numbers stay.
    #[must_use]
    pub fn next(self, course: &Course<'_>, deltas: &DeltaSum) -> Self {
        if deltas.diverged_at.is_some() {
            return Self { diverged_at: deltas.diverged_at, ..self };
        }
        match outer_step(course.spec, &self.weights, &self.momentum, &deltas.sum) {
            Some((weights, momentum)) => Self { weights, momentum, diverged_at: None },
            None => Self { diverged_at: Some(course.spec.steps_per_round), ..self },
        }
    }
}

/// What members report of a checkpoint's weights, and their excerpt.
///
/// # Errors
/// The pace said stop.
pub fn read(
    course: &Course<'_>,
    model: &mut Transformer,
    weights: &[f32],
    diverged_at: Option<u32>,
    pace: &mut dyn Pace,
) -> Result<(CheckpointReading, Vec<u8>), Stopped> {
    let excerpt = Excerpt::bytes_of(course, weights, pace)?;
    model.restart(weights);
    let mut millionths = |examples: &[Example<'_>]| {
        model.loss(examples, pace).map(|loss| if loss.is_nan() { u32::MAX } else { (loss * 1e6).round() as u32 })
    };
    let [trained_on, held_back] = course.watched();
    let loss_e6 = millionths(&trained_on)?;
    let held_back_loss_e6 = (!held_back.is_empty()).then(|| millionths(&held_back)).transpose()?;
    Ok((CheckpointReading { excerpt: sha256(&[&excerpt]), loss_e6, held_back_loss_e6, diverged_at }, excerpt))
}
