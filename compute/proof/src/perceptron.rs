//! Evaluates the six conditions for an MLP from the weights of its checkpoints and the validation
//! rows.

use crate::{
    alignment::{self, LayerRanges},
    condition::{
        Condition,
        ConditionKind::{Approach, Continuity, Nearness, Progress},
        Threshold::{AtLeast, AtMost},
    },
    initial_weights::{self, Corner},
    trajectory::{self, Curves, FreshDistance, distance, fraction, squares},
};
use matrixai_protocol::{
    Hash, sha256,
    spec::{PerceptronSpec, TrainingSpec},
};
use matrixai_training::{
    Context,
    dataset::{Labels, Rows},
    init, model,
    throttle::unthrottled,
    weights::Weights,
};

/// The limits on the checkpoints that are read: their number, their total weights, and the
/// multiplications to evaluate them on the validation rows.
const READ_MAX: u64 = 65;
const READ_WEIGHTS_MAX: u64 = 1 << 24;
const READ_PRODUCTS_MAX: u64 = 1 << 33;
/// The minimum number of checkpoints for V5. From this number on, one swapped pair of neighbours
/// still leaves Spearman's correlation above 0.95.
const CHECKPOINTS_MIN: usize = 8;
/// The minimum number of validation rows for condition V1, which tests that training made progress.
const ROWS_MIN: usize = 30;
/// If guessing is more accurate than this, an untrained model's accuracy depends too much on luck
/// to be tested.
const CHANCE_MAX: f64 = 0.2;
/// The number of fresh initialisations that the final weights are aligned to.
/// `ALIGNMENT_PRODUCTS_MAX` roughly limits the multiplications of one pass.
const ALIGNMENTS: u8 = 4;
const ALIGNMENT_PRODUCTS_MAX: u64 = 1 << 26;

/// Returns the rounds whose checkpoints the conditions read, in ascending order. For a large job,
/// these are the first, the last and evenly spaced ones in between.
#[must_use]
pub fn rounds_read(spec: &TrainingSpec, validation: &Rows) -> Vec<u32> {
    let weights = READ_WEIGHTS_MAX.min(READ_PRODUCTS_MAX / validation.len().max(1) as u64);
    let gaps = ((weights / spec.parameters()).clamp(2, READ_MAX) as u32 - 1).min(spec.rounds);
    (0..=gaps).map(|gap| gap * spec.rounds / gaps).collect()
}

/// Evaluates V1 to V6 and returns them with their curves. `read` holds the finite weights of
/// [`rounds_read`], and `hashes` the hashes of all checkpoints.
///
/// # Panics
/// Panics if `read` does not match [`rounds_read`].
#[must_use]
pub fn conditions(
    context: &Context,
    validation: &Rows,
    read: &[Weights],
    hashes: &[Hash],
) -> (Vec<Condition>, Curves) {
    let spec = &context.spec;
    let points: Vec<&[f32]> = read.iter().map(Weights::as_slice).collect();
    let accuracy =
        |weights| f64::from(correct(spec, weights, validation)) / validation.len() as f64;
    let accuracies: Vec<f64> = read.iter().map(accuracy).collect();
    let loss = accuracies.iter().map(|accuracy| 1.0 - accuracy).collect();
    let curves = Curves { rounds: rounds_read(spec, validation), loss, ..Curves::through(&points) };
    let layers = alignment::layers(spec);
    let corner = |layer: &LayerRanges| {
        Corner::of(&points[0][layer.weights.clone()], layer.inputs, deviation(layer))
    };
    let corners: Vec<Corner> = layers.iter().map(corner).collect();
    let rises = curves.distances.windows(2).map(|pair| (pair[1] - pair[0]) / curves.distances[0]);
    let approach = [curves.approach(), AtMost(0.02).on_worst("rise / first distance", rises)];
    let conditions = vec![
        progress(spec, validation, &accuracies),
        continuity(spec, &layers, &points, &curves, hashes),
        initial_weights::distribution(&corners),
        initial_weights::independence(&corners),
        Condition::from_statistics(Approach, approach)
            .require_sample(read.len() >= CHECKPOINTS_MIN),
        nearness(context, &layers, points[0], points[points.len() - 1]),
    ];
    (conditions, curves)
}

pub(crate) fn correct(spec: &TrainingSpec, weights: &Weights, rows: &Rows) -> u32 {
    model::correct(spec, weights, rows, &mut unthrottled)
        .expect("an unthrottled computation cannot be cancelled")
}

/// Evaluates V1. For a regression, accuracy means the fraction of the variance that is explained.
fn progress(spec: &TrainingSpec, validation: &Rows, accuracies: &[f64]) -> Condition {
    let (first, last, target) =
        (accuracies[0], accuracies[accuracies.len() - 1], fraction(spec.perceptron().target_e6));
    let chance = chance(spec, validation).filter(|&chance| chance <= CHANCE_MAX);
    let mut best = first;
    let drawdowns = accuracies.iter().map(|&accuracy| {
        best = best.max(accuracy);
        best - accuracy
    });
    let noise = 5.0 * (last * (1.0 - last) / validation.len() as f64).sqrt();
    let statistics = [
        Some(
            AtLeast((0.5 * (target - chance.unwrap_or(first))).max(0.0))
                .on("gain in accuracy", last - first),
        ),
        AtMost(noise.max(0.12)).on_worst("drawdown", drawdowns),
        chance.map(|chance| AtMost(chance + 0.15).on("first accuracy", first)),
        (target > 0.0).then(|| AtLeast(target - 0.02).on("last accuracy", last)),
    ];
    Condition::from_statistics(Progress, statistics).require_sample(validation.len() >= ROWS_MIN)
}

/// Returns the accuracy of always predicting the most common class.
fn chance(spec: &TrainingSpec, validation: &Rows) -> Option<f64> {
    let Labels::Classes(labels) = validation.labels() else { return None };
    let mut counts = vec![0u32; spec.perceptron().classes as usize];
    labels.iter().for_each(|&label| counts[usize::from(label)] += 1);
    counts.into_iter().max().map(|largest| f64::from(largest) / labels.len() as f64)
}

fn continuity(
    spec: &TrainingSpec,
    layers: &[LayerRanges],
    points: &[&[f32]],
    curves: &Curves,
    hashes: &[Hash],
) -> Condition {
    // This is the distance that a round of SGD travels along a gradient of norm 1.
    let PerceptronSpec { learning_rate_e6, momentum_e6, weight_decay_e6, clip_norm_e6, .. } =
        *spec.perceptron();
    let inner = f64::from(spec.steps_per_round) * fraction(learning_rate_e6)
        / (1.0 - fraction(momentum_e6));
    let bounds = trajectory::outer_step_bounds(spec, (0..spec.rounds).map(|_| inner));
    let gaps = || curves.rounds.windows(2).map(|pair| pair[0] as usize..pair[1] as usize);
    let relative_steps: Vec<f64> = gaps()
        .zip(&curves.steps)
        .map(|(gap, step)| step / bounds[gap].iter().sum::<f64>())
        .collect();
    let gradient =
        |from: &[f32]| fraction(clip_norm_e6) + fraction(weight_decay_e6) * squares(from).sqrt();
    let ratios = relative_steps
        .iter()
        .zip(points)
        .map(|(relative_step, from)| relative_step / gradient(from));
    let of_layers = points.windows(2).zip(gaps()).flat_map(|(pair, gap)| {
        layers.iter().map(move |layer| {
            let (from, to) = (&pair[0][layer.weights.clone()], &pair[1][layer.weights.clone()]);
            distance(from, to) / squares(from).sqrt() / gap.len() as f64
        })
    });
    let statistics = [
        // Without gradient clipping, the size of a training step has no upper bound to test
        // against.
        AtMost(0.7).on_worst("step / bound", ratios).filter(|_| clip_norm_e6 > 0),
        trajectory::jump(&relative_steps, 6.0),
        AtMost(2.0).on_worst("layer's step / its size", of_layers),
        trajectory::repeats(hashes),
    ];
    Condition::from_statistics(Continuity, statistics)
}

fn nearness(context: &Context, layers: &[LayerRanges], first: &[f32], last: &[f32]) -> Condition {
    let (mut fresh, own) = (FreshDistance::default(), distance(first, last));
    for layer in layers {
        fresh.add_random(&last[layer.weights.clone()], deviation(layer));
        fresh.add_fixed(&last[layer.biases.clone()], &first[layer.biases.clone()]);
    }
    let widest = context.spec.hidden().iter().copied().max().map(u64::from);
    let affordable =
        |width: &u64| width * (context.spec.parameters() + width * width) <= ALIGNMENT_PRODUCTS_MAX;
    let aligned = widest.filter(affordable).map(|_| {
        let distances = (0..ALIGNMENTS).map(|sample| {
            let beacon = sha256(&[b"MatrixAI/PoT/fresh/v1", &context.beacon, &[sample]]);
            alignment::aligned_distance(
                layers,
                last,
                init::weights(&Context { beacon, ..context.clone() }).as_slice(),
            )
        });
        AtMost(0.97)
            .on("distance / aligned fresh", own / (distances.sum::<f64>() / f64::from(ALIGNMENTS)))
    });
    Condition::from_statistics(Nearness, [Some(fresh.z(own)), aligned])
        .require_sample(fresh.is_enough())
}

/// Returns the standard deviation s of a layer's mixture components (protocol.md §2.1).
fn deviation(layer: &LayerRanges) -> f32 {
    (2.0 / (5.0 * layer.inputs as f32)).sqrt()
}
