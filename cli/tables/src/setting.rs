//! The settings that errors and notes recommend, written as lines of a job file or as command-line options.

use crate::{DateOrder, LabelPlace, Target};

/// One setting that changes how a table is read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Setting {
    Label(LabelPlace),
    Task(Target),
    Decimal(char),
    Dates(DateOrder),
    /// A word that stands for a missing value.
    Missing(String),
    /// This and the following variants hold the name of a column.
    LeaveOut(String),
    Keep(String),
    Verbatim(String),
}

/// Where the user can make a setting. Advice must name a place that the user has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SettingStyle {
    /// The `[data]` section of a job file.
    JobFile,
    /// Options on the command line.
    Options,
}

impl Setting {
    /// The setting as a TOML line or as an option with shell quoting.
    #[must_use]
    pub fn written(&self, style: SettingStyle) -> String {
        let (key, value) = match self {
            Self::Label(LabelPlace::Named(name)) => ("label", name.clone()),
            Self::Label(LabelPlace::Number(number)) => ("label", number.to_string()),
            Self::Task(Target::Classification) => ("task", "classification".to_owned()),
            Self::Task(Target::Regression) => ("task", "regression".to_owned()),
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
            (SettingStyle::JobFile, Self::Label(LabelPlace::Number(_))) => format!("{key} = {value}"),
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

/// The value comes from a table and may be pasted into a shell, so anything but a plain word is quoted.
fn option(key: &str, value: &str) -> String {
    let is_plain = !value.is_empty() && value.chars().all(|c| c.is_alphanumeric() || "-_.,/".contains(c));
    let separator = if value.starts_with('-') { '=' } else { ' ' };
    let value = if is_plain { value.to_owned() } else { format!("'{}'", value.replace('\'', r"'\''")) };
    format!("--{}{separator}{value}", key.replace('_', "-"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_written_for_job_files_and_for_shells() {
        for (setting, line, option) in [
            (Setting::Label(LabelPlace::Number(2)), "label = 2", "--label 2"),
            (Setting::Dates(DateOrder::DayFirst), "dates = \"day first\"", "--dates day-first"),
            (Setting::Missing("-999".into()), "missing = [\"-999\"]", "--missing=-999"),
            (Setting::LeaveOut("it's $(x)".into()), "leave_out = [\"it's $(x)\"]", r"--leave-out 'it'\''s $(x)'"),
        ] {
            assert_eq!(
                [SettingStyle::JobFile, SettingStyle::Options].map(|style| setting.written(style)),
                [line, option]
            );
        }
    }
}
