//! Tests that the training code accepts the prepared datasets and learns classification and
//! regression from them.

use crate::support;
use matrixai_protocol::spec::{Model, PerceptronSpec, TrainingSpec};
use matrixai_tables::{LabelColumn, TableOptions, default_spec, prepare_table};
use matrixai_training::{Context, dataset::Dataset, throttle::unthrottled, verify::recompute};

/// Returns the validation accuracy of a training run with the default settings.
fn accuracy(table: &str, label: &str) -> f64 {
    let options = TableOptions::of(LabelColumn::Named(label.to_owned()));
    let prepared = prepare_table(table.as_bytes(), &options).unwrap();
    let spec = default_spec(&prepared, options.validate_every);
    assert_eq!(spec.validate(), Ok(()));
    let scaled = TrainingSpec {
        model: Model::Perceptron(PerceptronSpec { feature_scale: 2, ..spec.perceptron().clone() }),
        ..spec.clone()
    };
    assert!(
        Dataset::parse(&prepared.bytes, &scaled)
            .is_err_and(|error| error.to_string().contains("already scaled"))
    );
    assert!(Dataset::parse(&prepared.bytes[..prepared.bytes.len() - 1], &spec).is_err());
    let data = Dataset::parse(&prepared.bytes, &spec).unwrap();
    let context = Context { spec, job: [7; 20], beacon: [1; 32] };
    let done = recompute(&context, &data, &|_, _| [0; 32], &mut unthrottled).unwrap();
    f64::from(done.correct_last) / data.validation.len() as f64
}

#[test]
fn classes_are_learnt() {
    let accuracy = accuracy(&support::tables()[0].1.csv(",", "\n"), "target");
    assert!(accuracy >= 0.9, "{accuracy}");
}

#[test]
fn values_are_learnt() {
    let row = |at: usize| {
        let (a, b) = (at * 37 % 101, at * 53 % 97);
        format!("{a},{b},{}.5\n", 3 * a + 1000 - 2 * b)
    };
    let table: String = std::iter::once("a,b,y\n".to_owned()).chain((0..300).map(row)).collect();
    let explained = accuracy(&table, "y");
    assert!(explained >= 0.95, "{explained}");
}
