//! Accuracy and loss of a table model's checkpoints on its training and validation rows, for the
//! charts of `open`.

use matrixai_client::convert;
use matrixai_pages::{CheckpointFit, FitMetrics};
use matrixai_proto::v1;
use matrixai_protocol::spec::TrainingSpec;
use matrixai_training::{
    dataset::{Dataset, Labels, Rows},
    model,
    throttle::unthrottled,
    weights::Weights,
};

/// Evaluates each checkpoint; `None` if the dataset or a checkpoint does not match the
/// specification.
pub(super) fn of(
    spec: &v1::TrainingSpec,
    dataset: &[u8],
    checkpoints: &[(u32, Vec<u8>)],
) -> Option<Vec<CheckpointFit>> {
    let spec = convert::spec(spec).ok()?;
    let data = Dataset::parse(dataset, &spec).ok()?;
    // A large training set is represented by the tenth of it that the workers evaluate too.
    let training = if data.train.len() <= TRAINING_ROWS_MAX { &data.train } else { &data.monitor };
    let evaluate = |(round, bytes): &(u32, Vec<u8>)| {
        let weights = Weights::from_bytes(&spec, bytes).ok()?;
        let (training, validation) =
            (fit(&spec, &weights, training)?, fit(&spec, &weights, &data.validation)?);
        Some(CheckpointFit { round: *round, training, validation })
    };
    checkpoints.iter().map(evaluate).collect()
}

/// The size of the largest training set that is evaluated in full, in rows.
const TRAINING_ROWS_MAX: usize = 10_000;

fn fit(spec: &TrainingSpec, weights: &Weights, rows: &Rows) -> Option<FitMetrics> {
    let features = (0..rows.len()).flat_map(|row| rows.row(row)).copied().collect();
    Some(FitMetrics {
        correct: model::correct(spec, weights, rows, &mut unthrottled).ok()?,
        rows: u32::try_from(rows.len()).ok()?,
        loss: mean_loss(
            &model::predict(spec, weights, features),
            spec.perceptron().classes as usize,
            rows.labels(),
        ),
        is_regression: matches!(rows.labels(), Labels::Values(_)),
    })
}

/// The cross-entropy in nats for classes, or the squared error of the standardised value, averaged
/// over the rows.
fn mean_loss(outputs: &[f32], width: usize, labels: &Labels) -> f64 {
    let loss = |(row, outputs): (usize, &[f32])| {
        let numbers = || outputs.iter().copied().map(f64::from);
        match labels {
            Labels::Classes(classes) => {
                let largest = numbers().fold(f64::NEG_INFINITY, f64::max);
                let log_sum =
                    largest + numbers().map(|logit| (logit - largest).exp()).sum::<f64>().ln();
                log_sum - f64::from(outputs[usize::from(classes[row])])
            }
            Labels::Values(values) => {
                (numbers().sum::<f64>() / width as f64 - f64::from(values[row])).powi(2)
            }
        }
    };
    outputs.chunks_exact(width).enumerate().map(loss).sum::<f64>() / labels.len().max(1) as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn losses_are_cross_entropy_and_squared_error() {
        // The first row is undecided, and the second is certain and right; its logit would overflow
        // without the shift.
        let classes = mean_loss(&[0.0, 0.0, 0.0, 1_000.0], 2, &Labels::Classes(vec![0, 1]));
        assert!((classes - 2_f64.ln() / 2.0).abs() < 1e-12, "{classes}");
        let values = mean_loss(&[1.0, 3.0, 0.0, 0.0], 2, &Labels::Values(vec![0.0, 0.0]));
        assert!((values - 2.0).abs() < 1e-12, "{values}");
    }
}
