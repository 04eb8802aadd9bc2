//! The specification that a buyer fixes before a training job starts (§2.2): the data, the
//! architecture, every hyperparameter and the division into segments. The training machines have no
//! choices to make. Fractions are integers in millionths, so that no machine rounds them
//! differently.

mod needs;
mod stored;

pub use needs::{
    CPU_QUERY, EXTENDED_MODELS_QUERY, EXTENDED_MODELS_RULES_VERSION, TRAINING_OPTIONS_QUERY,
    WorkerNeeds,
};

use serde::{Deserialize, Serialize};

use crate::credit::KAPPA_DENSE_Q32;
use crate::language::{LanguageSpec, TRAINED_MAX, spot_checks};
pub use crate::limit::SpecError;
use crate::limit::{check, require};
use crate::steps::{SEGMENT_STEPS_MAX, Synchronisation};
use crate::{Hash, MODEL_BYTES_MAX};
use std::ops::Range;

/// The value 1 in millionths.
pub const E6: u32 = 1_000_000;

pub const DATASET_BYTES_MAX: u64 = 256 << 20;
pub const FEATURES_MAX: u32 = 4096;
pub const CLASSES_MAX: u32 = 1000;
pub const FEATURE_SCALE_MAX: u32 = 1 << 24;
pub const HIDDEN_LAYERS_MAX: usize = 4;
pub const HIDDEN_WIDTH_MAX: u32 = 4096;
pub const BATCH_MAX: u32 = 1024;
pub const VIRTUAL_WORKERS_MAX: u32 = 256;
pub const ROUNDS_MAX: u32 = 1000;
pub const STEPS_PER_ROUND_MAX: u32 = 10_000;
pub const SPOT_CHECKS_MAX: u32 = 1024;
pub const VALIDATE_EVERY_MAX: u32 = 1000;
/// The maximum inner or outer learning rate (10), in millionths.
pub const RATE_E6_MAX: u32 = 10 * E6;
/// The maximum gradient clipping threshold (1,000), in millionths.
pub const CLIP_NORM_E6_MAX: u32 = 1000 * E6;

/// The hyperparameters of a multilayer perceptron (MLP) of fully connected layers, and the layout
/// of the table that it is trained on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PerceptronSpec {
    /// The number of features per row of the data set.
    pub features: u32,
    /// The number of distinct labels.
    pub classes: u32,
    /// The divisor by which feature values are scaled.
    pub feature_scale: u32,
    /// Every n-th row (n-1, 2n-1, …) belongs to the validation set.
    pub validate_every: u32,
    /// The widths of the hidden layers.
    pub hidden: Vec<u32>,
    /// The learning rate of the inner SGD optimiser, in millionths.
    pub learning_rate_e6: u32,
    /// The momentum of the inner SGD optimiser, in millionths.
    pub momentum_e6: u32,
    /// The weight decay of the inner SGD optimiser, in millionths.
    pub weight_decay_e6: u32,
    /// The gradient clipping threshold in millionths, or 0 for no clipping.
    pub clip_norm_e6: u32,
    /// The target accuracy on the validation set, in millionths.
    pub target_e6: u32,
}

/// The values that the protobuf message and the stored format have in their MLP fields when the
/// model is not an MLP.
static NO_PERCEPTRON: PerceptronSpec = PerceptronSpec {
    features: 0,
    classes: 0,
    feature_scale: 0,
    validate_every: 0,
    hidden: Vec::new(),
    learning_rate_e6: 0,
    momentum_e6: 0,
    weight_decay_e6: 0,
    clip_norm_e6: 0,
    target_e6: 0,
};

impl PerceptronSpec {
    /// Checks every parameter except `target_e6`, whose error has a lower precedence.
    fn validate(&self) -> Result<(), SpecError> {
        check("features", self.features, 1, FEATURES_MAX)?;
        check("classes", self.classes, 2, CLASSES_MAX)?;
        check("feature_scale", self.feature_scale, 1, FEATURE_SCALE_MAX)?;
        check("validate_every", self.validate_every, 2, VALIDATE_EVERY_MAX)?;
        if self.hidden.len() > HIDDEN_LAYERS_MAX {
            return Err(SpecError::Layers { layers: self.hidden.len(), most: HIDDEN_LAYERS_MAX });
        }
        self.hidden
            .iter()
            .try_for_each(|&width| check("hidden width", width, 1, HIDDEN_WIDTH_MAX))?;
        check("learning_rate_e6", self.learning_rate_e6, 1, RATE_E6_MAX)?;
        check("momentum_e6", self.momentum_e6, 0, E6 - 1)?;
        check("weight_decay_e6", self.weight_decay_e6, 0, E6)?;
        check("clip_norm_e6", self.clip_norm_e6, 0, CLIP_NORM_E6_MAX)
    }
}

/// The type of model to train, with the hyperparameters that are specific to it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Model {
    /// A multilayer perceptron (MLP).
    Perceptron(PerceptronSpec),
    /// A decoder-only transformer that predicts the next token.
    Language(Box<LanguageSpec>),
    /// A language model for which MLP parameters were also given. [`TrainingSpec::validate`] always
    /// rejects this variant.
    ///
    /// The protobuf message can express this combination, and decoding must not reject it: the
    /// state machine refuses such a job as `BadSpec` when it applies the command, and replaying a
    /// log must give the same refusal.
    Conflicting(Box<LanguageSpec>, PerceptronSpec),
}

impl Model {
    /// Builds a model from a flat format, in which the MLP fields are always present and are 0 for
    /// a language model.
    #[must_use]
    pub fn from_parts(perceptron: PerceptronSpec, language: Option<Box<LanguageSpec>>) -> Self {
        match language {
            None => Self::Perceptron(perceptron),
            Some(language) if perceptron == NO_PERCEPTRON => Self::Language(language),
            Some(language) => Self::Conflicting(language, perceptron),
        }
    }
}

/// The specification of a training job. In [`Synchronisation::Rounds`], its work is divided among
/// virtual workers in the style of DiLoCo. A step-synchronous job has one virtual worker, whose
/// steps all machines compute together, and its rounds are the segments between checkpoints.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "stored::StoredSpec", into = "stored::StoredSpec")]
pub struct TrainingSpec {
    /// SHA-256 of the data set artifact.
    pub dataset: Hash,
    /// The size of the data set artifact.
    pub dataset_bytes: u64,
    /// The model to train.
    pub model: Model,
    /// The number of examples per optimiser step.
    pub batch: u32,
    /// The number of virtual workers, V, each of which trains on a fixed share of the data.
    pub virtual_workers: u32,
    /// The number of training rounds, R.
    pub rounds: u32,
    /// The number of optimiser steps that each virtual worker takes in a round.
    pub steps_per_round: u32,
    /// The learning rate of the outer Nesterov optimiser, followed by its momentum, both in
    /// millionths.
    pub outer_rate_e6: u32,
    pub outer_momentum_e6: u32,
    /// The seed for the initial weights and the order of the examples.
    pub seed: u64,
    /// The number of segments that are sampled for replay in addition to the first and the last.
    pub spot_checks: u32,
    /// How the machines combine their work.
    pub sync: Synchronisation,
}

impl TrainingSpec {
    /// Builds a language model's training job as a single segment of `language.schedule.steps`
    /// steps. The job can run on one machine or be divided into rounds later.
    #[must_use]
    pub fn of_language(language: LanguageSpec, dataset: &[u8], batch: u32, seed: u64) -> Self {
        Self {
            dataset: crate::sha256(&[dataset]),
            dataset_bytes: dataset.len() as u64,
            batch,
            virtual_workers: 1,
            rounds: 1,
            steps_per_round: language.schedule.steps,
            outer_rate_e6: E6,
            outer_momentum_e6: 0,
            seed,
            spot_checks: 1,
            sync: Synchronisation::Rounds,
            model: Model::Language(Box::new(language)),
        }
    }

    /// Checks every parameter against the cluster's limits. The other methods assume that
    /// validation has succeeded.
    ///
    /// # Errors
    /// Reports the first parameter that is out of range, with its value and the allowed range.
    pub fn validate(&self) -> Result<(), SpecError> {
        check("dataset_bytes", self.dataset_bytes, 1, DATASET_BYTES_MAX)?;
        match &self.model {
            Model::Perceptron(_) if self.sync.is_step() => {
                return Err(SpecError::Misfit("only language models are trained step by step"));
            }
            Model::Perceptron(perceptron) => perceptron.validate()?,
            Model::Language(language) => self.validate_language(language)?,
            Model::Conflicting(..) => {
                return Err(SpecError::Misfit(
                    "the MLP parameters must all be 0 when training a language model",
                ));
            }
        }
        check("batch", self.batch, 1, BATCH_MAX)?;
        check("virtual_workers", self.virtual_workers, 1, VIRTUAL_WORKERS_MAX)?;
        check("rounds", self.rounds, 1, ROUNDS_MAX)?;
        check("steps_per_round", self.steps_per_round, 1, STEPS_PER_ROUND_MAX)?;
        check("outer_rate_e6", self.outer_rate_e6, 1, RATE_E6_MAX)?;
        check("outer_momentum_e6", self.outer_momentum_e6, 0, E6 - 1)?;
        check("target_e6", self.perceptron().target_e6, 0, E6)?;
        check("spot_checks", self.spot_checks, 0, SPOT_CHECKS_MAX)
    }

    fn validate_language(&self, language: &LanguageSpec) -> Result<(), SpecError> {
        language.validate()?;
        check(
            "the number of trainable parameters",
            language.trainable_parameters(),
            1,
            TRAINED_MAX,
        )?;
        let mut files = language.buyers_files();
        files.try_for_each(|file| {
            check("the size in bytes of an uploaded model file", file.bytes, 1, MODEL_BYTES_MAX)
        })?;
        check("the number of operations per segment", self.task_ops(), 0, 1u64 << 60)?;
        if self.sync.is_step() {
            return self.validate_segments(language);
        }
        require(language.options.objective.is_sft(), "DPO and GRPO are trained step by step")?;
        check("spot_checks", self.spot_checks, spot_checks(self.segments()).into(), SPOT_CHECKS_MAX)
    }

    fn validate_segments(&self, language: &LanguageSpec) -> Result<(), SpecError> {
        check("steps_per_round", self.steps_per_round, 1, SEGMENT_STEPS_MAX)?;
        check("rounds", self.rounds, 1, language.schedule.steps.div_ceil(self.steps_per_round))?;
        if let Some(settings) =
            language.options.buyer_rewards.and(language.options.objective.groups())
        {
            let completions = self.batch.saturating_mul(settings.group);
            check("batch times group", completions, 0, crate::language::STEP_COMPLETIONS_MAX)?;
        }
        let outer = (self.virtual_workers, self.outer_rate_e6, self.outer_momentum_e6);
        require(
            outer == (1, E6, 0)
                && self.spot_checks == 0
                && language.schedule.round_warmup_steps == 0,
            "a step-synchronous job has one virtual worker, and no outer optimiser, spot checks or \
             warm-up in each round",
        )
    }

    /// Returns this single-machine spec of a language model as a step-synchronous one, with
    /// segments of nearly equal length and at most `segment_steps` steps. The length of the
    /// segments does not affect the weights.
    ///
    /// # Panics
    /// Panics if `segment_steps` or the number of steps is 0.
    #[must_use]
    pub fn step_synchronous(self, seeded: bool, segment_steps: u32) -> Self {
        let steps = self.language().map_or(self.steps_per_round, |model| model.schedule.steps);
        let steps_per_round = steps.div_ceil(steps.div_ceil(segment_steps));
        Self {
            rounds: steps.div_ceil(steps_per_round),
            steps_per_round,
            spot_checks: 0,
            sync: Synchronisation::Step { seeded },
            ..self
        }
    }

    /// Returns the number of steps that each virtual worker takes in the whole job.
    #[must_use]
    pub fn steps(&self) -> u32 {
        self.steps_before(self.rounds)
    }

    /// Returns the steps of a round, counted from 0. Only the last round of a step-synchronous job
    /// can be shorter than the others.
    #[must_use]
    pub fn steps_of(&self, round: u32) -> Range<u32> {
        self.steps_before(round)..self.steps_before(round.saturating_add(1))
    }

    /// Returns the number of steps before the checkpoint after `round` rounds.
    #[must_use]
    pub fn steps_before(&self, round: u32) -> u32 {
        let planned = self.language().filter(|_| self.sync.is_step());
        let planned = planned.map_or(u32::MAX, |language| language.schedule.steps);
        round.saturating_mul(self.steps_per_round).min(planned)
    }

    /// Returns the language model's hyperparameters, or `None` for an MLP.
    #[must_use]
    pub fn language(&self) -> Option<&LanguageSpec> {
        match &self.model {
            Model::Perceptron(_) => None,
            Model::Language(language) | Model::Conflicting(language, _) => Some(language),
        }
    }

    /// Returns the MLP's hyperparameters. For a language model they are all 0, as in the protobuf
    /// message.
    #[must_use]
    pub fn perceptron(&self) -> &PerceptronSpec {
        match &self.model {
            Model::Perceptron(perceptron) | Model::Conflicting(_, perceptron) => perceptron,
            Model::Language(_) => &NO_PERCEPTRON,
        }
    }

    /// Returns the MLP's hyperparameters for modification, or `None` if the model is not an MLP.
    pub fn perceptron_mut(&mut self) -> Option<&mut PerceptronSpec> {
        match &mut self.model {
            Model::Perceptron(perceptron) => Some(perceptron),
            Model::Language(_) | Model::Conflicting(..) => None,
        }
    }

    /// Returns the widths of an MLP's hidden layers.
    #[must_use]
    pub fn hidden(&self) -> &[u32] {
        &self.perceptron().hidden
    }

    /// Returns the input and output dimensions of each MLP layer. The last layer has one output per
    /// class.
    #[must_use]
    pub fn layer_dims(&self) -> Vec<(u32, u32)> {
        let PerceptronSpec { features, hidden, classes, .. } = self.perceptron();
        let inputs = std::iter::once(*features).chain(hidden.iter().copied());
        let outputs = hidden.iter().copied().chain(std::iter::once(*classes));
        inputs.zip(outputs).collect()
    }

    /// Returns the number of trainable parameters.
    #[must_use]
    pub fn parameters(&self) -> u64 {
        let of_layer =
            |&(inputs, outputs): &(u32, u32)| u64::from(outputs) * (u64::from(inputs) + 1);
        match &self.model {
            Model::Perceptron(_) => self.layer_dims().iter().map(of_layer).sum(),
            Model::Language(language) | Model::Conflicting(language, _) => {
                language.trainable_parameters()
            }
        }
    }

    /// Returns the operations of one task, which is one virtual worker's round (§4.3). The count is
    /// the operations per example times the batch size and the steps. For an MLP, an example takes
    /// 3 times the sum of 2 * inputs * outputs over the layers. Reward programs count with all their fuel.
    #[must_use]
    pub fn task_ops(&self) -> u64 {
        let of_layer = |&(inputs, outputs): &(u32, u32)| 6 * u64::from(inputs) * u64::from(outputs);
        let example: u64 = match &self.model {
            Model::Perceptron(_) => self.layer_dims().iter().map(of_layer).sum(),
            Model::Language(language) | Model::Conflicting(language, _) => {
                let work =
                    u64::from(language.mean_work()) + language.fuel_work(language.reward_fuel());
                language.token_ops().saturating_mul(work)
            }
        };
        example.saturating_mul(u64::from(self.batch) * u64::from(self.steps_per_round))
    }

    /// Returns the operations of one task for which deadlines allow, which count int8 like f32.
    #[must_use]
    pub fn deadline_ops(&self) -> u128 {
        self.as_in_f32(self.task_ops().into())
    }

    /// Works like [`LanguageSpec::as_in_f32`], and does not change the amount for an MLP.
    #[must_use]
    pub fn as_in_f32(&self, billed: u128) -> u128 {
        self.language().map_or(billed, |language| language.as_in_f32(billed))
    }

    /// Returns the credit that a machine earns for one verified task, in micro-ut (§4.1, kappa
    /// 1/16).
    #[must_use]
    pub fn credit_micro_ut(&self) -> u128 {
        crate::credit::credit_micro_ut(self.task_ops(), KAPPA_DENSE_Q32)
    }

    /// Returns the number of segments that can be challenged, which is virtual workers times
    /// rounds.
    #[must_use]
    pub fn segments(&self) -> u64 {
        u64::from(self.virtual_workers) * u64::from(self.rounds)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn digits() -> TrainingSpec {
        TrainingSpec {
            dataset: [1; 32],
            dataset_bytes: 250_000,
            model: Model::Perceptron(PerceptronSpec {
                features: 64,
                classes: 10,
                feature_scale: 16,
                validate_every: 5,
                hidden: vec![128, 32],
                learning_rate_e6: 50_000,
                momentum_e6: 900_000,
                weight_decay_e6: 0,
                clip_norm_e6: E6,
                target_e6: 900_000,
            }),
            batch: 32,
            virtual_workers: 28,
            rounds: 10,
            steps_per_round: 60,
            outer_rate_e6: 700_000,
            outer_momentum_e6: 500_000,
            seed: 1,
            spot_checks: 8,
            sync: Synchronisation::Rounds,
        }
    }

    #[test]
    fn sums_of_a_small_training() {
        let spec = digits();
        assert_eq!(spec.validate(), Ok(()));
        assert_eq!(spec.layer_dims(), [(64, 128), (128, 32), (32, 10)]);
        assert_eq!(spec.parameters(), 64 * 128 + 128 + 128 * 32 + 32 + 320 + 10);
        assert_eq!(spec.task_ops(), 6 * (64 * 128 + 128 * 32 + 320) * 32 * 60);
        assert_eq!(spec.credit_micro_ut(), u128::from(spec.task_ops()) / 16 / 432_000);
        assert_eq!(spec.segments(), 280);

        let linear = TrainingSpec {
            model: Model::Perceptron(PerceptronSpec {
                hidden: vec![],
                ..spec.perceptron().clone()
            }),
            ..spec
        };
        assert_eq!(linear.layer_dims(), [(64, 10)]);
    }

    #[test]
    fn the_stored_form_keeps_every_field() {
        let perceptron = PerceptronSpec {
            weight_decay_e6: 7,
            target_e6: 930_000,
            ..digits().perceptron().clone()
        };
        let spec = TrainingSpec { model: Model::Perceptron(perceptron), ..digits() };
        assert_eq!(TrainingSpec::from(stored::StoredSpec::from(spec.clone())), spec);
    }

    #[test]
    fn the_largest_spec_overflows_nothing() {
        let spec = TrainingSpec {
            model: Model::Perceptron(PerceptronSpec {
                features: FEATURES_MAX,
                classes: CLASSES_MAX,
                hidden: vec![HIDDEN_WIDTH_MAX; HIDDEN_LAYERS_MAX],
                ..digits().perceptron().clone()
            }),
            batch: BATCH_MAX,
            steps_per_round: STEPS_PER_ROUND_MAX,
            ..digits()
        };
        assert_eq!(spec.validate(), Ok(()));
        assert!(spec.task_ops() < 1 << 52);
    }

    #[test]
    fn errors_name_the_parameter_that_is_out_of_range() {
        let assert_error = |change: fn(&mut TrainingSpec), expect: &str| {
            let mut spec = digits();
            change(&mut spec);
            assert_eq!(spec.validate().err().map(|e| e.to_string()).as_deref(), Some(expect));
        };
        assert_error(|s| s.dataset_bytes = 0, "dataset_bytes is 0, must be 1 to 268435456");
        assert_error(
            |s| s.perceptron_mut().unwrap().features = 4097,
            "features is 4097, must be 1 to 4096",
        );
        assert_error(
            |s| s.perceptron_mut().unwrap().classes = 1,
            "classes is 1, must be 2 to 1000",
        );
        assert_error(
            |s| s.perceptron_mut().unwrap().feature_scale = 0,
            "feature_scale is 0, must be 1 to 16777216",
        );
        assert_error(
            |s| s.perceptron_mut().unwrap().validate_every = 1,
            "validate_every is 1, must be 2 to 1000",
        );
        assert_error(
            |s| s.perceptron_mut().unwrap().hidden = vec![1; 5],
            "the model has 5 hidden layers, but at most 4 are allowed",
        );
        assert_error(
            |s| s.perceptron_mut().unwrap().hidden = vec![8, 0],
            "hidden width is 0, must be 1 to 4096",
        );
        assert_error(
            |s| s.perceptron_mut().unwrap().learning_rate_e6 = 0,
            "learning_rate_e6 is 0, must be 1 to 10000000",
        );
        assert_error(
            |s| s.perceptron_mut().unwrap().momentum_e6 = E6,
            "momentum_e6 is 1000000, must be 0 to 999999",
        );
        assert_error(
            |s| s.perceptron_mut().unwrap().weight_decay_e6 = E6 + 1,
            "weight_decay_e6 is 1000001, must be 0 to 1000000",
        );
        assert_error(
            |s| s.perceptron_mut().unwrap().clip_norm_e6 = u32::MAX,
            "clip_norm_e6 is 4294967295, must be 0 to 1000000000",
        );
        assert_error(|s| s.batch = 1025, "batch is 1025, must be 1 to 1024");
        assert_error(|s| s.virtual_workers = 257, "virtual_workers is 257, must be 1 to 256");
        assert_error(|s| s.rounds = 0, "rounds is 0, must be 1 to 1000");
        assert_error(
            |s| s.steps_per_round = 10_001,
            "steps_per_round is 10001, must be 1 to 10000",
        );
        assert_error(|s| s.outer_rate_e6 = 0, "outer_rate_e6 is 0, must be 1 to 10000000");
        assert_error(
            |s| s.outer_momentum_e6 = E6,
            "outer_momentum_e6 is 1000000, must be 0 to 999999",
        );
        assert_error(
            |s| s.perceptron_mut().unwrap().target_e6 = E6 + 1,
            "target_e6 is 1000001, must be 0 to 1000000",
        );
        assert_error(|s| s.spot_checks = 1025, "spot_checks is 1025, must be 0 to 1024");
    }
}
