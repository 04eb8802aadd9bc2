//! Detects a final row that holds the totals or means of the rows above it.

use crate::{Grid, text::fold_case, values::CellParser};

/// The words that label a row of totals or means, in several languages.
const WORDS: [&str; 14] = [
    "total",
    "totals",
    "grand total",
    "sum",
    "mean",
    "average",
    "avg",
    "summe",
    "gesamt",
    "mittelwert",
    "somme",
    "moyenne",
    "suma",
    "totale",
];
/// The number of columns that must match, so that a data row is not mistaken for totals. `ROWS_MIN`
/// gives the minimum number of rows for totals and for means; means need more because they lie
/// among the values.
const COLUMNS_MIN: usize = 2;
const ROWS_MIN: [usize; 2] = [3, 20];

/// Whether the last row holds the totals or means of the rows above.
pub(crate) fn has_totals_row(grid: &Grid, parser: &CellParser) -> bool {
    let Some(last) = grid.rows().checked_sub(1).filter(|last| *last >= ROWS_MIN[0]) else {
        return false;
    };
    (0..grid.columns()).any(|column| is_named(grid, last, column))
        || is_computed(grid, parser, last)
}

/// Whether the last cell of `column` is a word such as "total" that does not occur above it.
fn is_named(grid: &Grid, last: usize, column: usize) -> bool {
    let cell = grid.cell(last, column);
    let word = |cell: &str| WORDS.contains(&fold_case(cell).trim_end_matches(':'));
    cell.len() <= 20
        && word(cell)
        && !(0..last).any(|row| grid.cell(row, column).eq_ignore_ascii_case(cell))
}

fn is_computed(grid: &Grid, parser: &CellParser, last: usize) -> bool {
    let mut agreed = [0usize; 2];
    let mut possible = ROWS_MIN.map(|rows| last >= rows);
    for column in 0..grid.columns() {
        let cell = grid.cell(last, column);
        let Some(value) = parser.number(cell).filter(|number| !number.value.is_nan()) else {
            continue;
        };
        let above: Vec<f64> = (0..last)
            .filter_map(|row| parser.number(grid.cell(row, column)))
            .map(|number| number.value)
            .collect();
        if above.len() * 2 < last {
            continue;
        }
        let sum: f64 = above.iter().filter(|value| !value.is_nan()).sum();
        let fraction = cell
            .rsplit(['.', ','])
            .next()
            .filter(|part| part.len() < cell.len())
            .map_or(0, str::len);
        // The tolerance for recognising a total matches the precision to which the cell was
        // rounded.
        let tolerance = 0.5 * 10f64.powi(-(fraction.min(15) as i32)) + 1e-9 * sum.abs();
        for (index, expected) in [sum, sum / above.len() as f64].into_iter().enumerate() {
            let holds = (value.value - expected).abs() <= tolerance;
            possible[index] &= holds;
            agreed[index] += usize::from(holds && value.value != 0.0);
        }
        if possible == [false; 2] {
            return false;
        }
    }
    (0..2).any(|index| possible[index] && agreed[index] >= COLUMNS_MIN)
}
