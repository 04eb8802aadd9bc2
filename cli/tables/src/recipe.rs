//! How a row becomes the numbers that a model takes: kept in the data set and in the model's file, so that whoever has the
//! model can use it on other tables.

use crate::{
    DateOrder, Grid, Setting, TableFault, Target, date,
    fault::shown,
    text::folded,
    values::{Reading, Values},
};
use matrixai_protocol::spec::TrainingSpec;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// What a model takes and answers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Recipe {
    pub task: Target,
    /// Name of the column that is learnt.
    pub label: String,
    /// What each output of a classification stands for.
    pub classes: Vec<String>,
    /// By which a regression's answers, which are the mean of its two outputs, become values of the label.
    pub label_mean: f64,
    pub label_deviation: f64,
    /// Words that stood for missing values, besides the usual ones.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<String>,
    /// Columns whose texts are compared exactly as written.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub verbatim: Vec<String>,
    /// What each input is.
    pub features: Vec<Feature>,
}

/// One input: what is taken from a column, less `mean`, over `deviation`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Feature {
    pub column: String,
    #[serde(flatten)]
    pub measure: Measure,
    pub mean: f64,
    pub deviation: f64,
}

/// The value that is derived from a cell. Texts are compared without case and outer spaces, except in verbatim columns.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Measure {
    /// The number; `fill` where it is missing.
    Number { fill: f64 },
    /// 1 where the cell is missing.
    Missing,
    /// 1 where it is this text.
    Text { text: String },
    /// 1 where it is a text, and none of these.
    OtherText { than: Vec<String> },
    /// Days since 1970-01-01; `fill` where the date is missing.
    Days { fill: f64, month_first: bool },
    /// 1 to 12.
    Month { fill: f64, month_first: bool },
    /// Monday is 0.
    Weekday { fill: f64, month_first: bool },
}

/// A measure that is bound to the values of a column, so that the figure of a row takes constant time.
#[derive(Debug)]
pub(crate) enum Lookup {
    Value {
        fill: f64,
        figure: fn(f64) -> f64,
    },
    Missing,
    /// The place of the text among the column's distinct texts, if it occurs.
    Text(Option<u32>),
    /// Whether each distinct text counts.
    Texts(Vec<bool>),
}

impl Lookup {
    pub(crate) fn figure(&self, values: &Values, row: usize) -> f64 {
        let one = |holds: bool| f64::from(u8::from(holds));
        match (self, values) {
            (Self::Value { fill, figure }, Values::Numbers(values) | Values::Days(values, _)) => {
                if values[row].is_nan() { *fill } else { figure(values[row]) }
            }
            (Self::Missing, Values::Numbers(values) | Values::Days(values, _)) => one(values[row].is_nan()),
            (Self::Missing, Values::Texts(texts)) => one(texts.of[row].is_none()),
            (Self::Text(place), Values::Texts(texts)) => one(place.is_some() && texts.of[row] == *place),
            (Self::Texts(counts), Values::Texts(texts)) => one(texts.of[row].is_some_and(|text| counts[text as usize])),
            // Only a damaged recipe mixes measures of numbers and of texts in one column.
            _ => 0.0,
        }
    }
}

impl Measure {
    pub(crate) fn lookup(&self, values: &Values) -> Lookup {
        let different = if let Values::Texts(texts) = values { texts.different.as_slice() } else { &[] };
        let value = |fill: &f64, figure| Lookup::Value { fill: *fill, figure };
        match self {
            Self::Number { fill } | Self::Days { fill, .. } => value(fill, (|value| value) as fn(f64) -> f64),
            Self::Month { fill, .. } => value(fill, |day| date::month_and_weekday(day).0),
            Self::Weekday { fill, .. } => value(fill, |day| date::month_and_weekday(day).1),
            Self::Missing => Lookup::Missing,
            Self::Text { text } => {
                Lookup::Text(different.iter().position(|(other, _)| other == text).map(|at| at as u32))
            }
            Self::OtherText { than } => {
                let known: BTreeSet<&String> = than.iter().collect();
                Lookup::Texts(different.iter().map(|(text, _)| !known.contains(text)).collect())
            }
        }
    }

    /// Reads a column as what this is taken from.
    fn read(&self, grid: &Grid, column: usize, reading: &Reading) -> Result<Values, TableFault> {
        let month_first = match self {
            Self::Number { .. } => return reading.numbers(grid, column).map(Values::Numbers),
            Self::Missing | Self::Text { .. } | Self::OtherText { .. } => {
                return Ok(Values::Texts(reading.texts(grid, column, usize::MAX).unwrap_or_default()));
            }
            Self::Days { month_first, .. } | Self::Month { month_first, .. } | Self::Weekday { month_first, .. } => {
                month_first
            }
        };
        let order = reading.dates.unwrap_or(if *month_first { DateOrder::MonthFirst } else { DateOrder::DayFirst });
        // Unless the user names an order, a table that fits only the other one decides for itself, as in a training.
        let orders = [Some(order), reading.dates.is_none().then_some(order.other())];
        let days_in = |order| Some(Values::Days(reading.days_in(grid, column, order)?, order));
        if let Some(days) = orders.into_iter().flatten().find_map(days_in) {
            return Ok(days);
        }
        let is_wrong = |(_, cell): &(usize, &str)| !reading.is_missing(cell) && date::read(cell, order).is_none();
        let (row, cell) = grid.column(column).enumerate().find(is_wrong).unwrap_or_default();
        let fault =
            |what: &str| TableFault::at(grid.line(row), &grid.names()[column], format!("{} {what}", shown(cell)));
        Err(match date::read(cell, order.other()) {
            Some(_) if reading.dates.is_some() => {
                fault("has its day and month in the other order").or_add(Setting::Dates(order.other()))
            }
            Some(_) => fault("has its day and month in the other order, which does not fit the whole column"),
            None if reading.number(cell).is_some() => fault("is a number, not a date: write dates as 2026-01-31"),
            None => fault("is not a date").or_add(Setting::Missing(cell.to_owned())),
        })
    }
}

/// The columns of a table that a recipe uses, read as the recipe says. Inputs are made from them on demand, because the
/// inputs of all rows can be hundreds of times as large as the table.
#[derive(Debug)]
pub(crate) struct EncodedTable<'a> {
    pub(crate) columns: Vec<EncodedColumn<'a>>,
}

#[derive(Debug)]
pub(crate) struct EncodedColumn<'a> {
    /// The column's place in the table.
    pub(crate) place: usize,
    pub(crate) values: Values,
    /// The inputs that are made from the column; never empty.
    pub(crate) features: &'a [Feature],
    lookups: Vec<Lookup>,
}

impl<'a> EncodedTable<'a> {
    /// # Errors
    /// A column is absent, or holds something else than in the table that was learnt from.
    pub(crate) fn read(recipe: &'a Recipe, grid: &Grid, reading: &Reading) -> Result<Self, TableFault> {
        let places: BTreeMap<String, usize> =
            grid.names().iter().zip(0..).map(|(name, at)| (folded(name), at)).collect();
        let column = |features: &'a [Feature]| {
            // The first measure of a column says what it holds: a mark for missing values stands behind it.
            let Feature { column, measure, .. } = &features[0];
            let place = *places.get(&folded(column)).ok_or_else(|| TableFault::at(0, column, "the table lacks it"))?;
            let values = measure.read(grid, place, reading)?;
            let lookups = features.iter().map(|feature| feature.measure.lookup(&values)).collect();
            Ok(EncodedColumn { place, values, features, lookups })
        };
        let columns = recipe.features.chunk_by(|one, next| one.column == next.column).map(column);
        Ok(Self { columns: columns.collect::<Result<_, TableFault>>()? })
    }

    /// The inputs of these rows, in row-major order.
    pub(crate) fn inputs(&self, rows: impl ExactSizeIterator<Item = usize>) -> Vec<f32> {
        let width: usize = self.columns.iter().map(|column| column.features.len()).sum();
        let mut inputs = Vec::with_capacity(rows.len() * width);
        for row in rows {
            for EncodedColumn { values, features, lookups, .. } in &self.columns {
                let figures = lookups.iter().map(|lookup| lookup.figure(values, row));
                inputs.extend(features.iter().zip(figures).map(|(feature, figure)| feature.standard(figure)));
            }
        }
        inputs
    }
}

impl Recipe {
    /// Names of the columns that are needed, each once.
    #[must_use]
    pub fn columns(&self) -> Vec<String> {
        let mut names: Vec<String> = self.features.iter().map(|feature| feature.column.clone()).collect();
        names.dedup();
        names
    }

    /// Whether a model of this shape takes the inputs and has the outputs.
    #[must_use]
    pub fn fits(&self, spec: &TrainingSpec) -> bool {
        let outputs = if self.task == Target::Regression { 2 } else { self.classes.len() };
        self.features.len() == spec.features as usize && outputs == spec.classes as usize
    }

    /// The probability of each class: the softmax of a model's outputs for a row.
    #[must_use]
    pub fn probabilities(outputs: &[f32]) -> Vec<f64> {
        let largest = f64::from(outputs.iter().copied().fold(f32::NEG_INFINITY, f32::max));
        let weights = || outputs.iter().map(|output| (f64::from(*output) - largest).exp());
        let sum: f64 = weights().sum();
        weights().map(|weight| weight / sum).collect()
    }

    /// What a model's outputs for a row say: the class with the largest, or the label's value.
    #[must_use]
    pub fn answer(&self, outputs: &[f32]) -> String {
        match self.task {
            Target::Classification => {
                let mut best = 0;
                for (at, output) in outputs.iter().enumerate() {
                    if *output > outputs[best] {
                        best = at;
                    }
                }
                self.classes.get(best).cloned().unwrap_or_default()
            }
            Target::Regression => {
                let mean = outputs.iter().map(|output| f64::from(*output)).sum::<f64>() / outputs.len() as f64;
                // As exact as the model is.
                ((mean * self.label_deviation + self.label_mean) as f32).to_string()
            }
        }
    }
}

impl Feature {
    pub(crate) fn standard(&self, figure: f64) -> f32 {
        ((figure - self.mean) / self.deviation) as f32
    }
}
