//! Derives the metrics of a training on a cluster from the job's updates.
//!
//! The ledger has the evaluation of every checkpoint. The figures of single steps exist only in the
//! aggregator's live progress, which covers the latest steps of a step-synchronous job while it is
//! training. Where those are missing, the training curves use the checkpoints' figures, as the job's
//! page does.

use super::{Figures, StepRecord, Tracker};
use matrixai_client::{Client, Error, Result};
use matrixai_language::rounds::schedule;
use matrixai_proto::v1;
use matrixai_protocol::spec::TrainingSpec;
use matrixai_views::{ObjectiveKind, loss, steps_before};

/// The position up to which a job's metrics have been written.
#[derive(Debug, Default)]
struct Cursor {
    has_started: bool,
    /// The round and the weights' hash of each checkpoint whose evaluation has been written.
    evaluated: Vec<(u32, Vec<u8>)>,
    /// The last step whose training figures have been written.
    trained: u32,
    rollbacks: u32,
}

/// Runs `watch`, which ends with a job, and writes the job's metrics meanwhile.
///
/// # Errors
/// Fails if `watch` does, or if metrics are wanted and the job trains no language model.
pub(crate) async fn track_during<T>(
    mut tracker: Tracker,
    (client, id): (&Client, &[u8]),
    watch: impl Future<Output = Result<T>>,
) -> Result<T> {
    if !tracker.is_enabled() {
        return watch.await;
    }
    if client.job(id).await?.spec.is_none_or(|spec| spec.language.is_none()) {
        return Err(Error::usage(
            "only the training of a language model has metrics: remove --tensorboard and --metrics",
        ));
    }
    let mut cursor = Cursor::default();
    let track = client.follow_with_progress(id, |job, live| {
        if let Some(step) = cursor.rewind(job) {
            tracker.start_at(step);
        }
        cursor.advance(job, live).iter().for_each(|record| tracker.record(record));
    });
    tokio::try_join!(watch, Box::pin(track)).map(|(watched, _)| watched)
}

impl Cursor {
    /// Returns the step with which the records start, at the first update and after a rollback.
    fn rewind(&mut self, job: &v1::Job) -> Option<u32> {
        let spec = job.spec.as_ref()?;
        let rollbacks = job.steps.as_ref().map_or(self.rollbacks, |steps| steps.rollbacks);
        let is_kept = |(round, weights): &&(u32, Vec<u8>)| {
            let found = job.rounds.binary_search_by_key(round, |of| of.round);
            found.is_ok_and(|index| job.rounds[index].weights == *weights)
        };
        let kept = self.evaluated.iter().take_while(is_kept).count();
        if self.has_started && kept == self.evaluated.len() && rollbacks == self.rollbacks {
            return None;
        }
        self.evaluated.truncate(kept);
        let last = self.evaluated.last().map(|(round, _)| steps_before(spec, *round));
        (self.has_started, self.rollbacks) = (true, rollbacks);
        self.trained = self.trained.min(last.unwrap_or(0));
        Some(last.map_or(0, |step| step.saturating_add(1)))
    }

    /// Returns the records that an update adds. The steps of each metric are ascending.
    fn advance(&mut self, job: &v1::Job, live: Option<&v1::TrainingProgress>) -> Vec<StepRecord> {
        let Some(spec) = &job.spec else { return Vec::new() };
        let objective = ObjectiveKind::of(job);
        let steps = live.map(live_steps).unwrap_or_default();
        // A checkpoint stands in for its steps only once they can no longer arrive.
        let awaits_steps = spec.step_sync.is_some() && job.state == "training";
        let first_awaited = match steps.first() {
            Some((step, _)) => *step,
            None if awaits_steps => 0,
            None => u32::MAX,
        };
        let mut records = Vec::new();
        for round in &job.rounds {
            let Some(reading) = round.reading.as_ref().filter(|of| of.diverged_at.is_none()) else {
                continue;
            };
            let step = steps_before(spec, round.round);
            let tallies = reading.tallies.unwrap_or_default();
            let mut record = StepRecord { step, objective, ..StepRecord::default() };
            if self.trained < step && step < first_awaited {
                self.trained = step;
                record.train.loss = Some(loss(reading.loss_e6));
                record.train.tally = tallies.steps.map(Into::into);
                records.push(record);
            }
            if self.evaluated.last().is_none_or(|(last, _)| *last < round.round) {
                self.evaluated.push((round.round, round.weights.clone()));
                record.eval.loss = reading.held_back_loss_e6.map(loss);
                record.eval.tally = tallies.evaluated.filter(|of| of.examples > 0).map(Into::into);
                records.pop_if(|last| last.step == step);
                records.push(record);
            }
        }
        let valid = live.and_then(|_| TrainingSpec::try_from(spec.clone()).ok());
        let rates = valid.as_ref().and_then(TrainingSpec::language).map(|of| &of.schedule);
        for (step, mut train) in steps {
            if step > self.trained {
                self.trained = step;
                train.learning_rate =
                    rates.map(|rates| schedule::rate(rates, (step - 1).into(), step - 1).into());
                records.push(StepRecord { step, objective, train, eval: Figures::default() });
            }
        }
        records
    }
}

/// Returns the latest steps in order. Each list of the live progress ends with the last step, and
/// the throughput is known only for that step.
fn live_steps(live: &v1::TrainingProgress) -> Vec<(u32, Figures)> {
    let mut tallies = live.tallies.iter().rev();
    let figures = |(step, loss_e6): (u32, &u32)| {
        let has_speed = step == live.steps_done && live.tokens_per_s > 0;
        let figures = Figures {
            loss: Some(loss(*loss_e6)),
            tally: tallies.next().map(|tally| (*tally).into()),
            learning_rate: None,
            tokens_per_s: has_speed.then_some(live.tokens_per_s as f64),
        };
        (step, figures)
    };
    let mut steps: Vec<_> =
        (1..=live.steps_done).rev().zip(live.losses_e6.iter().rev()).map(figures).collect();
    steps.reverse();
    steps
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a step-synchronous job with segments of 4 steps. Checkpoint `n` has a training loss
    /// of `10 + n` and a validation loss of `20 + n`.
    fn job(state: &str, rounds_done: u32, rollbacks: u32) -> v1::Job {
        let round = |round: u32| v1::RoundFigure {
            round,
            reading: Some(v1::CheckpointReading {
                loss_e6: (10 + round) * 1_000_000,
                held_back_loss_e6: Some((20 + round) * 1_000_000),
                ..Default::default()
            }),
            ..Default::default()
        };
        let step_sync = Some(v1::StepSync::default());
        v1::Job {
            state: state.to_owned(),
            spec: Some(v1::TrainingSpec { step_sync, steps_per_round: 4, ..Default::default() }),
            rounds_done,
            rounds: (0..=rounds_done).map(round).collect(),
            steps: Some(v1::StepState { rollbacks, ..Default::default() }),
            ..Default::default()
        }
    }

    /// Applies an update whose live progress has the steps `first..=last`, each with its number as
    /// its loss, and describes what is written.
    fn update(cursor: &mut Cursor, job: &v1::Job, live: Option<(u32, u32)>) -> String {
        let live = live.map(|(first, last)| v1::TrainingProgress {
            steps_done: last,
            losses_e6: (first..=last).map(|step| step * 1_000_000).collect(),
            ..Default::default()
        });
        let mut words = Vec::from_iter(cursor.rewind(job).map(|step| format!("start@{step}")));
        for record in cursor.advance(job, live.as_ref()) {
            let metrics = record.metrics().into_iter();
            words.extend(metrics.map(|(name, value)| format!("{name}@{}={value}", record.step)));
        }
        words.join(" ").replace("/loss", "")
    }

    #[test]
    fn each_step_is_written_once_and_the_last_checkpoint_completes_the_curve() {
        let cursor = &mut Cursor::default();
        assert_eq!(update(cursor, &job("training", 0, 0), None), "start@0 eval@0=20");
        assert_eq!(update(cursor, &job("training", 0, 0), Some((1, 2))), "train@1=1 train@2=2");
        assert_eq!(update(cursor, &job("training", 1, 0), Some((1, 2))), "eval@4=21");
        assert_eq!(update(cursor, &job("training", 1, 0), Some((1, 4))), "train@3=3 train@4=4");
        assert_eq!(update(cursor, &job("verifying", 2, 0), None), "eval@8=22 train@8=12");
        assert_eq!(update(cursor, &job("settled", 2, 0), None), "");
    }

    #[test]
    fn checkpoints_stand_in_for_steps_that_have_left_the_live_progress() {
        let cursor = &mut Cursor::default();
        let job = job("training", 2, 0);
        assert_eq!(update(cursor, &job, None), "start@0 eval@0=20 eval@4=21 eval@8=22");
        assert_eq!(update(cursor, &job, Some((8, 9))), "train@4=11 train@8=8 train@9=9");
    }

    #[test]
    fn a_rollback_repeats_the_steps_after_the_remaining_checkpoint() {
        let cursor = &mut Cursor::default();
        update(cursor, &job("training", 2, 0), Some((1, 9)));
        assert_eq!(update(cursor, &job("training", 1, 1), None), "start@5");
        assert_eq!(update(cursor, &job("training", 1, 1), Some((5, 5))), "train@5=5");
        assert_eq!(update(cursor, &job("training", 1, 2), Some((5, 5))), "start@5 train@5=5");

        // A job in rounds counts no rollbacks, but its replaced checkpoints have other weights.
        let mut replaced = job("training", 1, 2);
        replaced.rounds[1].weights = vec![1];
        assert_eq!(update(cursor, &replaced, None), "start@1 eval@4=21");
    }
}
