//! Replays the segments of a step-synchronous job on one machine (protocol.md §2.10).
//!
//! The weights do not depend on how the machines divided a step, so a replay takes whole steps and
//! compares checkpoints. It cannot recompute the machines' commitments, because the proof does not
//! record which machine computed which example.

use super::{
    error::ProofError,
    transcript::{EvidenceReader, Transcript},
};
use matrixai_kernels::{Stopped, Unthrottled};
use matrixai_language::{
    rounds::run::TrainingRun,
    steps::{
        LocalTrainer,
        checkpoint::{StepCheckpoint, evaluate, evaluate_after_divergence},
        recorded_rewards::{RecordedRewards, append_to_excerpt},
    },
    transformer::Transformer,
};
use matrixai_protocol::sha256;

/// Returns the reason why an unthrottled computation has stopped, which says nothing about the proof.
pub(super) fn failure_of(model: &Transformer) -> ProofError {
    ProofError::Host(model.device_failure().map(ToString::to_string).unwrap_or_default())
}

/// Recomputes segments, and compares their checkpoints with a transcript.
pub(super) struct StepReplayer<'a> {
    pub(super) transcript: &'a Transcript,
    pub(super) evidence: &'a EvidenceReader<'a>,
    pub(super) training_run: TrainingRun<'a>,
    pub(super) model: &'a mut Transformer,
    /// The initial trainable parameters that the spec determines.
    pub(super) first: &'a [f32],
}

impl StepReplayer<'_> {
    /// Replays one segment. The first starts from the state that the spec determines, and any other
    /// from the evidence.
    pub(super) fn replay(&mut self, round: u32) -> Result<(), ProofError> {
        let evidence = self.evidence;
        let start = match round {
            0 => self.initial()?,
            _ => StepCheckpoint {
                weights: self.transcript.read_weights(round, evidence)?.to_bytes(),
                optimiser: self.transcript.optimiser(round).read(evidence)?,
            },
        };
        self.advance(round, start).map(drop)
    }

    /// Replays all segments in order, without any stored checkpoint.
    pub(super) fn recompute(&mut self) -> Result<(), ProofError> {
        let initial = self.initial()?;
        (0..self.training_run.spec.rounds)
            .try_fold(initial, |start, round| self.advance(round, start))
            .map(drop)
    }

    fn initial(&mut self) -> Result<StepCheckpoint, ProofError> {
        self.model.restart(self.first);
        let initial = StepCheckpoint::of(self.model);
        self.compare(0, &initial)?;
        Ok(initial)
    }

    /// Computes the checkpoint after `start`, and compares it and its reading with the chain.
    fn advance(&mut self, round: u32, start: StepCheckpoint) -> Result<StepCheckpoint, ProofError> {
        let (training_run, next) = (self.training_run, round + 1);
        start
            .restore(self.model)
            .map_err(|error| self.transcript.optimiser(round).unusable(error))?;
        let entries = self.transcript.read_rewards(next, self.evidence)?;
        let rewards = RecordedRewards::new(&self.transcript.context, round, &entries);
        let mut trainer = LocalTrainer::new(training_run.with_buyer_rewards(&rewards));
        let end = trainer
            .segment(self.model, round, &mut Unthrottled)
            .map_err(|Stopped| failure_of(self.model))?;
        if rewards.take_invalid() {
            return Err(ProofError::Rewards(round));
        }
        let segment = (end.weights.as_slice(), trainer.losses());
        let evaluated = evaluate(&training_run, self.model, segment, &mut Unthrottled);
        let (checkpoint, evaluated) = match evaluated.map_err(|Stopped| failure_of(self.model))? {
            Some(evaluated) => (end, evaluated),
            None => {
                let previous = (next, start.weights.as_slice());
                let evaluated = evaluate_after_divergence(
                    &training_run,
                    self.model,
                    previous,
                    &mut Unthrottled,
                );
                (start, evaluated.map_err(|Stopped| failure_of(self.model))?)
            }
        };
        self.compare(next, &checkpoint)?;
        // Only the aggregator has measured the time of waiting.
        let waited_ms = self.transcript.readings[next as usize].waited_ms();
        let (reading, _) = append_to_excerpt(evaluated, (&entries, waited_ms));
        self.transcript
            .check_reading(next, &reading.with_steps(trainer.tallies().iter().copied().sum()))?;
        Ok(checkpoint)
    }

    fn compare(&self, round: u32, recomputed: &StepCheckpoint) -> Result<(), ProofError> {
        let claimed = &self.transcript.checkpoints[round as usize];
        if sha256(&[&recomputed.weights]) != claimed.weights {
            return Err(ProofError::Weights(round));
        }
        if sha256(&[&recomputed.optimiser]) != claimed.momentum {
            return Err(ProofError::Optimiser(round));
        }
        Ok(())
    }
}
