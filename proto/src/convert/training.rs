//! Conversions for the specification of a training job.

use super::{BadMessage, bytes};
use crate::v1;
use matrixai_protocol::{
    spec::{Model, PerceptronSpec, TrainingSpec},
    steps::Synchronisation,
};

impl TryFrom<v1::TrainingSpec> for TrainingSpec {
    type Error = BadMessage;

    fn try_from(wire: v1::TrainingSpec) -> Result<Self, BadMessage> {
        let dataset = bytes("dataset", &wire.dataset)?;
        let language = match wire.language {
            None => None,
            Some(_) if !wire.hidden.is_empty() => return Err(BadMessage::TwoModels),
            Some(language) => Some(Box::new((*language).try_into()?)),
        };
        let perceptron = PerceptronSpec {
            features: wire.features,
            classes: wire.classes,
            feature_scale: wire.feature_scale,
            validate_every: wire.validate_every,
            hidden: wire.hidden,
            learning_rate_e6: wire.learning_rate_e6,
            momentum_e6: wire.momentum_e6,
            weight_decay_e6: wire.weight_decay_e6,
            clip_norm_e6: wire.clip_norm_e6,
            target_e6: wire.target_e6,
        };
        Ok(Self {
            dataset,
            dataset_bytes: wire.dataset_bytes,
            model: Model::from_parts(perceptron, language),
            batch: wire.batch,
            virtual_workers: wire.virtual_workers,
            rounds: wire.rounds,
            steps_per_round: wire.steps_per_round,
            outer_rate_e6: wire.outer_rate_e6,
            outer_momentum_e6: wire.outer_momentum_e6,
            seed: wire.seed,
            spot_checks: wire.spot_checks,
            sync: wire.step_sync.map_or(Synchronisation::Rounds, |v1::StepSync { seeded }| {
                Synchronisation::Step { seeded }
            }),
        })
    }
}

impl From<&TrainingSpec> for v1::TrainingSpec {
    fn from(spec: &TrainingSpec) -> Self {
        let perceptron = spec.perceptron();
        Self {
            dataset: spec.dataset.to_vec(),
            dataset_bytes: spec.dataset_bytes,
            features: perceptron.features,
            classes: perceptron.classes,
            feature_scale: perceptron.feature_scale,
            validate_every: perceptron.validate_every,
            hidden: perceptron.hidden.clone(),
            language: spec.language().map(|language| Box::new(language.into())),
            learning_rate_e6: perceptron.learning_rate_e6,
            momentum_e6: perceptron.momentum_e6,
            weight_decay_e6: perceptron.weight_decay_e6,
            clip_norm_e6: perceptron.clip_norm_e6,
            batch: spec.batch,
            virtual_workers: spec.virtual_workers,
            rounds: spec.rounds,
            steps_per_round: spec.steps_per_round,
            outer_rate_e6: spec.outer_rate_e6,
            outer_momentum_e6: spec.outer_momentum_e6,
            target_e6: perceptron.target_e6,
            seed: spec.seed,
            spot_checks: spec.spot_checks,
            step_sync: match spec.sync {
                Synchronisation::Rounds => None,
                Synchronisation::Step { seeded } => Some(v1::StepSync { seeded }),
            },
        }
    }
}
