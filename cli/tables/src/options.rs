//! The options for reading a table. All except the label have defaults.

use crate::SettingStyle;

/// Identifies the label column, which holds the values that the model learns to predict.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LabelColumn {
    /// The column's name. If no column is called `last`, that name means the last column.
    Named(String),
    /// The label column is given by its number, counted from 1.
    Number(usize),
}

/// The order of day and month in numeric dates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DateOrder {
    DayFirst,
    MonthFirst,
}

impl DateOrder {
    pub(crate) const fn other(self) -> Self {
        match self {
            Self::DayFirst => Self::MonthFirst,
            Self::MonthFirst => Self::DayFirst,
        }
    }
}

/// The kind of prediction task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PredictionTask {
    /// The model predicts the class of a row.
    Classification,
    /// The model predicts a number.
    Regression,
}

/// The options for reading a table.
#[derive(Clone, Debug)]
pub struct TableOptions {
    pub label: LabelColumn,
    /// The decimal separator, `.` or `,`. It is detected if absent.
    pub decimal: Option<char>,
    pub dates: Option<DateOrder>,
    /// The kind of task. It is inferred from the label's values if absent.
    pub target: Option<PredictionTask>,
    /// Columns to use as features even though they look like row counters or identifiers.
    pub keep: Vec<String>,
    /// Columns to exclude from the features.
    pub leave_out: Vec<String>,
    /// Additional strings that denote a missing value.
    pub missing: Vec<String>,
    /// Columns whose cells are categories exactly as written: case matters, and `NA` or `1.0` is a
    /// text like any other.
    pub verbatim: Vec<String>,
    /// The syntax (job file or command line) in which notes and errors recommend settings.
    pub style: SettingStyle,
    /// Every n-th row of the shuffled table goes into the validation set.
    pub validate_every: u32,
    /// The seed for shuffling the rows.
    pub seed: u64,
}

impl TableOptions {
    /// Returns the default options for reading a table with this label column.
    #[must_use]
    pub fn of(label: LabelColumn) -> Self {
        Self {
            label,
            decimal: None,
            dates: None,
            target: None,
            keep: Vec::new(),
            leave_out: Vec::new(),
            missing: Vec::new(),
            verbatim: Vec::new(),
            style: SettingStyle::JobFile,
            validate_every: 5,
            seed: 0,
        }
    }
}
