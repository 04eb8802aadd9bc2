//! What a job file may decide about a table; all of it but the label has a default.

use crate::SettingStyle;

/// Where the label stands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LabelPlace {
    /// The name of its column. `last` also means the last column, where none has that name.
    Named(String),
    /// The number of its column, from 1.
    Number(usize),
}

/// Which of two numbers of a date is the day.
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

/// What is learnt of the label.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Target {
    /// Which of some classes a row is of.
    Classification,
    /// A number.
    Regression,
}

/// How a table is to be read.
#[derive(Clone, Debug)]
pub struct TableWishes {
    pub label: LabelPlace,
    /// The sign before the fraction of numbers, `.` or `,`; found out if absent.
    pub decimal: Option<char>,
    pub dates: Option<DateOrder>,
    /// By the label's values if absent.
    pub target: Option<Target>,
    /// Columns that are used although they look like counters or identifiers.
    pub keep: Vec<String>,
    /// Columns that are not learnt from.
    pub leave_out: Vec<String>,
    /// Words that stand for a missing value, besides the usual ones.
    pub missing: Vec<String>,
    /// Columns whose cells are categories exactly as written: case matters, and `NA` or `1.0` is a text like any other.
    pub verbatim: Vec<String>,
    /// How notes write the settings that they recommend.
    pub style: SettingStyle,
    /// Every n-th row validates, after they were shuffled.
    pub validate_every: u32,
    /// Which order the rows are shuffled into.
    pub seed: u64,
}

impl TableWishes {
    /// Everything as it is by default.
    #[must_use]
    pub fn of(label: LabelPlace) -> Self {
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
