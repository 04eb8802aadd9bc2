//! Plans training in DiLoCo rounds: how the steps are divided among machines and rounds, and how
//! long it takes to reach a given loss in this way.

use super::{
    estimate::{Estimate, LINK_MBIT},
    proposal::Proposal,
    selection::{Candidate, MachineSelection},
    work::TrainingCost,
};
use crate::{
    Error, Result,
    training::{RentalOptions, millionths},
};
use matrixai_language::rounds::delta;
use matrixai_protocol::{
    language::{LanguageSpec, spot_checks},
    spec::{Model, ROUNDS_MAX, STEPS_PER_ROUND_MAX, TrainingSpec},
};

/// Rounds are sized for machines that train this many times as fast as their `fgemm` speed, which
/// is measured without fused multiply-add.
const FMA_GAIN_MAX: f64 = 2.0;
/// The minimum duration of a segment in seconds. A segment also lasts at least
/// `SEGMENT_OVER_TRANSFER` times as long as the transfer of its round's deltas.
const SEGMENT_S_MIN: f64 = 10.0;
const SEGMENT_OVER_TRANSFER: f64 = 9.0;
/// The minimum number of steps per round, because AdamW restarts in each round and needs time to
/// settle. Beyond `STEPS_DRIFT_MAX` steps, the machines' weights drift apart.
const STEPS_MIN: u32 = 32;
const STEPS_DRIFT_MAX: u32 = 500;
/// If a machine would take fewer steps than this, the batch is split instead of the steps, unless
/// the user specified either.
const BATCH_SPLIT_STEPS: u32 = 200;
/// The number of segments from which a constant ten are replayed, so that further rounds only add
/// traffic.
const SEGMENTS_ENOUGH: u32 = 100;
/// One example is evaluated per this many examples of a segment, within the bounds of
/// `EVAL_EXAMPLES`. Training and validation loss together then take under 2% of the segment's time.
const EXAMPLES_PER_EVAL_EXAMPLE: u32 = 50;
const EVAL_EXAMPLES: (u32, u32) = (4, 256);
/// The assumed convergence of rounds. In a short run, further machines process more examples but do
/// not reach a given loss sooner (bench/README.md, "Language models"). Between these two numbers of
/// steps per machine, the worth of each further machine is assumed to rise linearly from nothing to
/// `FURTHER_MACHINE_WORTH_MAX` of the first. Runs of that length have not been measured.
const LONG_RUN_STEPS: (f64, f64) = (1_000.0, 20_000.0);
const FURTHER_MACHINE_WORTH_MAX: f64 = 0.8;

/// Distributes the steps of a single-machine spec over machines and rounds.
#[derive(Debug)]
pub(super) struct RoundsPlanner<'a> {
    pub(super) spec: &'a TrainingSpec,
    /// Whether the machines may divide the batch instead of the steps.
    pub(super) may_split_batch: bool,
    pub(super) work: TrainingCost,
    pub(super) options: &'a RentalOptions,
}

impl RoundsPlanner<'_> {
    /// Plans the job on the selected machines.
    ///
    /// # Errors
    /// Fails if the options are invalid or the job exceeds a cluster's limits.
    pub(super) fn propose(&self, selection: MachineSelection) -> Result<Proposal> {
        let spec = match self.may_split_batch {
            true => {
                self.distribute(&with_shared_batch(self.spec, selection.machines), &selection)?
            }
            false => self.distribute(self.spec, &selection)?,
        };
        let expected = self.estimate(&spec, &selection);
        let worst_s = self.estimate(&spec, &selection.worst_case()).seconds;
        Ok(Proposal { spec, selection, expected, worst_s, to_result: expected })
    }

    /// Plans the job on this number of machines, and predicts how long they would need for the loss
    /// that one machine reaches after `examples` examples. Returns `None` if that is not possible.
    pub(super) fn propose_to_match(
        &self,
        offered: &[Candidate],
        verifiers: &[Candidate],
        machines: u32,
        examples: f64,
    ) -> Option<Proposal> {
        let selection = MachineSelection::select(offered.to_vec(), verifiers, Some(machines))?;
        let (steps, machines) = (examples / f64::from(self.spec.batch), f64::from(machines));
        let (short, long) = LONG_RUN_STEPS;
        let length = ((steps / machines - short) / (long - short)).clamp(0.0, 1.0);
        let speedup = 1.0 + (machines - 1.0) * FURTHER_MACHINE_WORTH_MAX * length;
        let mut language = self.spec.language()?.clone();
        language.schedule.steps = (steps * machines / speedup).ceil() as u32;
        language.schedule.warmup_steps = 0;
        let matching =
            TrainingSpec { model: Model::Language(Box::new(language)), ..self.spec.clone() };
        let to_result = self.estimate(&self.distribute(&matching, &selection).ok()?, &selection);
        Some(Proposal { to_result, ..self.propose(selection).ok()? })
    }

    fn estimate(&self, spec: &TrainingSpec, selection: &MachineSelection) -> Estimate {
        Estimate::of(spec, &self.work, selection, self.options.link_mbit)
    }

    fn distribute(
        &self,
        single_machine: &TrainingSpec,
        selection: &MachineSelection,
    ) -> Result<TrainingSpec> {
        let options = self.options;
        let language = single_machine.language().expect("a language model's training");
        let step_ops = language.example_ops() as f64 * f64::from(single_machine.batch);
        let step_s = step_ops / selection.slowest_in_precision();
        let link_s = |bytes: u64| {
            bytes as f64 * 8e-6 / f64::from(options.link_mbit.unwrap_or(LINK_MBIT).max(1))
        };
        let transfer_s = link_s(delta::bytes(language) * u64::from(selection.machines));
        let shortest_s = SEGMENT_S_MIN.max(SEGMENT_OVER_TRANSFER * transfer_s);
        let shortest = (FMA_GAIN_MAX * shortest_s / step_s).ceil() as u32;
        let spec =
            split_into_rounds(single_machine, language, selection.machines, shortest, options)?;
        spec.validate().map_err(|error| {
            Error::usage(format!("a cluster cannot run this training: {error}"))
        })?;
        Ok(spec)
    }
}

/// Returns a spec that covers the same examples in smaller batches if dividing the steps would
/// leave each machine too few. AdamW moves a weight by about the learning rate per step regardless
/// of the batch size, so a short job with a third of the steps learns a third as much.
fn with_shared_batch(single_machine: &TrainingSpec, machines: u32) -> TrainingSpec {
    let mut language = single_machine.language().expect("a language model's training").clone();
    if language.schedule.steps / machines >= BATCH_SPLIT_STEPS {
        return single_machine.clone();
    }
    let batch = (single_machine.batch / machines).max(1);
    for steps in [&mut language.schedule.steps, &mut language.schedule.warmup_steps] {
        *steps = (*steps * single_machine.batch).div_ceil(batch);
    }
    TrainingSpec { batch, model: Model::Language(Box::new(language)), ..single_machine.clone() }
}

/// Returns the learning rate and momentum of DiLoCo's outer optimiser. Each machine takes only its
/// share of the steps, so with enough rounds rate / (1 − momentum) compensates for two or three
/// machines. With few rounds, that much momentum overshoots. The values were measured with
/// `cli/texts/examples/rounds.rs`.
const fn outer_optimiser_defaults(machines: u32, rounds: u32) -> (f64, f64) {
    match (machines, rounds) {
        (..=1, _) | (_, ..=3) => (1.0, 0.0),
        (_, ..=8) => (0.8, 0.5),
        (2, _) => (1.0, 0.5),
        _ => (1.0, 0.7),
    }
}

/// Divides the steps into rounds. `shortest` is the smallest number of steps that justifies a
/// round.
fn split_into_rounds(
    single_machine: &TrainingSpec,
    language: &LanguageSpec,
    machines: u32,
    shortest: u32,
    options: &RentalOptions,
) -> Result<TrainingSpec> {
    let steps = language.schedule.steps.div_ceil(machines);
    let rounds = options.rounds.unwrap_or_else(|| {
        let enough = SEGMENTS_ENOUGH.div_ceil(machines).max(steps / STEPS_DRIFT_MAX);
        (steps / shortest.max(STEPS_MIN))
            .min(enough)
            .max(steps.div_ceil(STEPS_PER_ROUND_MAX))
            // Machines that average their weights only once reach a much higher loss.
            .max(if machines > 1 { steps.min(2) } else { 1 })
            .min(ROUNDS_MAX)
    });
    if !(1..=steps).contains(&rounds) {
        return Err(Error::usage(format!(
            "{rounds} rounds are not possible: each machine takes {steps} steps, so choose 1 to \
             {steps}"
        )));
    }
    let steps_per_round = steps.div_ceil(rounds);
    let mut language = language.clone();
    language.schedule.steps = steps_per_round.saturating_mul(rounds);
    language.schedule.warmup_steps = language.schedule.warmup_steps.div_ceil(machines);
    language.schedule.round_warmup_steps = steps_per_round.div_ceil(10);
    language.watched = (steps_per_round.saturating_mul(single_machine.batch)
        / EXAMPLES_PER_EVAL_EXAMPLE)
        .clamp(EVAL_EXAMPLES.0, EVAL_EXAMPLES.1);
    let (rate, momentum) = outer_optimiser_defaults(machines, rounds);
    Ok(TrainingSpec {
        model: Model::Language(Box::new(language)),
        virtual_workers: machines,
        rounds,
        steps_per_round,
        outer_rate_e6: millionths("outer_rate", options.outer_rate.unwrap_or(rate))?,
        outer_momentum_e6: millionths(
            "outer_momentum",
            options.outer_momentum.unwrap_or(momentum),
        )?,
        spot_checks: spot_checks(u64::from(machines) * u64::from(rounds)),
        ..single_machine.clone()
    })
}
