//! What a person should know of a training before it starts, on one screen.

use crate::{
    duration::about,
    money::{mai, wire_mai},
};
use matrixai_proto::v1;
use matrixai_tables::{ExcludedColumn, Setting, SettingStyle, PreparedTable, PredictionTask};

/// Columns and classes that are named.
const NAMED_MAX: usize = 8;
const NOTES_MAX: usize = 12;

/// How a table was read, and the model that is trained on it.
#[derive(Debug, Clone)]
pub(crate) struct Summary {
    lines: Vec<String>,
    /// All notes on the table; the text has only the first ones.
    pub(crate) notes: Vec<String>,
}

/// The estimate for a training. Machines and cost are known only with a market.
#[derive(Debug, Clone, Default)]
pub(crate) struct Outlook {
    /// A line for each machine.
    pub(crate) machines: Vec<String>,
    pub(crate) expected_s: u64,
    /// Minor units.
    pub(crate) expected_cost: Option<u128>,
}

impl Summary {
    /// The table and the model, followed by machines, time and cost.
    pub(crate) fn text(&self, order: &v1::OrderTerms, outlook: &Outlook) -> String {
        let mut lines = self.lines.clone();
        let mut line = |head: &str, text: &str| lines.push(headed(head, text));
        line("machines", &format!("{}, each of another owner", order.machines));
        outlook.machines.iter().for_each(|machine| line("", machine));
        let [expected, longest] = [outlook.expected_s, order.duration_s].map(about);
        line("time", &format!("about {expected} once they are found, {longest} at most"));
        if let Some(cost) = outlook.expected_cost {
            line("cost", &format!("about {} MAI; the rest of the limit is refunded", mai(cost)));
        }
        let [total, price] = [&order.total_limit, &order.price_limit].map(|units| wire_mai(units));
        line("limit", &format!("{total} MAI at most, for machines of up to {price} MAI an hour"));
        lines.join("\n")
    }
}

fn headed(head: &str, text: &str) -> String {
    format!("  {head:<12}{text}")
}

/// Rows, columns by kind, what was left out and why, the label, and the model.
pub(super) fn of(file: &str, lesson: &PreparedTable, spec: &v1::TrainingSpec, style: SettingStyle) -> Summary {
    let mut lines = vec![format!("{file}: {} rows", lesson.rows)];
    let mut line = |head: &str, text: String| lines.push(headed(head, &text));
    let kinds = [(lesson.numbers, "of numbers"), (lesson.categories, "of categories"), (lesson.dates, "of dates")];
    let kinds: Vec<String> =
        kinds.iter().filter(|(count, _)| *count > 0).map(|(count, kind)| format!("{count} {kind}")).collect();
    line("columns", kinds.join(", "));
    if !lesson.left_out.is_empty() {
        line("left out", left_out(&lesson.left_out));
    }
    line("label", label(lesson, style));
    lesson.notes.iter().take(NOTES_MAX).for_each(|note| line("note", note.clone()));
    if lesson.notes.len() > NOTES_MAX {
        line("note", format!("{} more notes are in the plan's JSON output.", lesson.notes.len() - NOTES_MAX));
    }
    let hidden: Vec<String> = spec.hidden.iter().map(u32::to_string).collect();
    let hidden =
        if hidden.is_empty() { "no hidden layer".to_owned() } else { format!("hidden {}", hidden.join(" and ")) };
    line("model", format!("{} inputs, {hidden}; every {}th row validates it", spec.features, spec.validate_every));
    Summary { lines, notes: lesson.notes.clone() }
}

fn left_out(all: &[ExcludedColumn]) -> String {
    let name =
        |left: &ExcludedColumn| if left.column.is_empty() { "a column".to_owned() } else { format!("{:?}", left.column) };
    let named = all.iter().take(NAMED_MAX).map(|left| format!("{} ({})", name(left), left.why));
    let more = all.len().saturating_sub(NAMED_MAX);
    let more = if more > 0 { format!(", and {more} more") } else { String::new() };
    format!("{}{more}", named.collect::<Vec<_>>().join(", "))
}

fn label(lesson: &PreparedTable, style: SettingStyle) -> String {
    let name = &lesson.recipe.label;
    match (lesson.recipe.task, lesson.range) {
        (PredictionTask::Regression, Some((least, most))) => {
            format!(
                "{name:?}, a number from {} to {} ({} takes its values as classes)",
                least as f32,
                most as f32,
                Setting::Task(PredictionTask::Classification).render(style)
            )
        }
        _ => {
            let classes = lesson.recipe.classes.iter().zip(&lesson.counts);
            let named: Vec<String> = classes.take(NAMED_MAX).map(|(class, rows)| format!("{class} ({rows})")).collect();
            let more = lesson.counts.len().saturating_sub(NAMED_MAX);
            let more = if more > 0 { format!(" and {more} more") } else { String::new() };
            format!("{name:?}, {} classes by their rows: {}{more}", lesson.counts.len(), named.join(", "))
        }
    }
}
