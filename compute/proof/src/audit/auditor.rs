//! The checks in an audit of a training job that need to run the model.

use super::{error::ProofError, transcript::Transcript};
use crate::{condition::Condition, trajectory::Curves};
use matrixai_training::segment::Segment;

/// Runs checks with one training job's model and data. Every method also fails if an evidence file
/// is missing or altered.
pub trait ProofAuditor {
    /// Evaluates the conditions S0 and V1 to V6, and returns them with the curves that they are
    /// based on.
    fn conditions(&self) -> Result<(Vec<Condition>, Curves), ProofError>;

    /// Recomputes the first and last loss or accuracy, and checks the excerpts against the weights
    /// in the proof.
    fn check_metrics(&mut self) -> Result<(), ProofError>;

    /// Recomputes the segment at (round, virtual worker) from the chain's checkpoint. The first
    /// round starts from the initial weights that the spec determines.
    fn segment(&mut self, coordinates: (u32, u32)) -> Result<Segment, ProofError>;

    /// Recomputes a segment of a step-synchronous job, and compares the weights, optimiser state
    /// and evaluation at its end with the chain. It fails for a model that has no such jobs.
    fn replay_steps(&mut self, _round: u32) -> Result<(), ProofError> {
        Err(ProofError::Malformed("only language models are trained step by step".to_owned()))
    }

    /// Recomputes the whole training job, and compares every delta, checkpoint and evaluation with
    /// the chain.
    fn recompute(&mut self) -> Result<(), ProofError>;

    /// Works like [`ProofAuditor::recompute`]. If a round differs, `inputs` is left with its initial
    /// weights and momentum and its correct deltas, unless the coordinators store those anyway.
    fn recompute_keeping(&mut self, _inputs: &mut Vec<Vec<u8>>) -> Result<(), ProofError> {
        self.recompute()
    }
}

/// Replays the segments of [`Transcript::replayed_segments`].
///
/// # Errors
/// Reports the first segment whose delta, trace or checkpoint differs.
pub fn replay(transcript: &Transcript, auditor: &mut dyn ProofAuditor) -> Result<(), ProofError> {
    if transcript.context.spec.sync.is_step() {
        let mut segments = transcript.replayed_segments().into_iter();
        return segments.try_for_each(|segment| auditor.replay_steps(segment as u32));
    }
    transcript.replays.iter().try_for_each(|&(segment, trace_root)| {
        let coordinates = transcript.round_and_worker(segment);
        let replayed = auditor.segment(coordinates)?;
        transcript.check_delta(coordinates, &replayed.delta_hash)?;
        let agrees = [replayed.trace_root, Transcript::NO_TRACE].contains(&trace_root);
        if agrees { Ok(()) } else { Err(ProofError::Trace(segment)) }
    })
}
