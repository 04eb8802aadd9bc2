//! Plans a training job on the selected machines: its DiLoCo rounds, its duration and the order
//! that rents the machines.

use super::{
    estimate::{Estimate, LINK_MBIT, replayed_segments},
    selection::MachineSelection,
    work::TrainingCost,
};
use crate::{
    Error, Result, duration,
    format::{count, speed},
    money::{mai, parse_mai},
    training::{RentalOptions, millionths},
};
use matrixai_language::rounds::delta;
use matrixai_proto::v1;
use matrixai_protocol::{
    language::{LanguageSpec, spot_checks},
    money::estimated_cost,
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
/// The rental lasts this many times the estimate for [`MachineSelection::worst_case`], and at least
/// `RENTAL_S_MIN` seconds. If the rental expires, the training job ends early.
const DURATION_FACTOR: u64 = 3;
const RENTAL_S_MIN: u64 = 600;
/// The fraction of the slowest member's speed that the order requires, since measured speeds vary.
const REQUIRED_SPEED_FRACTION: f64 = 0.7;

/// The machines, rounds, time and cost of a language model's training job, as planned by
/// [`LanguageJob::plan`](super::LanguageJob::plan).
#[derive(Debug, Clone)]
pub struct RentalPlan {
    /// The specification, with the steps distributed over the machines and rounds.
    pub spec: TrainingSpec,
    /// The terms of the order that rents the machines.
    pub order: v1::OrderTerms,
    /// The expected duration, in seconds.
    pub expected_s: u64,
    /// The expected cost in minor units, including fees.
    pub expected_cost: u128,
    /// The amount that submitting the job reserves, in minor units. The unused part is refunded.
    pub reserved: u128,
    selection: MachineSelection,
}

impl RentalPlan {
    /// Distributes the steps of a single-machine training spec over the selected machines. `fee_bp`
    /// is the cluster's fee in basis points.
    pub(super) fn of(
        single_machine: &TrainingSpec,
        work: &TrainingCost,
        selection: MachineSelection,
        options: &RentalOptions,
        fee_bp: u32,
    ) -> Result<Self> {
        let language = single_machine.language().expect("a language model's training");
        let step_s = |speed: u64| {
            language.example_ops() as f64 * f64::from(single_machine.batch) / speed as f64
        };
        let link_s = |bytes: u64| {
            bytes as f64 * 8e-6 / f64::from(options.link_mbit.unwrap_or(LINK_MBIT).max(1))
        };
        let transfer_s = link_s(delta::bytes(language) * u64::from(selection.machines));
        let shortest_s = SEGMENT_S_MIN.max(SEGMENT_OVER_TRANSFER * transfer_s);
        let shortest = (FMA_GAIN_MAX * shortest_s / step_s(selection.slowest)).ceil() as u32;
        let spec =
            split_into_rounds(single_machine, language, selection.machines, shortest, options)?;
        spec.validate().map_err(|error| {
            Error::usage(format!("a cluster cannot run this training: {error}"))
        })?;

        let expected = Estimate::of(&spec, work, &selection, options.link_mbit);
        let expected_s = expected.seconds as u64;
        let worst_s = expected_s.max(
            Estimate::of(&spec, work, &selection.worst_case(), options.link_mbit).seconds as u64,
        );
        let with_fee = |price: u128, seconds: u64| {
            estimated_cost(price.saturating_mul(u128::from(seconds) * 1_000), fee_bp)
        };
        let expected_cost = with_fee(expected.price_seconds, 1);

        let max_hourly_price = selection.price_limit.saturating_mul(selection.machines.into());
        let mut duration_s =
            options.duration_s.unwrap_or(worst_s.saturating_mul(DURATION_FACTOR).max(RENTAL_S_MIN));
        // The small extra amount covers the rounding up of each machine's rent and of the fee.
        let hold = |seconds: u64| {
            with_fee(max_hourly_price, seconds) + 2 * u128::from(selection.machines) + 1
        };
        if let Some(total) = options.total_limit.as_deref().map(parse_mai).transpose()? {
            let needed = hold(duration_s.min(expected_s));
            if total < needed {
                let (total, needed, time) =
                    (mai(total), rounded_up(needed), duration::format_approx(expected_s));
                let text = format!(
                    "{total} MAI is not enough to rent the machines for {time}: allow {needed}, \
                     or use fewer steps"
                );
                return Err(Error::refused(text).named("total_too_low"));
            }
            let paid_for = (total - hold(0)) / with_fee(max_hourly_price, 1).max(1);
            duration_s = duration_s.min(u64::try_from(paid_for).unwrap_or(u64::MAX));
        }
        let speed_query = format!(
            "speed.fgemm >= {}",
            (REQUIRED_SPEED_FRACTION * selection.slowest as f64) as u64
        );
        let order = v1::OrderTerms {
            machines: selection.machines,
            price_limit: selection.price_limit.to_string(),
            total_limit: hold(duration_s).to_string(),
            duration_s,
            start_deadline_s: 0,
            query: options
                .query
                .as_ref()
                .map_or_else(|| speed_query.clone(), |query| format!("({query}) && {speed_query}")),
        };
        let reserved = hold(duration_s);
        Ok(Self { spec, order, selection, expected_s, expected_cost, reserved })
    }

    /// Returns the summary of the rental that the user sees before funds are reserved.
    pub(super) fn summary_lines(&self, public: bool) -> Vec<String> {
        let Self { spec, selection, .. } = self;
        let (time, rent) = (
            duration::format_approx(self.expected_s),
            duration::format_approx(self.order.duration_s),
        );
        let (cost, reserved) = (roughly(self.expected_cost), rounded_up(self.reserved));
        let (rounds, steps) =
            (count(spec.rounds.into(), "round"), count(spec.steps_per_round.into(), "step"));
        vec![
            format!(
                "Machines  {} of {} or more; each: {rounds} of {steps} of {}",
                selection.machines,
                speed(selection.slowest),
                count(spec.batch.into(), "example")
            ),
            format!(
                "Proof     other owners' machines replay {} of {}",
                replayed_segments(spec),
                count(spec.segments(), "segment")
            ),
            format!(
                "Time      about {time}; after {rent} the job stops and keeps its completed rounds"
            ),
            format!("Cost      about {cost} MAI"),
            format!(
                "Limit     at most {reserved} MAI, which is reserved; the unused part is refunded"
            ),
            format!(
                "Readers   {}",
                if public {
                    "everybody who reaches the cluster;"
                } else {
                    "you, the machines' owners and the coordinators' operators;"
                }
            ),
            "          `train --here` keeps data and model on this machine".to_owned(),
        ]
    }

    /// Returns the number of segments that other owners' machines replay for the proof of training.
    pub fn replayed_segments(&self) -> u64 {
        replayed_segments(&self.spec)
    }
}

/// Returns a spec that covers the same examples in smaller batches if dividing the steps would
/// leave each machine too few. AdamW moves a weight by about the learning rate per step regardless
/// of the batch size, so a short job with a third of the steps learns a third as much.
pub(super) fn with_shared_batch(single_machine: &TrainingSpec, machines: u32) -> TrainingSpec {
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

/// Formats an amount rounded up to two significant digits, which is the precision of an estimate.
fn roughly(units: u128) -> String {
    mai(units.next_multiple_of(10u128.pow(units.max(10).ilog10() - 1)))
}

/// Formats an amount rounded up to hundredths of a MAI.
fn rounded_up(units: u128) -> String {
    mai(units.next_multiple_of(parse_mai("0.01").unwrap_or(1)))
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
