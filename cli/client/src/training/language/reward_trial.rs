//! Tries the rewards of GRPO on a few prompts before any money is spent.

use super::{preparation::LanguageJob, summary::line};
use crate::{Error, Result, format::count};
use matrixai_kernels::Unthrottled;
use matrixai_language::{
    objective::{Completion, ObjectiveExample},
    tokens::RewardData,
};
use matrixai_protocol::{
    language::{Decoder, GroupSettings},
    sha256,
};
use matrixai_rewards::{CompletionText, ONE_E6};
use std::time::Instant;

/// The number of prompts in a trial, and the most completions of each.
const PROMPTS: usize = 4;
const COMPLETIONS_MAX: u32 = 8;
/// The typical size of a token's text, in bytes.
const TOKEN_BYTES: usize = 4;
/// The largest model that samples on this machine's CPU, in parameters, and the largest product of its
/// parameters and a completion's tokens. Such a trial takes about a minute on two cores.
const PARAMETERS_MAX: u64 = 2_000_000_000;
const PARAMETER_TOKENS_MAX: u64 = 100_000_000_000;

/// Whether a trial can sample from a model in reasonable time.
pub(super) fn can_sample(decoder: &Decoder, settings: GroupSettings) -> bool {
    let parameters = decoder.parameters();
    parameters <= PARAMETERS_MAX
        && parameters * u64::from(settings.max_tokens) <= PARAMETER_TOKENS_MAX
}

impl LanguageJob {
    /// Returns the lines of the summary that describe the trial, or none for another objective. Without
    /// the model, the rewards get fixed texts, which still shows whether they work. The trial also sets
    /// the fuel and the time that the plan expects.
    ///
    /// # Errors
    /// Fails if the model cannot be loaded, or if the rewards fail for every prompt.
    pub(super) fn try_rewards(&mut self) -> Result<Vec<String>> {
        let (language, tokens) = (self.language(), &self.tokens);
        let Some((settings, data)) = language.options.objective.groups().zip(tokens.reward_data())
        else {
            return Ok(Vec::new());
        };
        let prompts = PROMPTS.min(tokens.training_len());
        let prompt = |index: usize| {
            let seed = sha256(&[b"MatrixAI/trial/v1", &(index as u64).to_le_bytes()]);
            ObjectiveExample { example: tokens.example(index), index, seed, buyer: None }
        };
        let prompts: Vec<_> =
            (0..prompts).map(|number| prompt(number * tokens.training_len() / prompts)).collect();
        let samples = !self.lacks_weights() && can_sample(&language.decoder, settings);
        let groups: Vec<Vec<CompletionText>> = if samples {
            let mut model = self.load_model(&[0; 32], None)?;
            let groups = model.sample(
                tokens,
                (&prompts, settings.group.min(COMPLETIONS_MAX)),
                &mut Unthrottled,
            );
            model.confirm().map_err(|error| Error::local("try the rewards", error))?;
            let texts =
                |group: &Vec<_>| group.iter().map(|of: &Completion| data.text(&of.ids)).collect();
            groups.unwrap_or_default().iter().map(texts).collect()
        } else {
            prompts.iter().map(|prompt| fixed_texts(data, prompt.index)).collect()
        };
        let (mut scored, mut failures, mut fuel) = (Vec::new(), Vec::new(), 0u64);
        let mut times_s = Vec::new();
        for (prompt, texts) in prompts.iter().zip(&groups) {
            let start = Instant::now();
            let scores = data.score((prompt.index, prompt.seed), texts, settings, &mut || true);
            let scores = scores.map_err(|error| Error::local("try the rewards", error))?;
            let scale = f64::from(settings.group) / texts.len().max(1) as f64;
            times_s.push(start.elapsed().as_secs_f64() * scale);
            fuel = fuel.max(scores.fuel * u64::from(settings.group) / texts.len().max(1) as u64);
            match scores.rewards_e6 {
                Ok(rewards_e6) => scored.push(rewards_e6),
                Err(reason) => failures.push(reason),
            }
        }
        if let Some(reason) = failures.first().filter(|_| scored.is_empty()) {
            return Err(Error::usage(format!(
                "the rewards failed on every prompt of a trial: {reason}"
            ))
            .named("reward_failed"));
        }
        // An evaluation scores one completion at a time, which a reward may not expect.
        let (prompt, single) = (&prompts[0], groups.first().map_or(&[][..], |texts| &texts[..1]));
        let scores = data.score((prompt.index, prompt.seed), single, settings, &mut || true);
        if let Some(reason) =
            scores.ok().and_then(|of| of.rewards_e6.err()).filter(|_| failures.is_empty())
        {
            failures
                .push(format!("for a group of one completion, as in every evaluation, {reason}"));
        }
        if let Some(texts) = groups.first().filter(|_| settings.fuel > 0) {
            let largest = largest_group(texts, settings);
            let scores = data.score((prompt.index, prompt.seed), &largest, settings, &mut || true);
            fuel = fuel.max(scores.map_or(settings.fuel, |of| of.fuel));
        }
        self.expected_fuel = fuel.min(settings.fuel);
        // The first call may import modules or load a model.
        let later_s = &times_s[usize::from(times_s.len() > 1)..];
        self.scoring_s = later_s.iter().sum::<f64>() / later_s.len().max(1) as f64;
        Ok(describe(&scored, &failures, samples.then(|| groups[0][0].text.as_str())))
    }
}

/// Repeats a trial's texts until the group and each completion have their maximum size. The fuel of most
/// programs grows with their input, and the trial's own texts may be few and short.
fn largest_group(texts: &[CompletionText], settings: GroupSettings) -> Vec<CompletionText> {
    let characters = settings.max_tokens as usize * TOKEN_BYTES;
    let lengthened = |of: &CompletionText| CompletionText {
        text: of.text.chars().chain([' ']).cycle().take(characters).collect(),
        ids: of.ids.iter().copied().cycle().take(settings.max_tokens as usize).collect(),
        tokens: settings.max_tokens,
        finished: of.finished,
    };
    texts.iter().cycle().take(settings.group as usize).map(lengthened).collect()
}

fn fixed_texts(data: &RewardData, index: usize) -> Vec<CompletionText> {
    let record = data.record(index);
    let texts =
        [record.answers.first().copied().unwrap_or("42"), record.title, "I do not know.", ""];
    let completion = |text: &str| CompletionText {
        text: text.to_owned(),
        ids: vec![0; text.len().div_ceil(TOKEN_BYTES) + 1],
        tokens: text.len().div_ceil(TOKEN_BYTES) as u32,
        finished: true,
    };
    texts.map(completion).into()
}

/// Describes the rewards of each prompt that was scored. `sample` is a completion, if any were sampled.
fn describe(scored: &[Vec<i64>], failures: &[String], sample: Option<&str>) -> Vec<String> {
    let (all, prompts) = (scored.concat(), count(scored.len() as u64, "prompt"));
    let mean = all.iter().sum::<i64>() as f64 / all.len() as f64 / ONE_E6 as f64;
    let differing =
        scored.iter().filter(|group| group.iter().any(|reward| *reward != group[0])).count();
    let mut lines = vec![line(
        "Trial",
        &match sample {
            Some(_) => format!(
                "{} samples have a mean reward of {mean:.3}, which differs within {differing} of {prompts}",
                all.len()
            ),
            None => {
                format!("the rewards work on fixed texts for {prompts}; the model was not sampled")
            }
        },
    )];
    if let Some(sample) = sample.filter(|_| differing == 0) {
        let start: String = sample.chars().take(80).collect();
        lines.push(line("Warning", "all completions of each prompt got the same reward, and GRPO learns only from differences"));
        lines.push(line(
            "",
            &format!(
                "check the rewards, or raise --max-tokens or --group; one completion was {start:?}"
            ),
        ));
    }
    lines.extend(failures.first().map(|reason| {
        line(
            "Warning",
            &format!(
                "the rewards failed for {}: {}",
                count(failures.len() as u64, "prompt"),
                reason.escape_debug()
            ),
        )
    }));
    lines
}
