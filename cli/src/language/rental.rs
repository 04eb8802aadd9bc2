//! A training as it runs on a crew of machines: its rounds, how long it takes, and the order that rents them.

use super::{
    crew::Crew,
    estimate::{Estimate, LINK_MBIT, replayed},
    work::Work,
};
use crate::{
    args::MarketWishes,
    duration,
    error::{CliError, Result},
    jobfile::millionths,
    money::{mai, parse_mai},
    output::{self, count},
};
use matrixai_language::rounds::delta;
use matrixai_proto::v1;
use matrixai_protocol::{
    language::{LanguageSpec, spot_checks},
    spec::{Model, ROUNDS_MAX, STEPS_PER_ROUND_MAX, TrainingSpec},
};
use serde_json::{Value, json};

/// Rounds are sized for machines that train so many times as fast as their `fgemm`, which is measured without fused multiply-add.
const FUSING_GAIN_MAX: f64 = 2.0;
/// A segment takes at least so many seconds, and so many times as long as its round's deltas travel.
const SEGMENT_S_MIN: f64 = 10.0;
const SEGMENT_OVER_TRAVEL: f64 = 9.0;
/// Steps of a round: AdamW begins anew in each and needs some to settle; and machines drift apart in more than so many.
const STEPS_MIN: u32 = 32;
const STEPS_APART: u32 = 500;
/// A machine that would take fewer steps than this shares the batch instead, where nobody has named either.
const STEPS_FEW: u32 = 200;
/// From so many segments on ten are replayed, so more rounds only cost traffic.
const SEGMENTS_ENOUGH: u32 = 100;
/// One example is watched for so many of a segment, within these bounds: both losses then take under two hundredths of its time.
const EXAMPLES_PER_WATCHED: u32 = 50;
const WATCHED: (u32, u32) = (4, 256);
/// The rent is so many times the time of [`Crew::at_worst`], and at least so many seconds. A rent that runs out ends the training early.
const PATIENCE: u64 = 3;
const RENT_S_MIN: u64 = 600;
/// Measured speeds vary: the order asks for this share of the slowest member's.
const SPEED_ASKED: f64 = 0.7;
const HOUR_S: u128 = 3_600;
const BP: u128 = 10_000;

#[derive(Debug, Clone)]
pub(crate) struct Rental {
    pub(crate) spec: TrainingSpec,
    pub(crate) order: v1::OrderTerms,
    crew: Crew,
    expected_s: u64,
    /// Minor units, fees included: what it should cost, and what is set aside.
    expected_cost: u128,
    held: u128,
}

impl Rental {
    /// Shares out the steps of a training on one machine. `fee_bp` is the cluster's fee, basis points.
    pub(super) fn of(
        alone: &TrainingSpec,
        work: &Work,
        crew: Crew,
        wishes: &MarketWishes,
        fee_bp: u32,
    ) -> Result<Self> {
        let language = alone.language().expect("a language model's training");
        let step_s = |speed: u64| language.example_ops() as f64 * f64::from(alone.batch) / speed as f64;
        let link_s = |bytes: u64| bytes as f64 * 8e-6 / f64::from(wishes.link.unwrap_or(LINK_MBIT).max(1));
        let travel_s = link_s(delta::bytes(language) * u64::from(crew.machines));
        let shortest_s = SEGMENT_S_MIN.max(SEGMENT_OVER_TRAVEL * travel_s);
        let shortest = (FUSING_GAIN_MAX * shortest_s / step_s(crew.slowest)).ceil() as u32;
        let spec = in_rounds(alone, language, crew.machines, shortest, wishes)?;
        spec.validate().map_err(|error| CliError::usage(format!("a cluster cannot run this training: {error}")))?;

        let expected = Estimate::of(&spec, work, &crew, wishes.link);
        let expected_s = expected.seconds as u64;
        let worst_s = expected_s.max(Estimate::of(&spec, work, &crew.at_worst(), wishes.link).seconds as u64);
        let with_fee = |price: u128, seconds: u64| {
            price.saturating_mul(seconds.into()).saturating_mul(BP + u128::from(fee_bp)).div_ceil(HOUR_S * BP)
        };
        let expected_cost = with_fee(expected.price_seconds, 1);

        let dearest = crew.price_limit.saturating_mul(crew.machines.into());
        let mut duration_s = wishes.duration_s.unwrap_or(worst_s.saturating_mul(PATIENCE).max(RENT_S_MIN));
        // Each machine's rent and the fee are rounded up.
        let hold = |seconds: u64| with_fee(dearest, seconds) + 2 * u128::from(crew.machines) + 1;
        if let Some(total) = wishes.total_limit.as_deref().map(parse_mai).transpose()? {
            let needed = hold(duration_s.min(expected_s));
            if total < needed {
                let (total, needed, time) = (mai(total), rounded_up(needed), duration::about(expected_s));
                let text = format!("{total} MAI do not rent its machines for {time}: allow {needed}, or fewer steps");
                return Err(CliError::refused(text).named("total_too_low"));
            }
            let paid_for = (total - hold(0)) / with_fee(dearest, 1).max(1);
            duration_s = duration_s.min(u64::try_from(paid_for).unwrap_or(u64::MAX));
        }
        let like = format!("speed.fgemm >= {}", (SPEED_ASKED * crew.slowest as f64) as u64);
        let order = v1::OrderTerms {
            machines: crew.machines,
            price_limit: crew.price_limit.to_string(),
            total_limit: hold(duration_s).to_string(),
            duration_s,
            start_deadline_s: 0,
            query: wishes.query.as_ref().map_or_else(|| like.clone(), |query| format!("({query}) && {like}")),
        };
        let held = hold(duration_s);
        Ok(Self { spec, order, crew, expected_s, expected_cost, held })
    }

    /// What a person should know before money is set aside.
    pub(crate) fn lines(&self, public: bool) -> Vec<String> {
        let Self { spec, crew, .. } = self;
        let (time, rent) = (duration::about(self.expected_s), duration::about(self.order.duration_s));
        let (cost, held) = (roughly(self.expected_cost), rounded_up(self.held));
        let (rounds, steps) = (count(spec.rounds.into(), "round"), count(spec.steps_per_round.into(), "step"));
        vec![
            format!(
                "Machines  {} of {} or more; each: {rounds} of {steps} of {}",
                crew.machines,
                output::speed(crew.slowest),
                count(spec.batch.into(), "example")
            ),
            format!(
                "Proof     other owners' machines replay {} of {}",
                replayed(spec),
                count(spec.segments(), "segment")
            ),
            format!("Time      about {time}; after {rent} it ends with its complete rounds"),
            format!("Cost      about {cost} MAI"),
            format!("Limit     at most {held} MAI, which is set aside; what is not used comes back"),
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

    /// The same for scripts.
    pub(crate) fn value(&self) -> Value {
        json!({
            "machines": self.crew.machines,
            "rounds": self.spec.rounds,
            "batch": self.spec.batch,
            "steps_per_round": self.spec.steps_per_round,
            "replayed": replayed(&self.spec),
            "expected_s": self.expected_s,
            "expected_cost": mai(self.expected_cost),
            "duration_s": self.order.duration_s,
            "total_limit": mai(self.held),
        })
    }
}

/// The same examples in smaller batches, if sharing out the steps would leave each machine few. AdamW moves a weight by about the rate in a
/// step whatever the batch, so a third of a short training's steps learns a third as much.
pub(super) fn with_shared_batch(alone: &TrainingSpec, machines: u32) -> TrainingSpec {
    let mut language = alone.language().expect("a language model's training").clone();
    if language.schedule.steps / machines >= STEPS_FEW {
        return alone.clone();
    }
    let batch = (alone.batch / machines).max(1);
    for steps in [&mut language.schedule.steps, &mut language.schedule.warmup_steps] {
        *steps = (*steps * alone.batch).div_ceil(batch);
    }
    TrainingSpec { batch, model: Model::Language(Box::new(language)), ..alone.clone() }
}

/// An amount rounded up to two significant digits, which is all that an estimate has.
fn roughly(units: u128) -> String {
    mai(units.next_multiple_of(10u128.pow(units.max(10).ilog10() - 1)))
}

/// An amount in whole hundredths of a MAI.
fn rounded_up(units: u128) -> String {
    mai(units.next_multiple_of(parse_mai("0.01").unwrap_or(1)))
}

/// Rate and momentum. Each machine takes only its part of the steps, so with enough rounds rate / (1 − momentum) makes up for two or three
/// machines; with few, so much momentum overshoots. Measured by `cli/texts/examples/rounds.rs`.
const fn outer_step(machines: u32, rounds: u32) -> (f64, f64) {
    match (machines, rounds) {
        (..=1, _) | (_, ..=3) => (1.0, 0.0),
        (_, ..=8) => (0.8, 0.5),
        (2, _) => (1.0, 0.5),
        _ => (1.0, 0.7),
    }
}

/// `shortest` is the least number of steps that is worth a round.
fn in_rounds(
    alone: &TrainingSpec,
    language: &LanguageSpec,
    machines: u32,
    shortest: u32,
    wishes: &MarketWishes,
) -> Result<TrainingSpec> {
    let steps = language.schedule.steps.div_ceil(machines);
    let rounds = wishes.rounds.unwrap_or_else(|| {
        let enough = SEGMENTS_ENOUGH.div_ceil(machines).max(steps / STEPS_APART);
        (steps / shortest.max(STEPS_MIN)).min(enough).max(steps.div_ceil(STEPS_PER_ROUND_MAX)).min(ROUNDS_MAX)
    });
    if !(1..=steps).contains(&rounds) {
        return Err(CliError::usage(format!("{rounds} rounds: each machine has {steps} steps, so name 1 to {steps}")));
    }
    let steps_per_round = steps.div_ceil(rounds);
    let mut language = language.clone();
    language.schedule.steps = steps_per_round.saturating_mul(rounds);
    language.schedule.warmup_steps = language.schedule.warmup_steps.div_ceil(machines);
    language.schedule.round_warmup_steps = steps_per_round.div_ceil(10);
    language.watched = (steps_per_round.saturating_mul(alone.batch) / EXAMPLES_PER_WATCHED).clamp(WATCHED.0, WATCHED.1);
    let (rate, momentum) = outer_step(machines, rounds);
    Ok(TrainingSpec {
        model: Model::Language(Box::new(language)),
        virtual_workers: machines,
        rounds,
        steps_per_round,
        outer_rate_e6: millionths("outer_rate", wishes.outer_rate.unwrap_or(rate))?,
        outer_momentum_e6: millionths("outer_momentum", wishes.outer_momentum.unwrap_or(momentum))?,
        spot_checks: spot_checks(u64::from(machines) * u64::from(rounds)),
        ..alone.clone()
    })
}
