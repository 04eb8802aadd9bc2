//! The learning curves of a training job. Training and validation metrics are always shown
//! separately, so that overfitting is visible.

use crate::{
    chart::{self, Series},
    components::{card, note, stack, two_columns},
    evaluation::Evaluation,
    host::{CheckpointFit, FitMetrics},
    html::Html,
    units,
};
use matrixai_proto::v1;
use matrixai_views::steps_before;

/// Renders the learning curves of a language model or a tabular model.
pub(super) fn cards(
    job: &v1::Job,
    live: Option<&v1::TrainingProgress>,
    evaluation: Option<&Evaluation>,
) -> Html {
    let spec = job.spec.clone().unwrap_or_default();
    match evaluation {
        _ if spec.language.is_some() => language(job, &spec, live),
        Some(Evaluation::Done(fits)) if !fits.is_empty() => evaluated(fits, spec.target_e6),
        _ => from_ledger(job, spec.target_e6, evaluation),
    }
}

/// Formats a count of correct rows, such as `33 of 35 rows`.
pub(super) fn rows(correct: u32, all: u32) -> String {
    format!("{correct} of {}", units::count(all, "row"))
}

fn share(correct: u32, all: u32) -> f64 {
    f64::from(correct) / f64::from(all.max(1))
}

/// Draws the losses at the checkpoints. For the latest steps of a running step-synchronous job, the
/// training curve shows the loss of each step's batch instead.
fn language(job: &v1::Job, spec: &v1::TrainingSpec, live: Option<&v1::TrainingProgress>) -> Html {
    let is_step = spec.step_sync.is_some();
    let points = |loss: fn(&v1::CheckpointReading) -> Option<u32>| -> Vec<(u32, f64)> {
        let point = |round: &v1::RoundFigure| {
            let at = if is_step { steps_before(spec, round.round) } else { round.round };
            Some((at, units::loss(loss(round.reading.as_ref()?)?)))
        };
        job.rounds.iter().filter_map(point).collect()
    };
    let mut training = points(|reading| Some(reading.loss_e6));
    if let Some(live) = live {
        let losses = live.losses_e6.iter().rev().copied().map(units::loss);
        let latest: Vec<(u32, f64)> = (1..=live.steps_done).rev().zip(losses).collect();
        training.retain(|(step, _)| latest.last().is_none_or(|(first, _)| step < first));
        training.extend(latest.into_iter().rev());
    }
    let series = [
        Series::new("Training loss", training, String::new()),
        Series::new("Validation loss", points(|reading| reading.held_back_loss_e6), String::new()),
    ];
    let unit = if is_step { "step" } else { "round" };
    card("chart", &format!("Loss per {unit}"), &chart::loss(&series, unit))
}

fn evaluated(fits: &[CheckpointFit], target_e6: u32) -> Html {
    let is_regression = fits.iter().any(|fit| fit.training.is_regression);
    let series = |names: [&'static str; 2], value: fn(&FitMetrics) -> f64, counts: bool| {
        let sides: [fn(&CheckpointFit) -> &FitMetrics; 2] =
            [|fit| &fit.training, |fit| &fit.validation];
        [0, 1].map(|side| {
            let points = fits.iter().map(|fit| (fit.round, value(sides[side](fit)))).collect();
            let detail = fits.last().map(sides[side]).map(|last| match counts {
                true => rows(last.correct, last.rows),
                false => units::count(last.rows, "row"),
            });
            Series::new(names[side], points, detail.unwrap_or_default())
        })
    };
    let (title, names, loss) = match is_regression {
        true => (
            "Explained variance per round",
            ["Training", "Validation"],
            "Mean squared error per round",
        ),
        false => (
            "Accuracy per round",
            ["Training accuracy", "Validation accuracy"],
            "Cross-entropy loss per round",
        ),
    };
    let accuracy = series(names, |fit| share(fit.correct, fit.rows), !is_regression);
    let losses = series(["Training loss", "Validation loss"], |fit| fit.loss, false);
    let reading =
        note(&"If the validation loss rises while the training loss falls, the model overfits.");
    two_columns(
        &card("chart", title, &chart::accuracy(&accuracy, target_e6)),
        &card("loss", loss, &stack([chart::loss(&losses, "round"), reading])),
    )
}

/// Draws accuracy from the ledger alone, which has it for a sample of training rows after each
/// round, and for the validation set before the first round and after the last.
fn from_ledger(job: &v1::Job, target_e6: u32, evaluation: Option<&Evaluation>) -> Html {
    let sampled = || job.rounds.iter().filter(|round| round.watch_total > 0);
    let training = Series::new(
        "Training accuracy",
        sampled()
            .map(|round| (round.round, share(round.watch_correct, round.watch_total)))
            .collect(),
        sampled()
            .next_back()
            .map(|last| {
                format!(
                    "{}, a sample of the training rows",
                    rows(last.watch_correct, last.watch_total)
                )
            })
            .unwrap_or_default(),
    );
    let measured = job.accuracy.filter(|accuracy| accuracy.total > 0);
    let ends =
        measured.into_iter().flat_map(|v1::Accuracy { first_correct, last_correct, total }| {
            [(0, share(first_correct, total)), (job.rounds_done, share(last_correct, total))]
        });
    let detail =
        measured.map(|accuracy| rows(accuracy.last_correct, accuracy.total)).unwrap_or_default();
    let validation = Series {
        is_connected: false,
        ..Series::new("Validation accuracy", ends.collect(), detail)
    };
    let more = match evaluation {
        Some(Evaluation::Running) => {
            "The validation curve and the loss are being computed on this computer."
        }
        Some(Evaluation::Done(_)) => {
            "The checkpoints could not be evaluated on this computer, so there is no loss curve."
        }
        None => {
            "The network validates only the first and the last round. After training ends, \
             `matrixai open` shows the owner the full validation curve and the loss, for data sets \
             of up to 64 MiB."
        }
    };
    let chart = chart::accuracy(&[training, validation], target_e6);
    card("chart", "Accuracy per round", &stack([chart, note(&crate::components::prose(more))]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_overfitted_model_shows_both_metrics_with_row_counts() {
        let round = |round, watch_correct| v1::RoundFigure {
            round,
            watch_correct,
            watch_total: 14,
            ..Default::default()
        };
        let accuracy = Some(v1::Accuracy { first_correct: 10, last_correct: 33, total: 35 });
        let job = v1::Job {
            rounds: vec![round(0, 3), round(1, 14)],
            rounds_done: 1,
            accuracy,
            ..Default::default()
        };
        let public = cards(&job, None, None).into_string();
        assert!(
            public.contains("Training accuracy: 100.0 % after round 1 (14 of 14 rows, a sample"),
            "{public}"
        );
        assert!(
            public.contains("Validation accuracy: 94.3 % after round 1 (33 of 35 rows)"),
            "{public}"
        );

        let fit = |correct, rows, loss| FitMetrics { correct, rows, loss, is_regression: false };
        let fits = [CheckpointFit {
            round: 1,
            training: fit(143, 143, 0.01),
            validation: fit(33, 35, 0.4),
        }];
        let own = cards(&job, None, Some(&Evaluation::Done(fits.into()))).into_string();
        assert!(
            own.contains("(143 of 143 rows)")
                && own.contains("Validation loss: 0.400 after round 1"),
            "{own}"
        );
    }
}
