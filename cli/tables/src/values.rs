//! What the cells of a column mean: numbers, days or texts, and which of them are missing.

use crate::{
    DateOrder, Grid, Setting, TableFault, date,
    fault::shown,
    number::{self, Decimal, Number},
    text::{folded, tidy},
};
use std::collections::BTreeMap;

/// A column where more words than this stand among numbers holds texts, such as codes, some of which are numbers.
const WORDS_MAX: usize = 10;
/// Cells that mean that there is no value, without case.
const MISSING: [&str; 7] = ["NA", "N/A", "NaN", "null", "?", "<NA>", "#N/A"];

/// How cells are read, the same in all of a table.
#[derive(Clone, Debug)]
pub(crate) struct Reading {
    pub(crate) decimal: Decimal,
    pub(crate) dates: Option<DateOrder>,
    /// More words that stand for a missing value, folded, and those of them that are numbers.
    words: Vec<String>,
    numbers: Vec<f64>,
    /// Columns whose cells are texts exactly as written.
    verbatim: Vec<usize>,
}

/// A column by what it holds, a value for each row. Missing numbers and days are NaN.
#[derive(Clone, Debug)]
pub(crate) enum Values {
    Numbers(Vec<f64>),
    Days(Vec<f64>, DateOrder),
    Texts(Texts),
    /// Texts of which there are more than were asked for.
    Many,
    /// Every cell is missing.
    Nothing,
}

/// Texts as places in a list of different ones.
#[derive(Clone, Debug, Default)]
pub(crate) struct Texts {
    /// For each row; none where the cell is missing.
    pub(crate) of: Vec<Option<u32>>,
    /// Without case, as texts are compared, and in the spelling that sorts first.
    pub(crate) different: Vec<(String, String)>,
}

impl Reading {
    /// Finds out the notation of numbers, unless it is given.
    pub(crate) fn new(
        grid: &Grid,
        decimal: Option<char>,
        dates: Option<DateOrder>,
        missing: &[String],
        verbatim: &[String],
    ) -> Result<Self, TableFault> {
        let words: Vec<String> = missing.iter().map(|word| folded(word)).collect();
        let numbers = words.iter().filter_map(|word| number::read(word, Decimal::Point)).map(|number| number.value);
        let verbatim = verbatim.iter().filter_map(|name| grid.find(name)).collect();
        let mut reading = Self { decimal: Decimal::Point, dates, numbers: numbers.collect(), words, verbatim };
        reading.decimal = match decimal {
            Some(',') => Decimal::Comma,
            Some(_) => Decimal::Point,
            None => notation(grid, &reading)?,
        };
        Ok(reading)
    }

    pub(crate) fn is_missing(&self, cell: &str) -> bool {
        cell.is_empty() || MISSING.iter().any(|word| word.eq_ignore_ascii_case(cell)) || self.is_declared_missing(cell)
    }

    /// Whether the user named this cell's text as a missing value.
    pub(crate) fn is_declared_missing(&self, cell: &str) -> bool {
        !self.words.is_empty() && self.words.contains(&folded(cell))
    }

    pub(crate) fn number<'a>(&self, cell: &'a str) -> Option<Number<'a>> {
        let number = number::read(cell, self.decimal).or_else(|| {
            // East Asian input methods write full-width digits.
            let ascii = cell.contains(|c| ('０'..='９').contains(&c)).then(|| tidy(cell))?;
            let value = number::read(&ascii, self.decimal).filter(|number| number.unit.is_empty())?.value;
            Some(Number { value, unit: "" })
        })?;
        let value = if self.numbers.contains(&number.value) { f64::NAN } else { number.value };
        Some(Number { value, ..number })
    }

    /// What a column holds; of texts at most so many different ones are told apart.
    ///
    /// # Errors
    /// A word among numbers, or days that can be read in two ways.
    pub(crate) fn values(&self, grid: &Grid, column: usize, texts_max: usize) -> Result<Values, TableFault> {
        if self.verbatim.contains(&column) {
            return Ok(match self.texts(grid, column, texts_max) {
                Some(texts) if texts.different.is_empty() => Values::Nothing,
                texts => texts.map_or(Values::Many, Values::Texts),
            });
        }
        let Some(first) = grid.column(column).find(|cell| !self.is_missing(cell)) else { return Ok(Values::Nothing) };
        let orders = [DateOrder::DayFirst, DateOrder::MonthFirst];
        if self.number(first).is_none() && orders.iter().any(|order| date::read(first, *order).is_some()) {
            if let Some(days) = self.days(grid, column)? {
                return Ok(days);
            }
        } else if self.holds_numbers(grid, column) {
            return self.numbers(grid, column).map(Values::Numbers);
        }
        Ok(self.texts(grid, column, texts_max).map_or(Values::Many, Values::Texts))
    }

    /// Whether at least nine in ten cells that say something are numbers, and the others few words.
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

    /// A column as numbers, whatever it seems to hold.
    ///
    /// # Errors
    /// The first cell that is none, or has another unit than those above.
    pub(crate) fn numbers(&self, grid: &Grid, column: usize) -> Result<Vec<f64>, TableFault> {
        let mut unit: Option<&str> = None;
        let mut values = Vec::with_capacity(grid.rows());
        for (row, cell) in grid.column(column).enumerate() {
            if self.is_missing(cell) {
                values.push(f64::NAN);
                continue;
            }
            let name = &grid.names()[column];
            let wrong = |what: String| {
                let fault =
                    TableFault::at(grid.line(row), name, what).or_add(Setting::Missing(tidy(cell).into_owned()));
                if column == grid.label {
                    fault.or_add(Setting::Verbatim(name.clone()))
                } else if name.is_empty() {
                    fault
                } else {
                    fault.or_add(Setting::LeaveOut(name.clone()))
                }
            };
            let Some(number) = self.number(cell) else {
                return Err(wrong(format!("{} stands among numbers", shown(cell))));
            };
            if *unit.get_or_insert(number.unit) != number.unit && !number.value.is_nan() {
                return Err(wrong(format!("{} has another unit than the numbers above", shown(cell))));
            }
            values.push(number.value);
        }
        Ok(values)
    }

    /// A column as days, in the one order of day and month that fits all cells; none if neither does.
    fn days(&self, grid: &Grid, column: usize) -> Result<Option<Values>, TableFault> {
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
        let (row, cell) = grid.column(column).enumerate().find(|(_, cell)| !self.is_missing(cell)).unwrap_or_default();
        let what = format!("{} can be read with the day or the month first, and so can all others", shown(cell));
        let fault = TableFault::at(grid.line(row), &grid.names()[column], what);
        Err(fault.or_add(Setting::Dates(DateOrder::DayFirst)).or_add(Setting::Dates(DateOrder::MonthFirst)))
    }

    /// A column as days in this order; none if a cell is no day.
    pub(crate) fn days_in(&self, grid: &Grid, column: usize, order: DateOrder) -> Option<Vec<f64>> {
        let day = |cell| if self.is_missing(cell) { Some(f64::NAN) } else { date::read(cell, order) };
        grid.column(column).map(day).collect()
    }

    /// A column as texts; none if there are more different ones than that.
    pub(crate) fn texts(&self, grid: &Grid, column: usize, texts_max: usize) -> Option<Texts> {
        let mut places: BTreeMap<String, u32> = BTreeMap::new();
        // Most cells are written like one before them, and looked up without being folded.
        let mut written: BTreeMap<&str, u32> = BTreeMap::new();
        let mut texts = Texts::default();
        let is_verbatim = self.verbatim.contains(&column);
        for cell in grid.column(column) {
            let is_missing =
                if is_verbatim { cell.is_empty() || self.is_declared_missing(cell) } else { self.is_missing(cell) };
            if is_missing {
                texts.of.push(None);
                continue;
            }
            if let Some(place) = written.get(cell) {
                texts.of.push(Some(*place));
                continue;
            }
            let (text, spelling) =
                if is_verbatim { (cell.to_owned(), cell.into()) } else { (folded(cell), tidy(cell)) };
            let place = *places.entry(text.clone()).or_insert(texts.different.len() as u32);
            match texts.different.get_mut(place as usize) {
                Some((_, known)) if *spelling < **known => *known = spelling.into_owned(),
                Some(_) => {}
                None => texts.different.push((text, spelling.into_owned())),
            }
            if texts.different.len() > texts_max {
                return None;
            }
            written.insert(cell, place);
            texts.of.push(Some(place));
        }
        Some(texts)
    }
}

/// The one notation of a table: that in which most cells of each column are numbers.
fn notation(grid: &Grid, reading: &Reading) -> Result<Decimal, TableFault> {
    let mut decided: Option<(Decimal, usize, usize)> = None;
    let mut open: Option<(usize, usize)> = None;
    for column in (0..grid.columns()).filter(|column| !reading.verbatim.contains(column)) {
        let (mut points, mut commas, mut first, mut cells) = (0usize, 0usize, None, 0usize);
        for (row, cell) in grid.column(column).enumerate() {
            if cell.bytes().all(|byte| byte.is_ascii_digit()) || reading.is_missing(cell) {
                continue;
            }
            cells += 1;
            // A column of texts shows soon.
            if cells == 100 && points + commas == 0 {
                break;
            }
            let [point, comma] = [Decimal::Point, Decimal::Comma].map(|decimal| number::read(cell, decimal));
            points += usize::from(point.is_some());
            commas += usize::from(comma.is_some());
            let differ = point.map(|number| number.value.to_bits()) != comma.map(|number| number.value.to_bits());
            if differ && first.is_none() {
                first = Some(row);
            }
        }
        let Some(row) = first.filter(|_| points.max(commas) * 10 >= cells * 9) else { continue };
        if points == commas {
            open = open.or(Some((row, column)));
            continue;
        }
        let own = if points > commas { Decimal::Point } else { Decimal::Comma };
        match decided {
            Some((other, ..)) if other != own => {
                let what = format!(
                    "{} has another sign before its fraction than other columns",
                    shown(grid.cell(row, column))
                );
                return Err(ask(TableFault::at(grid.line(row), &grid.names()[column], what)));
            }
            _ => decided = Some((own, row, column)),
        }
    }
    match (decided, open) {
        (Some((decimal, ..)), _) => Ok(decimal),
        // Where commas separate cells, or tabs, a point alone stands before a fraction.
        (None, Some((row, column))) if grid.separator == ';' || grid.cell(row, column).contains(',') => {
            let what =
                format!("{} can be a whole number or a fraction, and so can all others", shown(grid.cell(row, column)));
            Err(ask(TableFault::at(grid.line(row), &grid.names()[column], what)))
        }
        _ => Ok(Decimal::Point),
    }
}

fn ask(fault: TableFault) -> TableFault {
    fault.or_add(Setting::Decimal('.')).or_add(Setting::Decimal(','))
}
