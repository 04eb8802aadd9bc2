//! Infers whether a column holds numbers, dates or texts, and which of its cells are missing.

use crate::{
    DateOrder, Grid, Setting, TableError, date,
    error::quoted,
    number::{self, Decimal, Number},
    text::{fold_case, normalise},
};
use std::collections::BTreeMap;

/// A column with more than this many distinct non-numeric words is treated as text, such as codes
/// of which some look like numbers.
const WORDS_MAX: usize = 10;
/// The strings that denote a missing value, compared case-insensitively.
const MISSING: [&str; 7] = ["NA", "N/A", "NaN", "null", "?", "<NA>", "#N/A"];

/// The rules for parsing cells, which are the same for the whole table.
#[derive(Clone, Debug)]
pub(crate) struct CellParser {
    pub(crate) decimal: Decimal,
    pub(crate) dates: Option<DateOrder>,
    /// The user's additional missing-value strings, case-folded. `numbers` holds those that are
    /// numeric.
    words: Vec<String>,
    numbers: Vec<f64>,
    /// The columns whose cells are treated as text exactly as written.
    verbatim: Vec<usize>,
}

/// The parsed values of a column, one per row. Missing numbers and dates are NaN.
#[derive(Clone, Debug)]
pub(crate) enum Values {
    Numbers(Vec<f64>),
    Days(Vec<f64>, DateOrder),
    Texts(Texts),
    /// The column has more distinct texts than the requested limit.
    Many,
    /// Every cell of the column is a missing value.
    Nothing,
}

/// A dictionary-encoded text column.
#[derive(Clone, Debug, Default)]
pub(crate) struct Texts {
    /// The index into `distinct` for each row, or `None` if the cell is missing.
    pub(crate) indices: Vec<Option<u32>>,
    /// The distinct texts, each as its case-folded comparison key and the spelling that sorts
    /// first.
    pub(crate) distinct: Vec<(String, String)>,
}

impl CellParser {
    /// Creates a parser for table cells, detecting the decimal separator unless it is given.
    pub(crate) fn new(
        grid: &Grid,
        decimal: Option<char>,
        dates: Option<DateOrder>,
        missing: &[String],
        verbatim: &[String],
    ) -> Result<Self, TableError> {
        let words: Vec<String> = missing.iter().map(|word| fold_case(word)).collect();
        let numbers = words
            .iter()
            .filter_map(|word| number::parse(word, Decimal::Point))
            .map(|number| number.value);
        let verbatim = verbatim.iter().filter_map(|name| grid.find(name)).collect();
        let mut parser =
            Self { decimal: Decimal::Point, dates, numbers: numbers.collect(), words, verbatim };
        parser.decimal = match decimal {
            Some(',') => Decimal::Comma,
            Some(_) => Decimal::Point,
            None => detect_decimal_separator(grid, &parser)?,
        };
        Ok(parser)
    }

    pub(crate) fn is_missing(&self, cell: &str) -> bool {
        cell.is_empty()
            || MISSING.iter().any(|word| word.eq_ignore_ascii_case(cell))
            || self.is_declared_missing(cell)
    }

    /// Whether the user named this cell's text as a missing value.
    pub(crate) fn is_declared_missing(&self, cell: &str) -> bool {
        !self.words.is_empty() && self.words.contains(&fold_case(cell))
    }

    pub(crate) fn number<'a>(&self, cell: &'a str) -> Option<Number<'a>> {
        let number = number::parse(cell, self.decimal).or_else(|| {
            // East Asian input methods write full-width digits.
            let ascii = cell.contains(|c| ('０'..='９').contains(&c)).then(|| normalise(cell))?;
            let value =
                number::parse(&ascii, self.decimal).filter(|number| number.unit.is_empty())?.value;
            Some(Number { value, unit: "" })
        })?;
        let value = if self.numbers.contains(&number.value) { f64::NAN } else { number.value };
        Some(Number { value, ..number })
    }

    /// Infers a column's type and parses it, distinguishing at most `texts_max` distinct texts.
    ///
    /// # Errors
    /// Fails if a word occurs among numbers or the order of day and month is ambiguous.
    pub(crate) fn values(
        &self,
        grid: &Grid,
        column: usize,
        texts_max: usize,
    ) -> Result<Values, TableError> {
        if self.verbatim.contains(&column) {
            return Ok(match self.texts(grid, column, texts_max) {
                Some(texts) if texts.distinct.is_empty() => Values::Nothing,
                texts => texts.map_or(Values::Many, Values::Texts),
            });
        }
        let Some(first) = grid.column(column).find(|cell| !self.is_missing(cell)) else {
            return Ok(Values::Nothing);
        };
        let orders = [DateOrder::DayFirst, DateOrder::MonthFirst];
        if self.number(first).is_none()
            && orders.iter().any(|order| date::parse(first, *order).is_some())
        {
            if let Some(days) = self.days(grid, column)? {
                return Ok(days);
            }
        } else if self.holds_numbers(grid, column) {
            return self.numbers(grid, column).map(Values::Numbers);
        }
        Ok(self.texts(grid, column, texts_max).map_or(Values::Many, Values::Texts))
    }

    /// Whether at least 90% of the non-missing cells are numbers and the rest are a few distinct
    /// words.
    fn holds_numbers(&self, grid: &Grid, column: usize) -> bool {
        let (mut numbers, mut others, mut words) = (0usize, 0usize, Vec::new());
        for cell in grid.column(column).filter(|cell| !self.is_missing(cell)) {
            if self.number(cell).is_some() {
                numbers += 1;
                continue;
            }
            others += 1;
            if !words.contains(&cell) {
                words.push(cell);
            }
            if words.len() > WORDS_MAX || others > grid.rows() / 10 {
                return false;
            }
        }
        numbers > 0 && others * 9 <= numbers
    }

    /// Parses a column as numbers, regardless of its inferred type.
    ///
    /// # Errors
    /// Fails at the first cell that is not a number or has a different unit than those above.
    pub(crate) fn numbers(&self, grid: &Grid, column: usize) -> Result<Vec<f64>, TableError> {
        let mut unit: Option<&str> = None;
        let mut values = Vec::with_capacity(grid.rows());
        for (row, cell) in grid.column(column).enumerate() {
            if self.is_missing(cell) {
                values.push(f64::NAN);
                continue;
            }
            let name = &grid.names()[column];
            let cell_error = |description: String| {
                let error = TableError::at(grid.line(row), name, description)
                    .with_remedy(Setting::Missing(normalise(cell).into_owned()));
                if column == grid.label {
                    error.with_remedy(Setting::Verbatim(name.clone()))
                } else if name.is_empty() {
                    error
                } else {
                    error.with_remedy(Setting::LeaveOut(name.clone()))
                }
            };
            let Some(number) = self.number(cell) else {
                return Err(cell_error(format!(
                    "{} is not a number, but the column is numeric",
                    quoted(cell)
                )));
            };
            if *unit.get_or_insert(number.unit) != number.unit && !number.value.is_nan() {
                return Err(cell_error(format!(
                    "{} has a different unit than the numbers above",
                    quoted(cell)
                )));
            }
            values.push(number.value);
        }
        Ok(values)
    }

    /// Parses a column as dates in the only order of day and month that fits all cells. Returns
    /// `None` if neither order fits.
    fn days(&self, grid: &Grid, column: usize) -> Result<Option<Values>, TableError> {
        let orders = match self.dates {
            Some(order) => vec![order],
            None => vec![DateOrder::DayFirst, DateOrder::MonthFirst],
        };
        let read = |order: DateOrder| self.days_in(grid, column, order).map(|days| (days, order));
        let mut fitting = orders.into_iter().filter_map(read);
        let Some((days, order)) = fitting.next() else { return Ok(None) };
        let same = |(other, _): &(Vec<f64>, DateOrder)| {
            other.iter().map(|day| day.to_bits()).eq(days.iter().map(|day| day.to_bits()))
        };
        if fitting.next().is_none_or(|other| same(&other)) {
            return Ok(Some(Values::Days(days, order)));
        }
        let (row, cell) = grid
            .column(column)
            .enumerate()
            .find(|(_, cell)| !self.is_missing(cell))
            .unwrap_or_default();
        let description = format!(
            "{} can be read with the day or the month first, and so can all others",
            quoted(cell)
        );
        let error = TableError::at(grid.line(row), &grid.names()[column], description);
        Err(error
            .with_remedy(Setting::Dates(DateOrder::DayFirst))
            .with_remedy(Setting::Dates(DateOrder::MonthFirst)))
    }

    /// Parses a column as dates in the given order. Returns `None` if a cell is not a date.
    pub(crate) fn days_in(&self, grid: &Grid, column: usize, order: DateOrder) -> Option<Vec<f64>> {
        let day =
            |cell| if self.is_missing(cell) { Some(f64::NAN) } else { date::parse(cell, order) };
        grid.column(column).map(day).collect()
    }

    /// Parses a column as texts. Returns `None` if it has more than `texts_max` distinct texts.
    pub(crate) fn texts(&self, grid: &Grid, column: usize, texts_max: usize) -> Option<Texts> {
        let mut indices: BTreeMap<String, u32> = BTreeMap::new();
        // Most cells repeat an earlier spelling, so this cache avoids case-folding them.
        let mut written: BTreeMap<&str, u32> = BTreeMap::new();
        let mut texts = Texts::default();
        let is_verbatim = self.verbatim.contains(&column);
        for cell in grid.column(column) {
            let is_missing = if is_verbatim {
                cell.is_empty() || self.is_declared_missing(cell)
            } else {
                self.is_missing(cell)
            };
            if is_missing {
                texts.indices.push(None);
                continue;
            }
            if let Some(index) = written.get(cell) {
                texts.indices.push(Some(*index));
                continue;
            }
            let (text, spelling) = if is_verbatim {
                (cell.to_owned(), cell.into())
            } else {
                (fold_case(cell), normalise(cell))
            };
            let index = *indices.entry(text.clone()).or_insert(texts.distinct.len() as u32);
            match texts.distinct.get_mut(index as usize) {
                Some((_, known)) if *spelling < **known => *known = spelling.into_owned(),
                Some(_) => {}
                None => texts.distinct.push((text, spelling.into_owned())),
            }
            if texts.distinct.len() > texts_max {
                return None;
            }
            written.insert(cell, index);
            texts.indices.push(Some(index));
        }
        Some(texts)
    }
}

/// Detects the table's decimal separator, which is the one under which most cells of each column
/// are numbers.
fn detect_decimal_separator(grid: &Grid, parser: &CellParser) -> Result<Decimal, TableError> {
    let mut decided: Option<(Decimal, usize, usize)> = None;
    let mut ambiguous: Option<(usize, usize)> = None;
    for column in (0..grid.columns()).filter(|column| !parser.verbatim.contains(column)) {
        let (mut points, mut commas, mut first, mut cells) = (0usize, 0usize, None, 0usize);
        for (row, cell) in grid.column(column).enumerate() {
            if cell.bytes().all(|byte| byte.is_ascii_digit()) || parser.is_missing(cell) {
                continue;
            }
            cells += 1;
            // Give up early on a column that has no numbers among its first 100 cells.
            if cells == 100 && points + commas == 0 {
                break;
            }
            let [point, comma] =
                [Decimal::Point, Decimal::Comma].map(|decimal| number::parse(cell, decimal));
            points += usize::from(point.is_some());
            commas += usize::from(comma.is_some());
            let differ = point.map(|number| number.value.to_bits())
                != comma.map(|number| number.value.to_bits());
            if differ && first.is_none() {
                first = Some(row);
            }
        }
        let Some(row) = first.filter(|_| points.max(commas) * 10 >= cells * 9) else { continue };
        if points == commas {
            ambiguous = ambiguous.or(Some((row, column)));
            continue;
        }
        let own = if points > commas { Decimal::Point } else { Decimal::Comma };
        match decided {
            Some((other, ..)) if other != own => {
                let description = format!(
                    "{} has a different decimal separator than other columns",
                    quoted(grid.cell(row, column))
                );
                return Err(with_decimal_remedies(TableError::at(
                    grid.line(row),
                    &grid.names()[column],
                    description,
                )));
            }
            _ => decided = Some((own, row, column)),
        }
    }
    match (decided, ambiguous) {
        (Some((decimal, ..)), _) => Ok(decimal),
        // In a comma- or tab-separated table, a lone point is assumed to be a decimal point.
        (None, Some((row, column)))
            if grid.separator == ';' || grid.cell(row, column).contains(',') =>
        {
            let description = format!(
                "{} can be a whole number or a fraction, and so can all others",
                quoted(grid.cell(row, column))
            );
            Err(with_decimal_remedies(TableError::at(
                grid.line(row),
                &grid.names()[column],
                description,
            )))
        }
        _ => Ok(Decimal::Point),
    }
}

fn with_decimal_remedies(error: TableError) -> TableError {
    error.with_remedy(Setting::Decimal('.')).with_remedy(Setting::Decimal(','))
}
