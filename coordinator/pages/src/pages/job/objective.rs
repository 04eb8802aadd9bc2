//! The parts of a training job's page that show DPO's margin or GRPO's reward in place of a loss.

use crate::{
    chart::{self, Series},
    components::{card, note, stack, table},
    html::{Html, html},
};
use matrixai_proto::v1::{self, training_options::Objective};
use matrixai_protocol::language::ObjectiveTally;
use matrixai_views::{ObjectiveFigures, ObjectiveKind, ObjectiveProgress};

/// Returns the name, the value and the caption of the page's first figure.
pub(super) fn headline(progress: &ObjectiveProgress) -> (&'static str, String, String) {
    let Some([first, last]) = progress.before_and_after() else {
        return (title(progress.kind), "–".to_owned(), String::new());
    };
    let value = match progress.evaluations.len() {
        1 => format!("{:.3}", first.score),
        _ => format!("{:.3} → {:.3}", first.score, last.score),
    };
    (title(progress.kind), value, format!("on {}", progress.evaluated_set()))
}

pub(super) const fn title(kind: ObjectiveKind) -> &'static str {
    match kind {
        ObjectiveKind::Dpo => "Margin",
        ObjectiveKind::Grpo => "Reward",
    }
}

/// Formats the evaluated reward or margin of a checkpoint.
pub(super) fn score(round: &v1::RoundFigure) -> Option<String> {
    let figures = ObjectiveFigures::of(round.reading.as_ref()?.tallies?.evaluated?.into())?;
    Some(format!("{:.3}", figures.score))
}

/// Describes the objective for the job's settings.
pub(super) fn settings(language: &v1::LanguageSpec) -> String {
    match language.options.as_ref().and_then(|options| options.objective) {
        Some(Objective::Dpo(of)) => format!("; DPO with beta {}", of.beta_e12 as f64 / 1e12),
        Some(Objective::Grpo(of)) => {
            format!(
                "; GRPO with {} completions per prompt, of at most {} tokens",
                of.group, of.max_tokens
            )
        }
        None => String::new(),
    }
}

/// Renders the chart, and the latest samples if there are any.
pub(super) fn cards(progress: &ObjectiveProgress, samples: &[v1::TrainingSample]) -> Html {
    let series = |name, entries: &[(u32, ObjectiveTally)]| {
        let figures =
            || entries.iter().filter_map(|(step, of)| Some((*step, ObjectiveFigures::of(*of)?)));
        let detail = figures().next_back().map(|(_, last)| match progress.kind {
            ObjectiveKind::Dpo => {
                format!("{:.0} % of the pairs ranked correctly", 100.0 * last.separated)
            }
            ObjectiveKind::Grpo => format!("{:.1} tokens per completion", last.length),
        });
        Series::new(
            name,
            figures().map(|(step, of)| (step, of.score)).collect(),
            detail.unwrap_or_default(),
        )
    };
    let evaluated =
        if progress.is_held_out { "Held-out examples" } else { "Fixed training examples" };
    let chart = chart::score(&[
        series("Training batches", &progress.steps),
        series(evaluated, &progress.evaluations),
    ]);
    let ObjectiveTally { failures, examples, .. } = progress.total();
    let failed = (failures > 0).then(|| {
        note(&format!(
            "A reward failed for {failures} of {examples} groups, which were not trained on."
        ))
    });
    let chart = card(
        "chart",
        &format!("{} per step", title(progress.kind)),
        &stack([chart, failed.unwrap_or_default()]),
    );
    if samples.is_empty() {
        return chart;
    }
    let row = |sample: &v1::TrainingSample| {
        let reward = sample
            .reward_e6
            .map_or_else(|| "failed".to_owned(), |of| format!("{:.3}", of as f64 / 1e6));
        html(
            "<tr><td>{}</td><td>{}</td><td class=\"num\">{}</td></tr>",
            &[&sample.prompt, &sample.completion, &reward],
        )
    };
    let columns = [("Prompt", false), ("Completion", false), ("Reward", true)];
    let rows = table("Latest samples", &columns, &samples.iter().map(row).collect(), "");
    stack([chart, card("samples", "Latest samples", &rows)])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn negative_rewards_are_drawn_and_samples_stay_text() {
        let tally = |score_e6| ObjectiveTally {
            examples: 3,
            completions: 4,
            completion_tokens: 10,
            score_e6,
            failures: 1,
            ..Default::default()
        };
        let progress = ObjectiveProgress {
            kind: ObjectiveKind::Grpo,
            evaluations: vec![(0, tally(-2_000_000)), (16, tally(2_000_000))],
            is_held_out: true,
            steps: vec![(16, tally(0))],
        };
        assert_eq!(
            headline(&progress),
            ("Reward", "-1.000 → 1.000".to_owned(), "on 3 held-out prompts".to_owned())
        );
        let sample = v1::TrainingSample { completion: "<script>".to_owned(), ..Default::default() };
        let page = cards(&progress, &[sample]).into_string();
        for part in [
            "points=\"44.0,214.0 710.0,10.0\"",
            "&lt;script&gt;",
            "2.5 tokens per",
            "failed for 1 of 3",
        ] {
            assert!(page.contains(part), "{part}: {page}");
        }
    }
}
