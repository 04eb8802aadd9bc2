//! Which columns are learnt from, and as what.

use super::{LeftOut, Order, features_max, guesses, named};
use crate::{
    DateOrder, Feature, Grid, Measure, Setting, TableFault, TableWishes,
    fault::{rows, shown},
    text::folded,
    values::{Reading, Texts, Values},
};
use std::cmp::Reverse;

/// In a column with at most this many distinct texts, every text that occurs twice in the training rows gets an input.
const FEW_TEXTS_MAX: usize = 50;
/// In a column with more, a text needs this many training rows, and only the most frequent ones get an input. Each input
/// makes the training slower, so only `keep` goes beyond this number.
const FREQUENT_ROWS_MIN: usize = 3;
const FREQUENT_TEXTS_MAX: usize = 500;
/// Such a column holds identifiers or free text unless its frequent texts cover one training row in this many.
const COVERED_ONE_IN: usize = 10;
/// Longer texts get no input in such a column, since the data set's header, which names each input, is limited.
const FREQUENT_TEXT_BYTES_MAX: usize = 200;
/// Inputs of a column besides those of its texts: one for all other texts, and one for missing values.
const SHARED_INPUTS: usize = 2;
/// As pandas calls a column without a name when it reads it.
const UNNAMED: &str = "unnamed: ";
/// What instruments and databases write where they have no value.
const STAND_INS: [f64; 7] = [-99.0, -999.0, -9999.0, -99999.0, 999.0, 9999.0, 99999.0];

/// What was found in the columns.
#[derive(Debug, Default)]
pub(super) struct Found {
    pub(super) features: Vec<Feature>,
    pub(super) left_out: Vec<LeftOut>,
    pub(super) numbers: usize,
    pub(super) categories: usize,
    pub(super) dates: usize,
    /// What looks odd, for people.
    pub(super) notes: Vec<String>,
}

/// Looks at every column but the label, in the order of their names.
pub(super) fn find(grid: &Grid, reading: &Reading, wishes: &TableWishes, order: &Order) -> Result<Found, TableFault> {
    let unwanted = named(grid, &wishes.leave_out, "leave_out")?;
    let kept = named(grid, &wishes.keep, "keep")?;
    let mut columns: Vec<usize> = (0..grid.columns()).filter(|column| *column != grid.label).collect();
    columns.sort_by_cached_key(|column| folded(&grid.names()[*column]));
    let mut found = Found::default();
    let mut with_many_texts = Vec::new();
    for place in columns {
        let name = &grid.names()[place];
        let column = Column { grid, reading, wishes, order, place, name, is_kept: kept.contains(&place) };
        if unwanted.contains(&place) {
            found.leave(name, "as you asked");
            continue;
        }
        if (name.is_empty() || folded(name).starts_with(UNNAMED)) && !column.is_kept {
            if grid.column(place).any(|cell| !cell.is_empty()) {
                found.leave(name, "it has no name, so it counts or names the rows");
            }
            continue;
        }
        let values = reading.values(grid, place, FEW_TEXTS_MAX)?;
        if let Values::Numbers(numbers) = &values
            && let Some((odd, count)) = stand_ins(numbers)
        {
            let setting = Setting::Missing(odd.to_string()).written(wishes.style);
            found.notes.push(format!("{name:?} is {odd} in {count} rows: if that means missing, add {setting}"));
        }
        match &values {
            Values::Nothing => found.leave(name, "it is empty"),
            Values::Many => with_many_texts.push(column),
            Values::Numbers(numbers) if counts_rows(numbers) && !column.is_kept => {
                found.leave(name, "it counts the rows")
            }
            Values::Texts(texts) if names_rows(texts) && !column.is_kept => {
                found.leave(name, "most of its texts come only once");
            }
            Values::Numbers(numbers) => column.add(&values, of_numbers(numbers, order), &mut found),
            Values::Days(days, first) => column.add(&values, of_days(days, *first, order), &mut found),
            Values::Texts(texts) => {
                let counts = training_counts(texts, order);
                let repeated: Vec<usize> = (0..counts.len()).filter(|text| counts[*text] > 1).collect();
                column.add(&values, of_texts(texts, &counts, &repeated), &mut found);
            }
        }
    }
    // These columns share the room that the others leave, so that they never make a data set too large.
    for (done, column) in with_many_texts.iter().enumerate() {
        let room = features_max(order.rows.len()).saturating_sub(found.features.len()) / (with_many_texts.len() - done);
        column.add_frequent_texts(room.saturating_sub(SHARED_INPUTS), &mut found);
    }
    found.features.sort_by_cached_key(|feature| folded(&feature.column));
    found.left_out.sort_by_cached_key(|left| folded(&left.column));
    if found.features.is_empty() {
        let why = found.left_out.iter().take(5).map(|left| format!("{:?}: {}", left.column, left.why));
        let what = format!("no column is left to learn from ({})", why.collect::<Vec<_>>().join("; "));
        return Err(TableFault::whole(what));
    }
    Ok(found)
}

impl Found {
    fn leave(&mut self, column: &str, why: &str) {
        self.left_out.push(LeftOut { column: column.to_owned(), why: why.to_owned() });
    }
}

/// One column of the table that is being examined.
struct Column<'a> {
    grid: &'a Grid,
    reading: &'a Reading,
    wishes: &'a TableWishes,
    order: &'a Order,
    place: usize,
    name: &'a str,
    /// Whether `keep` names it.
    is_kept: bool,
}

impl Column<'_> {
    /// Adds an input for each measure that varies among the training rows.
    fn add(&self, values: &Values, measures: Vec<Measure>, found: &mut Found) {
        let before = found.features.len();
        let has_repeated_text = measures.iter().any(|measure| matches!(measure, Measure::Text { .. }));
        for measure in measures {
            let lookup = measure.lookup(values);
            let (mean, deviation) = moments(self.order.training().map(|row| lookup.figure(values, row)));
            if deviation > 0.0 && mean.is_finite() && deviation.is_finite() {
                // Marks stay 0 and 1: standardised, those of rare texts would outweigh all else.
                let is_mark = matches!(measure, Measure::Missing | Measure::Text { .. } | Measure::OtherText { .. });
                let (mean, deviation) = if is_mark { (0.0, 1.0) } else { (mean, deviation) };
                found.features.push(Feature { column: self.name.to_owned(), measure, mean, deviation });
            }
        }
        match values {
            Values::Texts(_) if found.features.len() == before && !has_repeated_text => {
                found.leave(self.name, "none of its texts occurs twice, so nothing can be learnt from it");
            }
            _ if found.features.len() == before => found.leave(self.name, "it is the same in all rows"),
            Values::Texts(texts) => {
                found.categories += 1;
                let Self { grid, place, reading, wishes, .. } = self;
                found.notes.extend(guesses::notes(grid, *place, reading, wishes.style, |row| texts.of[row]));
            }
            Values::Days(..) => found.dates += 1,
            _ => found.numbers += 1,
        }
    }

    /// Adds an input for each of the most frequent texts, at most `room` of them, and one for all other texts.
    fn add_frequent_texts(&self, room: usize, found: &mut Found) {
        let texts = self.reading.texts(self.grid, self.place, usize::MAX).unwrap_or_default();
        let counts = training_counts(&texts, self.order);
        let text = |at: &usize| &texts.different[*at].0;
        let mut repeated: Vec<usize> =
            (0..counts.len()).filter(|at| counts[*at] > 1 && text(at).len() <= FREQUENT_TEXT_BYTES_MAX).collect();
        repeated.sort_by_key(|at| (Reverse(counts[*at]), text(at)));
        let all = counts.len();
        if repeated.is_empty() {
            return found.leave(self.name, &format!("its {all} different texts are identifiers or free text"));
        }
        if room == 0 {
            return found.leave(self.name, &format!("the data set has no room for its {all} different texts"));
        }
        repeated.truncate(room);
        let frequent = repeated.iter().take(FREQUENT_TEXTS_MAX).take_while(|at| counts[**at] >= FREQUENT_ROWS_MIN);
        let chosen = if self.is_kept { repeated.as_slice() } else { &repeated[..frequent.count()] };
        let (covered, known): (usize, usize) = (chosen.iter().map(|at| counts[*at]).sum(), counts.iter().sum());
        let keep = Setting::Keep(self.name.to_owned()).written(self.wishes.style);
        if !self.is_kept && covered * COVERED_ONE_IN < known {
            return found.leave(self.name, &format!("few of its {all} different texts are frequent; {keep} uses it"));
        }
        if chosen.len() < all {
            let (name, own, others) = (shown(self.name), chosen.len(), rows(known - covered));
            let more = if own < repeated.len() {
                format!(" For {} inputs, add {keep}", repeated.len())
            } else {
                String::new()
            };
            found.notes.push(format!(
                "{name}: the {own} most frequent of its {all} texts have an input each, and the others ({others} to train on) share one.{more}"
            ));
        }
        let measures = of_texts(&texts, &counts, chosen);
        self.add(&Values::Texts(texts), measures, found);
    }
}

/// Columns in which numbers stand for what is missing, for people to look at.
fn stand_ins(numbers: &[f64]) -> Option<(f64, usize)> {
    let known = || numbers.iter().copied().filter(|number| !number.is_nan());
    STAND_INS.into_iter().find_map(|odd| {
        let count = known().filter(|number| *number == odd).count();
        let others = || known().filter(|number| *number != odd);
        let (least, most) = (others().fold(f64::INFINITY, f64::min), others().fold(f64::NEG_INFINITY, f64::max));
        let far = (odd < least - (most - least)) || (odd > most + (most - least));
        (count > 1 && least < most && far).then_some((odd, count))
    })
}

/// Mean and standard deviation (of all, not of a sample), with the deviation taken from the mean.
pub(super) fn moments(figures: impl Iterator<Item = f64> + Clone) -> (f64, f64) {
    let count = figures.clone().count().max(1) as f64;
    let mean = figures.clone().sum::<f64>() / count;
    let variance = figures.map(|figure| (figure - mean) * (figure - mean)).sum::<f64>() / count;
    // What is left of equal figures is rounding.
    let deviation = variance.sqrt();
    (written(mean), if deviation <= 1e-12 * mean.abs() { 0.0 } else { written(deviation) })
}

/// The nearest number of 15 digits, which every reader of JSON finds again.
fn written(number: f64) -> f64 {
    format!("{number:.14e}").parse().unwrap_or(number)
}

fn counts_rows(numbers: &[f64]) -> bool {
    numbers.len() > 2 && numbers[0].fract() == 0.0 && numbers.windows(2).all(|pair| pair[1] == pair[0] + 1.0)
}

fn names_rows(texts: &Texts) -> bool {
    let mut counts = vec![0usize; texts.different.len()];
    texts.of.iter().flatten().for_each(|text| counts[*text as usize] += 1);
    let once = counts.iter().filter(|count| **count == 1).count();
    once * 2 > texts.of.iter().flatten().count()
}

fn of_numbers(numbers: &[f64], order: &Order) -> Vec<Measure> {
    let mut measures = vec![Measure::Number { fill: median(numbers, order) }];
    if numbers.iter().any(|number| number.is_nan()) {
        measures.push(Measure::Missing);
    }
    measures
}

fn of_days(days: &[f64], first: DateOrder, order: &Order) -> Vec<Measure> {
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

/// The number of training rows that have each distinct text.
fn training_counts(texts: &Texts, order: &Order) -> Vec<usize> {
    let mut counts = vec![0usize; texts.different.len()];
    order.training().filter_map(|row| texts.of[row]).for_each(|text| counts[text as usize] += 1);
    counts
}

/// A measure for each chosen text, and one for all other texts if a training row has any.
fn of_texts(texts: &Texts, counts: &[usize], chosen: &[usize]) -> Vec<Measure> {
    let mut own: Vec<String> = chosen.iter().map(|at| texts.different[*at].0.clone()).collect();
    own.sort_unstable();
    let mut measures: Vec<Measure> = own.iter().map(|text| Measure::Text { text: text.clone() }).collect();
    if counts.iter().filter(|count| **count > 0).count() > own.len() {
        measures.push(Measure::OtherText { than: own });
    }
    if texts.of.iter().any(Option::is_none) {
        measures.push(Measure::Missing);
    }
    measures
}

/// The middle of the known values of rows to train on; 0 where there are none.
fn median(values: &[f64], order: &Order) -> f64 {
    let mut known: Vec<f64> = order.training().map(|row| values[row]).filter(|value| !value.is_nan()).collect();
    if known.is_empty() {
        return 0.0;
    }
    let half = known.len() / 2;
    let is_even = known.len().is_multiple_of(2);
    let (below, middle, _) = known.select_nth_unstable_by(half, f64::total_cmp);
    let middle = *middle;
    let lower = below.iter().copied().fold(f64::NEG_INFINITY, f64::max);
    written(if is_even { f64::midpoint(lower, middle) } else { middle })
}
