//! Tests that the shipped digits dataset parses as the examples declare it, and that a short
//! training run on it is well above chance.
#![allow(clippy::unwrap_used)]

mod support;

use std::path::Path;

use matrixai_protocol::spec::{Model, PerceptronSpec, TrainingSpec};
use matrixai_training::dataset::Dataset;
use matrixai_training::throttle::unthrottled;
use matrixai_training::verify::recompute;
use support::{context, spec};

#[test]
fn digits_are_learnt_in_two_short_rounds() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy/examples/digits.csv.gz");
    let spec = TrainingSpec {
        model: Model::Perceptron(PerceptronSpec {
            features: 64,
            classes: 10,
            hidden: vec![128, 64],
            weight_decay_e6: 0,
            ..spec().perceptron().clone()
        }),
        batch: 32,
        virtual_workers: 28,
        rounds: 2,
        steps_per_round: 20,
        ..spec()
    };
    let data = Dataset::parse(&std::fs::read(path).unwrap(), &spec).unwrap();
    assert_eq!((data.train.len(), data.validation.len(), data.monitor.len()), (1438, 359, 143));
    let run = recompute(&context(spec), &data, &|_, _| [0; 32], &mut unthrottled).unwrap();
    assert!(run.correct_last > 310, "{} of 359", run.correct_last);
}
