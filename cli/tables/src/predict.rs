//! A table that a model is applied to: the model's inputs for each row, and a warning for each value that the model cannot use.

use crate::{
    DateOrder, Feature, Grid, Measure, Recipe, Setting, SettingStyle, TableFault, TableText,
    fault::{listed, rows, shown},
    recipe::EncodedTable,
    values::{Reading, Texts, Values},
};
use serde::Serialize;
use std::{collections::BTreeSet, ops::Range};

/// A number this many standard deviations from the training mean usually has another unit or is a typing error.
const OUTLIER_DEVIATIONS: f64 = 10.0;

/// How to read what the table itself leaves open.
#[derive(Clone, Debug, Default)]
pub struct PredictOptions {
    /// The decimal separator; detected if absent.
    pub decimal: Option<char>,
    /// The order of day and month; that of the training table if absent.
    pub dates: Option<DateOrder>,
    /// More words that stand for a missing value.
    pub missing: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum WarningKind {
    /// Lines or sheets were skipped, or a row was incomplete.
    Layout,
    MissingValue,
    UnknownValue,
    Outlier,
    AmbiguousDate,
    /// Cells of the CSV output were changed by [`safe_cell`](crate::safe_cell).
    Escaped,
}

/// Something that makes predictions less reliable than they look.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Warning {
    pub kind: WarningKind,
    pub column: Option<String>,
    /// The affected rows, counted from 1 without the header: row n has the n-th prediction.
    pub rows: Vec<usize>,
    /// The distinct cells of those rows, as they are written.
    pub values: Vec<String>,
    /// The warning as a sentence.
    pub text: String,
}

impl Warning {
    /// A warning that concerns no single column.
    #[must_use]
    pub const fn general(kind: WarningKind, text: String) -> Self {
        Self { kind, column: None, rows: Vec::new(), values: Vec::new(), text }
    }
}

/// A table that was read for a model.
#[derive(Debug)]
pub struct PredictionTable<'a> {
    pub grid: Grid,
    pub warnings: Vec<Warning>,
    encoded: EncodedTable<'a>,
}

impl<'a> PredictionTable<'a> {
    /// Reads every row of the table, including rows whose cells are all empty.
    ///
    /// # Errors
    /// A column of the model is absent, or has a cell that is not the number or date that the model needs.
    pub fn read(recipe: &'a Recipe, table: &TableText, options: &PredictOptions) -> Result<Self, TableFault> {
        let grid = Grid::with_columns(table, &recipe.columns())?;
        let missing = [recipe.missing.as_slice(), &options.missing].concat();
        let reading = Reading::new(&grid, options.decimal, options.dates, &missing, &recipe.verbatim)?;
        let encoded = EncodedTable::read(recipe, &grid, &reading).map_err(|mut fault| {
            // A trained model needs all of its columns.
            fault.settled_by.retain(|setting| !matches!(setting, Setting::LeaveOut(_) | Setting::Verbatim(_)));
            fault
        })?;
        let mut warnings: Vec<Warning> =
            grid.notes.iter().map(|note| Warning::general(WarningKind::Layout, note.clone())).collect();
        for column in &encoded.columns {
            let check = ColumnCheck { grid: &grid, column: column.place, features: column.features };
            warnings.extend(check.missing(&column.values));
            warnings.extend(match &column.values {
                Values::Texts(texts) => check.unknown(texts),
                Values::Numbers(numbers) => check.outliers(numbers),
                Values::Days(days, order) => check.ambiguous_dates(&reading, days, *order),
                Values::Many | Values::Nothing => None,
            });
        }
        Ok(Self { grid, warnings, encoded })
    }

    /// The model's inputs for a range of rows, in row-major order.
    #[must_use]
    pub fn inputs(&self, rows: Range<usize>) -> Vec<f32> {
        self.encoded.inputs(rows)
    }
}

/// One column of the table with the inputs that are made from it.
struct ColumnCheck<'a> {
    grid: &'a Grid,
    column: usize,
    features: &'a [Feature],
}

impl ColumnCheck<'_> {
    fn missing(&self, values: &Values) -> Option<Warning> {
        let is_missing = |row: usize| match values {
            Values::Numbers(values) | Values::Days(values, _) => values[row].is_nan(),
            Values::Texts(texts) => texts.of[row].is_none(),
            Values::Many | Values::Nothing => false,
        };
        let effect = match self.features[0].measure {
            Measure::Number { fill } => format!("The median of the training rows, {fill}, is used instead."),
            Measure::Days { .. } => "The median date of the training rows is used instead.".to_owned(),
            _ => "It counts as none of the known texts.".to_owned(),
        };
        self.warning(WarningKind::MissingValue, is_missing, "no value", &effect)
    }

    fn unknown(&self, texts: &Texts) -> Option<Warning> {
        let (mut known, mut has_other) = (BTreeSet::new(), false);
        for feature in self.features {
            if let Measure::Text { text } = &feature.measure {
                known.insert(text);
            } else if let Measure::OtherText { than } = &feature.measure {
                known.extend(than);
                has_other = true;
            }
        }
        if known.is_empty() && !has_other {
            // The model uses only whether this column has a value.
            return None;
        }
        let is_unknown = |row: usize| texts.of[row].is_some_and(|at| !known.contains(&texts.different[at as usize].0));
        let what = match has_other {
            true => "a text that the training did not have, or had too rarely to learn",
            false => "a text that the training did not have",
        };
        let effect = format!("The model knows {}.", listed(known.iter().map(|text| shown(text)), ", "));
        self.warning(WarningKind::UnknownValue, is_unknown, what, if known.is_empty() { "" } else { &effect })
    }

    fn outliers(&self, numbers: &[f64]) -> Option<Warning> {
        let Feature { mean, deviation, .. } = self.features[0];
        let is_outlier = |row: usize| (numbers[row] - mean).abs() > OUTLIER_DEVIATIONS * deviation;
        let what = format!("a number more than {OUTLIER_DEVIATIONS} standard deviations from the training mean");
        self.warning(WarningKind::Outlier, is_outlier, &what, &format!("That mean is {}.", mean as f32))
    }

    /// The order in the model may be a default, since ISO dates in the training table fit both orders.
    fn ambiguous_dates(&self, reading: &Reading, days: &[f64], order: DateOrder) -> Option<Warning> {
        if reading.dates.is_some() {
            return None;
        }
        let other = reading.days_in(self.grid, self.column, order.other())?;
        let differs = |row: usize| other[row].to_bits() != days[row].to_bits();
        let first = if order == DateOrder::DayFirst { "day" } else { "month" };
        let option = Setting::Dates(order.other()).written(SettingStyle::Options);
        let effect = format!("The {first} is read first; {option} changes that.");
        self.warning(WarningKind::AmbiguousDate, differs, "a date that can be read in two ways", &effect)
    }

    fn warning(&self, kind: WarningKind, affects: impl Fn(usize) -> bool, what: &str, effect: &str) -> Option<Warning> {
        let affected: Vec<usize> = (0..self.grid.rows()).filter(|row| affects(*row)).collect();
        if affected.is_empty() {
            return None;
        }
        let values: BTreeSet<&str> = affected.iter().map(|row| self.grid.cell(*row, self.column)).collect();
        let examples = match Vec::from_iter(&values)[..] {
            [&""] => String::new(),
            _ => format!(" ({})", listed(values.iter().map(|value| shown(value)), ", ")),
        };
        let lines = listed(affected.iter().map(|row| self.grid.line(*row).to_string()), ", ");
        let (verb, noun) = if affected.len() == 1 { ("has", "line") } else { ("have", "lines") };
        let (name, count) = (&self.features[0].column, rows(affected.len()));
        let text = format!("{}: {count} {verb} {what}{examples}, on {noun} {lines}. {effect}", shown(name));
        Some(Warning {
            kind,
            column: Some(name.clone()),
            rows: affected.iter().map(|row| row + 1).collect(),
            values: values.into_iter().map(str::to_owned).collect(),
            text: text.trim_end().to_owned(),
        })
    }
}
