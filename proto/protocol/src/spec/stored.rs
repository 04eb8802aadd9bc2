//! The serialised form of a [`TrainingSpec`], in which the MLP's fields are interleaved with the
//! common ones.
//!
//! This layout is frozen. Its postcard encoding is part of the state root, and its JSON encoding is
//! in the metadata of model files, so neither the order nor the names of the fields may change.

use serde::{Deserialize, Serialize};

use super::{Model, PerceptronSpec, TrainingSpec};
use crate::{
    Hash,
    language::{BuyerRewards, LanguageSpec, Objective, TrainingOptions},
    steps::Synchronisation,
};

#[derive(Serialize, Deserialize)]
#[serde(rename = "TrainingSpec")]
pub(super) struct StoredSpec {
    dataset: Hash,
    dataset_bytes: u64,
    features: u32,
    classes: u32,
    feature_scale: u32,
    validate_every: u32,
    model: StoredModel,
    learning_rate_e6: u32,
    momentum_e6: u32,
    weight_decay_e6: u32,
    clip_norm_e6: u32,
    batch: u32,
    virtual_workers: u32,
    rounds: u32,
    steps_per_round: u32,
    outer_rate_e6: u32,
    outer_momentum_e6: u32,
    target_e6: u32,
    seed: u64,
    spot_checks: u32,
}

#[derive(Serialize, Deserialize)]
#[serde(rename = "Model")]
enum StoredModel {
    Perceptron {
        hidden: Vec<u32>,
    },
    Language(Box<LanguageSpec>),
    StepSynchronous {
        language: Box<LanguageSpec>,
        seeded: bool,
    },
    /// A language model with other than the default options. `seeded` is absent in rounds.
    WithOptions {
        language: Box<LanguageSpec>,
        seeded: Option<bool>,
        options: TrainingOptions,
    },
    WithObjective {
        language: Box<LanguageSpec>,
        seeded: Option<bool>,
        options: TrainingOptions,
        objective: Objective,
    },
    Sharded {
        language: Box<LanguageSpec>,
        seeded: Option<bool>,
        options: TrainingOptions,
    },
    WithBuyerRewards {
        language: Box<LanguageSpec>,
        seeded: Option<bool>,
        options: TrainingOptions,
        objective: Objective,
        terms: BuyerRewards,
    },
}

impl From<StoredSpec> for TrainingSpec {
    fn from(stored: StoredSpec) -> Self {
        let with_options = |mut language: Box<LanguageSpec>, seeded: Option<bool>, options| {
            language.options = options;
            let sync = seeded.map(|seeded| Synchronisation::Step { seeded });
            (Vec::new(), Some(language), sync.unwrap_or(Synchronisation::Rounds))
        };
        let (hidden, language, sync) = match stored.model {
            StoredModel::Perceptron { hidden } => (hidden, None, Synchronisation::Rounds),
            StoredModel::Language(language) => {
                (Vec::new(), Some(language), Synchronisation::Rounds)
            }
            StoredModel::StepSynchronous { language, seeded } => {
                (Vec::new(), Some(language), Synchronisation::Step { seeded })
            }
            StoredModel::WithOptions { language, seeded, options } => {
                with_options(language, seeded, options)
            }
            StoredModel::Sharded { language, seeded, options } => {
                with_options(language, seeded, TrainingOptions { sharded: true, ..options })
            }
            StoredModel::WithObjective { language, seeded, options, objective } => {
                with_options(language, seeded, TrainingOptions { objective, ..options })
            }
            StoredModel::WithBuyerRewards { language, seeded, options, objective, terms } => {
                let options = TrainingOptions { objective, buyer_rewards: Some(terms), ..options };
                with_options(language, seeded, options)
            }
        };
        let perceptron = PerceptronSpec {
            features: stored.features,
            classes: stored.classes,
            feature_scale: stored.feature_scale,
            validate_every: stored.validate_every,
            hidden,
            learning_rate_e6: stored.learning_rate_e6,
            momentum_e6: stored.momentum_e6,
            weight_decay_e6: stored.weight_decay_e6,
            clip_norm_e6: stored.clip_norm_e6,
            target_e6: stored.target_e6,
        };
        Self {
            dataset: stored.dataset,
            dataset_bytes: stored.dataset_bytes,
            model: Model::from_parts(perceptron, language),
            batch: stored.batch,
            virtual_workers: stored.virtual_workers,
            rounds: stored.rounds,
            steps_per_round: stored.steps_per_round,
            outer_rate_e6: stored.outer_rate_e6,
            outer_momentum_e6: stored.outer_momentum_e6,
            seed: stored.seed,
            spot_checks: stored.spot_checks,
            sync,
        }
    }
}

impl From<TrainingSpec> for StoredSpec {
    fn from(spec: TrainingSpec) -> Self {
        let perceptron = spec.perceptron().clone();
        let model = match spec.model {
            Model::Perceptron(_) => StoredModel::Perceptron { hidden: perceptron.hidden },
            Model::Language(language) | Model::Conflicting(language, _) => {
                let seeded = match spec.sync {
                    Synchronisation::Rounds => None,
                    Synchronisation::Step { seeded } => Some(seeded),
                };
                match (seeded, language.options) {
                    (
                        _,
                        options @ TrainingOptions { objective, buyer_rewards: Some(terms), .. },
                    ) => StoredModel::WithBuyerRewards {
                        language,
                        seeded,
                        options,
                        objective,
                        terms,
                    },
                    (_, options @ TrainingOptions { objective, .. }) if !objective.is_sft() => {
                        StoredModel::WithObjective { language, seeded, options, objective }
                    }
                    (_, options) if options.sharded => {
                        StoredModel::Sharded { language, seeded, options }
                    }
                    (_, options) if !options.is_default() => {
                        StoredModel::WithOptions { language, seeded, options }
                    }
                    (None, _) => StoredModel::Language(language),
                    (Some(seeded), _) => StoredModel::StepSynchronous { language, seeded },
                }
            }
        };
        Self {
            dataset: spec.dataset,
            dataset_bytes: spec.dataset_bytes,
            features: perceptron.features,
            classes: perceptron.classes,
            feature_scale: perceptron.feature_scale,
            validate_every: perceptron.validate_every,
            model,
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
        }
    }
}
