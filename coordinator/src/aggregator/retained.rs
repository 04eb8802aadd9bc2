//! The completed steps of a job that members may still need. Every stream reads them at its own
//! position, so a slow member or a joiner delays nobody.

use super::gradient::{CodedGradient, coded_bytes};
use matrixai_proto::v1::StepSignature;
use matrixai_protocol::{
    Hash,
    spec::TrainingSpec,
    steps::{StepRecord, record_hash},
};
use std::{collections::VecDeque, sync::Arc};

/// A checkpoint is verified as soon as a majority has reached it. The segment before it is kept for
/// the other members, and so are up to this many segments if they are small. A joiner would
/// otherwise never catch up with a job that verifies checkpoints faster than it can load one.
const VERIFIED_SEGMENTS_MAX: u32 = 8;
const VERIFIED_BYTES_MAX: u64 = 256 << 20;

/// A completed step.
#[derive(Debug)]
pub(super) struct SummedStep {
    pub(super) record: StepRecord,
    pub(super) total: CodedGradient,
    /// The signature of the aggregator that summed the step. An older member restores none.
    pub(super) signature: Option<StepSignature>,
    /// For an encrypted job, the stream on which each share has arrived, if it has arrived at this aggregator.
    pub(super) senders: Vec<u64>,
}

/// A run of consecutive completed steps.
#[derive(Debug, Default)]
pub(super) struct RetainedSteps {
    first: u32,
    steps: VecDeque<Arc<SummedStep>>,
    /// The hash of the record before `first`, unless the run began there.
    before_first: Option<Hash>,
}

impl RetainedSteps {
    pub(super) fn starting_at(first: u32) -> Self {
        Self { first, ..Self::default() }
    }

    pub(super) const fn first(&self) -> u32 {
        self.first
    }

    /// Returns the first step that is not complete.
    pub(super) fn end(&self) -> u32 {
        self.first + self.steps.len() as u32
    }

    pub(super) fn get(&self, step: u32) -> Option<Arc<SummedStep>> {
        self.steps.get(step.checked_sub(self.first)? as usize).cloned()
    }

    /// Returns the hash of a segment's records up to `next`, which is the first incomplete step.
    pub(super) fn segment_hash(&self, spec: &TrainingSpec, next: &StepRecord) -> Hash {
        let earlier = (next.step - next.step % spec.steps_per_round..next.step)
            .filter_map(|step| self.get(step));
        record_hash(
            &earlier.map(|step| step.record.clone()).chain([next.clone()]).collect::<Vec<_>>(),
        )
    }

    pub(super) fn push(&mut self, step: SummedStep) {
        assert_eq!(step.record.step, self.end(), "steps are completed in order");
        self.steps.push_back(Arc::new(step));
    }

    /// Whether these steps continue those of a member. `previous_record` is the hash of its record
    /// before `next_step`, or empty if it has only a checkpoint.
    pub(super) fn continue_from(&self, next_step: u32, previous_record: &[u8]) -> bool {
        let previous = next_step.checked_sub(1).and_then(|step| self.get(step));
        let own = previous.map(|step| step.record.hash()).or(self.before_first);
        (self.first..=self.end()).contains(&next_step)
            && (previous_record.is_empty() || own.is_none_or(|hash| hash == previous_record))
    }

    /// Removes and returns the steps that are no longer needed once a checkpoint is verified.
    pub(super) fn prune(&mut self, spec: &TrainingSpec, verified: u32) -> Vec<Arc<SummedStep>> {
        let bytes = |segment| -> u64 {
            let steps = spec.steps_of(segment).filter_map(|step| self.get(step));
            steps.map(|step| coded_bytes(&step.total)).sum()
        };
        let (mut oldest, mut kept_bytes) = (verified, 0);
        for segment in (verified.saturating_sub(VERIFIED_SEGMENTS_MAX)..verified).rev() {
            kept_bytes += bytes(segment);
            if oldest == verified || kept_bytes <= VERIFIED_BYTES_MAX {
                oldest = segment;
            }
        }
        let count = spec.steps_before(oldest).min(self.end()).saturating_sub(self.first);
        let removed: Vec<_> = self.steps.drain(..count as usize).collect();
        self.first += count;
        self.before_first = removed.last().map(|step| step.record.hash()).or(self.before_first);
        removed
    }
}
