//! Escapes CSV cells so that they are safe to open in a spreadsheet and to print on a terminal.
//!
//! Class names, column names and memos can come from untrusted sources. A spreadsheet evaluates a
//! cell that starts like a formula (CSV injection), and a terminal obeys control characters.

use crate::number::{self, Decimal};
use std::borrow::Cow;

/// The characters that start a formula, with the full-width forms that East Asian spreadsheets also
/// accept.
const FORMULA_STARTS: [char; 8] = ['=', '+', '-', '@', '＝', '＋', '－', '＠'];

/// Returns the cell with an apostrophe before a formula, a space in place of a tab, and U+FFFD in
/// place of any other control character or bidirectional override. Signed numbers and line feeds
/// are unchanged. The result is borrowed if nothing changed.
#[must_use]
pub fn safe_cell(cell: &str) -> Cow<'_, str> {
    // Where the list separator is a semicolon, a spreadsheet starts a new cell after each one.
    if !cell.contains(is_control) && !cell.split(';').any(is_formula) {
        return cell.into();
    }
    let printable = cell.replace('\t', " ").replace(is_control, "\u{fffd}");
    let escaped = |part: &str| if is_formula(part) { format!("'{part}") } else { part.to_owned() };
    printable.split(';').map(escaped).collect::<Vec<_>>().join(";").into()
}

fn is_control(character: char) -> bool {
    (character.is_control() && character != '\n')
        || matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

fn is_formula(text: &str) -> bool {
    let text = text.trim_start_matches(|c: char| {
        c.is_whitespace() || matches!(c, '"' | '\u{200b}' | '\u{feff}')
    });
    let is_number = || {
        text.parse::<f64>().is_ok()
            || [Decimal::Point, Decimal::Comma]
                .iter()
                .any(|sign| number::parse(text, *sign).is_some())
    };
    text.starts_with(FORMULA_STARTS) && text != "-" && !is_number()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formulas_become_text() {
        for cell in
            ["=1+1", "@SUM(A1)", "+A1", "-1+1", "-2+3+cmd|' /C calc'!A0", " =1", "\n=1", "＝1+1"]
        {
            assert_eq!(safe_cell(cell), format!("'{cell}"));
        }
        assert_eq!(safe_cell("a;=1+1;-2"), "a;'=1+1;-2");
        assert_eq!(safe_cell("\t=1"), "' =1");
    }

    #[test]
    fn numbers_and_ordinary_text_are_unchanged() {
        for cell in [
            "-1.5",
            "-1,5",
            "+3",
            "-1e-7",
            "-1,234.50",
            "-5 %",
            "-$5",
            "-007",
            "-",
            "",
            "a=b",
            "two\nlines",
            "שלום",
        ] {
            assert!(matches!(safe_cell(cell), Cow::Borrowed(same) if same == cell), "{cell}");
        }
    }

    #[test]
    fn control_characters_are_replaced() {
        assert_eq!(
            safe_cell("a\u{202e}b\u{1b}[2J\r\u{9b}\u{2067}"),
            "a\u{fffd}b\u{fffd}[2J\u{fffd}\u{fffd}\u{fffd}"
        );
    }
}
