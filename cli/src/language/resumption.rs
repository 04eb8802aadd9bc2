//! Saves the state of a local training from time to time, so that the same command resumes it after
//! any interruption and ends with the same weights.

use super::progress::{BestCheckpoint, TrainingProgress};
use crate::output;
use matrixai_client::{Error, Result, training::language::CheckpointFile};
use matrixai_language::{
    rounds::run::TrainingRun, steps::checkpoint::StepCheckpoint, transformer::Transformer,
};
use matrixai_protocol::language::ObjectiveTally;
use std::time::{Duration, Instant};

/// The least time between two checkpoints.
const INTERVAL_MIN: Duration = Duration::from_secs(5);
/// The least ratio of that time to the time that saving takes, which limits its cost to 2 %.
const INTERVAL_FACTOR: u32 = 50;
const TALLY_BYTES: usize = size_of::<ObjectiveTally>();

pub(super) struct Checkpoints {
    file: CheckpointFile,
    due: Instant,
    /// The step of the checkpoint on the disk, or 0.
    saved_step: u32,
    has_warned: bool,
}

impl Checkpoints {
    pub(super) fn new(file: CheckpointFile) -> Self {
        Self { file, due: Instant::now() + INTERVAL_MIN, saved_step: 0, has_warned: false }
    }

    /// Returns the model to the training's checkpoint, and returns the progress up to there. Without
    /// a checkpoint, there is no progress yet.
    pub(super) fn resume(
        &mut self,
        model: &mut Transformer,
        training_run: TrainingRun<'_>,
    ) -> Result<TrainingProgress> {
        let (start, steps) = (TrainingProgress::new(training_run), training_run.spec.steps());
        let unusable = |reason: &dyn std::fmt::Display| {
            Error::local(&format!("resume from {}", self.file.path().display()), reason)
                .with_hint(": delete it to start the training again")
        };
        let Some(sections) = self.file.read().map_err(|error| unusable(&error))? else {
            if self.file.has_others() {
                output::note(
                    "The output directory has the checkpoint of an unfinished training with other \
                     data, weights or options. It is kept, and this training starts from step 1.",
                );
            }
            return Ok(start);
        };
        let progress =
            restore(&sections, start, model).filter(|of| (1..steps).contains(&of.weights_step));
        let progress = progress.ok_or_else(|| unusable(&"the file does not fit this training"))?;
        self.saved_step = progress.weights_step;
        output::note(&format!("Resuming after step {} of {steps}.", self.saved_step));
        Ok(progress)
    }

    /// Saves a checkpoint if one is due or the training is being interrupted. A failure is only
    /// reported, because the training may still reach its end.
    pub(super) fn save_if_due(&mut self, progress: &TrainingProgress, model: &Transformer) {
        let started = Instant::now();
        if started < self.due && !progress.interrupted {
            return;
        }
        let StepCheckpoint { weights, optimiser } = StepCheckpoint::of(model);
        // The next step reports a GPU's failure.
        if model.confirm().is_err() {
            return;
        }
        let best = progress.best.as_ref();
        let (step, loss) = best.map_or((0, 0.0), |best| (best.step, best.loss));
        let numbers =
            [progress.tokens, progress.time.as_micros() as u64, step.into(), loss.to_bits()];
        let losses: Vec<_> = progress.losses.iter().map(|loss| loss.to_le_bytes()).collect();
        let best = best.map_or(&[][..], |best| &best.trained);
        let best: Vec<_> = best.iter().map(|weight| weight.to_le_bytes()).collect();
        let numbers = numbers.map(u64::to_le_bytes);
        let mut sections = vec![
            numbers.as_flattened(),
            losses.as_flattened(),
            &weights,
            &optimiser,
            best.as_flattened(),
        ];
        let tallies = progress.objective.iter().flat_map(|of| [&of.evaluations, &of.steps]);
        let tallies: Vec<Vec<u8>> = tallies.map(|entries| encode_tallies(entries)).collect();
        sections.extend(tallies.iter().map(Vec::as_slice));
        match self.file.write(&sections) {
            Ok(()) => self.saved_step = progress.weights_step,
            Err(error) if !std::mem::replace(&mut self.has_warned, true) => output::note(&format!(
                "No checkpoint can be saved in {}: {error}. The training goes on.",
                self.file.path().parent().unwrap_or("".as_ref()).display()
            )),
            Err(_) => {}
        }
        self.due = Instant::now() + INTERVAL_MIN.max(started.elapsed() * INTERVAL_FACTOR);
    }

    pub(super) const fn exists(&self) -> bool {
        self.saved_step > 0
    }

    pub(super) fn remove(&self) {
        self.file.remove();
    }
}

/// Writes each entry's step and tally. No tally is empty, so each has [`TALLY_BYTES`].
fn encode_tallies(entries: &[(u32, ObjectiveTally)]) -> Vec<u8> {
    entries
        .iter()
        .flat_map(|(step, tally)| [&step.to_le_bytes()[..], &tally.to_bytes()].concat())
        .collect()
}

fn decode_tallies(bytes: &[u8]) -> Option<Vec<(u32, ObjectiveTally)>> {
    let entry = |bytes: &[u8]| {
        let (step, tally) = bytes.split_first_chunk()?;
        Some((u32::from_le_bytes(*step), ObjectiveTally::from_bytes(tally)?))
    };
    bytes.chunks(4 + TALLY_BYTES).map(entry).collect()
}

fn restore(
    sections: &[Vec<u8>],
    mut start: TrainingProgress,
    model: &mut Transformer,
) -> Option<TrainingProgress> {
    let [numbers, losses, weights, optimiser, best, tallies @ ..] = sections else { return None };
    match (&mut start.objective, tallies) {
        (Some(objective), [evaluations, steps]) => {
            (objective.evaluations, objective.steps) =
                (decode_tallies(evaluations)?, decode_tallies(steps)?);
        }
        (None, []) => {}
        _ => return None,
    }
    let numbers: [[u8; 8]; 4] = numbers.as_chunks().0.try_into().ok()?;
    let [tokens, time_us, best_step, best_loss] = numbers.map(u64::from_le_bytes);
    let losses: Vec<f64> = losses.as_chunks().0.iter().copied().map(f64::from_le_bytes).collect();
    let trained: Vec<f32> = best.as_chunks().0.iter().copied().map(f32::from_le_bytes).collect();
    let (step, loss) = (u32::try_from(best_step).ok()?, f64::from_bits(best_loss));
    if step as usize > losses.len() || step > 0 && trained.len() != model.parameters() {
        return None;
    }
    model.restore(weights, optimiser).ok()?;
    Some(TrainingProgress {
        weights_step: losses.len().try_into().ok()?,
        losses,
        tokens,
        time: Duration::from_micros(time_us),
        best: (step > 0).then_some(BestCheckpoint { step, loss, trained }),
        ..start
    })
}
