//! The figures of a job's latest steps, for `Jobs.GetTrainingProgress`. They rest on the members'
//! unverified reports, and decide nothing.

use matrixai_proto::v1::{MachineProgress, TrainingProgress, TrainingSample};
use matrixai_protocol::{
    language::{ObjectiveTally, SAMPLE_BYTES_MAX},
    steps::LOSS_UNITS,
};
use matrixai_state::ids::MachineId;
use std::collections::{BTreeMap, VecDeque};

/// The number of steps whose figures are kept.
const STEPS_KEPT: usize = 256;
/// The number of steps over which the throughput is averaged. It spans two rounds of checks.
const STEPS_AVERAGED: usize = 32;
/// The number of the latest completions that are kept, and that one share may add.
const SAMPLES_KEPT: usize = 4;
const SAMPLES_PER_SHARE: usize = 2;

/// The figures of one step. A step that was restored from a member has only its loss and total.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct StepFigures {
    /// The mean loss, in [`LOSS_UNITS`] per nat.
    pub(super) loss: u64,
    pub(super) tally: Option<ObjectiveTally>,
    pub(super) tokens: u64,
    pub(super) share_bytes: u64,
    pub(super) total_bytes: u64,
    pub(super) ms: f64,
}

#[derive(Debug, Default)]
pub(super) struct ProgressLog {
    steps: VecDeque<StepFigures>,
    /// The accepted examples and tokens of each machine.
    work: BTreeMap<MachineId, (u64, u64)>,
    samples: VecDeque<TrainingSample>,
}

impl ProgressLog {
    pub(super) fn record_step(&mut self, figures: StepFigures) {
        if self.steps.len() == STEPS_KEPT {
            self.steps.pop_front();
        }
        self.steps.push_back(figures);
    }

    pub(super) fn record_share(&mut self, machine: MachineId, examples: usize, tokens: u64) {
        let work = self.work.entry(machine).or_default();
        *work = (work.0 + examples as u64, work.1 + tokens);
    }

    pub(super) fn record_samples(&mut self, samples: Vec<TrainingSample>) {
        let is_short =
            |of: &TrainingSample| of.prompt.len().max(of.completion.len()) <= SAMPLE_BYTES_MAX;
        self.samples.extend(samples.into_iter().filter(is_short).take(SAMPLES_PER_SHARE));
        self.samples.drain(..self.samples.len().saturating_sub(SAMPLES_KEPT));
    }

    /// Reports the progress. It lists the current members and every machine that has contributed,
    /// and `status` gives a machine's connection state and speed.
    pub(super) fn report(
        &self,
        (steps_done, steps): (u32, u32),
        members: impl Iterator<Item = MachineId>,
        status: impl Fn(MachineId) -> (bool, f64),
    ) -> TrainingProgress {
        let mut work: BTreeMap<_, _> = members.map(|machine| (machine, (0, 0))).collect();
        work.extend(&self.work);
        let machine = |(machine, (examples, tokens)): (MachineId, (u64, u64))| {
            let (connected, speed) = status(machine);
            let (machine, tokens_per_s) = (machine.0.to_vec(), speed.round() as u64);
            MachineProgress { machine, connected, examples, tokens, tokens_per_s }
        };
        let recent = || self.steps.iter().rev().take(STEPS_AVERAGED).filter(|step| step.ms > 0.0);
        let (tokens, ms) =
            recent().fold((0, 0.0), |sum, step| (sum.0 + step.tokens, sum.1 + step.ms));
        let step_ms = ms / recent().count().max(1) as f64;
        let loss_e6 = |step: &StepFigures| (step.loss as f64 * 1e6 / LOSS_UNITS as f64) as u32;
        TrainingProgress {
            steps_done: steps_done.min(steps),
            steps,
            losses_e6: self.steps.iter().map(loss_e6).collect(),
            tokens_per_s: if ms > 0.0 { (1e3 * tokens as f64 / ms).round() as u64 } else { 0 },
            remaining_ms: (step_ms * f64::from(steps.saturating_sub(steps_done))) as u64,
            machines: work.into_iter().map(machine).collect(),
            share_bytes: self.steps.iter().map(|step| step.share_bytes).collect(),
            total_bytes: self.steps.iter().map(|step| step.total_bytes).collect(),
            step_ms: self.steps.iter().map(|step| step.ms.ceil() as u32).collect(),
            tallies: self.steps.iter().filter_map(|step| step.tally.map(Into::into)).collect(),
            samples: self.samples.iter().cloned().collect(),
        }
    }
}
