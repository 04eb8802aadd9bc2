//! Chooses the objective of a training, checks its options, and supplies their defaults.

use super::{
    hyperparameters::{check_range, e12},
    options::{LanguageOptions, ObjectiveChoice, SyncMode, TuningMethod},
    reward_syntax::{self, RewardSource},
};
use crate::{Error, Result};
use matrixai_protocol::{
    language::{Decoder, GROUP_MAX, GroupSettings, Objective, SEQUENCE_MAX},
    reruns::REPLAYED_FUEL_MAX,
};

const DEFAULT_BETA: f64 = 0.1;
const DEFAULT_GROUP: u32 = 8;
const DEFAULT_MAX_TOKENS: u32 = 128;
const DEFAULT_FUEL: u64 = 1_000_000_000;
/// The number of tokens of a prompt and its completions that are trained on together, unless one
/// completion needs more. More would take memory without being faster.
const TREE_TOKENS: u32 = 1024;

/// Returns the objective that the options select, or `None` if it depends on the data.
pub(super) fn requested(options: &LanguageOptions) -> Option<ObjectiveChoice> {
    let is_supervised = !options.has_base_model() || options.tokens.is_some();
    (options.objective)
        .or((!options.reward.is_empty()).then_some(ObjectiveChoice::Grpo))
        .or(options.beta.map(|_| ObjectiveChoice::Dpo))
        .or(is_supervised.then_some(ObjectiveChoice::Sft))
}

/// Returns the options with an objective, and with the mode that it needs.
///
/// # Errors
/// Fails if an option is out of range or does not suit the objective.
pub(super) fn resolve(
    options: &LanguageOptions,
    objective: ObjectiveChoice,
) -> Result<LanguageOptions> {
    for (option, value, min, max) in [
        ("beta", options.beta, 1e-6, 100.0),
        ("group", options.group.map(f64::from), 2.0, GROUP_MAX.into()),
        ("max-tokens", options.max_tokens.map(f64::from), 1.0, SEQUENCE_MAX.into()),
        ("reward-fuel", options.reward_fuel.map(|fuel| fuel as f64), 1.0, REPLAYED_FUEL_MAX as f64),
    ] {
        value.map_or(Ok(()), |value| check_range(option, value, min, max))?;
    }
    let (is_supervised, is_grpo) =
        (objective == ObjectiveChoice::Sft, objective == ObjectiveChoice::Grpo);
    let samples = options.group.or(options.max_tokens).is_some() || options.reward_fuel.is_some();
    let conflicts = [
        (
            options.beta.is_some() && objective != ObjectiveChoice::Dpo,
            "--beta applies only to --objective dpo; AdamW's decay rates are --betas",
        ),
        (
            !is_grpo && (samples || !options.reward.is_empty()),
            "--reward, --group, --max-tokens and --reward-fuel apply only to --objective grpo",
        ),
        (
            is_grpo && options.reward.is_empty(),
            "--objective grpo needs a reward, such as --reward number",
        ),
        (
            !is_supervised && !options.has_base_model(),
            "DPO and GRPO improve a trained model: name one with --model or --adapter",
        ),
        (
            !is_supervised && options.tokens.is_some(),
            "DPO and GRPO need --data instead of --tokens",
        ),
        (
            is_grpo && options.method == Some(TuningMethod::Full),
            "GRPO trains only LoRA adapters: omit --method full, and add --merge to get a full model",
        ),
        (
            !is_supervised && options.sync == Some(SyncMode::Rounds) && !options.is_sync_default,
            "DPO and GRPO are trained step by step: omit --sync rounds, or use --objective sft",
        ),
    ];
    if let Some((_, reason)) = conflicts.into_iter().find(|(is_wrong, _)| *is_wrong) {
        return Err(Error::usage(reason));
    }
    let sync = if is_supervised { options.sync } else { Some(SyncMode::Step) };
    Ok(LanguageOptions { objective: Some(objective), sync, ..options.clone() })
}

/// Returns the settings of resolved options for a base model, if there is one.
///
/// # Errors
/// Fails if a completion would leave no room for a prompt.
pub(super) fn settings(options: &LanguageOptions, base: Option<&Decoder>) -> Result<Objective> {
    let positions = base.map_or(SEQUENCE_MAX, |decoder| decoder.positions.min(SEQUENCE_MAX));
    Ok(match options.objective {
        None | Some(ObjectiveChoice::Sft) => Objective::Sft,
        Some(ObjectiveChoice::Dpo) => {
            Objective::Dpo { beta_e12: e12(options.beta.unwrap_or(DEFAULT_BETA)) }
        }
        Some(ObjectiveChoice::Grpo) => {
            let max_tokens = options.max_tokens.unwrap_or(DEFAULT_MAX_TOKENS.min(positions / 2));
            if max_tokens >= positions {
                return Err(Error::usage(format!(
                    "--max-tokens is {max_tokens}, but a prompt and its completion can have only {positions} tokens"
                )));
            }
            let is_program = |text: &String| {
                matches!(reward_syntax::parse(text).1, Some(RewardSource::Module(_)))
            };
            let fuel = options.reward_fuel.unwrap_or(DEFAULT_FUEL)
                * u64::from(options.reward.iter().any(is_program));
            Objective::Grpo(GroupSettings {
                group: options.group.unwrap_or(DEFAULT_GROUP),
                max_tokens,
                fuel,
            })
        }
    })
}

/// Returns a spec's sequence length for examples of at most `longest` input tokens.
pub(super) fn sequence(objective: Objective, longest: u32) -> u32 {
    objective.groups().map_or(longest, |GroupSettings { group, max_tokens, .. }| {
        (longest - 1 + group * max_tokens).min(TREE_TOKENS).max(longest - 1 + max_tokens)
    })
}
