//! The one-screen summary that is shown before training on a table starts.

use crate::{
    duration::format_approx,
    market::VerifierQuery,
    money::{mai, wire_mai},
};
use matrixai_proto::v1;
use matrixai_tables::{ExcludedColumn, PredictionTask, PreparedTable, Setting, SettingStyle};

/// The maximum number of columns or classes that are listed by name.
const NAMED_MAX: usize = 8;
const NOTES_MAX: usize = 12;

/// How a table was read, and the model that is trained on it.
#[derive(Debug, Clone)]
pub(super) struct Summary {
    lines: Vec<String>,
    /// All notes on the table; the text has only the first ones.
    pub(super) notes: Vec<String>,
}

/// The time and cost estimate of a training job. Machines and cost are known only when market data
/// is available.
#[derive(Debug, Clone, Default)]
pub(super) struct TrainingEstimate {
    /// One line of description for each machine that is expected to train.
    pub(super) machines: Vec<String>,
    pub(super) expected_s: u64,
    /// The expected cost of training, in minor units of money.
    pub(super) expected_cost: Option<u128>,
}

impl Summary {
    /// Renders the table and the model, followed by machines, time and cost.
    pub(super) fn text(
        &self,
        order: &v1::OrderTerms,
        verifiers: &VerifierQuery,
        estimate: &TrainingEstimate,
    ) -> String {
        let mut lines = self.lines.clone();
        let mut line = |head: &str, text: &str| lines.push(labelled_line(head, text));
        line("machines", &format!("{}, each with a different owner", order.machines));
        estimate.machines.iter().for_each(|machine| line("", machine));
        if verifiers.is_restricted() {
            line("verifiers", &format!("other owners' machines with `{}`", verifiers.text()));
            if order.machines > 1 {
                line("", "while none of those is free, the job's machines verify each other");
            }
        }
        let [expected, longest] = [estimate.expected_s, order.duration_s].map(format_approx);
        line("time", &format!("about {expected} once machines are found, {longest} at most"));
        if let Some(cost) = estimate.expected_cost {
            line("cost", &format!("about {} MAI; the rest of the limit is refunded", mai(cost)));
        }
        let [total, price] = [&order.total_limit, &order.price_limit].map(|units| wire_mai(units));
        line("limit", &format!("{total} MAI at most, for machines of up to {price} MAI an hour"));
        lines.join("\n")
    }

    /// Works like [`Self::text`] for an in-house job. `checks` describes its checks, if its machines are known.
    pub(super) fn in_house_text(
        &self,
        order: &v1::OrderTerms,
        estimate: &TrainingEstimate,
        checks: Option<&str>,
    ) -> String {
        let mut lines = self.lines.clone();
        let mut line = |head: &str, text: &str| lines.push(labelled_line(head, text));
        line("machines", &format!("up to {} of your own and borrowed ones", order.machines));
        estimate.machines.iter().for_each(|machine| line("", machine));
        checks.into_iter().for_each(|checks| line("checks", checks));
        let [expected, longest] = [estimate.expected_s, order.duration_s].map(format_approx);
        line("time", &format!("about {expected} once machines are free, {longest} at most"));
        line("cost", "nothing");
        lines.join("\n")
    }
}

fn labelled_line(head: &str, text: &str) -> String {
    format!("  {head:<12}{text}")
}

/// Summarises the rows, the columns by type, the omitted columns with their reasons, the label and
/// the model.
pub(super) fn of(
    file: &str,
    dataset: &PreparedTable,
    spec: &v1::TrainingSpec,
    style: SettingStyle,
) -> Summary {
    let mut lines = vec![format!("{file}: {} rows", dataset.rows)];
    let mut line = |head: &str, text: String| lines.push(labelled_line(head, &text));
    let kinds = [
        (dataset.numbers, "of numbers"),
        (dataset.categories, "of categories"),
        (dataset.dates, "of dates"),
    ];
    let kinds: Vec<String> = kinds
        .iter()
        .filter(|(count, _)| *count > 0)
        .map(|(count, kind)| format!("{count} {kind}"))
        .collect();
    line("columns", kinds.join(", "));
    if !dataset.left_out.is_empty() {
        line("left out", left_out(&dataset.left_out));
    }
    line("label", label(dataset, style));
    dataset.notes.iter().take(NOTES_MAX).for_each(|note| line("note", note.clone()));
    if dataset.notes.len() > NOTES_MAX {
        line(
            "note",
            format!(
                "{} more notes are in the plan's JSON output.",
                dataset.notes.len() - NOTES_MAX
            ),
        );
    }
    let hidden: Vec<String> = spec.hidden.iter().map(u32::to_string).collect();
    let hidden = if hidden.is_empty() {
        "no hidden layer".to_owned()
    } else {
        format!("{} hidden units", hidden.join(" and "))
    };
    line(
        "model",
        format!(
            "neural network with {} inputs and {hidden}; every {}th row is used for validation",
            spec.features, spec.validate_every
        ),
    );
    Summary { lines, notes: dataset.notes.clone() }
}

fn left_out(all: &[ExcludedColumn]) -> String {
    let name = |left: &ExcludedColumn| {
        if left.column.is_empty() { "a column".to_owned() } else { format!("{:?}", left.column) }
    };
    let named = all.iter().take(NAMED_MAX).map(|left| format!("{} ({})", name(left), left.why));
    let more = all.len().saturating_sub(NAMED_MAX);
    let more = if more > 0 { format!(", and {more} more") } else { String::new() };
    format!("{}{more}", named.collect::<Vec<_>>().join(", "))
}

fn label(dataset: &PreparedTable, style: SettingStyle) -> String {
    let name = &dataset.recipe.label;
    match (dataset.recipe.task, dataset.range) {
        (PredictionTask::Regression, Some((min, max))) => {
            format!(
                "{name:?}, a number from {} to {} ({} treats its values as classes)",
                min as f32,
                max as f32,
                Setting::Task(PredictionTask::Classification).render(style)
            )
        }
        _ => {
            let classes = dataset.recipe.classes.iter().zip(&dataset.counts);
            let named: Vec<String> =
                classes.take(NAMED_MAX).map(|(class, rows)| format!("{class} ({rows})")).collect();
            let more = dataset.counts.len().saturating_sub(NAMED_MAX);
            let more = if more > 0 { format!(" and {more} more") } else { String::new() };
            format!(
                "{name:?}, {} classes with their row counts: {}{more}",
                dataset.counts.len(),
                named.join(", ")
            )
        }
    }
}
