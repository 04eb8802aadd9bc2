//! Selects the columns to train on and chooses how each one is encoded as input features.

use super::{ExcludedColumn, RowOrder, features_max, guesses, resolve_columns};
use crate::{
    DateOrder, Feature, Grid, Measure, Setting, TableError, TableOptions,
    error::{quoted, rows},
    text::fold_case,
    values::{CellParser, Texts, Values},
};
use std::cmp::Reverse;

/// In a column with at most this many distinct texts, every text that occurs twice in the training
/// rows gets a one-hot feature.
const FEW_TEXTS_MAX: usize = 50;
/// In a column with more distinct texts, a text needs this many training rows to get a feature, and
/// only the `FREQUENT_TEXTS_MAX` most frequent ones get one. Each feature slows down training, so
/// only the `keep` setting lifts that limit.
const FREQUENT_ROWS_MIN: usize = 3;
const FREQUENT_TEXTS_MAX: usize = 500;
/// A column with many distinct texts is treated as identifiers or free text unless its frequent
/// texts cover one in this many training rows.
const COVERED_ONE_IN: usize = 10;
/// The maximum length of a text that gets a feature in a column with many distinct texts. The
/// dataset's header names each feature and has a size limit.
const FREQUENT_TEXT_BYTES_MAX: usize = 200;
/// The number of features of a categorical column besides those of its texts: one for all other
/// texts, and one for missing values.
const SHARED_INPUTS: usize = 2;
/// The prefix of the name that pandas gives to an unnamed column.
const UNNAMED: &str = "unnamed: ";
/// Sentinel numbers that instruments and databases write for a missing value.
const SENTINELS: [f64; 7] = [-99.0, -999.0, -9999.0, -99999.0, 999.0, 9999.0, 99999.0];

/// The selected features, the excluded columns and the number of columns of each type.
#[derive(Debug, Default)]
pub(super) struct FeatureSelection {
    pub(super) features: Vec<Feature>,
    pub(super) left_out: Vec<ExcludedColumn>,
    pub(super) numbers: usize,
    pub(super) categories: usize,
    pub(super) dates: usize,
    /// Notes for the user about suspicious data in the table's columns.
    pub(super) notes: Vec<String>,
}

/// Examines every column except the label, in the order of their names, and selects the features.
pub(super) fn select(
    grid: &Grid,
    parser: &CellParser,
    options: &TableOptions,
    order: &RowOrder,
) -> Result<FeatureSelection, TableError> {
    let unwanted = resolve_columns(grid, &options.leave_out, "leave_out")?;
    let kept = resolve_columns(grid, &options.keep, "keep")?;
    let mut columns: Vec<usize> =
        (0..grid.columns()).filter(|column| *column != grid.label).collect();
    columns.sort_by_cached_key(|column| fold_case(&grid.names()[*column]));
    let mut selection = FeatureSelection::default();
    let mut with_many_texts = Vec::new();
    for index in columns {
        let name = &grid.names()[index];
        let column =
            Column { grid, parser, options, order, index, name, is_kept: kept.contains(&index) };
        if unwanted.contains(&index) {
            selection.exclude(name, "as you asked");
            continue;
        }
        if (name.is_empty() || fold_case(name).starts_with(UNNAMED)) && !column.is_kept {
            if grid.column(index).any(|cell| !cell.is_empty()) {
                selection.exclude(name, "it has no name, so it counts or names the rows");
            }
            continue;
        }
        let values = parser.values(grid, index, FEW_TEXTS_MAX)?;
        if let Values::Numbers(numbers) = &values
            && let Some((sentinel, count)) = find_sentinel(numbers)
        {
            let setting = Setting::Missing(sentinel.to_string()).render(options.style);
            selection.notes.push(format!(
                "{name:?} is {sentinel} in {count} rows: if that means missing, add {setting}"
            ));
        }
        match &values {
            Values::Nothing => selection.exclude(name, "it is empty"),
            Values::Many => with_many_texts.push(column),
            Values::Numbers(numbers) if is_row_counter(numbers) && !column.is_kept => {
                selection.exclude(name, "it counts the rows")
            }
            Values::Texts(texts) if is_identifier(texts) && !column.is_kept => {
                selection.exclude(name, "most of its texts come only once");
            }
            Values::Numbers(numbers) => {
                column.add(&values, number_measures(numbers, order), &mut selection)
            }
            Values::Days(days, first) => {
                column.add(&values, date_measures(days, *first, order), &mut selection)
            }
            Values::Texts(texts) => {
                let counts = training_counts(texts, order);
                let repeated: Vec<usize> =
                    (0..counts.len()).filter(|text| counts[*text] > 1).collect();
                column.add(&values, text_measures(texts, &counts, &repeated), &mut selection);
            }
        }
    }
    // Columns with many distinct texts share the remaining feature capacity, so that they never
    // make the dataset too large.
    for (done, column) in with_many_texts.iter().enumerate() {
        let capacity = features_max(order.rows.len()).saturating_sub(selection.features.len())
            / (with_many_texts.len() - done);
        column.add_frequent_texts(capacity.saturating_sub(SHARED_INPUTS), &mut selection);
    }
    selection.features.sort_by_cached_key(|feature| fold_case(&feature.column));
    selection.left_out.sort_by_cached_key(|left| fold_case(&left.column));
    if selection.features.is_empty() {
        let reason = selection
            .left_out
            .iter()
            .take(5)
            .map(|left| format!("{:?}: {}", left.column, left.why));
        let description =
            format!("no column is left to learn from ({})", reason.collect::<Vec<_>>().join("; "));
        return Err(TableError::general(description));
    }
    Ok(selection)
}

impl FeatureSelection {
    fn exclude(&mut self, column: &str, reason: &str) {
        self.left_out.push(ExcludedColumn { column: column.to_owned(), why: reason.to_owned() });
    }
}

/// One column of the table that is being examined.
struct Column<'a> {
    grid: &'a Grid,
    parser: &'a CellParser,
    options: &'a TableOptions,
    order: &'a RowOrder,
    index: usize,
    name: &'a str,
    /// Whether the user's `keep` setting names this column, so that it is not excluded
    /// automatically.
    is_kept: bool,
}

impl Column<'_> {
    /// Adds a feature for each measure that varies among the training rows.
    fn add(&self, values: &Values, measures: Vec<Measure>, selection: &mut FeatureSelection) {
        let before = selection.features.len();
        let has_repeated_text =
            measures.iter().any(|measure| matches!(measure, Measure::Text { .. }));
        for measure in measures {
            let lookup = measure.lookup(values);
            let (mean, deviation) =
                moments(self.order.training().map(|row| lookup.evaluate(values, row)));
            if deviation > 0.0 && mean.is_finite() && deviation.is_finite() {
                // Indicator features stay 0 and 1, because those of rare texts would outweigh
                // everything else if they were standardised.
                let is_indicator = matches!(
                    measure,
                    Measure::Missing | Measure::Text { .. } | Measure::OtherText { .. }
                );
                let (mean, deviation) = if is_indicator { (0.0, 1.0) } else { (mean, deviation) };
                selection.features.push(Feature {
                    column: self.name.to_owned(),
                    measure,
                    mean,
                    deviation,
                });
            }
        }
        match values {
            Values::Texts(_) if selection.features.len() == before && !has_repeated_text => {
                selection.exclude(
                    self.name,
                    "none of its texts occurs twice, so nothing can be learnt from it",
                );
            }
            _ if selection.features.len() == before => {
                selection.exclude(self.name, "it is the same in all rows")
            }
            Values::Texts(texts) => {
                selection.categories += 1;
                let Self { grid, index, parser, options, .. } = self;
                selection.notes.extend(guesses::notes(
                    grid,
                    *index,
                    parser,
                    options.style,
                    |row| texts.indices[row],
                ));
            }
            Values::Days(..) => selection.dates += 1,
            _ => selection.numbers += 1,
        }
    }

    /// Adds a feature for each of the most frequent texts, at most `capacity` of them, and one for
    /// all other texts.
    fn add_frequent_texts(&self, capacity: usize, selection: &mut FeatureSelection) {
        let texts = self.parser.texts(self.grid, self.index, usize::MAX).unwrap_or_default();
        let counts = training_counts(&texts, self.order);
        let text = |position: &usize| &texts.distinct[*position].0;
        let mut repeated: Vec<usize> = (0..counts.len())
            .filter(|position| {
                counts[*position] > 1 && text(position).len() <= FREQUENT_TEXT_BYTES_MAX
            })
            .collect();
        repeated.sort_by_key(|position| (Reverse(counts[*position]), text(position)));
        let all = counts.len();
        if repeated.is_empty() {
            return selection.exclude(
                self.name,
                &format!("its {all} different texts are identifiers or free text"),
            );
        }
        if capacity == 0 {
            return selection.exclude(
                self.name,
                &format!("the data set has no room for its {all} different texts"),
            );
        }
        repeated.truncate(capacity);
        let frequent = repeated
            .iter()
            .take(FREQUENT_TEXTS_MAX)
            .take_while(|position| counts[**position] >= FREQUENT_ROWS_MIN);
        let chosen = if self.is_kept { repeated.as_slice() } else { &repeated[..frequent.count()] };
        let (covered, known): (usize, usize) =
            (chosen.iter().map(|position| counts[*position]).sum(), counts.iter().sum());
        let keep = Setting::Keep(self.name.to_owned()).render(self.options.style);
        if !self.is_kept && covered * COVERED_ONE_IN < known {
            return selection.exclude(
                self.name,
                &format!("few of its {all} different texts are frequent; {keep} uses it"),
            );
        }
        if chosen.len() < all {
            let (name, own, others) = (quoted(self.name), chosen.len(), rows(known - covered));
            let more = if own < repeated.len() {
                format!(" For {} inputs, add {keep}", repeated.len())
            } else {
                String::new()
            };
            selection.notes.push(format!(
                "{name}: the {own} most frequent of its {all} texts have an input each, and the \
                 others ({others} to train on) share one.{more}"
            ));
        }
        let measures = text_measures(&texts, &counts, chosen);
        self.add(&Values::Texts(texts), measures, selection);
    }
}

/// Finds a sentinel number that probably stands for missing values in a column, and returns it with
/// its row count.
fn find_sentinel(numbers: &[f64]) -> Option<(f64, usize)> {
    let known = || numbers.iter().copied().filter(|number| !number.is_nan());
    SENTINELS.into_iter().find_map(|sentinel| {
        let count = known().filter(|number| *number == sentinel).count();
        let others = || known().filter(|number| *number != sentinel);
        let (min, max) =
            (others().fold(f64::INFINITY, f64::min), others().fold(f64::NEG_INFINITY, f64::max));
        let far = (sentinel < min - (max - min)) || (sentinel > max + (max - min));
        (count > 1 && min < max && far).then_some((sentinel, count))
    })
}

/// Returns the mean and the population standard deviation, computed in two passes.
pub(super) fn moments(samples: impl Iterator<Item = f64> + Clone) -> (f64, f64) {
    let count = samples.clone().count().max(1) as f64;
    let mean = samples.clone().sum::<f64>() / count;
    let variance = samples.map(|sample| (sample - mean) * (sample - mean)).sum::<f64>() / count;
    // If all of the column's values are equal, any remaining standard deviation is rounding error.
    let deviation = variance.sqrt();
    (
        round_for_json(mean),
        if deviation <= 1e-12 * mean.abs() { 0.0 } else { round_for_json(deviation) },
    )
}

/// Rounds to 15 significant digits, which every JSON parser reads back exactly.
fn round_for_json(number: f64) -> f64 {
    format!("{number:.14e}").parse().unwrap_or(number)
}

fn is_row_counter(numbers: &[f64]) -> bool {
    numbers.len() > 2
        && numbers[0].fract() == 0.0
        && numbers.windows(2).all(|pair| pair[1] == pair[0] + 1.0)
}

fn is_identifier(texts: &Texts) -> bool {
    let mut counts = vec![0usize; texts.distinct.len()];
    texts.indices.iter().flatten().for_each(|text| counts[*text as usize] += 1);
    let once = counts.iter().filter(|count| **count == 1).count();
    once * 2 > texts.indices.iter().flatten().count()
}

fn number_measures(numbers: &[f64], order: &RowOrder) -> Vec<Measure> {
    let mut measures = vec![Measure::Number { fill: median(numbers, order) }];
    if numbers.iter().any(|number| number.is_nan()) {
        measures.push(Measure::Missing);
    }
    measures
}

fn date_measures(days: &[f64], first: DateOrder, order: &RowOrder) -> Vec<Measure> {
    let month_first = first == DateOrder::MonthFirst;
    let middle = median(days, order);
    let (month, weekday) = crate::date::month_and_weekday(middle);
    let mut measures = vec![
        Measure::Days { fill: middle, month_first },
        Measure::Month { fill: month, month_first },
        Measure::Weekday { fill: weekday, month_first },
    ];
    if days.iter().any(|day| day.is_nan()) {
        measures.push(Measure::Missing);
    }
    measures
}

/// Returns, for each distinct text in a column, the number of training rows that contain it.
fn training_counts(texts: &Texts, order: &RowOrder) -> Vec<usize> {
    let mut counts = vec![0usize; texts.distinct.len()];
    order
        .training()
        .filter_map(|row| texts.indices[row])
        .for_each(|text| counts[text as usize] += 1);
    counts
}

/// Returns an indicator for each chosen text, and one for all other texts if a training row has
/// any.
fn text_measures(texts: &Texts, counts: &[usize], chosen: &[usize]) -> Vec<Measure> {
    let mut own: Vec<String> =
        chosen.iter().map(|position| texts.distinct[*position].0.clone()).collect();
    own.sort_unstable();
    let mut measures: Vec<Measure> =
        own.iter().map(|text| Measure::Text { text: text.clone() }).collect();
    if counts.iter().filter(|count| **count > 0).count() > own.len() {
        measures.push(Measure::OtherText { than: own });
    }
    if texts.indices.iter().any(Option::is_none) {
        measures.push(Measure::Missing);
    }
    measures
}

/// Returns the median of the non-missing values in the training rows, or 0 if there are none.
fn median(values: &[f64], order: &RowOrder) -> f64 {
    let mut known: Vec<f64> =
        order.training().map(|row| values[row]).filter(|value| !value.is_nan()).collect();
    if known.is_empty() {
        return 0.0;
    }
    let half = known.len() / 2;
    let is_even = known.len().is_multiple_of(2);
    let (below, middle, _) = known.select_nth_unstable_by(half, f64::total_cmp);
    let middle = *middle;
    let lower = below.iter().copied().fold(f64::NEG_INFINITY, f64::max);
    round_for_json(if is_even { f64::midpoint(lower, middle) } else { middle })
}
