//! What is learnt: the classes or the values of the label, row by row.

use crate::{
    Grid, Setting, TableFault, TableWishes, Target,
    fault::shown,
    values::{Reading, Texts, Values},
};
use matrixai_protocol::spec::CLASSES_MAX;

/// So many different whole numbers are classes rather than values.
const WHOLE_CLASSES_MAX: usize = 20;

/// The label of all rows.
#[derive(Clone, Debug)]
pub(crate) enum Label {
    /// Names of the classes in their order, and the class of each row.
    Classes(Vec<String>, Vec<Option<u16>>),
    /// NaN where it is missing.
    Values(Vec<f64>),
}

impl Label {
    pub(crate) fn read(grid: &Grid, reading: &Reading, wishes: &TableWishes) -> Result<Self, TableFault> {
        let name = &grid.names()[grid.label];
        let refuse = |what: String| TableFault { column: name.clone(), ..TableFault::whole(what) };
        let label = match reading.values(grid, grid.label, CLASSES_MAX as usize)? {
            Values::Nothing => return Err(refuse("every label is missing".to_owned())),
            Values::Days(..) => return Err(refuse("dates cannot be learnt: choose another label".to_owned())),
            Values::Many => {
                let what = format!("more than {CLASSES_MAX} different texts are no classes: choose another label");
                return Err(refuse(what));
            }
            Values::Texts(texts) => Self::of_texts(texts),
            Values::Numbers(values) => {
                let classes = wishes.target.unwrap_or_else(|| by_values(&values));
                match classes {
                    Target::Regression => Self::Values(values),
                    Target::Classification => Self::of_numbers(&values).ok_or_else(|| {
                        let what = format!("more than {CLASSES_MAX} different numbers are no classes");
                        refuse(what).or_add(Setting::Task(Target::Regression))
                    })?,
                }
            }
        };
        match &label {
            Self::Classes(_, of) if wishes.target == Some(Target::Regression) => {
                let row = of.iter().position(Option::is_some).unwrap_or_default();
                let what = format!("{} is no number", shown(grid.cell(row, grid.label)));
                Err(TableFault::at(grid.line(row), name, what).or_add(Setting::Task(Target::Classification)))
            }
            Self::Classes(names, _) if names.len() < 2 => {
                let fault = refuse(format!("every label is {}: there is nothing to tell apart", shown(&names[0])));
                // The other class may be `NA`, or may differ only in case.
                let is_other = |cell: &str| !cell.is_empty() && cell != names[0] && !reading.is_declared_missing(cell);
                let has_other = grid.column(grid.label).any(is_other);
                Err(if has_other { fault.or_add(Setting::Verbatim(name.clone())) } else { fault })
            }
            Self::Classes(names, of) if names.len() > WHOLE_CLASSES_MAX && names.len() * 2 > of.len() => Err(refuse(
                format!("{} different texts in {} rows are no classes: choose another label", names.len(), of.len()),
            )),
            _ => Ok(label),
        }
    }

    fn of_texts(texts: Texts) -> Self {
        let mut order: Vec<usize> = (0..texts.different.len()).collect();
        order.sort_by_key(|at| &texts.different[*at]);
        let mut class = vec![0u16; order.len()];
        order.iter().zip(0..).for_each(|(at, place)| class[*at] = place);
        let names = order.iter().map(|at| texts.different[*at].1.clone()).collect();
        Self::Classes(names, texts.of.iter().map(|text| text.map(|text| class[text as usize])).collect())
    }

    fn of_numbers(values: &[f64]) -> Option<Self> {
        let classes = different(values, CLASSES_MAX as usize)?;
        let class = |value: &f64| classes.iter().position(|class| class == value).map(|at| at as u16);
        Some(Self::Classes(classes.iter().map(f64::to_string).collect(), values.iter().map(class).collect()))
    }

    pub(crate) fn is_there(&self, row: usize) -> bool {
        match self {
            Self::Classes(_, of) => of[row].is_some(),
            Self::Values(values) => !values[row].is_nan(),
        }
    }
}

/// Few whole numbers are classes, unless hardly one comes twice.
fn by_values(values: &[f64]) -> Target {
    let whole = values.iter().all(|value| value.is_nan() || value.fract() == 0.0);
    match different(values, WHOLE_CLASSES_MAX).filter(|_| whole) {
        Some(different) if different.len() * 2 <= values.len() => Target::Classification,
        _ => Target::Regression,
    }
}

/// Different numbers in their order; none if there are more than that.
fn different(values: &[f64], most: usize) -> Option<Vec<f64>> {
    let mut all: Vec<f64> = Vec::new();
    for value in values.iter().filter(|value| !value.is_nan()) {
        if let Err(place) = all.binary_search_by(|other| other.total_cmp(value)) {
            if all.len() == most {
                return None;
            }
            all.insert(place, *value);
        }
    }
    Some(all)
}
