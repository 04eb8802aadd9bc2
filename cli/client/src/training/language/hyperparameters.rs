//! Validates the hyperparameters that the user specified, reporting errors under their option
//! names, and supplies defaults for the rest.

use super::options::{
    DecaySchedule, LanguageOptions, ObjectiveChoice, Precision, SyncMode, TuningMethod,
};
use crate::{Error, Result};
use matrixai_protocol::{
    language::{
        AdamW, Decoder, E12, Lora, RANK_MAX, RateDecay, RateSchedule, SEQUENCE_MAX, VOCABULARY_MAX,
    },
    spec::BATCH_MAX,
};
use matrixai_texts::{adapter, scratch::VOCABULARY_MIN};

/// The maximum number of steps. The limit exists because the loss of every step is kept in memory.
const STEPS_MAX: u32 = 10_000_000;
const DEFAULT_BATCH: u32 = 4;
/// The default batch of step-synchronous training, which is large enough to divide among machines.
const DEFAULT_STEP_BATCH: u32 = 16;
/// The default number of prompts in a step of GRPO, each of which has a group of completions.
const DEFAULT_PROMPTS: u32 = 8;
const DEFAULT_RANK: u32 = 16;
const DEFAULT_ALPHA: f64 = 32.0;
const VALIDATION_FRACTION: f64 = 0.05;
/// The maximum size of the default validation set. Further examples would be lost to training
/// without ever being evaluated.
const VALIDATION_EXAMPLES_MAX: usize = 256;
/// The learning rate for training from scratch, multiplied by the hidden size. It gives 3e-3 at
/// width 128; wider layers need smaller steps (Yang et al., arXiv 2203.03466).
const RATE_BY_WIDTH: f64 = 0.384;

/// Rejects options that are invalid regardless of the model and data files.
pub(super) fn check(options: &LanguageOptions) -> Result<()> {
    if options.steps == Some(0) {
        return Err(Error::usage(
            "--steps must be 1 or more; 0 is allowed only with `train --adapter FOLDER --merge`",
        ));
    }
    let whole = |number: Option<u32>| number.map(f64::from);
    let beta = |index: usize| options.betas.as_ref().and_then(|betas| betas.get(index).copied());
    let fewest_tokens = if options.tokens.is_some() { 2 } else { VOCABULARY_MIN };
    for (option, value, min, max) in [
        ("sequence", whole(options.sequence), 1.0, SEQUENCE_MAX.into()),
        ("batch", whole(options.batch), 1.0, BATCH_MAX.into()),
        (
            "accumulate",
            whole(options.accumulate),
            1.0,
            (BATCH_MAX / micro_batch(options).max(1)).into(),
        ),
        ("steps", whole(options.steps), 1.0, STEPS_MAX.into()),
        ("rank", whole(options.rank), 1.0, RANK_MAX.into()),
        ("vocabulary", whole(options.vocabulary), fewest_tokens.into(), VOCABULARY_MAX.into()),
        ("epochs", options.epochs, 0.001, 100_000.0),
        ("validation-fraction", options.validation_fraction, 0.0, 0.9),
        ("alpha", options.alpha, 0.001, 65_536.0),
        ("learning-rate", options.learning_rate, 1e-12, 10.0),
        ("min-rate", options.min_rate, 0.0, 10.0),
        ("weight-decay", options.weight_decay, 0.0, 10.0),
        ("clip", options.clip, 0.0, 1000.0),
        ("betas", beta(0), 0.0, 0.999_999),
        ("betas", beta(1), 0.0, 0.999_999),
    ] {
        value.map_or(Ok(()), |value| check_range(option, value, min, max))?;
    }
    let sized =
        [options.layers, options.width, options.heads, options.ffn_width, options.vocabulary]
            .iter()
            .any(Option::is_some);
    let adapted = options.rank.is_some()
        || options.alpha.is_some()
        || options.targets.is_some()
        || options.merge;
    let base = options.has_base_model();
    let conflicts = [
        (
            options.steps.is_some() && options.epochs.is_some(),
            "use either --steps or --epochs, not both",
        ),
        (
            options.betas.as_ref().is_some_and(|betas| betas.len() != 2),
            "--betas takes two numbers, such as 0.9,0.99",
        ),
        (
            base && sized,
            "--layers, --width, --heads, --ffn-width and --vocabulary apply only to training from \
             scratch: a base model has its own dimensions",
        ),
        (
            !base && (adapted || options.method == Some(TuningMethod::Lora)),
            "LoRA adapters need a base model: name one with --model",
        ),
        (!base && options.revision.is_some(), "--revision needs --model"),
        (
            adapted && options.method == Some(TuningMethod::Full),
            "--rank, --alpha, --targets and --merge require --method lora",
        ),
        (
            options.precision == Some(Precision::Int8)
                && (!base || options.method == Some(TuningMethod::Full)),
            "--precision int8 applies only to the frozen weights of LoRA: name a base model with \
             --model and use --method lora, or omit --precision",
        ),
        (
            options.tokens.is_some() && options.validation_fraction > Some(0.0),
            "--tokens supplies a single batch, so it cannot have a validation set: omit \
             --validation-fraction",
        ),
    ];
    conflicts
        .into_iter()
        .find(|(wrong, _)| *wrong)
        .map_or(Ok(()), |(_, reason)| Err(Error::usage(reason)))
}

pub(super) fn check_range(option: &str, value: f64, min: f64, max: f64) -> Result<()> {
    if (min..=max).contains(&value) {
        Ok(())
    } else {
        Err(Error::usage(format!("--{option} is {value}, and must be {min} to {max}")))
    }
}

/// Returns the number of examples per optimiser step, including gradient accumulation.
pub(super) fn batch(options: &LanguageOptions) -> u32 {
    micro_batch(options) * options.accumulate.unwrap_or(1)
}

/// Returns the batch size before gradient accumulation. A file of token ids is cut into one batch,
/// so its default must be the same in both modes.
fn micro_batch(options: &LanguageOptions) -> u32 {
    let is_divided = options.sync == Some(SyncMode::Step) && options.tokens.is_none();
    options.batch.unwrap_or(match options.objective {
        Some(ObjectiveChoice::Grpo) => DEFAULT_PROMPTS,
        _ if is_divided => DEFAULT_STEP_BATCH,
        _ => DEFAULT_BATCH,
    })
}

/// Returns the maximum sequence length in tokens, for a base model or for training from scratch.
pub(super) fn sequence(options: &LanguageOptions, base: Option<&Decoder>) -> Result<u32> {
    match (options.sequence, base.map(|decoder| decoder.positions)) {
        (Some(sequence), Some(max)) if sequence > max => Err(Error::usage(format!(
            "--sequence is {sequence}, but the model's context length is {max} tokens"
        ))),
        (requested, positions) => {
            let usual = if options.is_supervised() { 512 } else { 1024 };
            Ok(requested.unwrap_or(positions.map_or(128, |max| max.min(usual))))
        }
    }
}

/// Returns the size of the validation set for a dataset of `examples` examples (at least 1).
pub(super) fn validation_size(options: &LanguageOptions, examples: usize) -> Result<usize> {
    let validation_size = match options.validation_fraction {
        _ if options.tokens.is_some() => 0,
        Some(fraction) => ((examples as f64 * fraction).round() as usize)
            .max(usize::from(fraction > 0.0))
            .min(examples - 1),
        None => ((examples as f64 * VALIDATION_FRACTION) as usize).min(VALIDATION_EXAMPLES_MAX),
    };
    if validation_size == 0 && options.patience > Some(0) {
        return Err(Error::usage(
            "--patience needs a validation set, which is empty: raise --validation-fraction",
        ));
    }
    Ok(validation_size)
}

/// Returns the LoRA configuration for this base model, or `None` for full fine-tuning.
/// `saved` is the configuration of an existing adapter.
pub(super) fn lora(
    options: &LanguageOptions,
    decoder: &Decoder,
    saved: Option<&Lora>,
) -> Result<Option<Lora>> {
    match (options.method, saved) {
        (Some(TuningMethod::Full), None) if decoder.is_extended() => {
            return Err(Error::usage(
                "only LoRA adapters can be trained for this model's architecture: omit --method \
                 full, and raise --rank for a larger adapter",
            ));
        }
        (Some(TuningMethod::Full), None) => return Ok(None),
        (Some(TuningMethod::Full), Some(_)) => {
            return Err(Error::usage(
                "an existing adapter can only be trained with --method lora; use --merge to save \
                 a full model",
            ));
        }
        _ => {}
    }
    let fresh = || Lora {
        rank: DEFAULT_RANK,
        alpha_e12: e12(DEFAULT_ALPHA),
        targets: decoder.projections(),
        start: None,
    };
    let mut lora = saved.cloned().unwrap_or_else(fresh);
    lora.rank = options.rank.unwrap_or(lora.rank);
    lora.alpha_e12 = options.alpha.map_or(lora.alpha_e12, e12);
    if let Some(names) = &options.targets {
        lora.targets = adapter::targets(decoder, names)
            .map_err(|error| Error::usage(format!("--targets is invalid: {error}")))?;
    }
    if saved.is_some_and(|saved| *saved != lora) {
        return Err(Error::usage(
            "--rank, --alpha or --targets differs from the saved adapter: omit these options",
        ));
    }
    Ok(Some(lora))
}

pub(super) fn optimiser(options: &LanguageOptions) -> AdamW {
    let mut adam = AdamW::default();
    if let Some(&[first, second]) = options.betas.as_deref() {
        (adam.beta1_e12, adam.beta2_e12) = (e12(first), e12(second));
    }
    adam.weight_decay_e12 = options.weight_decay.map_or(adam.weight_decay_e12, e12);
    adam.clip_norm_e12 = options.clip.map_or(0, e12);
    adam
}

/// Returns the number of steps and the learning rate schedule for `examples` training examples.
pub(super) fn schedule(
    options: &LanguageOptions,
    decoder: &Decoder,
    examples: usize,
) -> Result<RateSchedule> {
    // A small dataset is repeated until there are enough steps, but the number of epochs is limited
    // to avoid overfitting.
    let (rate, steps_enough, epochs_max) = match options.method {
        _ if !options.has_base_model() => {
            (RATE_BY_WIDTH / f64::from(decoder.width.max(64)), 2000.0, 10.0)
        }
        Some(TuningMethod::Full) if !options.is_supervised() => (1e-6, 200.0, 3.0),
        _ if !options.is_supervised() => (2e-5, 200.0, 3.0),
        Some(TuningMethod::Full) => (5e-5, 200.0, 3.0),
        _ => (2e-4, 200.0, 3.0),
    };
    // Four times the batch halves the noise of a gradient, so half as many steps are taken.
    let growth = match options.sync {
        Some(SyncMode::Step) => batch(options).clamp(DEFAULT_BATCH, DEFAULT_STEP_BATCH),
        Some(SyncMode::Rounds) | None => DEFAULT_BATCH,
    };
    let steps_enough = steps_enough / (f64::from(growth) / f64::from(DEFAULT_BATCH)).sqrt();
    let steps_per_epoch = examples as f64 / f64::from(batch(options));
    let epochs = options.epochs.unwrap_or((steps_enough / steps_per_epoch).clamp(1.0, epochs_max));
    // The epsilon prevents a rounding error in the quotient from adding a step.
    let steps = options.steps.unwrap_or(((epochs * steps_per_epoch - 1e-6).ceil() as u32).max(1));
    check_range("steps", steps.into(), 1.0, STEPS_MAX.into())?;
    let (decline, warmup) = match options.schedule.unwrap_or(DecaySchedule::Cosine) {
        DecaySchedule::Constant => (RateDecay::Constant, 0),
        DecaySchedule::Linear => (RateDecay::Linear, steps / 20),
        DecaySchedule::Cosine => (RateDecay::Cosine, steps / 20),
    };
    let (peak, floor) = (options.learning_rate.unwrap_or(rate), options.min_rate.unwrap_or(0.0));
    let warmup_steps = options.warmup.unwrap_or(warmup);
    check_range("min-rate", floor, 0.0, peak)?;
    check_range("warmup", warmup_steps.into(), 0.0, steps.into())?;
    Ok(RateSchedule {
        peak_e12: e12(peak),
        floor_e12: e12(floor),
        decline,
        steps,
        warmup_steps,
        round_warmup_steps: 0,
    })
}

pub(super) fn e12(number: f64) -> u64 {
    (number * E12 as f64).round() as u64
}
