//! Table rendering: full width for scripts and with `--wide`, and fitted to the terminal otherwise.

use super::account_label;
use ratatui::crossterm::terminal;
use std::{
    io::{self, IsTerminal as _},
    sync::atomic::{AtomicBool, Ordering},
};

/// The number of spaces between two table columns.
const GAP: usize = 2;
/// The minimum width to which text is truncated, so that its beginning stays meaningful.
const TEXT_MIN: usize = 14;
/// A column of ids with a leading word is not truncated up to this width, because a partial id is
/// useless.
const NAMED_ID_MAX: usize = 24;
/// The number of hex digits in an id and, below, the number shown. Subcommands accept the shortened
/// form.
const ID_DIGITS: usize = 40;
const SHORT_DIGITS: usize = 10;
/// The pattern of a timestamp cell, in which `d` is a digit.
const TIMESTAMP_PATTERN: &str = "dddd-dd-dd dd:dd:dd";
/// A string of digits that is longer than this is treated as an id or a hash instead of a number.
const NUMBER_MAX: usize = 20;

/// Whether `--wide` was given, which prints tables at full width.
static WIDE: AtomicBool = AtomicBool::new(false);

/// Prints all columns of all tables from now on, whatever the terminal's width.
pub(crate) fn set_wide() {
    WIDE.store(true, Ordering::Relaxed);
}

/// Returns the terminal width that tables must fit; `None` if the output is not a terminal or
/// `--wide` was given.
fn max_width() -> Option<usize> {
    if WIDE.load(Ordering::Relaxed) || !io::stdout().is_terminal() {
        return None;
    }
    terminal::size().ok().map(|(columns, _)| usize::from(columns)).filter(|columns| *columns > 0)
}

/// Whether output is fitted to a terminal, that is, it goes to a terminal and `--wide` was not
/// given.
pub(crate) fn is_fitted() -> bool {
    max_width().is_some()
}

/// Renders rows in aligned columns under a header, with numeric columns right-aligned. On a
/// terminal, trailing columns that do not fit are dropped.
pub(crate) fn table(header: &[&str], rows: &[Vec<String>]) -> String {
    table_by(header, rows, &[])
}

/// Renders a table like [`table`], but on a terminal moves the columns in `first` to the front.
/// Each entry is a column's header and the header to display instead.
pub(crate) fn table_by(header: &[&str], rows: &[Vec<String>], first: &[(&str, &str)]) -> String {
    let whole = Table::new(header.iter().map(|text| (*text).to_owned()).collect(), rows);
    match max_width() {
        None => whole.text(),
        Some(max_width) => whole.reorder(first).fit_to(max_width),
    }
}

#[derive(Debug)]
struct Table {
    columns: Vec<Column>,
    rows: usize,
}

#[derive(Debug, Clone)]
struct Column {
    header: String,
    cells: Vec<String>,
    numeric: bool,
    width: usize,
}

impl Column {
    fn new(header: String, cells: Vec<String>) -> Self {
        let is_id = |cell: &String| cell.len() == SHORT_DIGITS && is_hex(cell);
        let number = |cell: &String| {
            cell.starts_with(|c: char| c.is_ascii_digit() || c == '-')
                && cell.len() < NUMBER_MAX
                && !is_id(cell)
        };
        let numeric = !cells.is_empty() && cells.iter().all(number);
        let width =
            cells.iter().chain([&header]).map(|cell| cell.chars().count()).max().unwrap_or(0);
        Self { header, cells, numeric, width }
    }

    /// Returns the minimum width to which the column may be truncated.
    fn min_width(&self) -> usize {
        let has_id =
            |cell: &String| cell.split(' ').any(|word| word.len() == SHORT_DIGITS && is_hex(word));
        if self.numeric || self.width <= NAMED_ID_MAX && self.cells.iter().any(has_id) {
            return self.width;
        }
        self.width.min(self.header.chars().count().max(TEXT_MIN))
    }

    fn padded(&self, text: &str) -> String {
        let width = self.width;
        let text = truncate(text, width);
        if self.numeric { format!("{text:>width$}") } else { format!("{text:<width$}") }
    }
}

impl Table {
    fn new(header: Vec<String>, rows: &[Vec<String>]) -> Self {
        let one_line = |cell: &String| cell.replace('\n', " ");
        let column = |(at, header)| {
            let cells = rows.iter().map(|row| row.get(at).map(one_line).unwrap_or_default());
            Column::new(header, cells.collect())
        };
        Self { columns: header.into_iter().enumerate().map(column).collect(), rows: rows.len() }
    }

    fn text(&self) -> String {
        let line = |cell: &dyn Fn(&Column) -> String| {
            let cells: Vec<String> = self.columns.iter().map(cell).collect();
            format!("{}\n", cells.join(&" ".repeat(GAP)).trim_end())
        };
        let header = line(&|column| column.padded(&column.header));
        let rows = (0..self.rows).map(|row| {
            line(&|column| column.padded(column.cells.get(row).map_or("", String::as_str)))
        });
        header + &rows.collect::<String>()
    }

    /// Moves the columns in `first` to the front, and shortens ids and timestamps.
    fn reorder(mut self, first: &[(&str, &str)]) -> Self {
        let rank = |column: &Column| {
            first.iter().position(|(header, _)| *header == column.header).unwrap_or(first.len())
        };
        self.columns.sort_by_key(rank);
        for column in &mut self.columns {
            let header = first
                .iter()
                .find(|(header, _)| *header == column.header)
                .map_or(column.header.as_str(), |(_, shown)| shown);
            *column = Column::new(
                header.to_owned(),
                column.cells.iter().map(|cell| shortened(cell)).collect(),
            );
        }
        self
    }

    /// Renders as many columns as fit, truncating long text, and lists the headers of the dropped
    /// columns.
    fn fit_to(mut self, max_width: usize) -> String {
        let mut used = 0;
        let fits = |column: &&Column| {
            used += column.min_width() + if used == 0 { 0 } else { GAP };
            used <= max_width
        };
        let shown = self.columns.iter().take_while(fits).count().max(1);
        let left_out: Vec<String> =
            self.columns.drain(shown..).map(|column| column.header).collect();
        let min_total: usize = self.columns.iter().map(Column::min_width).sum();
        let mut spare = max_width.saturating_sub(min_total + GAP * (shown - 1));
        for column in &mut self.columns {
            let width = column.width.min(column.min_width() + spare);
            spare -= width.saturating_sub(column.min_width());
            column.width = width.min(max_width);
        }
        let named: Vec<&str> =
            left_out.iter().map(String::as_str).filter(|header| !header.is_empty()).collect();
        let more = if named.is_empty() {
            String::new()
        } else {
            truncate(&format!("with --wide also: {}", named.join(", ")), max_width) + "\n"
        };
        self.text() + &more
    }
}

/// Truncates text to `width` characters, ending with an ellipsis if anything was removed.
fn truncate(text: &str, width: usize) -> String {
    if text.chars().count() <= width {
        return text.to_owned();
    }
    text.chars().take(width.saturating_sub(1)).chain(['…']).collect()
}

fn is_hex(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Shortens an id to its prefix or system account name, and a timestamp by its year and seconds.
/// Other text is unchanged.
fn shortened(cell: &str) -> String {
    if cell.len() == ID_DIGITS
        && let Ok(id) = hex::decode(cell)
    {
        return account_label(&id);
    }
    let mut formed = cell.bytes().zip(TIMESTAMP_PATTERN.bytes());
    let is_timestamp = cell.len() == TIMESTAMP_PATTERN.len()
        && formed
            .all(|(byte, form)| if form == b'd' { byte.is_ascii_digit() } else { byte == form });
    cell.get(5..16).filter(|_| is_timestamp).unwrap_or(cell).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows() -> Vec<Vec<String>> {
        let row = |id: &str, price: &str, until: &str, terms: &str| {
            [id, price, until, terms].map(str::to_owned).to_vec()
        };
        vec![
            row(
                &"ab".repeat(20),
                "0.5",
                "2026-12-25 06:19:33",
                "back for 0.8 MAI/h, 30 min; buyers: age > 24h",
            ),
            row(&"cd".repeat(20), "12", "2026-12-25 07:00:00", "on demand"),
        ]
    }

    const HEAD: [&str; 4] = ["offer", "MAI/h", "until (UTC)", "terms"];

    #[test]
    fn numbers_are_right_aligned_and_text_left_aligned() {
        let text = table(
            &["name", "n"],
            &[vec!["a".into(), "1".into()], vec!["bcdef".into(), "100".into()]],
        );
        assert_eq!(text, "name     n\na        1\nbcdef  100\n");
    }

    #[test]
    fn a_table_is_as_wide_as_the_terminal_at_most() {
        let fitted = |max_width| {
            Table::new(HEAD.map(str::to_owned).to_vec(), &rows())
                .reorder(&[("offer", "offer"), ("terms", "terms")])
                .fit_to(max_width)
        };
        let wanted = "offer       terms                     MAI/h  until (UTC)\nababababab  back \
            for 0.8 \
             MAI/h, 30 …    0.5  12-25 06:19\ncdcdcdcdcd  on demand                    12  12-25 \
             07:00\n";
        assert_eq!(fitted(56), wanted);
        assert!(fitted(35).ends_with("with --wide also: until (UTC)\n"), "{}", fitted(35));
        for max_width in 1..120 {
            assert!(
                fitted(max_width).lines().all(|line| line.chars().count() <= max_width),
                "{max_width}: {}",
                fitted(max_width)
            );
        }
    }

    #[test]
    fn ids_are_shown_whole_or_not_at_all() {
        let row = |of: &str, reason: &str| [of, reason].map(str::to_owned).to_vec();
        let rows = [row("agreement 55e71f6c9f", "refund"), row("", "a longer reason than fits")];
        let fitted = |max_width| {
            Table::new(["of", "why"].map(str::to_owned).to_vec(), &rows).fit_to(max_width)
        };
        assert!(
            fitted(36).contains("55e71f6c9f  refund") && fitted(36).contains("a longer reas…"),
            "{}",
            fitted(36)
        );
        assert!(
            fitted(35).contains("55e71f6c9f\n") && fitted(35).contains("also: why"),
            "{}",
            fitted(35)
        );
    }

    #[test]
    fn only_ids_and_times_are_shortened() {
        for text in ["", "é", "0123456789abcdef", "2026-12-25", "a text of 19 letters"] {
            assert_eq!(shortened(text), text);
        }
        assert_eq!(shortened(&format!("{:0<40}", hex::encode("treasury"))), "treasury");
        assert_eq!(truncate("résumé", 4), "rés…");
        assert_eq!([truncate("ab", 2), truncate("ab", 1), truncate("", 0)], ["ab", "…", ""]);
    }
}
