//! Tests the backward pass against finite differences of an independent f64 model.
#![allow(clippy::unwrap_used)]
#![allow(clippy::disallowed_methods, reason = "no other machine reproduces the values of a test")]

use matrixai_protocol::philox::Draw;

use super::*;
use crate::throttle::unthrottled;
use crate::{Context, init};
use matrixai_protocol::spec::{Model, PerceptronSpec};

fn context() -> Context {
    let spec = TrainingSpec {
        dataset: [0; 32],
        dataset_bytes: 1,
        model: Model::Perceptron(PerceptronSpec {
            features: 5,
            classes: 3,
            feature_scale: 1,
            validate_every: 2,
            hidden: vec![9, 6],
            learning_rate_e6: 1,
            momentum_e6: 0,
            weight_decay_e6: 0,
            clip_norm_e6: 0,
            target_e6: 0,
        }),
        batch: 7,
        virtual_workers: 1,
        rounds: 1,
        steps_per_round: 1,
        outer_rate_e6: 1,
        outer_momentum_e6: 0,
        seed: 0,
        spot_checks: 0,
        sync: Default::default(),
    };
    Context { spec, job: [1; 20], beacon: [2; 32] }
}

/// Computes the mean loss in f64, directly from the parameters in canonical order.
fn loss(spec: &TrainingSpec, numbers: &[f64], rows: &[f32], labels: &Labels) -> f64 {
    let mut total = 0.0;
    for (at, row) in rows.chunks(spec.perceptron().features as usize).enumerate() {
        let mut x: Vec<f64> = row.iter().map(|&x| f64::from(x)).collect();
        let mut rest = numbers;
        let dims = spec.layer_dims();
        for (l, &(inputs, outputs)) in dims.iter().enumerate() {
            let (weight, after) = rest.split_at((inputs * outputs) as usize);
            let (bias, after) = after.split_at(outputs as usize);
            rest = after;
            let sum = |w: &[f64], b: f64| b + w.iter().zip(&x).map(|(w, x)| w * x).sum::<f64>();
            x = weight.chunks(inputs as usize).zip(bias).map(|(w, &b)| sum(w, b)).collect();
            if l + 1 < dims.len() {
                x.iter_mut().for_each(|z| *z = z.max(0.0));
            }
        }
        total += match labels {
            Labels::Classes(of) => {
                x.iter().map(|z| z.exp()).sum::<f64>().ln() - x[usize::from(of[at])]
            }
            Labels::Values(values) => {
                x.iter().map(|z| (z - f64::from(values[at])).powi(2) / 2.0).sum()
            }
        };
    }
    total / labels.len() as f64
}

#[test]
fn gradients_agree_with_finite_differences() {
    let mut rng = Draw::new(&[5; 32], 0);
    check_gradients(&Labels::Classes((0..7).map(|_| rng.below(3) as u16).collect()));
    check_gradients(&Labels::Values(
        (0..7).map(|_| rng.below(1001) as f32 / 250.0 - 2.0).collect(),
    ));
}

fn check_gradients(labels: &Labels) {
    /// The step of the central differences, whose truncation error is about STEP² and whose f64
    /// rounding error is 1e-16 / STEP.
    const STEP: f64 = 1e-5;
    let ctx = context();
    let spec = &ctx.spec;
    let mut rng = Draw::new(&[4; 32], 0);
    // Perturb the parameters, because zero biases would leave their gradients untested.
    let theta: Vec<f32> =
        init::weights(&ctx).as_slice().iter().map(|w| w + rng.below(99) as f32 * 1e-3).collect();
    let rows: Vec<f32> = (0..7 * 5).map(|_| rng.below(1001) as f32 / 500.0 - 1.0).collect();

    let net = Net::from_weights(spec, &Weights::new(theta.clone()));
    let mut gradients = Net::zeros(spec);
    let (mut buffers, mut free) = (PassBuffers::default(), unthrottled);
    let mut meter = Meter::new(&mut free);
    net.forward(&rows, &mut buffers, &mut meter).unwrap();
    net.backward(&rows, labels, &mut buffers, &mut gradients, &mut meter).unwrap();

    let mut numbers: Vec<f64> = theta.iter().map(|&w| f64::from(w)).collect();
    let mut largest = 0.0f64;
    for (i, &got) in gradients.to_weights().as_slice().iter().enumerate() {
        let at = numbers[i];
        numbers[i] = at + STEP;
        let above = loss(spec, &numbers, &rows, labels);
        numbers[i] = at - STEP;
        let below = loss(spec, &numbers, &rows, labels);
        numbers[i] = at;
        let want = (above - below) / (2.0 * STEP);
        largest = largest.max(want.abs());
        assert!((f64::from(got) - want).abs() < 2e-6, "number {i}: {got}, not {want}");
    }
    assert!(largest > 0.05, "the check saw real slopes: {largest}");
    let squares: f64 =
        gradients.to_weights().as_slice().iter().map(|&g| f64::from(g).powi(2)).sum();
    let got = f64::from(gradients.square_sum(&mut Vec::new()));
    assert!((got - squares).abs() < 1e-6 * squares, "{got}, not {squares}");
}

#[test]
fn internal_layout_and_canonical_order_round_trip() {
    let ctx = context();
    let weights = init::weights(&ctx);
    let net = Net::from_weights(&ctx.spec, &weights);
    assert_eq!(net.to_weights(), weights);
    // This is weight[out = 2][in = 4] of the first layer.
    assert_eq!(net.layers[0].weights[4 * 9 + 2].to_bits(), weights.as_slice()[2 * 5 + 4].to_bits());
}

#[test]
fn values_are_scored_by_the_variance_that_is_explained() {
    let values = [-1.0, 1.0, -1.0, 1.0, -1.0, 1.0, -1.0, 1.0, -1.0, 1.0];
    // The ten values have a variance of 1.
    for (errors, rows) in [(0.0, 10), (2.4, 7), (10.0, 0), (70.0, 0), (f32::NAN, 0)] {
        assert_eq!(explained(errors, &values), rows, "{errors}");
    }
    assert_eq!(explained(0.0, &[3.0; 5]), 0, "there was nothing to explain");
    // A single f32 accumulator would stop growing at 2^24.
    let mut sum = Sum::default();
    (0..20_000_000).for_each(|_| sum.add(1.0));
    assert_eq!(sum.total(), 2e7);
}
