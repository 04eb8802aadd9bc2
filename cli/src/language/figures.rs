//! A training's figures: those that somebody has wished for, checked under their options' names, and defaults for the rest.

use crate::{
    args::{Method, Schedule, TrainWishes},
    error::{CliError, Result},
};
use matrixai_protocol::{
    language::{AdamW, RateDecay, Decoder, E12, Family, Lora, RANK_MAX, RateSchedule, SEQUENCE_MAX, VOCABULARY_MAX},
    spec::BATCH_MAX,
};
use matrixai_texts::{adapter, scratch::VOCABULARY_MIN};

/// Each step's loss is kept.
const STEPS_MAX: u32 = 10_000_000;
const BATCH: u32 = 4;
const RANK: u32 = 16;
const ALPHA: f64 = 32.0;
const HELD_BACK: f64 = 0.05;
/// More held-back examples than this would be missed in training and never looked at.
const HELD_BACK_ENOUGH: usize = 256;
/// The rate from scratch times the width: 3e-3 at 128, since wider layers need smaller steps (Yang et al., arXiv 2203.03466).
const RATE_BY_WIDTH: f64 = 0.384;

/// Refuses what is wrong whatever the files say.
pub(super) fn check(wishes: &TrainWishes) -> Result<()> {
    if wishes.steps == Some(0) {
        return Err(CliError::usage("--steps is 0, which only `train --adapter FOLDER --merge` takes: name 1 or more"));
    }
    let whole = |number: Option<u32>| number.map(f64::from);
    let beta = |place: usize| wishes.betas.as_ref().and_then(|betas| betas.get(place).copied());
    let fewest_tokens = if wishes.tokens.is_some() { 2 } else { VOCABULARY_MIN };
    for (option, value, least, most) in [
        ("sequence", whole(wishes.sequence), 1.0, SEQUENCE_MAX.into()),
        ("batch", whole(wishes.batch), 1.0, BATCH_MAX.into()),
        ("accumulate", whole(wishes.accumulate), 1.0, (BATCH_MAX / wishes.batch.unwrap_or(BATCH).max(1)).into()),
        ("steps", whole(wishes.steps), 1.0, STEPS_MAX.into()),
        ("rank", whole(wishes.rank), 1.0, RANK_MAX.into()),
        ("vocabulary", whole(wishes.vocabulary), fewest_tokens.into(), VOCABULARY_MAX.into()),
        ("epochs", wishes.epochs, 0.001, 100_000.0),
        ("held-back", wishes.held_back, 0.0, 0.9),
        ("alpha", wishes.alpha, 0.001, 65_536.0),
        ("learning-rate", wishes.learning_rate, 1e-12, 10.0),
        ("min-rate", wishes.min_rate, 0.0, 10.0),
        ("weight-decay", wishes.weight_decay, 0.0, 10.0),
        ("clip", wishes.clip, 0.0, 1000.0),
        ("betas", beta(0), 0.0, 0.999_999),
        ("betas", beta(1), 0.0, 0.999_999),
    ] {
        value.map_or(Ok(()), |value| within(option, value, least, most))?;
    }
    let sized =
        [wishes.layers, wishes.width, wishes.heads, wishes.inner, wishes.vocabulary].iter().any(Option::is_some);
    let adapted = wishes.rank.is_some() || wishes.alpha.is_some() || wishes.targets.is_some() || wishes.merge;
    let base = has_base(wishes);
    let misfits = [
        (wishes.steps.is_some() && wishes.epochs.is_some(), "say --steps or --epochs, not both"),
        (wishes.betas.as_ref().is_some_and(|betas| betas.len() != 2), "--betas takes two numbers, such as 0.9,0.99"),
        (
            base && sized,
            "--layers, --width, --heads, --inner and --vocabulary are for a model from scratch: a base model has its own",
        ),
        (
            !base && (adapted || wishes.method == Some(Method::Lora)),
            "adapters need a base model: name one with --model",
        ),
        (!base && wishes.revision.is_some(), "--revision needs --model"),
        (
            adapted && wishes.method == Some(Method::Full),
            "--rank, --alpha, --targets and --merge are for --method lora",
        ),
        (
            wishes.tokens.is_some() && wishes.held_back > Some(0.0),
            "--tokens is one batch, of which nothing is held back",
        ),
    ];
    misfits.into_iter().find(|(wrong, _)| *wrong).map_or(Ok(()), |(_, why)| Err(CliError::usage(why)))
}

pub(super) fn within(option: &str, value: f64, least: f64, most: f64) -> Result<()> {
    if (least..=most).contains(&value) {
        Ok(())
    } else {
        Err(CliError::usage(format!("--{option} is {value}, and must be {least} to {most}")))
    }
}

pub(super) fn has_base(wishes: &TrainWishes) -> bool {
    wishes.model.is_some() || wishes.adapter.is_some()
}

/// Examples a step.
pub(super) fn batch(wishes: &TrainWishes) -> u32 {
    wishes.batch.unwrap_or(BATCH) * wishes.accumulate.unwrap_or(1)
}

/// Most input tokens of an example, for a base model or from scratch.
pub(super) fn sequence(wishes: &TrainWishes, base: Option<&Decoder>) -> Result<u32> {
    match (wishes.sequence, base.map(|decoder| decoder.positions)) {
        (Some(sequence), Some(most)) if sequence > most => {
            Err(CliError::usage(format!("--sequence is {sequence}, and the model takes {most} tokens at most")))
        }
        (wished, positions) => Ok(wished.unwrap_or(positions.map_or(128, |most| most.min(512)))),
    }
}

/// How many of so many examples (1 or more) are held back.
pub(super) fn held_back(wishes: &TrainWishes, examples: usize) -> Result<usize> {
    let held_back = match wishes.held_back {
        _ if wishes.tokens.is_some() => 0,
        Some(share) => ((examples as f64 * share).round() as usize).max(usize::from(share > 0.0)).min(examples - 1),
        None => ((examples as f64 * HELD_BACK) as usize).min(HELD_BACK_ENOUGH),
    };
    if held_back == 0 && wishes.patience > Some(0) {
        return Err(CliError::usage("--patience goes by held-back examples, and there are none: raise --held-back"));
    }
    Ok(held_back)
}

/// The adapters on a base model of this family, which may have `saved` ones.
pub(super) fn lora(wishes: &TrainWishes, family: Family, saved: Option<&Lora>) -> Result<Option<Lora>> {
    match (wishes.method, saved) {
        (Some(Method::Full), None) => return Ok(None),
        (Some(Method::Full), Some(_)) => {
            return Err(CliError::usage("an adapter goes on with --method lora; --merge saves a whole model"));
        }
        _ => {}
    }
    let fresh = || Lora { rank: RANK, alpha_e12: e12(ALPHA), targets: family.projections().to_vec(), start: None };
    let mut lora = saved.cloned().unwrap_or_else(fresh);
    lora.rank = wishes.rank.unwrap_or(lora.rank);
    lora.alpha_e12 = wishes.alpha.map_or(lora.alpha_e12, e12);
    if let Some(names) = &wishes.targets {
        lora.targets =
            adapter::targets(family, names).map_err(|fault| CliError::usage(format!("--targets: {fault}")))?;
    }
    if saved.is_some_and(|saved| *saved != lora) {
        return Err(CliError::usage("the adapter has another --rank, --alpha or --targets: leave them out"));
    }
    Ok(Some(lora))
}

pub(super) fn optimiser(wishes: &TrainWishes) -> AdamW {
    let mut adam = AdamW::default();
    if let Some(&[first, second]) = wishes.betas.as_deref() {
        (adam.beta1_e12, adam.beta2_e12) = (e12(first), e12(second));
    }
    adam.weight_decay_e12 = wishes.weight_decay.map_or(adam.weight_decay_e12, e12);
    adam.clip_norm_e12 = wishes.clip.map_or(0, e12);
    adam
}

/// Steps and rates for so many examples.
pub(super) fn schedule(wishes: &TrainWishes, decoder: &Decoder, examples: usize) -> Result<RateSchedule> {
    // Few examples are gone through again until there are enough steps, but not so often that they are only learnt by heart.
    let (rate, steps_enough, passes_max) = match wishes.method {
        _ if !has_base(wishes) => (RATE_BY_WIDTH / f64::from(decoder.width.max(64)), 2000.0, 10.0),
        Some(Method::Full) => (5e-5, 200.0, 3.0),
        _ => (2e-4, 200.0, 3.0),
    };
    let pass = examples as f64 / f64::from(batch(wishes));
    let passes = wishes.epochs.unwrap_or((steps_enough / pass).clamp(1.0, passes_max));
    // Rounding in the quotient must not add a step.
    let steps = wishes.steps.unwrap_or(((passes * pass - 1e-6).ceil() as u32).max(1));
    within("steps", steps.into(), 1.0, STEPS_MAX.into())?;
    let (decline, warmup) = match wishes.schedule.unwrap_or(Schedule::Cosine) {
        Schedule::Constant => (RateDecay::Constant, 0),
        Schedule::Linear => (RateDecay::Linear, steps / 20),
        Schedule::Cosine => (RateDecay::Cosine, steps / 20),
    };
    let (peak, floor) = (wishes.learning_rate.unwrap_or(rate), wishes.min_rate.unwrap_or(0.0));
    let warmup_steps = wishes.warmup.unwrap_or(warmup);
    within("min-rate", floor, 0.0, peak)?;
    within("warmup", warmup_steps.into(), 0.0, steps.into())?;
    Ok(RateSchedule { peak_e12: e12(peak), floor_e12: e12(floor), decline, steps, warmup_steps, round_warmup_steps: 0 })
}

fn e12(number: f64) -> u64 {
    (number * E12 as f64).round() as u64
}
