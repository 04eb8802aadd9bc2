//! Derives the training specification and the order of a table's training job from its job file.

use super::job_file::{JobFile, TrainingSection};
use crate::{Error, Result, money, training::millionths};
use matrixai_proto::v1;
use matrixai_protocol::spec::{Model, PerceptronSpec, TrainingSpec};

/// The default number of machines and, below, the minimum default rental time.
pub(super) const DEFAULT_MACHINES: u32 = 3;
pub(super) const MIN_DURATION_S: u64 = 600;
/// The factor by which the default rental time exceeds the estimated training time.
const DURATION_MARGIN: u64 = 5;
/// The assumed speed of a typical machine, in operations per second, and, below, the fixed overhead
/// per round.
const OPS_PER_S: u64 = 2_000_000_000;
const ROUND_S: u64 = 2;

/// Estimates the training time on typical machines, in seconds.
pub(super) fn expected_s(spec: &v1::TrainingSpec, machines: u32) -> Result<u64> {
    let spec = crate::convert::spec(spec)?;
    let ops = u128::from(spec.task_ops()) * u128::from(spec.segments());
    let computing = ops / (u128::from(OPS_PER_S) * u128::from(machines.max(1)));
    Ok(u64::try_from(computing).unwrap_or(u64::MAX / 2) + ROUND_S * u64::from(spec.rounds))
}

pub(super) fn order(file: &JobFile, expected_s: u64) -> Result<v1::OrderTerms> {
    const DAY_S: u64 = 86_400;
    const HOUR_S: u128 = 3_600;
    let order = &file.order;
    let machines = order.machines.unwrap_or(DEFAULT_MACHINES);
    let duration_s = order
        .duration_s
        .unwrap_or_else(|| (DURATION_MARGIN * expected_s).clamp(MIN_DURATION_S, DAY_S));
    let total = match (&order.total_limit, order.own_machines) {
        (Some(total), false) => money::parse_mai(total)?,
        (None, true) if order.price_limit.is_none() => 0,
        (None, false) => {
            return Err(Error::usage(
                "[order] has no `total_limit`: set the most that the job may cost, or `own_machines = true`",
            ));
        }
        (_, true) => return Err(crate::training::options::spending_limit_refusal()),
    };
    let price = match &order.price_limit {
        Some(price) => money::parse_mai(price)?,
        // The default price limit spreads the total over the whole rental, leaving a tenth for the
        // fee.
        None => {
            total / 10 * 9 * HOUR_S / (u128::from(machines.max(1)) * u128::from(duration_s.max(1)))
        }
    };
    Ok(v1::OrderTerms {
        machines,
        price_limit: price.to_string(),
        total_limit: total.to_string(),
        duration_s,
        start_deadline_s: order.start_deadline_s,
        query: order.query.clone(),
    })
}

/// Returns the default specification for a dataset of integers. These defaults must not change,
/// because existing job files rely on them.
pub(super) fn plain_spec() -> TrainingSpec {
    TrainingSpec {
        dataset: [0; 32],
        dataset_bytes: 0,
        model: Model::Perceptron(PerceptronSpec {
            features: 0,
            classes: 0,
            feature_scale: 1,
            validate_every: 5,
            hidden: vec![64],
            learning_rate_e6: 50_000,
            momentum_e6: 0,
            weight_decay_e6: 0,
            clip_norm_e6: 0,
            target_e6: 0,
        }),
        batch: 32,
        virtual_workers: 12,
        rounds: 12,
        steps_per_round: 100,
        outer_rate_e6: 1_000_000,
        outer_momentum_e6: 0,
        seed: 0,
        spot_checks: 1,
        sync: Default::default(),
    }
}

/// Builds the specification from the job file, taking absent values from `base`.
pub(super) fn spec(file: &JobFile, base: TrainingSpec) -> Result<v1::TrainingSpec> {
    let TrainingSection {
        batch, virtual_workers, rounds, steps_per_round, seed, spot_checks, ..
    } = file.training;
    let training = &file.training;
    let fraction = |name: &str, value: Option<f64>, default: u32| {
        value.map_or(Ok(default), |value| millionths(name, value))
    };
    let perceptron = base.perceptron();
    Ok(v1::TrainingSpec {
        dataset: base.dataset.to_vec(),
        dataset_bytes: base.dataset_bytes,
        features: perceptron.features,
        classes: perceptron.classes,
        feature_scale: perceptron.feature_scale,
        validate_every: perceptron.validate_every,
        hidden: file.model.hidden.clone().unwrap_or_else(|| base.hidden().to_vec()),
        learning_rate_e6: fraction(
            "training.learning_rate",
            training.learning_rate,
            perceptron.learning_rate_e6,
        )?,
        momentum_e6: fraction("training.momentum", training.momentum, perceptron.momentum_e6)?,
        weight_decay_e6: fraction(
            "training.weight_decay",
            training.weight_decay,
            perceptron.weight_decay_e6,
        )?,
        clip_norm_e6: fraction("training.clip_norm", training.clip_norm, perceptron.clip_norm_e6)?,
        batch: batch.unwrap_or(base.batch),
        virtual_workers: virtual_workers.unwrap_or(base.virtual_workers),
        rounds: rounds.unwrap_or(base.rounds),
        steps_per_round: steps_per_round.unwrap_or(base.steps_per_round),
        outer_rate_e6: fraction("training.outer_rate", training.outer_rate, base.outer_rate_e6)?,
        outer_momentum_e6: fraction(
            "training.outer_momentum",
            training.outer_momentum,
            base.outer_momentum_e6,
        )?,
        target_e6: fraction("training.target", training.target, perceptron.target_e6)?,
        seed,
        spot_checks: spot_checks.unwrap_or(base.spot_checks),
        language: None,
        step_sync: None,
    })
}

/// Runs the workers' checks on the specification and the data locally, before anything is uploaded.
pub(super) fn check(spec: &v1::TrainingSpec, data: &[u8]) -> Result<()> {
    if data.is_empty() {
        return Err(Error::usage("the data set cannot be used: it is empty"));
    }
    let spec = crate::convert::spec(spec)?;
    spec.validate()
        .map_err(|error| Error::usage(format!("the training job cannot be run: {error}")))?;
    matrixai_training::dataset::Dataset::parse(data, &spec)
        .map_err(|error| Error::usage(format!("the data set cannot be used: {error}")))?;
    Ok(())
}

/// Infers the number of features, the number of classes and the feature scale from a CSV of
/// integers.
pub(super) fn guess_shape(data: &[u8]) -> Result<(u32, u32, u32)> {
    let text = decompressed(data)?;
    let invalid = |line: usize| {
        Error::usage(format!(
            "line {line} of the data is not a list of comma-separated integers with the label last"
        ))
    };
    let (mut features, mut classes, mut scale) = (0, 0, 1);
    for (number, row) in text.lines().enumerate() {
        let mut cells: Vec<u32> = Vec::new();
        for cell in row.split(',') {
            cells.push(cell.trim().parse().map_err(|_| invalid(number + 1))?);
        }
        let label = cells.pop().ok_or_else(|| invalid(number + 1))?;
        features = cells.len() as u32;
        classes = classes.max(label.saturating_add(1));
        scale = cells.into_iter().fold(scale, u32::max);
    }
    if features == 0 {
        Err(Error::usage("the data set is empty"))
    } else {
        Ok((features, classes, scale))
    }
}

fn decompressed(data: &[u8]) -> Result<String> {
    use std::io::Read as _;
    const BYTES_MAX: u64 = 256 << 20;
    let mut text = String::new();
    let read = if data.starts_with(&[0x1f, 0x8b]) {
        flate2::read::MultiGzDecoder::new(data).take(BYTES_MAX).read_to_string(&mut text)
    } else {
        data.take(BYTES_MAX).read_to_string(&mut text)
    };
    read.map_err(|error| Error::usage(format!("the data set is not valid text: {error}")))?;
    Ok(text)
}
