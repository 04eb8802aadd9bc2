//! The figures of DPO and GRPO, which the terminal, the pages and receipts show in place of a loss.

use crate::common::steps_before;
use matrixai_proto::v1::{self, training_options::Objective};
use matrixai_protocol::language::ObjectiveTally;
use serde_json::{Value, json};

/// The number of latest steps whose figures are averaged, because those of a single batch are noisy.
const WINDOW: usize = 8;
/// The number of characters of a sample's prompt or completion that a line shows.
const SHOWN_CHARS_MAX: usize = 70;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ObjectiveKind {
    Dpo,
    Grpo,
}

/// The means over some examples.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct ObjectiveFigures {
    pub examples: u64,
    /// The mean reward of GRPO, or the mean margin of DPO.
    pub score: f64,
    /// The fraction of the groups whose rewards differ, or of the pairs that are ranked correctly.
    pub separated: f64,
    /// The mean number of tokens in a completion or an answer.
    pub length: f64,
}

/// The course of a training.
#[derive(Debug, Clone, PartialEq)]
pub struct ObjectiveProgress {
    pub kind: ObjectiveKind,
    /// The evaluations in order, each with the number of steps before it.
    pub evaluations: Vec<(u32, ObjectiveTally)>,
    /// Whether the evaluated examples are from a validation set.
    pub is_held_out: bool,
    /// The training examples in consecutive runs of steps, each with the number of its last step.
    pub steps: Vec<(u32, ObjectiveTally)>,
}

impl ObjectiveKind {
    /// Returns a job's objective, or `None` if that is neither DPO nor GRPO.
    pub fn of(job: &v1::Job) -> Option<Self> {
        Some(match job.spec.as_ref()?.language.as_ref()?.options.as_ref()?.objective? {
            Objective::Dpo(_) => Self::Dpo,
            Objective::Grpo(_) => Self::Grpo,
        })
    }

    /// Returns the name of [`ObjectiveFigures::score`].
    pub const fn score_name(self) -> &'static str {
        match self {
            Self::Dpo => "margin",
            Self::Grpo => "reward",
        }
    }
}

impl ObjectiveFigures {
    /// Returns the means of a tally, or `None` if it has no examples whose rewards have worked.
    pub fn of(tally: ObjectiveTally) -> Option<Self> {
        let examples = tally.examples.saturating_sub(tally.failures) as f64;
        (examples > 0.0).then(|| Self {
            examples: tally.examples,
            score: tally.score_e6 as f64 / 1e6 / examples,
            separated: tally.separated as f64 / examples,
            length: tally.completion_tokens as f64 / tally.completions.max(1) as f64,
        })
    }
}

impl ObjectiveProgress {
    /// Combines a job's checkpoints with the live figures of its latest steps. Returns `None` unless
    /// the objective is DPO or GRPO.
    pub fn of(job: &v1::Job, live: Option<&v1::TrainingProgress>) -> Option<Self> {
        let (kind, spec) = (ObjectiveKind::of(job)?, job.spec.as_ref()?);
        let mut progress =
            Self { kind, evaluations: Vec::new(), is_held_out: false, steps: Vec::new() };
        for round in &job.rounds {
            let Some(reading) = round.reading.as_ref().filter(|of| of.diverged_at.is_none()) else {
                continue;
            };
            let (step, tallies) =
                (steps_before(spec, round.round), reading.tallies.unwrap_or_default());
            progress.is_held_out = reading.held_back_loss_e6.is_some();
            progress.evaluations.extend(tallies.evaluated.map(|tally| (step, tally.into())));
            progress
                .steps
                .extend(tallies.steps.filter(|_| step > 0).map(|tally| (step, tally.into())));
        }
        if let Some(live) = live.filter(|live| !live.tallies.is_empty()) {
            let first = live.steps_done.saturating_sub(live.tallies.len() as u32) + 1;
            progress.steps.retain(|(step, _)| *step < first);
            progress.steps.extend((first..).zip(live.tallies.iter().map(|tally| (*tally).into())));
        }
        Some(progress)
    }

    /// Returns the means of the latest steps.
    pub fn recent(&self) -> Option<ObjectiveFigures> {
        let since = self.steps.last()?.0.saturating_sub(WINDOW as u32);
        ObjectiveFigures::of(
            self.steps.iter().filter(|(step, _)| *step > since).map(|(_, of)| *of).sum(),
        )
    }

    /// Iterates over the evaluations that have figures, each with the number of steps before it.
    fn scored(&self) -> impl DoubleEndedIterator<Item = (u32, ObjectiveFigures)> {
        self.evaluations
            .iter()
            .filter_map(|(step, tally)| Some((*step, ObjectiveFigures::of(*tally)?)))
    }

    /// Returns the first and the latest evaluation.
    pub fn before_and_after(&self) -> Option<[ObjectiveFigures; 2]> {
        Some([self.scored().next()?.1, self.scored().next_back()?.1])
    }

    /// Returns the sum over all training examples.
    pub fn total(&self) -> ObjectiveTally {
        self.steps.iter().map(|(_, tally)| *tally).sum()
    }

    /// Names the evaluated examples, as in `20 held-out prompts`.
    pub fn evaluated_set(&self) -> String {
        let examples = self.evaluations.last().map_or(0, |(_, tally)| tally.examples);
        let (set, plural) = (
            if self.is_held_out { "held-out" } else { "training" },
            if examples == 1 { "" } else { "s" },
        );
        format!(
            "{examples} {set} {}{plural}",
            if self.kind == ObjectiveKind::Dpo { "pair" } else { "prompt" }
        )
    }

    /// Returns the parts of a progress line, such as `reward 0.412 (held-out 0.380)`.
    pub fn figures(&self) -> Vec<String> {
        let evaluated = self.before_and_after().map(|[_, last]| last);
        let failures = self.total().failures;
        let failed = (failures > 0).then(|| format!("failed rewards {failures}"));
        let Some(shown) = self.recent().or(evaluated) else { return Vec::from_iter(failed) };
        let held_out = evaluated.filter(|_| self.is_held_out);
        let both = |format: &dyn Fn(ObjectiveFigures) -> String| {
            format(shown)
                + &held_out.map(|of| format!(" (held-out {})", format(of))).unwrap_or_default()
        };
        let score = format!("{} {}", self.kind.score_name(), both(&|of| score_text(of.score)));
        let second = match self.kind {
            ObjectiveKind::Dpo => format!("ranked correctly {}", both(&|of| percent(of.separated))),
            ObjectiveKind::Grpo => format!("length {:.1}", shown.length),
        };
        [score, second].into_iter().chain(failed).collect()
    }

    /// Returns the labels and texts of the first lines of a receipt.
    pub fn result_lines(&self) -> Vec<(&'static str, String)> {
        let Some([first, last]) = self.before_and_after() else {
            return self.training_line().into_iter().chain(self.failure_lines()).collect();
        };
        let (steps, set) =
            (self.scored().next_back().map_or(0, |(step, _)| step), self.evaluated_set());
        let plural = if steps == 1 { "" } else { "s" };
        let scores = format!(
            "{} before, {} after {steps} step{plural}, on {set}",
            score_text(first.score),
            score_text(last.score)
        );
        let total = self.total();
        if self.kind == ObjectiveKind::Dpo {
            return vec![
                ("Margin", scores),
                ("", format!("{} of them are ranked correctly", percent(last.separated))),
            ];
        }
        let mut lines = vec![
            ("Reward", scores),
            (
                "Length",
                format!(
                    "{:.1} tokens per completion before, {:.1} after",
                    first.length, last.length
                ),
            ),
        ];
        lines.extend(self.failure_lines());
        if total.examples > total.failures && total.separated == 0 {
            lines.push((
                "Warning",
                "the completions of each group had the same reward, so nothing was learnt"
                    .to_owned(),
            ));
        }
        lines
    }

    /// Describes the first and the latest steps of a training without evaluations.
    fn training_line(&self) -> Option<(&'static str, String)> {
        let mut scored = self
            .steps
            .iter()
            .filter_map(|(step, of)| Some((*step, ObjectiveFigures::of(*of)?.score)));
        let describe = |(step, score)| format!("{} up to step {step}", score_text(score));
        let ends: Vec<String> =
            scored.next().into_iter().chain(scored.next_back()).map(describe).collect();
        (!ends.is_empty())
            .then(|| ("Reward", format!("{}, on the training prompts", ends.join(" and "))))
    }

    fn failure_lines(&self) -> Vec<(&'static str, String)> {
        let evaluated: ObjectiveTally = self.evaluations.iter().map(|(_, tally)| *tally).sum();
        let counts = [
            (self.total(), "groups, which were not trained on"),
            (evaluated, "evaluated completions, which were left out"),
        ];
        let failed = counts.into_iter().filter(|(tally, _)| tally.failures > 0);
        failed
            .map(|(of, kind)| {
                (
                    "Failures",
                    format!("a reward failed for {} of {} {kind}", of.failures, of.examples),
                )
            })
            .collect()
    }

    /// Returns the JSON view.
    pub fn json(&self) -> Value {
        let (name, separated) = match self.kind {
            ObjectiveKind::Dpo => ("dpo", "ranked_correctly"),
            ObjectiveKind::Grpo => ("grpo", "groups_with_differing_rewards"),
        };
        let list = |entries: &[(u32, ObjectiveTally)]| -> Vec<Value> {
            let entry = |(step, tally): &(u32, ObjectiveTally)| {
                let ObjectiveFigures { examples, score, separated: fraction, length } =
                    ObjectiveFigures::of(*tally)?;
                Some(json!({
                    "step": step, "examples": examples, self.kind.score_name(): score, separated: fraction, "length": length,
                }))
            };
            entries.iter().filter_map(entry).collect()
        };
        let total = self.total();
        json!({
            "name": name,
            "held_out": self.is_held_out,
            "evaluations": list(&self.evaluations),
            "steps": list(&self.steps),
            "completion_tokens": total.completion_tokens,
            "failed_groups": total.failures,
        })
    }
}

/// Formats a sample as one line, in which its texts cannot control a terminal.
pub fn sample_line(prompt: &str, completion: &str, reward_e6: Option<i64>) -> String {
    let [prompt, completion] =
        [prompt, completion].map(|text| match text.char_indices().nth(SHOWN_CHARS_MAX) {
            Some((end, _)) => format!("{:?}…", &text[..end]),
            None => format!("{text:?}"),
        });
    let reward =
        reward_e6.map_or_else(|| "failed".to_owned(), |of| format!("{:.3}", of as f64 / 1e6));
    format!("{reward:>6}  {prompt} → {completion}")
}

/// Formats a reward or a margin, with more digits if it would otherwise look like 0.
fn score_text(score: f64) -> String {
    format!("{score:.0$}", if score != 0.0 && score.abs() < 0.005 { 6 } else { 3 })
}

fn percent(fraction: f64) -> String {
    format!("{:.0} %", 100.0 * fraction)
}
