//! The preprocessing recipe that turns a table row into a model's input features. It is stored in
//! the dataset and in the model file, so that the model can be applied to other tables.

use crate::{
    DateOrder, Grid, PredictionTask, Setting, TableError, date,
    error::quoted,
    text::fold_case,
    values::{CellParser, Values},
};
use matrixai_protocol::spec::TrainingSpec;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The description of a model's inputs and outputs in terms of a table's columns.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Recipe {
    pub task: PredictionTask,
    /// The name of the column that the model predicts.
    pub label: String,
    /// The class name for each output of a classifier.
    pub classes: Vec<String>,
    /// The label's mean. Together with `label_deviation`, it converts a regression's standardised
    /// prediction, the mean of its two outputs, into a label value.
    pub label_mean: f64,
    pub label_deviation: f64,
    /// The additional strings that denoted missing values in the training table.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<String>,
    /// Columns whose texts are compared exactly as written.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub verbatim: Vec<String>,
    /// The definition of each input feature.
    pub features: Vec<Feature>,
}

/// One input feature: a measure of a column, standardised by subtracting `mean` and dividing by
/// `deviation`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Feature {
    pub column: String,
    #[serde(flatten)]
    pub measure: Measure,
    pub mean: f64,
    pub deviation: f64,
}

/// The value that is derived from a cell. Texts are compared without case and outer spaces, except
/// in verbatim columns.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Measure {
    /// The feature is the cell's number, or `fill` if the cell is missing.
    Number { fill: f64 },
    /// The feature is 1 if the cell is missing, and otherwise 0.
    Missing,
    /// The feature is 1 if the cell equals `text`, and otherwise 0.
    Text { text: String },
    /// An indicator that is 1 if the cell is a text that is not in `than`.
    OtherText { than: Vec<String> },
    /// The date as days since 1970-01-01, or `fill` if it is missing.
    Days { fill: f64, month_first: bool },
    /// The feature is the month of the cell's date, from 1 to 12.
    Month { fill: f64, month_first: bool },
    /// The feature is the weekday of the cell's date, with Monday as 0.
    Weekday { fill: f64, month_first: bool },
}

/// A measure bound to a column's values, so that evaluating it for a row takes constant time.
#[derive(Debug)]
pub(crate) enum Lookup {
    Value {
        fill: f64,
        evaluate: fn(f64) -> f64,
    },
    Missing,
    /// The index of the text among the column's distinct texts, if it occurs.
    Text(Option<u32>),
    /// For each distinct text in the column, whether it sets the indicator feature to 1.
    Texts(Vec<bool>),
}

impl Lookup {
    pub(crate) fn evaluate(&self, values: &Values, row: usize) -> f64 {
        let one = |holds: bool| f64::from(u8::from(holds));
        match (self, values) {
            (
                Self::Value { fill, evaluate: figure },
                Values::Numbers(values) | Values::Days(values, _),
            ) => {
                if values[row].is_nan() {
                    *fill
                } else {
                    figure(values[row])
                }
            }
            (Self::Missing, Values::Numbers(values) | Values::Days(values, _)) => {
                one(values[row].is_nan())
            }
            (Self::Missing, Values::Texts(texts)) => one(texts.indices[row].is_none()),
            (Self::Text(index), Values::Texts(texts)) => {
                one(index.is_some() && texts.indices[row] == *index)
            }
            (Self::Texts(counts), Values::Texts(texts)) => {
                one(texts.indices[row].is_some_and(|text| counts[text as usize]))
            }
            // Only a damaged recipe mixes measures of numbers and of texts in one column.
            _ => 0.0,
        }
    }
}

impl Measure {
    pub(crate) fn lookup(&self, values: &Values) -> Lookup {
        let different =
            if let Values::Texts(texts) = values { texts.distinct.as_slice() } else { &[] };
        let value = |fill: &f64, figure| Lookup::Value { fill: *fill, evaluate: figure };
        match self {
            Self::Number { fill } | Self::Days { fill, .. } => {
                value(fill, (|value| value) as fn(f64) -> f64)
            }
            Self::Month { fill, .. } => value(fill, |day| date::month_and_weekday(day).0),
            Self::Weekday { fill, .. } => value(fill, |day| date::month_and_weekday(day).1),
            Self::Missing => Lookup::Missing,
            Self::Text { text } => Lookup::Text(
                different.iter().position(|(other, _)| other == text).map(|at| at as u32),
            ),
            Self::OtherText { than } => {
                let known: BTreeSet<&String> = than.iter().collect();
                Lookup::Texts(different.iter().map(|(text, _)| !known.contains(text)).collect())
            }
        }
    }

    /// Parses a column as the type of value that this measure needs.
    fn read(&self, grid: &Grid, column: usize, parser: &CellParser) -> Result<Values, TableError> {
        let month_first = match self {
            Self::Number { .. } => return parser.numbers(grid, column).map(Values::Numbers),
            Self::Missing | Self::Text { .. } | Self::OtherText { .. } => {
                return Ok(Values::Texts(
                    parser.texts(grid, column, usize::MAX).unwrap_or_default(),
                ));
            }
            Self::Days { month_first, .. }
            | Self::Month { month_first, .. }
            | Self::Weekday { month_first, .. } => month_first,
        };
        let order = parser.dates.unwrap_or(if *month_first {
            DateOrder::MonthFirst
        } else {
            DateOrder::DayFirst
        });
        // Unless the user specified an order, a column that fits only the other order is read in
        // that order, as during training.
        let orders = [Some(order), parser.dates.is_none().then_some(order.other())];
        let days_in = |order| Some(Values::Days(parser.days_in(grid, column, order)?, order));
        if let Some(days) = orders.into_iter().flatten().find_map(days_in) {
            return Ok(days);
        }
        let is_wrong = |(_, cell): &(usize, &str)| {
            !parser.is_missing(cell) && date::parse(cell, order).is_none()
        };
        let (row, cell) = grid.column(column).enumerate().find(is_wrong).unwrap_or_default();
        let error = |description: &str| {
            TableError::at(
                grid.line(row),
                &grid.names()[column],
                format!("{} {description}", quoted(cell)),
            )
        };
        Err(match date::parse(cell, order.other()) {
            Some(_) if parser.dates.is_some() => error("has its day and month in the other order")
                .with_remedy(Setting::Dates(order.other())),
            Some(_) => error(
                "has its day and month in the other order, which does not fit the whole column",
            ),
            None if parser.number(cell).is_some() => {
                error("is a number, not a date: write dates as 2026-01-31")
            }
            None => error("is not a date").with_remedy(Setting::Missing(cell.to_owned())),
        })
    }
}

/// The parsed columns of a table that a recipe uses. Input features are computed on demand, because
/// those of all rows can be hundreds of times as large as the table.
#[derive(Debug)]
pub(crate) struct EncodedTable<'a> {
    pub(crate) columns: Vec<EncodedColumn<'a>>,
}

#[derive(Debug)]
pub(crate) struct EncodedColumn<'a> {
    /// The column's index in the table.
    pub(crate) index: usize,
    pub(crate) values: Values,
    /// The model's input features that are derived from the column. There is at least one.
    pub(crate) features: &'a [Feature],
    lookups: Vec<Lookup>,
}

impl<'a> EncodedTable<'a> {
    /// Parses the columns that the recipe uses.
    ///
    /// # Errors
    /// Fails if a column is absent or holds a different type of value than in the training table.
    pub(crate) fn read(
        recipe: &'a Recipe,
        grid: &Grid,
        parser: &CellParser,
    ) -> Result<Self, TableError> {
        let indices: BTreeMap<String, usize> =
            grid.names().iter().zip(0..).map(|(name, at)| (fold_case(name), at)).collect();
        let column = |features: &'a [Feature]| {
            // The first measure of a column determines its type, since the missing-value indicator
            // comes after it.
            let Feature { column, measure, .. } = &features[0];
            let index = *indices
                .get(&fold_case(column))
                .ok_or_else(|| TableError::at(0, column, "the table lacks it"))?;
            let values = measure.read(grid, index, parser)?;
            let lookups = features.iter().map(|feature| feature.measure.lookup(&values)).collect();
            Ok(EncodedColumn { index, values, features, lookups })
        };
        let columns = recipe.features.chunk_by(|one, next| one.column == next.column).map(column);
        Ok(Self { columns: columns.collect::<Result<_, TableError>>()? })
    }

    /// Returns the input features of these rows, in row-major order.
    pub(crate) fn inputs(&self, rows: impl ExactSizeIterator<Item = usize>) -> Vec<f32> {
        let width: usize = self.columns.iter().map(|column| column.features.len()).sum();
        let mut inputs = Vec::with_capacity(rows.len() * width);
        for row in rows {
            for EncodedColumn { values, features, lookups, .. } in &self.columns {
                let raw_values = lookups.iter().map(|lookup| lookup.evaluate(values, row));
                inputs.extend(
                    features
                        .iter()
                        .zip(raw_values)
                        .map(|(feature, value)| feature.standardise(value)),
                );
            }
        }
        inputs
    }
}

impl Recipe {
    /// Returns the distinct names of the columns that the model needs.
    #[must_use]
    pub fn columns(&self) -> Vec<String> {
        let mut names: Vec<String> =
            self.features.iter().map(|feature| feature.column.clone()).collect();
        names.dedup();
        names
    }

    /// Whether a training specification's numbers of model inputs and outputs match this
    /// preprocessing recipe.
    #[must_use]
    pub fn fits(&self, spec: &TrainingSpec) -> bool {
        let outputs = if self.task == PredictionTask::Regression { 2 } else { self.classes.len() };
        self.features.len() == spec.perceptron().features as usize
            && outputs == spec.perceptron().classes as usize
    }

    /// Returns the probability of each class, which is the softmax of the model's outputs for a
    /// row.
    #[must_use]
    pub fn probabilities(outputs: &[f32]) -> Vec<f64> {
        let largest = f64::from(outputs.iter().copied().fold(f32::NEG_INFINITY, f32::max));
        let weights = || outputs.iter().map(|output| (f64::from(*output) - largest).exp());
        let sum: f64 = weights().sum();
        weights().map(|weight| weight / sum).collect()
    }

    /// Converts a model's outputs for a row into a prediction: the class with the largest logit, or
    /// the regression value.
    #[must_use]
    pub fn prediction(&self, outputs: &[f32]) -> String {
        match self.task {
            PredictionTask::Classification => {
                let mut best = 0;
                for (at, output) in outputs.iter().enumerate() {
                    if *output > outputs[best] {
                        best = at;
                    }
                }
                self.classes.get(best).cloned().unwrap_or_default()
            }
            PredictionTask::Regression => {
                let mean = outputs.iter().map(|output| f64::from(*output)).sum::<f64>()
                    / outputs.len() as f64;
                // The value is printed with `f32` precision, like the model's outputs.
                ((mean * self.label_deviation + self.label_mean) as f32).to_string()
            }
        }
    }
}

impl Feature {
    pub(crate) fn standardise(&self, value: f64) -> f32 {
        ((value - self.mean) / self.deviation) as f32
    }
}
