//! The buyer's rewards of a completed segment, with which verifiers and audits repeat its steps.
//!
//! The entries of a segment follow the excerpt of the checkpoint at its end, in the same artifact. The
//! members therefore agree on them, the coordinators store them, and a proof contains them.

use crate::objective::BuyerRewardSource;
use matrixai_kernels::{Stopped, Throttle};
use matrixai_protocol::{
    language::{LanguageSpec, RewardAnswer, SampledGroup},
    reading::CheckpointReading,
    sha256,
    spec::TrainingSpec,
};
use matrixai_training::Context;
use std::sync::atomic::{AtomicBool, Ordering};

/// The entries of one segment, in order of step and position.
#[derive(Debug)]
pub struct RecordedRewards<'a> {
    context: &'a Context,
    first_step: u32,
    entries: &'a [u8],
    has_invalid: AtomicBool,
}

impl<'a> RecordedRewards<'a> {
    #[must_use]
    pub fn new(context: &'a Context, segment: u32, entries: &'a [u8]) -> Self {
        let first_step = context.spec.steps_before(segment);
        Self { context, first_step, entries, has_invalid: AtomicBool::new(false) }
    }

    /// Returns whether a group since the previous call had no valid entry. Such a group has counted as
    /// failed, and the caller must reject the result.
    pub fn take_invalid(&self) -> bool {
        self.has_invalid.swap(false, Ordering::Relaxed)
    }

    fn open(&self, group: &SampledGroup) -> Option<RewardAnswer> {
        let (spec, language) = (&self.context.spec, self.context.spec.language()?);
        let steps = group.step.checked_sub(self.first_step)? as usize;
        let (index, bytes) =
            (steps * spec.batch as usize + group.position as usize, language.reward_entry_bytes());
        let entry = self.entries.get(index * bytes..(index + 1) * bytes)?;
        language.options.buyer_rewards?.open(&self.context.job, group, entry)
    }
}

impl BuyerRewardSource for RecordedRewards<'_> {
    fn answer(&self, group: SampledGroup, _: &mut dyn Throttle) -> Result<RewardAnswer, Stopped> {
        let answer = self.open(&group);
        self.has_invalid.fetch_or(answer.is_none(), Ordering::Relaxed);
        Ok(answer.unwrap_or(RewardAnswer::Failed))
    }
}

/// Appends a segment's entries to the excerpt of its last checkpoint, and updates that reading.
#[must_use]
pub fn append_to_excerpt(
    (reading, mut excerpt): (CheckpointReading, Vec<u8>),
    (entries, waited_ms): (&[u8], u32),
) -> (CheckpointReading, Vec<u8>) {
    if entries.is_empty() {
        return (reading, excerpt);
    }
    excerpt.extend(entries);
    (CheckpointReading { excerpt: sha256(&[&excerpt]), ..reading.with_waiting(waited_ms) }, excerpt)
}

/// Splits the artifact of the checkpoint after `round` segments into the excerpt and the entries.
#[must_use]
pub fn split_excerpt<'a>(spec: &TrainingSpec, round: u32, bytes: &'a [u8]) -> (&'a [u8], &'a [u8]) {
    let steps = round.checked_sub(1).map_or(0, |segment| spec.steps_of(segment).len());
    let entry_bytes = spec.language().map_or(0, LanguageSpec::reward_entry_bytes);
    bytes.split_at(bytes.len().saturating_sub(steps * spec.batch as usize * entry_bytes))
}
