//! Evaluates the six conditions for a language model from the losses and excerpts of its
//! checkpoints. The thresholds leave a margin above the values of the honest jobs in
//! `examples/campaign`.

use crate::{
    condition::{
        Condition,
        ConditionKind::{Approach, Continuity, Distribution, Independence, Nearness, Progress},
        Threshold::{AtMost, Below},
    },
    initial_weights::{self, Corner},
    trajectory::{self, Curves, FreshDistance, fraction},
};
use matrixai_language::{
    rounds::{excerpt::Excerpt, run::TrainingRun},
    transformer::{Initialiser, TensorInfo, initial_weights},
};
use matrixai_protocol::{Hash, language::REWARD_MAX, reading::CheckpointReading};

/// The minimum number of checkpoints for condition V5, which tests that the distance to the final
/// weights falls.
const CHECKPOINTS_MIN: usize = 16;
/// The maximum number of matrices that V3 and V4 read, spread evenly over the model.
const MATRICES_MAX: usize = 16;
/// The largest change of a weight in one AdamW step, in units of the learning rate: (1 − β₁) / √(1
/// − β₂) with the usual β (Kingma and Ba, arXiv 1412.6980, section 2.1).
const ADAM_STEP_BOUND: f64 = 3.0;
const JUMP_MAX: f64 = 3.0;

/// Evaluates V1 to V6 on all checkpoints from 0 on, whose excerpts must have been parsed for this
/// job. S0 is not included, because it needs the base model, and the replay of the first segment
/// already starts from the initial weights that the spec determines.
#[must_use]
pub fn conditions(
    training_run: &TrainingRun<'_>,
    checkpoints: &[(CheckpointReading, Excerpt)],
) -> Vec<Condition> {
    let (checkpoints, curves) = (without_diverged(checkpoints), curves(training_run, checkpoints));
    let loss = match curves.loss[..] {
        [first, .., last] => Some(Below(first).on("last loss", last)),
        _ => None,
    };
    let [distribution, independence, nearness] = match training_run.language.base {
        Some(_) => [Distribution, Independence, Nearness].map(Condition::not_applicable),
        None => {
            let (layout, first) =
                initial_weights(&training_run.language.decoder, &training_run.weights_seed());
            let corners = corners(&layout, &first);
            let nearness = nearness(training_run, &layout, checkpoints);
            [
                initial_weights::distribution(&corners),
                initial_weights::independence(&corners),
                nearness,
            ]
        }
    };
    let progress = Condition::from_statistics(Progress, [loss]);
    let approach = Condition::from_statistics(Approach, [curves.approach()])
        .require_sample(checkpoints.len() >= CHECKPOINTS_MIN);
    // The reward of a few sampled completions is noisy, and a policy's updates follow its own samples
    // instead of descending a fixed loss. Honest runs fail both tests, which therefore prove nothing.
    let [progress, approach] = match training_run.language.options.objective.groups() {
        Some(_) => [Progress, Approach].map(Condition::not_applicable),
        None => [progress, approach],
    };
    vec![
        progress,
        continuity(training_run, checkpoints, &curves),
        distribution,
        independence,
        approach,
        nearness,
    ]
}

/// Returns the losses, and the step sizes and distances of the parameters in the excerpts.
pub(crate) fn curves(
    training_run: &TrainingRun<'_>,
    checkpoints: &[(CheckpointReading, Excerpt)],
) -> Curves {
    let checkpoints = without_diverged(checkpoints);
    let points: Vec<&[f32]> =
        checkpoints.iter().map(|(_, excerpt)| excerpt.numbers.as_slice()).collect();
    let validation = checkpoints.iter().map(|(reading, _)| reading.held_back_loss_e6.map(fraction));
    let mut curves = Curves {
        rounds: (0..checkpoints.len() as u32).collect(),
        loss: checkpoints.iter().map(|(reading, _)| fraction(reading.loss_e6)).collect(),
        validation_loss: validation.collect::<Option<_>>().unwrap_or_default(),
        ..Curves::through(&points)
    };
    if training_run.language.options.objective.groups().is_some() {
        let rewards = |losses: &[f64]| {
            losses.iter().map(|loss| ((f64::from(REWARD_MAX) - loss) * 1e6).round() / 1e6).collect()
        };
        (curves.reward, curves.validation_reward) =
            (rewards(&curves.loss), rewards(&curves.validation_loss));
        if training_run.language.options.buyer_rewards.is_some() && !curves.reward.is_empty() {
            // The rewards come from the steps, so checkpoint 0 has none.
            curves.reward.remove(0);
        }
    }
    curves
}

/// Drops the checkpoint after a divergence, which by definition equals its predecessor.
fn without_diverged(
    checkpoints: &[(CheckpointReading, Excerpt)],
) -> &[(CheckpointReading, Excerpt)] {
    match checkpoints {
        [before @ .., (last, _)] if last.diverged_at.is_some() => before,
        all => all,
    }
}

fn continuity(
    training_run: &TrainingRun<'_>,
    checkpoints: &[(CheckpointReading, Excerpt)],
    curves: &Curves,
) -> Condition {
    let numbers = checkpoints.first().map_or(0, |(_, excerpt)| excerpt.numbers.len());
    let length = |round| training_run.spec.steps_of(round).len() as u32;
    let rates = |round| {
        (0..length(round)).map(|step| f64::from(training_run.rate(round, step))).sum::<f64>()
    };
    let inner = (0..curves.steps.len() as u32)
        .map(|round| ADAM_STEP_BOUND * (numbers as f64).sqrt() * rates(round));
    let bounds = trajectory::outer_step_bounds(training_run.spec, inner);
    let relative_steps: Vec<f64> =
        curves.steps.iter().zip(bounds).map(|(step, bound)| step / bound).collect();
    // The last segment of a step-synchronous job can be much shorter than the others. The noise in
    // n steps adds up to only √n times that of one, so a short segment is faster relative to its
    // bound by up to this factor, which is exactly 1 for a whole segment.
    let shortness =
        |round| (f64::from(training_run.spec.steps_per_round) / f64::from(length(round))).sqrt();
    let speeds: Vec<f64> =
        (0..).zip(&relative_steps).map(|(round, step)| step / shortness(round)).collect();
    let roots: Vec<Hash> = checkpoints.iter().map(|(_, excerpt)| excerpt.root).collect();
    let longest = AtMost(1.0).on_worst("step / bound", relative_steps.iter().copied());
    if training_run.language.options.objective.groups().is_some() {
        // The weights stand still for as long as all completions of each group get the same reward.
        return Condition::from_statistics(Continuity, [longest]);
    }
    Condition::from_statistics(
        Continuity,
        [longest, trajectory::jump(&speeds, JUMP_MAX), trajectory::repeats(&roots)],
    )
}

fn corners(layout: &[TensorInfo], first: &[f32]) -> Vec<Corner> {
    let matrices =
        layout.iter().filter_map(|tensor| match (&tensor.initialiser, &tensor.shape[..]) {
            (&Initialiser::Mixture { deviation }, &[_, width]) => {
                Some((&first[tensor.range.clone()], width, deviation))
            }
            _ => None,
        });
    let stride = matrices.clone().count().div_ceil(MATRICES_MAX).max(1);
    matrices
        .step_by(stride)
        .map(|(matrix, width, deviation)| Corner::of(matrix, width, deviation))
        .collect()
}

fn nearness(
    training_run: &TrainingRun<'_>,
    layout: &[TensorInfo],
    checkpoints: &[(CheckpointReading, Excerpt)],
) -> Condition {
    let [(_, first), .., (_, last)] = checkpoints else {
        return Condition::from_statistics(Nearness, []);
    };
    let (mut fresh, mut read) = (FreshDistance::default(), 0);
    for run in training_run.excerpt_ranges() {
        for tensor in layout
            .iter()
            .filter(|tensor| tensor.range.start < run.end && run.start < tensor.range.end)
        {
            let in_excerpt = |number: usize| read + number.clamp(run.start, run.end) - run.start;
            let part = in_excerpt(tensor.range.start)..in_excerpt(tensor.range.end);
            match tensor.initialiser {
                Initialiser::Mixture { deviation } => {
                    fresh.add_random(&last.numbers[part], deviation)
                }
                _ => fresh.add_fixed(&last.numbers[part.clone()], &first.numbers[part]),
            }
        }
        read += run.len();
    }
    let z = fresh.z(trajectory::distance(&first.numbers, &last.numbers));
    Condition::from_statistics(Nearness, [Some(z)]).require_sample(fresh.is_enough())
}
