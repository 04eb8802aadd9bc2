//! Encodes a table for prediction: the model's inputs for each row, and a warning for each value
//! that the model cannot use.

use crate::{
    DateOrder, Feature, Grid, Measure, Recipe, Setting, SettingStyle, TableError, TableText,
    error::{join_limited, quoted, rows},
    recipe::EncodedTable,
    values::{CellParser, Texts, Values},
};
use serde::Serialize;
use std::{collections::BTreeSet, ops::Range};

/// A number this many standard deviations from the training mean usually has another unit or is a
/// typing error.
const OUTLIER_DEVIATIONS: f64 = 10.0;

/// Options that resolve ambiguities when a table is read for prediction.
#[derive(Clone, Debug, Default)]
pub struct PredictOptions {
    /// The decimal separator. It is detected if absent.
    pub decimal: Option<char>,
    /// The order of day and month. It defaults to that of the training table.
    pub dates: Option<DateOrder>,
    /// Additional strings that denote a missing value.
    pub missing: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum WarningKind {
    /// Lines or sheets of the input table were skipped, or a row was incomplete.
    Layout,
    MissingValue,
    UnknownValue,
    Outlier,
    AmbiguousDate,
    /// Cells of the CSV output were changed by [`safe_cell`](crate::safe_cell).
    Escaped,
}

/// A problem in the input that makes predictions less reliable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Warning {
    pub kind: WarningKind,
    pub column: Option<String>,
    /// The affected rows, counted from 1 without the header, so that row n has the n-th prediction.
    pub rows: Vec<usize>,
    /// The distinct cell values in the rows that the warning concerns, as they are written.
    pub values: Vec<String>,
    /// The warning as a sentence.
    pub text: String,
}

impl Warning {
    /// Creates a warning that is not specific to one column of the table.
    #[must_use]
    pub const fn general(kind: WarningKind, text: String) -> Self {
        Self { kind, column: None, rows: Vec::new(), values: Vec::new(), text }
    }
}

/// A table that has been encoded for prediction with a model.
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
    /// A column of the model is absent, or has a cell that is not the number or date that the model
    /// needs.
    pub fn read(
        recipe: &'a Recipe,
        table: &TableText,
        options: &PredictOptions,
    ) -> Result<Self, TableError> {
        let grid = Grid::with_columns(table, &recipe.columns())?;
        let missing = [recipe.missing.as_slice(), &options.missing].concat();
        let parser =
            CellParser::new(&grid, options.decimal, options.dates, &missing, &recipe.verbatim)?;
        let encoded = EncodedTable::read(recipe, &grid, &parser).map_err(|mut error| {
            // A trained model needs all of the columns that it was trained on.
            error
                .remedies
                .retain(|setting| !matches!(setting, Setting::LeaveOut(_) | Setting::Verbatim(_)));
            error
        })?;
        let mut warnings: Vec<Warning> = grid
            .notes
            .iter()
            .map(|note| Warning::general(WarningKind::Layout, note.clone()))
            .collect();
        for column in &encoded.columns {
            let check =
                ColumnCheck { grid: &grid, column: column.index, features: column.features };
            warnings.extend(check.missing(&column.values));
            warnings.extend(match &column.values {
                Values::Texts(texts) => check.unknown(texts),
                Values::Numbers(numbers) => check.outliers(numbers),
                Values::Days(days, order) => check.ambiguous_dates(&parser, days, *order),
                Values::Many | Values::Nothing => None,
            });
        }
        Ok(Self { grid, warnings, encoded })
    }

    /// Returns the model's inputs for a range of rows, in row-major order.
    #[must_use]
    pub fn inputs(&self, rows: Range<usize>) -> Vec<f32> {
        self.encoded.inputs(rows)
    }
}

/// Checks one column of the table against the features that are derived from it.
struct ColumnCheck<'a> {
    grid: &'a Grid,
    column: usize,
    features: &'a [Feature],
}

impl ColumnCheck<'_> {
    fn missing(&self, values: &Values) -> Option<Warning> {
        let is_missing = |row: usize| match values {
            Values::Numbers(values) | Values::Days(values, _) => values[row].is_nan(),
            Values::Texts(texts) => texts.indices[row].is_none(),
            Values::Many | Values::Nothing => false,
        };
        let effect = match self.features[0].measure {
            Measure::Number { fill } => {
                format!("The median of the training rows, {fill}, is used instead.")
            }
            Measure::Days { .. } => {
                "The median date of the training rows is used instead.".to_owned()
            }
            _ => "It is treated as an unknown category.".to_owned(),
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
        let is_unknown = |row: usize| {
            texts.indices[row].is_some_and(|at| !known.contains(&texts.distinct[at as usize].0))
        };
        let description = match has_other {
            true => {
                "a category that did not occur in the training data, or occurred too rarely to \
                 learn"
            }
            false => "a category that did not occur in the training data",
        };
        let effect = format!(
            "The model knows {}.",
            join_limited(known.iter().map(|text| quoted(text)), ", ")
        );
        self.warning(
            WarningKind::UnknownValue,
            is_unknown,
            description,
            if known.is_empty() { "" } else { &effect },
        )
    }

    fn outliers(&self, numbers: &[f64]) -> Option<Warning> {
        let Feature { mean, deviation, .. } = self.features[0];
        let is_outlier = |row: usize| (numbers[row] - mean).abs() > OUTLIER_DEVIATIONS * deviation;
        let description = format!(
            "a number more than {OUTLIER_DEVIATIONS} standard deviations from the training mean"
        );
        self.warning(
            WarningKind::Outlier,
            is_outlier,
            &description,
            &format!("That mean is {}.", mean as f32),
        )
    }

    /// Warns about dates that fit both orders. The model's order may be just a default, since ISO
    /// dates in the training table fit both.
    fn ambiguous_dates(
        &self,
        parser: &CellParser,
        days: &[f64],
        order: DateOrder,
    ) -> Option<Warning> {
        if parser.dates.is_some() {
            return None;
        }
        let other = parser.days_in(self.grid, self.column, order.other())?;
        let differs = |row: usize| other[row].to_bits() != days[row].to_bits();
        let first = if order == DateOrder::DayFirst { "day" } else { "month" };
        let option = Setting::Dates(order.other()).render(SettingStyle::Options);
        let effect = format!("The {first} is read first; {option} changes that.");
        self.warning(
            WarningKind::AmbiguousDate,
            differs,
            "a date that can be read in two ways",
            &effect,
        )
    }

    fn warning(
        &self,
        kind: WarningKind,
        affects: impl Fn(usize) -> bool,
        description: &str,
        effect: &str,
    ) -> Option<Warning> {
        let affected: Vec<usize> = (0..self.grid.rows()).filter(|row| affects(*row)).collect();
        if affected.is_empty() {
            return None;
        }
        let values: BTreeSet<&str> =
            affected.iter().map(|row| self.grid.cell(*row, self.column)).collect();
        let examples = match Vec::from_iter(&values)[..] {
            [&""] => String::new(),
            _ => format!(" ({})", join_limited(values.iter().map(|value| quoted(value)), ", ")),
        };
        let lines = join_limited(affected.iter().map(|row| self.grid.line(*row).to_string()), ", ");
        let (verb, noun) = if affected.len() == 1 { ("has", "line") } else { ("have", "lines") };
        let (name, count) = (&self.features[0].column, rows(affected.len()));
        let text = format!(
            "{}: {count} {verb} {description}{examples}, on {noun} {lines}. {effect}",
            quoted(name)
        );
        Some(Warning {
            kind,
            column: Some(name.clone()),
            rows: affected.iter().map(|row| row + 1).collect(),
            values: values.into_iter().map(str::to_owned).collect(),
            text: text.trim_end().to_owned(),
        })
    }
}
