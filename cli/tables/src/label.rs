//! Reads the label column as classes or as regression targets.

use crate::{
    Grid, PredictionTask, Setting, TableError, TableOptions,
    error::quoted,
    values::{CellParser, Texts, Values},
};
use matrixai_protocol::spec::CLASSES_MAX;

/// The maximum number of distinct integers that are treated as classes rather than regression
/// targets.
const INTEGER_CLASSES_MAX: usize = 20;

/// The labels (the values to predict) of all rows of a table.
#[derive(Clone, Debug)]
pub(crate) enum Label {
    /// The sorted class names, and the class of each row.
    Classes(Vec<String>, Vec<Option<u16>>),
    /// The regression target of each row, or NaN if it is missing.
    Values(Vec<f64>),
}

impl Label {
    pub(crate) fn read(
        grid: &Grid,
        parser: &CellParser,
        options: &TableOptions,
    ) -> Result<Self, TableError> {
        let name = &grid.names()[grid.label];
        let column_error = |description: String| TableError {
            column: name.clone(),
            ..TableError::general(description)
        };
        let label = match parser.values(grid, grid.label, CLASSES_MAX as usize)? {
            Values::Nothing => return Err(column_error("every label is missing".to_owned())),
            Values::Days(..) => {
                return Err(column_error(
                    "dates cannot be predicted: choose another label".to_owned(),
                ));
            }
            Values::Many => {
                let description = format!(
                    "more than {CLASSES_MAX} different texts are too many classes: choose another \
                     label"
                );
                return Err(column_error(description));
            }
            Values::Texts(texts) => Self::of_texts(texts),
            Values::Numbers(values) => {
                let classes = options.target.unwrap_or_else(|| infer_task(&values));
                match classes {
                    PredictionTask::Regression => Self::Values(values),
                    PredictionTask::Classification => {
                        Self::of_numbers(&values).ok_or_else(|| {
                            let description = format!(
                                "more than {CLASSES_MAX} different numbers are too many classes"
                            );
                            column_error(description)
                                .with_remedy(Setting::Task(PredictionTask::Regression))
                        })?
                    }
                }
            }
        };
        match &label {
            Self::Classes(_, of) if options.target == Some(PredictionTask::Regression) => {
                let row = of.iter().position(Option::is_some).unwrap_or_default();
                let description = format!("{} is not a number", quoted(grid.cell(row, grid.label)));
                Err(TableError::at(grid.line(row), name, description)
                    .with_remedy(Setting::Task(PredictionTask::Classification)))
            }
            Self::Classes(names, _) if names.len() < 2 => {
                let error = column_error(format!(
                    "every label is {}: classification needs at least two classes",
                    quoted(&names[0])
                ));
                // The other class may be `NA`, or may differ only in case.
                let is_other = |cell: &str| {
                    !cell.is_empty() && cell != names[0] && !parser.is_declared_missing(cell)
                };
                let has_other = grid.column(grid.label).any(is_other);
                Err(if has_other {
                    error.with_remedy(Setting::Verbatim(name.clone()))
                } else {
                    error
                })
            }
            Self::Classes(names, of)
                if names.len() > INTEGER_CLASSES_MAX && names.len() * 2 > of.len() =>
            {
                Err(column_error(format!(
                    "{} different texts in {} rows are too many classes: choose another label",
                    names.len(),
                    of.len()
                )))
            }
            _ => Ok(label),
        }
    }

    fn of_texts(texts: Texts) -> Self {
        let mut order: Vec<usize> = (0..texts.distinct.len()).collect();
        order.sort_by_key(|index| &texts.distinct[*index]);
        let mut class = vec![0u16; order.len()];
        order.iter().zip(0..).for_each(|(index, position)| class[*index] = position);
        let names = order.iter().map(|index| texts.distinct[*index].1.clone()).collect();
        Self::Classes(
            names,
            texts.indices.iter().map(|text| text.map(|text| class[text as usize])).collect(),
        )
    }

    fn of_numbers(values: &[f64]) -> Option<Self> {
        let classes = distinct(values, CLASSES_MAX as usize)?;
        let class =
            |value: &f64| classes.iter().position(|class| class == value).map(|index| index as u16);
        Some(Self::Classes(
            classes.iter().map(f64::to_string).collect(),
            values.iter().map(class).collect(),
        ))
    }

    pub(crate) fn is_present(&self, row: usize) -> bool {
        match self {
            Self::Classes(_, of) => of[row].is_some(),
            Self::Values(values) => !values[row].is_nan(),
        }
    }
}

/// Infers the task from numeric labels. A few distinct integers are classes, unless they hardly
/// ever repeat.
fn infer_task(values: &[f64]) -> PredictionTask {
    let whole = values.iter().all(|value| value.is_nan() || value.fract() == 0.0);
    match distinct(values, INTEGER_CLASSES_MAX).filter(|_| whole) {
        Some(distinct) if distinct.len() * 2 <= values.len() => PredictionTask::Classification,
        _ => PredictionTask::Regression,
    }
}

/// Returns the sorted distinct numbers, or `None` if there are more than `limit`.
fn distinct(values: &[f64], limit: usize) -> Option<Vec<f64>> {
    let mut all: Vec<f64> = Vec::new();
    for value in values.iter().filter(|value| !value.is_nan()) {
        if let Err(position) = all.binary_search_by(|other| other.total_cmp(value)) {
            if all.len() == limit {
                return None;
            }
            all.insert(position, *value);
        }
    }
    Some(all)
}
