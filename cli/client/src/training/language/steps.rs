//! Plans step-synchronous training: the length of its segments, and its time and cost on a
//! selection of machines. Nothing that is decided here affects the weights.
//!
//! A step lasts until the last member has received the previous total, updated its weights,
//! computed its examples and sent its share, and the aggregator has added up the shares. Checks and
//! evaluations first use the time in which members would be idle, and lengthen a segment only if
//! that time is too short.

use super::{
    estimate::{Estimate, START_S, link_mbit},
    proposal::Proposal,
    selection::{Candidate, MachineSelection},
    work::{FORWARD_SHARE, TrainingCost},
};
use crate::{Error, Result};
use matrixai_protocol::{
    language::LanguageSpec,
    spec::{Model, ROUNDS_MAX, TrainingSpec},
    steps::{CHECK_INTERVAL, MACHINES_MAX, SEGMENT_STEPS_MAX, Synchronisation},
};

/// The usual number of steps in a segment. Shorter segments would raise the share of checked steps.
pub(super) const SEGMENT_STEPS: u32 = CHECK_INTERVAL;
/// Segments get more steps if they would last fewer seconds than this, because every checkpoint
/// needs several ledger entries and two beacon rounds.
const SEGMENT_S_MIN: f64 = 5.0;
/// The coded size of a share and of a total, in bits per trainable parameter.
const SHARE_BITS: f64 = 4.3;
const TOTAL_BITS: f64 = 5.3;
/// The assumed bandwidth of the aggregator in Mbit/s, which all members share.
const AGGREGATOR_LINK_MBIT: f64 = 1_000.0;
/// The time in seconds that the aggregator needs to decode or encode one value.
const CODING_S: f64 = 2e-9;
/// The time in seconds of the two beacon rounds between a checkpoint and its checks.
const CHALLENGE_S: f64 = 2.0;
/// The duration of a check relative to that of the step that it repeats. A check takes longer
/// because a share cannot be divided among verifiers.
const CHECK_OVER_STEP: f64 = 1.3;
/// The fraction of the work that all members together spend on evaluating checkpoints.
const EVALUATION_SHARE: f64 = 0.02;
/// The bounds of the number of examples in an evaluation.
const EVAL_EXAMPLES: (u32, u32) = (4, 256);
/// The least number in DPO and GRPO, where an example yields only one noisy number.
const OBJECTIVE_EVAL_EXAMPLES_MIN: u32 = 32;
/// The approximate number of examples in the batches on which a step is simulated.
const SAMPLED_EXAMPLES: usize = 256;

/// Predicts a step-synchronous job's time and cost on any machines.
#[derive(Debug)]
pub(super) struct StepPlanner<'a> {
    pub(super) spec: &'a TrainingSpec,
    work: TrainingCost,
    /// The operations of each example in a few typical batches, in descending order.
    batches: Vec<Vec<f64>>,
    /// The bandwidth that the buyer specified, if any.
    link_mbit: Option<u32>,
    /// Whether the job is encrypted, so that each member receives the others' shares instead of their total.
    is_relayed: bool,
    /// The time in seconds for which a step waits for the buyer's rewards.
    waiting_s: f64,
}

/// The mean outcome of dealing the sampled batches to the members.
struct SimulatedStep {
    seconds: f64,
    /// The time that each member spends on its examples.
    computing_s: Vec<f64>,
}

impl<'a> StepPlanner<'a> {
    /// Creates a planner. `lengths` holds the number of tokens of each training example.
    ///
    /// # Errors
    /// Fails if the job or the requested number of machines exceeds a cluster's limits.
    pub(super) fn new(
        spec: &'a TrainingSpec,
        (work, lengths): (TrainingCost, &[usize]),
        machines: Option<u32>,
        link_mbit: Option<u32>,
    ) -> Result<Self> {
        if let Some(machines) = machines.filter(|number| !(1..=MACHINES_MAX).contains(number)) {
            return Err(Error::usage(format!(
                "--machines is {machines}, and must be 1 to {MACHINES_MAX} with --sync step"
            )));
        }
        let (steps, steps_max) = (spec.steps(), ROUNDS_MAX * SEGMENT_STEPS_MAX);
        if steps > steps_max {
            return Err(Error::usage(format!(
                "the job has {steps} steps, but a cluster runs at most {steps_max} with --sync \
                 step: use fewer steps of a larger --batch, or --sync rounds"
            )));
        }
        let batches = sample_batches(&work, lengths, spec.batch as usize);
        let planner = Self { spec, work, batches, link_mbit, is_relayed: false, waiting_s: 0.0 };
        planner.segmented(f64::INFINITY, 1).validate().map_err(|error| {
            Error::usage(format!("a cluster cannot run this training: {error}"))
        })?;
        Ok(planner)
    }

    /// Returns the number of examples that the job trains on, including repetitions.
    pub(super) fn examples(&self) -> f64 {
        f64::from(self.spec.steps()) * f64::from(self.spec.batch)
    }

    /// Returns the best proposal with this number of machines, or `None` if too few are offered.
    pub(super) fn propose(&self, offered: &[Candidate], machines: u32) -> Option<Proposal> {
        let proposals =
            MachineSelection::for_steps(offered, machines).into_iter().map(|selection| {
                let step = self.simulate(&selection.members);
                let spec = self.segmented(step.seconds, machines.max(2));
                let expected = self.estimate(&spec, &selection, &step);
                Proposal { spec, selection, expected, worst_s: 0.0, to_result: expected }
            });
        let best = proposals.min_by(|a, b| a.score().total_cmp(&b.score()))?;
        let worst = best.selection.worst_case();
        let worst_s = self.estimate(&best.spec, &worst, &self.simulate(&worst.members)).seconds;
        Some(Proposal { worst_s, ..best })
    }

    fn language(&self) -> &LanguageSpec {
        self.spec.language().expect("a language model's training")
    }

    /// Returns the spec with segments that suit steps of `step_s` seconds, and with evaluations
    /// that suit the number of members.
    fn segmented(&self, step_s: f64, members: u32) -> TrainingSpec {
        let segment_steps = ((SEGMENT_S_MIN / step_s).ceil() as u32)
            .max(self.spec.steps().div_ceil(ROUNDS_MAX))
            .clamp(SEGMENT_STEPS, SEGMENT_STEPS_MAX)
            .next_multiple_of(CHECK_INTERVAL);
        let seeded = self.spec.sync == Synchronisation::Step { seeded: true };
        let spec = self.spec.clone().step_synchronous(seeded, segment_steps);
        let examples = f64::from(spec.steps_per_round) * f64::from(spec.batch);
        let (relative_cost, least) = match self.language().options.objective.is_sft() {
            true => (FORWARD_SHARE, EVAL_EXAMPLES.0),
            false => {
                (self.work.evaluation / self.work.lone_example(1.0), OBJECTIVE_EVAL_EXAMPLES_MIN)
            }
        };
        let watched = EVALUATION_SHARE * examples / (relative_cost * f64::from(members));
        let watched = (watched as u32).clamp(least, EVAL_EXAMPLES.1);
        let language = LanguageSpec { watched, ..self.language().clone() };
        TrainingSpec { model: Model::Language(Box::new(language)), ..spec }
    }

    pub(super) fn relaying(self, is_relayed: bool) -> Self {
        Self { is_relayed, ..self }
    }

    pub(super) fn waiting(self, waiting_s: f64) -> Self {
        Self { waiting_s, ..self }
    }

    /// Returns the time that a machine needs to transfer `bits` while `machines` machines do so.
    fn transfer_s(&self, machine: &Candidate, bits: f64, machines: usize) -> f64 {
        let mbit = link_mbit(machine, self.link_mbit).min(AGGREGATOR_LINK_MBIT / machines as f64);
        bits * 1e-6 / mbit
    }

    /// Deals each example, longest first, to the member that would finish it soonest.
    fn simulate(&self, members: &[Candidate]) -> SimulatedStep {
        let parameters = self.language().trainable_parameters() as f64;
        let overhead_s = |member: &Candidate| {
            let transfer_s = |bits: f64| self.transfer_s(member, bits * parameters, members.len());
            // The share is sent during the backward pass of the member's last example.
            let backward_s = member.compute_s((1.0 - FORWARD_SHARE) * self.work.lone_example(1.0));
            // A GPU sends its share only afterwards, and its host codes the share and the total.
            let (backward_s, coding_s) =
                if member.is_gpu { (0.0, 2.0 * CODING_S * parameters) } else { (backward_s, 0.0) };
            member.round_trip_s
                + coding_s
                + transfer_s(if self.is_relayed {
                    SHARE_BITS * (members.len() - 1) as f64
                } else {
                    TOTAL_BITS
                })
                + member.compute_s(self.work.synchronous_update())
                + (transfer_s(SHARE_BITS) - backward_s).max(0.0)
        };
        let overheads_s: Vec<f64> = members.iter().map(overhead_s).collect();
        let weight = 1.0 / self.batches.len() as f64;
        let mut step = SimulatedStep { seconds: 0.0, computing_s: vec![0.0; members.len()] };
        for batch in &self.batches {
            let (mut finish_s, mut makespan_s) = (overheads_s.clone(), 0.0_f64);
            for &ops in batch {
                let finishes = members.iter().zip(&finish_s).map(|(m, s)| s + m.compute_s(ops));
                let (index, seconds) = finishes
                    .enumerate()
                    .min_by(|a, b| a.1.total_cmp(&b.1))
                    .expect("a selection has a member");
                step.computing_s[index] += weight * (seconds - finish_s[index]);
                (finish_s[index], makespan_s) = (seconds, makespan_s.max(seconds));
            }
            step.seconds += weight * makespan_s;
        }
        // The aggregator decodes every share and encodes the total.
        let shares = members.len().min(self.spec.batch as usize);
        step.seconds += CODING_S * parameters * (shares + 1) as f64;
        // The buyer scores one group at a time, and every member is paid for that time.
        step.seconds += self.waiting_s;
        step.computing_s.iter_mut().for_each(|seconds| *seconds += self.waiting_s);
        step
    }

    fn estimate(
        &self,
        spec: &TrainingSpec,
        selection: &MachineSelection,
        step: &SimulatedStep,
    ) -> Estimate {
        let language = spec.language().expect("a language model's training");
        let (members, verifier) = (&selection.members, selection.non_members.first());
        let all: Vec<&Candidate> = members.iter().chain(verifier).collect();
        let (steps, checks) = (f64::from(spec.steps()), f64::from(checked_steps(spec)));
        let batch_ops = self.work.lone_example(1.0) * f64::from(spec.batch);
        // Step-synchronous jobs evaluate one sample of examples instead of two.
        let checkpoint_ops = self.work.checkpoint(language.watched.div_ceil(2));
        // Every member applies every total and evaluates every checkpoint.
        let following_ops =
            steps * self.work.synchronous_update() + f64::from(spec.rounds - 1) * checkpoint_ops;
        let last_checks = spec.steps_of(spec.rounds - 1).len().div_ceil(CHECK_INTERVAL as usize);
        let last_checks = last_checks as f64;
        let earlier_checks_ops = (checks - last_checks) * batch_ops;

        let (working_s, check_s) = match verifier {
            Some(verifier) => (
                verifier.compute_s(following_ops + earlier_checks_ops),
                verifier.compute_s(batch_ops),
            ),
            None => {
                let ops =
                    steps * batch_ops + earlier_checks_ops + members.len() as f64 * following_ops;
                let ops_per_s: f64 = members.iter().map(|member| 1.0 / member.compute_s(1.0)).sum();
                let bottleneck_s = bottleneck_check_s(members, step);
                let working_s = (ops / ops_per_s).max((checks - last_checks) * bottleneck_s);
                (working_s, (CHECK_OVER_STEP * step.seconds).max(bottleneck_s))
            }
        };
        // A checkpoint is agreed as soon as a majority has reported it.
        let majority_s = |seconds: &dyn Fn(&Candidate) -> f64| {
            let mut times: Vec<f64> = all.iter().map(|machine| seconds(machine)).collect();
            times.sort_by(f64::total_cmp);
            times[times.len() / 2]
        };
        let start_bits = 8.0 * (language.start_bytes() + spec.dataset_bytes) as f64;
        let starting_s = majority_s(&|machine| {
            self.transfer_s(machine, start_bits, 1)
                + machine.compute_s(self.work.loading + checkpoint_ops)
        });
        // The proof also needs the weights and both moments of the checkpoint before the last.
        let copies = if spec.rounds > 1 { 4.0 } else { 1.0 };
        let result_bits = 32.0 * copies * language.trainable_parameters() as f64;
        let ending_s = majority_s(&|machine| {
            machine.compute_s(checkpoint_ops) + self.transfer_s(machine, result_bits, 1)
        }) + CHALLENGE_S
            + last_checks * check_s;

        // Members check each other in about the proportions in which they train.
        let paid_steps = if verifier.is_some() { steps } else { steps + checks };
        // The ledger bills tokens, so a machine that is slow in int8 is not paid for the longer time.
        let rent =
            |machine: &Candidate, s: f64| machine.rent(s * machine.precision.factor.min(1.0));
        let rents = members.iter().zip(&step.computing_s).map(|(m, s)| rent(m, paid_steps * s));
        Estimate {
            seconds: START_S + starting_s + working_s.max(steps * step.seconds) + ending_s,
            price_seconds: rents
                .chain(verifier.map(|verifier| rent(verifier, checks * check_s)))
                .fold(0, u128::saturating_add),
        }
    }
}

/// Returns the time in seconds that other owners need to check one step of the owner that is hardest
/// to check, or 0 if every owner has a single CPU machine. A CPU may need a hundred times as long as
/// a GPU, and the shares of one owner's machines may queue for a few verifiers.
fn bottleneck_check_s(members: &[Candidate], step: &SimulatedStep) -> f64 {
    let check_s = |prover: &Candidate| {
        let (own, others): (Vec<_>, Vec<_>) = members
            .iter()
            .zip(&step.computing_s)
            .partition(|(member, _)| member.owner == prover.owner);
        if others.is_empty() || own.len() == 1 && !prover.is_gpu {
            return 0.0;
        }
        let ops: f64 = own.iter().map(|(member, seconds)| *seconds / member.compute_s(1.0)).sum();
        let total_s: f64 = others.iter().map(|(other, _)| other.compute_s(ops)).sum();
        total_s / others.len() as f64 / own.len().min(others.len()) as f64
    };
    members.iter().map(check_s).fold(0.0, f64::max)
}

/// Returns the number of steps of a step-synchronous job that other owners' machines recompute.
pub(super) fn checked_steps(spec: &TrainingSpec) -> u32 {
    (0..spec.rounds).map(|round| (spec.steps_of(round).len() as u32).div_ceil(CHECK_INTERVAL)).sum()
}

/// Builds a few batches from examples that are spread evenly over the data set.
fn sample_batches(work: &TrainingCost, lengths: &[usize], batch: usize) -> Vec<Vec<f64>> {
    let count = (SAMPLED_EXAMPLES / batch).max(1);
    let size = count * batch;
    let sample: Vec<f64> =
        (0..size).map(|index| lengths[index * lengths.len() / size] as f64).collect();
    let mean = sample.iter().sum::<f64>() / size as f64;
    (0..count)
        .map(|first| {
            let lengths = sample.iter().skip(first).step_by(count);
            let mut ops: Vec<f64> =
                lengths.map(|length| work.lone_example(length / mean)).collect();
            ops.sort_by(|a, b| b.total_cmp(a));
            ops
        })
        .collect()
}
