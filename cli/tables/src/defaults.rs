//! The default training spec for a table.
//!
//! The values were chosen with `bench/tables.py`, which compares them with scikit-learn's
//! `MLPClassifier`.

use crate::{PredictionTask, PreparedTable};
use matrixai_protocol::{
    sha256,
    spec::{E6, Model, PerceptronSpec, STEPS_PER_ROUND_MAX, TrainingSpec},
};

const ROUNDS: u32 = 10;
const BATCH: usize = 32;
/// The number of epochs over all virtual workers together. `STEPS_MIN` is the minimum number of
/// steps per round.
const EPOCHS: usize = 60;
const STEPS_MIN: usize = 40;
/// The row count from which a table counts as large. With three machines, each runs one virtual
/// worker for a small table and several for a large one, so that faster machines can take more.
const SMALL_ROWS: usize = 5_000;
const VIRTUAL_WORKERS: [u32; 2] = [3, 12];

/// Returns the default training spec for a table's dataset, in which every `validate_every`-th row
/// is used for validation.
#[must_use]
pub fn default_spec(prepared: &PreparedTable, validate_every: u32) -> TrainingSpec {
    let outputs = match prepared.recipe.task {
        PredictionTask::Classification => prepared.recipe.classes.len() as u32,
        // A spec needs at least two outputs. For regression both learn the value, and the
        // prediction is their mean.
        PredictionTask::Regression => 2,
    };
    let features = prepared.recipe.features.len() as u32;
    let virtual_workers = VIRTUAL_WORKERS[usize::from(prepared.rows >= SMALL_ROWS)];
    let steps = prepared.rows * EPOCHS / (BATCH * ROUNDS as usize * virtual_workers as usize);
    TrainingSpec {
        dataset: sha256(&[&prepared.bytes]),
        dataset_bytes: prepared.bytes.len() as u64,
        model: Model::Perceptron(PerceptronSpec {
            features,
            classes: outputs,
            feature_scale: 1,
            validate_every,
            hidden: vec![(2 * (features + outputs)).next_power_of_two().clamp(64, 256)],
            learning_rate_e6: 20_000,
            momentum_e6: 900_000,
            weight_decay_e6: 1_000,
            clip_norm_e6: E6,
            target_e6: 0,
        }),
        batch: BATCH as u32,
        virtual_workers,
        rounds: ROUNDS,
        steps_per_round: steps.clamp(STEPS_MIN, STEPS_PER_ROUND_MAX as usize) as u32,
        outer_rate_e6: E6,
        outer_momentum_e6: 0,
        seed: 0,
        spot_checks: 1,
        sync: Default::default(),
    }
}
