//! Formats the summary that describes a training job before it starts.

use super::{
    corpus::Corpus,
    objective,
    options::{LanguageOptions, ObjectiveChoice},
    pretrained::Pretrained,
    work,
};
use crate::format::count;
use matrixai_language::tokens::TokenDataset;
use matrixai_protocol::language::{
    E12, GroupSettings, LanguageSpec, Objective, Precision, RateDecay, RateSchedule,
};
use matrixai_texts::{adapter, examples::Tokenized};

pub(super) fn line(label: &str, text: &str) -> String {
    format!("{label:<10}{text}")
}

pub(super) fn model_lines(model: Option<&Pretrained>, language: &LanguageSpec) -> Vec<String> {
    let decoder = &language.decoder;
    let name = match model.map(|model| (&model.base, model.base.revision())) {
        Some((base, Some(revision))) => format!("{base} at {revision:.8}"),
        Some((base, None)) => base.to_string(),
        None => format!(
            "new: {}, {} wide, vocabulary {}",
            count(decoder.layers.into(), "layer"),
            decoder.width,
            decoder.vocabulary
        ),
    };
    let method = language.lora.as_ref().map_or_else(
        || "all weights are trained".to_owned(),
        |lora| {
            let all = lora.targets == decoder.projections();
            let targets = if all {
                "all linear layers".to_owned()
            } else {
                adapter::names(decoder, &lora.targets).join(", ")
            };
            let alpha = lora.alpha_e12 as f64 / E12 as f64;
            format!(
                "LoRA of rank {}, alpha {alpha}, on {targets}: {}",
                lora.rank,
                parameters(language.trainable_parameters())
            )
        },
    );
    let mut lines = vec![
        line("Model", &format!("{name}, {}", parameters(decoder.parameters()))),
        line("Method", &method),
    ];
    if let Some(model) = model {
        lines.extend(
            model.adapter.iter().map(|(source, _)| line("", &format!("continuing from {source}"))),
        );
        lines.extend(
            model
                .dropout
                .then(|| line("", "the model's config asks for dropout, which is not applied")),
        );
    }
    lines
}

/// Describes DPO or GRPO. `options` are those that the user gave.
pub(super) fn objective_lines(objective: Objective, options: &LanguageOptions) -> Vec<String> {
    match objective {
        Objective::Sft => Vec::new(),
        Objective::Dpo { beta_e12 } => {
            let beta = beta_e12 as f64 / E12 as f64;
            let reason = "chosen because the data has chosen and rejected answers (--objective sft trains on the chosen ones)";
            let lines = [line(
                "Objective",
                &format!("DPO with beta {beta}, relative to the model at the start"),
            )];
            lines
                .into_iter()
                .chain(objective::requested(options).is_none().then(|| line("", reason)))
                .collect()
        }
        Objective::Grpo(GroupSettings { group, max_tokens, fuel }) => {
            let fuel =
                (fuel > 0).then(|| format!("; at most {} fuel per prompt", with_separators(fuel)));
            let rewards = options.reward.join(", ").replace(char::is_control, " ");
            vec![
                line(
                    "Objective",
                    &format!(
                        "GRPO with {group} completions per prompt, of at most {max_tokens} tokens"
                    ),
                ),
                line("Rewards", &(rewards + &fuel.unwrap_or_default())),
            ]
        }
    }
}

/// Describes the options of the computation, and mentions int8 unless the user has chosen a precision.
pub(super) fn option_lines(language: &LanguageSpec, options: &LanguageOptions) -> Vec<String> {
    let precision = match (language.options.precision, options.precision) {
        (Precision::Int8, _) => {
            Some(line("Precision", "int8 for the products with the base model's weights"))
        }
        (Precision::F32, None) if language.lora.is_some() => Some(int8_hint_line()),
        (Precision::F32, _) => None,
    };
    precision
        .into_iter()
        .chain(language.options.recompute.then(|| recomputation_line(false)))
        .collect()
}

/// Mentions int8 without knowing the machines. A plan replaces this line with their gain.
pub(super) fn int8_hint_line() -> String {
    line("Precision", "f32; --precision int8 is faster on many machines, with nearly the same loss")
}

pub(super) fn recomputation_line(is_chosen_for_user: bool) -> String {
    let reason = match is_chosen_for_user {
        true => ", because they would not fit otherwise (--no-recompute forbids this)",
        false => "",
    };
    line("Memory", &format!("activations are recomputed in the backward pass{reason}"))
}

pub(super) fn data_lines(
    corpus: &Corpus,
    tokens: &TokenDataset,
    examples: &Tokenized,
    sequence: u32,
) -> Vec<String> {
    let answers = match work::loss_tokens(tokens) {
        all if all == tokens.tokens() || tokens.is_sharded() || tokens.reward_data().is_some() => {
            String::new()
        }
        some => format!(" ({} in answers)", with_separators(some)),
    };
    let [trained_on, inputs] = [tokens.training_len() as u64, tokens.tokens()].map(with_separators);
    let sizes = format!(
        "{trained_on} with {inputs} tokens{answers}; {} for validation",
        tokens.validation_len()
    );
    let mut lines = vec![line("Data", &corpus.title)];
    lines.extend(corpus.report.summary().lines().iter().map(|(label, text)| line(label, text)));
    lines.push(line("Examples", &sizes));
    if let shards @ [_, ..] = tokens.shards().entries() {
        let bytes = crate::format::bytes(shards.iter().map(|of| u64::from(of.bytes)).sum());
        lines.push(line(
            "",
            &format!("in {} with {bytes} in all", count(shards.len() as u64, "shard")),
        ));
    }
    for (number, noun, description) in [
        (examples.truncated, "example", format!("truncated to {sequence} tokens (--sequence)")),
        (examples.split, "paragraph", format!("split into pieces of at most {sequence} tokens")),
    ] {
        lines.extend(
            (number > 0)
                .then(|| line("", &format!("{} {description}", count(number as u64, noun)))),
        );
    }
    let report = &corpus.report;
    let left_out =
        report.left_out.iter().map(|(reason, tally)| (tally, format!("left out, {reason}")));
    for (tally, description) in left_out.chain([
        (
            &examples.left_out,
            match corpus.objective() {
                ObjectiveChoice::Sft => format!(
                    "skipped, because no target token is within the first {sequence} tokens"
                ),
                ObjectiveChoice::Dpo => format!(
                    "skipped, because the answers do not differ within the first {sequence} tokens"
                ),
                ObjectiveChoice::Grpo => format!(
                    "skipped, because the prompt has more than {sequence} tokens (--sequence)"
                ),
            },
        ),
        (&report.with_empty_message, "with an empty message, which stays in the chat".to_owned()),
        (&report.shortened, "with messages after the last answer, which are not used".to_owned()),
        (
            &examples.verbatim,
            "with the last answer trained as written, although the chat template rewrites it"
                .to_owned(),
        ),
        (
            &examples.rewritten,
            "with earlier answers as context only, because the chat template rewrites them"
                .to_owned(),
        ),
    ]) {
        let number = tally.count() as u64;
        lines.extend(
            (number > 0).then(|| {
                line("", &format!("{} {description} ({tally})", count(number, "example")))
            }),
        );
    }
    if !report.as_json.is_empty() {
        lines.push(line("", &format!("trained on as JSON text: {}", report.as_json)));
    }
    lines
}

pub(super) fn steps_line(schedule: &RateSchedule, batch: u32, examples: usize) -> String {
    let epochs = f64::from(schedule.steps) * f64::from(batch) / examples as f64;
    let decline = match schedule.decline {
        RateDecay::Constant => "constant",
        RateDecay::Linear => "linear",
        RateDecay::Cosine => "cosine",
    };
    let (steps, rate) =
        (with_separators(schedule.steps.into()), schedule.peak_e12 as f64 / E12 as f64);
    line(
        "Steps",
        &format!(
            "{steps} of {} ({epochs:.2} epochs), rate {rate:.1e}, {decline}",
            count(batch.into(), "example")
        ),
    )
}

fn parameters(number: u64) -> String {
    if number < 100_000 {
        format!("{} parameters", with_separators(number))
    } else {
        format!("{:.1} M parameters", number as f64 / 1e6)
    }
}

/// Formats a number with commas between groups of three digits.
fn with_separators(number: u64) -> String {
    match number / 1_000 {
        0 => number.to_string(),
        thousands => format!("{},{:03}", with_separators(thousands), number % 1_000),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digits_are_grouped_in_threes() {
        assert_eq!(
            [0, 999, 1_000, 12_034_005].map(with_separators),
            ["0", "999", "1,000", "12,034,005"]
        );
    }
}
