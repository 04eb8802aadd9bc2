//! The settings that errors and notes recommend, written as lines of a job file or as command-line
//! options.

use crate::{DateOrder, LabelColumn, PredictionTask};

/// One setting that changes how a table is read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Setting {
    Label(LabelColumn),
    Task(PredictionTask),
    Decimal(char),
    Dates(DateOrder),
    /// A string that denotes a missing value.
    Missing(String),
    /// Excludes the named column. `Keep` and `Verbatim` also hold a column name.
    LeaveOut(String),
    Keep(String),
    Verbatim(String),
}

/// The syntax in which a setting is recommended. It must match how the user invoked the command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SettingStyle {
    /// Settings are written as lines of a job file's `[data]` section.
    JobFile,
    /// Settings are written as options on the command line.
    Options,
}

impl Setting {
    /// Formats the setting as a TOML line or as a shell-quoted option.
    #[must_use]
    pub fn render(&self, style: SettingStyle) -> String {
        let (key, value) = match self {
            Self::Label(LabelColumn::Named(name)) => ("label", name.clone()),
            Self::Label(LabelColumn::Number(number)) => ("label", number.to_string()),
            Self::Task(PredictionTask::Classification) => ("task", "classification".to_owned()),
            Self::Task(PredictionTask::Regression) => ("task", "regression".to_owned()),
            Self::Decimal(sign) => ("decimal", sign.to_string()),
            Self::Dates(DateOrder::DayFirst) => ("dates", "day first".to_owned()),
            Self::Dates(DateOrder::MonthFirst) => ("dates", "month first".to_owned()),
            Self::Missing(word) => ("missing", word.clone()),
            Self::LeaveOut(column) => ("leave_out", column.clone()),
            Self::Keep(column) => ("keep", column.clone()),
            Self::Verbatim(column) => ("verbatim", column.clone()),
        };
        // A JSON string is also a TOML string.
        let string = serde_json::Value::from(value.as_str());
        match (style, self) {
            (SettingStyle::Options, Self::Dates(_)) => option(key, &value.replace(' ', "-")),
            (SettingStyle::Options, _) => option(key, &value),
            (SettingStyle::JobFile, Self::Label(LabelColumn::Number(_))) => {
                format!("{key} = {value}")
            }
            (SettingStyle::JobFile, _) if self.is_list_entry() => format!("{key} = [{string}]"),
            (SettingStyle::JobFile, _) => format!("{key} = {string}"),
        }
    }

    /// Whether the setting adds an entry to a list instead of replacing a value.
    #[must_use]
    pub const fn is_list_entry(&self) -> bool {
        matches!(self, Self::Missing(_) | Self::LeaveOut(_) | Self::Keep(_) | Self::Verbatim(_))
    }
}

/// Formats a command-line option. The value comes from a table and may be pasted into a shell, so
/// anything but a plain word is quoted. Double quotation marks are preferred, because cmd.exe has no
/// others, unless a POSIX shell, PowerShell or cmd.exe would interpret a character between them.
fn option(key: &str, value: &str) -> String {
    let is_plain =
        !value.is_empty() && value.chars().all(|c| c.is_alphanumeric() || "-_.,/".contains(c));
    let separator = if value.starts_with('-') { '=' } else { ' ' };
    let is_literal = |c: char| !c.is_control() && !r#""“”„$`\!%"#.contains(c);
    let value = if is_plain {
        value.to_owned()
    } else if value.chars().all(is_literal) {
        format!("\"{value}\"")
    } else {
        format!("'{}'", value.replace('\'', r"'\''"))
    };
    format!("--{}{separator}{value}", key.replace('_', "-"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_written_for_job_files_and_for_shells() {
        for (setting, line, option) in [
            (Setting::Label(LabelColumn::Number(2)), "label = 2", "--label 2"),
            (Setting::Dates(DateOrder::DayFirst), "dates = \"day first\"", "--dates day-first"),
            (Setting::Missing("-999".into()), "missing = [\"-999\"]", "--missing=-999"),
            (
                Setting::Keep("R&D's cost".into()),
                "keep = [\"R&D's cost\"]",
                "--keep \"R&D's cost\"",
            ),
            (
                Setting::LeaveOut("it's $(x)".into()),
                "leave_out = [\"it's $(x)\"]",
                r"--leave-out 'it'\''s $(x)'",
            ),
        ] {
            assert_eq!(
                [SettingStyle::JobFile, SettingStyle::Options].map(|style| setting.render(style)),
                [line, option]
            );
        }
    }
}
