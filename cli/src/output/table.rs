//! Tables: as wide as they are for scripts and with `--wide`, and no wider than the terminal for people.

use super::party;
use ratatui::crossterm::terminal;
use std::{
    io::{self, IsTerminal as _},
    sync::atomic::{AtomicBool, Ordering},
};

/// Between two columns.
const GAP: usize = 2;
/// Least width to which a text is cut: its beginning has to say something.
const TEXT_MIN: usize = 14;
/// Up to this width an id with a word before it is not cut: half of one is of no use.
const NAMED_ID_MAX: usize = 24;
/// Digits of an id and how many of them are shown; verbs take as many.
const ID_DIGITS: usize = 40;
const SHORT_DIGITS: usize = 10;
/// How points in time are written.
const MOMENT: &str = "dddd-dd-dd dd:dd:dd";
/// Numbers longer than this are ids or hashes.
const NUMBER_MAX: usize = 20;

/// Whether all columns are wanted whole.
static WIDE: AtomicBool = AtomicBool::new(false);

/// Prints all columns of all tables from now on, whatever the terminal's width.
pub(crate) fn set_wide() {
    WIDE.store(true, Ordering::Relaxed);
}

/// Columns of the terminal that tables are to fit; none where scripts read them, or somebody wants them whole.
fn room() -> Option<usize> {
    if WIDE.load(Ordering::Relaxed) || !io::stdout().is_terminal() {
        return None;
    }
    terminal::size().ok().map(|(columns, _)| usize::from(columns)).filter(|columns| *columns > 0)
}

/// Whether a person reads what is printed on a terminal, and has not asked for all of it with `--wide`.
pub(crate) fn is_fitted() -> bool {
    room().is_some()
}

/// Rows in aligned columns under a head; columns whose cells are all numbers are aligned right. On a terminal those on the right are
/// left out for which there is no room.
pub(crate) fn table(head: &[&str], rows: &[Vec<String>]) -> String {
    table_by(head, rows, &[])
}

/// The same, and on a terminal with the most important columns first: each by its head, and what stands over it there.
pub(crate) fn table_by(head: &[&str], rows: &[Vec<String>], first: &[(&str, &str)]) -> String {
    let whole = Table::new(head.iter().map(|text| (*text).to_owned()).collect(), rows);
    match room() {
        None => whole.text(),
        Some(room) => whole.arranged(first).fitting(room),
    }
}

#[derive(Debug)]
struct Table {
    columns: Vec<Column>,
    rows: usize,
}

#[derive(Debug, Clone)]
struct Column {
    head: String,
    cells: Vec<String>,
    numeric: bool,
    width: usize,
}

impl Column {
    fn new(head: String, cells: Vec<String>) -> Self {
        let is_id = |cell: &String| cell.len() == SHORT_DIGITS && is_hex(cell);
        let number = |cell: &String| {
            cell.starts_with(|c: char| c.is_ascii_digit() || c == '-') && cell.len() < NUMBER_MAX && !is_id(cell)
        };
        let numeric = !cells.is_empty() && cells.iter().all(number);
        let width = cells.iter().chain([&head]).map(|cell| cell.chars().count()).max().unwrap_or(0);
        Self { head, cells, numeric, width }
    }

    /// To what it may be cut at most.
    fn least(&self) -> usize {
        let has_id = |cell: &String| cell.split(' ').any(|word| word.len() == SHORT_DIGITS && is_hex(word));
        if self.numeric || self.width <= NAMED_ID_MAX && self.cells.iter().any(has_id) {
            return self.width;
        }
        self.width.min(self.head.chars().count().max(TEXT_MIN))
    }

    fn padded(&self, text: &str) -> String {
        let width = self.width;
        let text = cut(text, width);
        if self.numeric { format!("{text:>width$}") } else { format!("{text:<width$}") }
    }
}

impl Table {
    fn new(head: Vec<String>, rows: &[Vec<String>]) -> Self {
        let one_line = |cell: &String| cell.replace('\n', " ");
        let column = |(at, head)| {
            let cells = rows.iter().map(|row| row.get(at).map(one_line).unwrap_or_default());
            Column::new(head, cells.collect())
        };
        Self { columns: head.into_iter().enumerate().map(column).collect(), rows: rows.len() }
    }

    fn text(&self) -> String {
        let line = |cell: &dyn Fn(&Column) -> String| {
            let cells: Vec<String> = self.columns.iter().map(cell).collect();
            format!("{}\n", cells.join(&" ".repeat(GAP)).trim_end())
        };
        let head = line(&|column| column.padded(&column.head));
        let rows =
            (0..self.rows).map(|row| line(&|column| column.padded(column.cells.get(row).map_or("", String::as_str))));
        head + &rows.collect::<String>()
    }

    /// With some columns first, the others behind them, and ids and times as short as people need them.
    fn arranged(mut self, first: &[(&str, &str)]) -> Self {
        let place = |column: &Column| first.iter().position(|(head, _)| *head == column.head).unwrap_or(first.len());
        self.columns.sort_by_key(place);
        for column in &mut self.columns {
            let head =
                first.iter().find(|(head, _)| *head == column.head).map_or(column.head.as_str(), |(_, shown)| shown);
            *column = Column::new(head.to_owned(), column.cells.iter().map(|cell| shortened(cell)).collect());
        }
        self
    }

    /// As many columns as there is room for, long texts cut; and what the others are called.
    fn fitting(mut self, room: usize) -> String {
        let mut used = 0;
        let fits = |column: &&Column| {
            used += column.least() + if used == 0 { 0 } else { GAP };
            used <= room
        };
        let shown = self.columns.iter().take_while(fits).count().max(1);
        let left_out: Vec<String> = self.columns.drain(shown..).map(|column| column.head).collect();
        let least: usize = self.columns.iter().map(Column::least).sum();
        let mut spare = room.saturating_sub(least + GAP * (shown - 1));
        for column in &mut self.columns {
            let width = column.width.min(column.least() + spare);
            spare -= width.saturating_sub(column.least());
            column.width = width.min(room);
        }
        let named: Vec<&str> = left_out.iter().map(String::as_str).filter(|head| !head.is_empty()).collect();
        let more = if named.is_empty() {
            String::new()
        } else {
            cut(&format!("with --wide also: {}", named.join(", ")), room) + "\n"
        };
        self.text() + &more
    }
}

/// A text in so many characters, the last of which says that there is more.
fn cut(text: &str, width: usize) -> String {
    if text.chars().count() <= width {
        return text.to_owned();
    }
    text.chars().take(width.saturating_sub(1)).chain(['…']).collect()
}

fn is_hex(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// An id by its first digits or a system account's name, a time without its year and seconds, anything else as it is.
fn shortened(cell: &str) -> String {
    if cell.len() == ID_DIGITS
        && let Ok(id) = hex::decode(cell)
    {
        return party(&id);
    }
    let mut formed = cell.bytes().zip(MOMENT.bytes());
    let is_moment = cell.len() == MOMENT.len()
        && formed.all(|(byte, form)| if form == b'd' { byte.is_ascii_digit() } else { byte == form });
    cell.get(5..16).filter(|_| is_moment).unwrap_or(cell).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows() -> Vec<Vec<String>> {
        let row =
            |id: &str, price: &str, until: &str, terms: &str| [id, price, until, terms].map(str::to_owned).to_vec();
        vec![
            row(&"ab".repeat(20), "0.5", "2026-12-25 06:19:33", "back for 0.8 MAI/h, 30 min; buyers: age > 24h"),
            row(&"cd".repeat(20), "12", "2026-12-25 07:00:00", "on demand"),
        ]
    }

    const HEAD: [&str; 4] = ["offer", "MAI/h", "until (UTC)", "terms"];

    #[test]
    fn numbers_stand_right_and_words_left() {
        let text = table(&["name", "n"], &[vec!["a".into(), "1".into()], vec!["bcdef".into(), "100".into()]]);
        assert_eq!(text, "name     n\na        1\nbcdef  100\n");
    }

    #[test]
    fn a_table_is_as_wide_as_the_terminal_at_most() {
        let fitted = |room| {
            Table::new(HEAD.map(str::to_owned).to_vec(), &rows())
                .arranged(&[("offer", "offer"), ("terms", "terms")])
                .fitting(room)
        };
        let wanted = "offer       terms                     MAI/h  until (UTC)\n\
                      ababababab  back for 0.8 MAI/h, 30 …    0.5  12-25 06:19\n\
                      cdcdcdcdcd  on demand                    12  12-25 07:00\n";
        assert_eq!(fitted(56), wanted);
        assert!(fitted(35).ends_with("with --wide also: until (UTC)\n"), "{}", fitted(35));
        for room in 1..120 {
            assert!(fitted(room).lines().all(|line| line.chars().count() <= room), "{room}: {}", fitted(room));
        }
    }

    #[test]
    fn ids_are_shown_whole_or_not_at_all() {
        let row = |of: &str, why: &str| [of, why].map(str::to_owned).to_vec();
        let rows = [row("agreement 55e71f6c9f", "refund"), row("", "a longer reason than fits")];
        let fitted = |room| Table::new(["of", "why"].map(str::to_owned).to_vec(), &rows).fitting(room);
        assert!(fitted(36).contains("55e71f6c9f  refund") && fitted(36).contains("a longer reas…"), "{}", fitted(36));
        assert!(fitted(35).contains("55e71f6c9f\n") && fitted(35).contains("also: why"), "{}", fitted(35));
    }

    #[test]
    fn only_ids_and_times_are_shortened() {
        for text in ["", "é", "0123456789abcdef", "2026-12-25", "a text of 19 letters"] {
            assert_eq!(shortened(text), text);
        }
        assert_eq!(shortened(&format!("{:0<40}", hex::encode("treasury"))), "treasury");
        assert_eq!(cut("résumé", 4), "rés…");
        assert_eq!([cut("ab", 2), cut("ab", 1), cut("", 0)], ["ab", "…", ""]);
    }
}
