//! Statistics of a training job's trajectory in weight space: its step sizes (V2), its distance to
//! the final weights (V5), and how close the final weights stay to the initial ones (V6).

use crate::{
    condition::{
        Statistic,
        Threshold::{AtLeast, AtMost},
    },
    initial_weights::{FOURTH_MOMENT, SECOND_MOMENT},
};
use matrixai_protocol::{
    Hash,
    spec::{E6, TrainingSpec},
};
use std::collections::BTreeSet;

/// The minimum number of randomly initialised weights for V6. The z-score grows with the square
/// root of this number, and below it an honest job does not reliably reach 6.
const RANDOM_WEIGHTS_MIN: usize = 1024;

/// The curves in a plot of a training job. Every list except `steps` is empty or has one entry per
/// element of `rounds`.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Curves {
    /// The checkpoints that were read, each identified by its number of completed rounds.
    pub rounds: Vec<u32>,
    /// A language model's training loss in nats per token, or an MLP's error rate on the validation
    /// rows.
    pub loss: Vec<f64>,
    pub validation_loss: Vec<f64>,
    /// In GRPO, the mean rewards that correspond to the two losses.
    pub reward: Vec<f64>,
    pub validation_reward: Vec<f64>,
    /// The Euclidean distance between the weights of consecutive checkpoints.
    pub steps: Vec<f64>,
    /// The Euclidean distance from each checkpoint's weights to those of the last checkpoint.
    pub distances: Vec<f64>,
}

/// The mean and variance of the squared distance between given final weights and a fresh random
/// initialisation. Both follow from the mixture's moments, so V6 needs no sampling and has no
/// sampling error.
#[derive(Default)]
pub(crate) struct FreshDistance {
    mean: f64,
    variance: f64,
    random_weights: usize,
}

impl Curves {
    /// Computes the step sizes and distances of these checkpoints.
    pub(crate) fn through(points: &[&[f32]]) -> Self {
        let steps = points.windows(2).map(|pair| distance(pair[0], pair[1])).collect();
        let distances =
            points.iter().map(|point| distance(point, points[points.len() - 1])).collect();
        Self { steps, distances, ..Self::default() }
    }

    /// Returns Spearman's rank correlation between time and closeness to the final weights. Ties
    /// share their mean rank.
    pub(crate) fn approach(&self) -> Option<Statistic> {
        let middle = self.steps.len() as f64 / 2.0;
        let (mut products, mut ranks, mut times) = (0.0, 0.0, 0.0);
        for (time, own) in self.distances.iter().enumerate() {
            let lead: i32 = self
                .distances
                .iter()
                .map(|other| i32::from(other > own) - i32::from(other < own))
                .sum();
            let (rank, time) = (f64::from(lead) / 2.0, time as f64 - middle);
            products += rank * time;
            ranks += rank * rank;
            times += time * time;
        }
        (!self.steps.is_empty())
            .then(|| AtLeast(0.95).on("Spearman", products / (ranks * times).sqrt()))
    }
}

impl FreshDistance {
    /// Adds final weights that were initialised from the mixture with s = `deviation`.
    pub(crate) fn add_random(&mut self, last: &[f32], deviation: f32) {
        let (count, squares, s2) = (last.len() as f64, squares(last), squares(&[deviation]));
        self.mean += squares + count * SECOND_MOMENT * s2;
        self.variance += 4.0 * squares * SECOND_MOMENT * s2;
        self.variance += count * (FOURTH_MOMENT - SECOND_MOMENT * SECOND_MOMENT) * s2 * s2;
        self.random_weights += last.len();
    }

    /// Adds final weights whose initial values are constant, and so the same in every
    /// initialisation.
    pub(crate) fn add_fixed(&mut self, last: &[f32], first: &[f32]) {
        let distance = distance(last, first);
        self.mean += distance * distance;
    }

    pub(crate) const fn is_enough(&self) -> bool {
        self.random_weights >= RANDOM_WEIGHTS_MIN
    }

    /// Returns the number of standard deviations by which the job's own initial weights are closer
    /// to the final ones than a fresh initialisation.
    pub(crate) fn z(&self, own: f64) -> Statistic {
        let mean = self.mean.sqrt();
        AtLeast(6.0)
            .on("z against fresh starts", (mean - own) / (self.variance.sqrt() / (2.0 * mean)))
    }
}

/// Returns the length of each round's outer step if its deltas have the lengths in `inner`. With
/// equal rounds, this converges to inner · outer rate / (1 − outer momentum). When the learning
/// rate decays, the momentum still carries the longer deltas of earlier rounds.
pub(crate) fn outer_step_bounds(spec: &TrainingSpec, inner: impl Iterator<Item = f64>) -> Vec<f64> {
    let (rate, momentum) = (fraction(spec.outer_rate_e6), fraction(spec.outer_momentum_e6));
    let mut carried = 0.0;
    let bound = |inner: f64| {
        carried = momentum * carried + inner;
        rate * (inner + momentum * carried)
    };
    inner.map(bound).collect()
}

/// Returns the largest ratio between consecutive steps, each already divided by its bound.
pub(crate) fn jump(relative_steps: &[f64], limit: f64) -> Option<Statistic> {
    AtMost(limit).on_worst("jump", relative_steps.windows(2).map(|pair| pair[1] / pair[0]))
}

/// Counts the model checkpoints that equal an earlier one.
pub(crate) fn repeats(hashes: &[Hash]) -> Option<Statistic> {
    let repeats = hashes.len() - hashes.iter().collect::<BTreeSet<_>>().len();
    (hashes.len() > 1).then(|| AtMost(0.0).on("repeated checkpoints", repeats as f64))
}

pub(crate) fn distance(a: &[f32], b: &[f32]) -> f64 {
    a.iter()
        .zip(b)
        .map(|(&a, &b)| f64::from(a) - f64::from(b))
        .map(|gap| gap * gap)
        .sum::<f64>()
        .sqrt()
}

pub(crate) fn squares(numbers: &[f32]) -> f64 {
    numbers.iter().map(|&number| f64::from(number) * f64::from(number)).sum()
}

pub(crate) fn fraction(millionths: u32) -> f64 {
    f64::from(millionths) / f64::from(E6)
}
