//! Everything this program prints: tables for people, one JSON value for scripts. Nothing else prints.
#![set_memory_limit(clippy::print_stdout, clippy::print_stderr)]

mod table;

pub(crate) use table::{is_fitted, set_wide, table, table_by};

use clap::ValueEnum;
use serde_json::Value;
use std::io::{IsTerminal as _, Write as _};

/// How results are printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// Tables and sentences.
    Table,
    /// One JSON value on the last line.
    Json,
}

/// Prints one JSON value on a line of its own.
pub(crate) fn json(value: &Value) {
    let mut text = String::new();
    for character in value.to_string().chars() {
        // JSON itself escapes only the first 32. The others stand in strings alone, where this means the same.
        if steers(character) {
            text.push_str(&format!("\\u{:04x}", u32::from(character)));
        } else {
            text.push(character);
        }
    }
    line(&text);
}

/// Prints a line; a closed pipe (`| head`) is not an error.
pub(crate) fn line(text: &str) {
    let _ = writeln!(std::io::stdout().lock(), "{text}");
}

/// Prints a note for people, apart from results. Some say what a server has said.
pub(crate) fn note(text: &str) {
    let _ = writeln!(std::io::stderr().lock(), "{}", harmless(&text.replace('\t', " ")));
}

/// Prints a question for people; the answer stands on the same line.
pub(crate) fn prompt(text: &str) {
    let mut error = std::io::stderr().lock();
    let _ = write!(error, "{}", harmless(text)).and_then(|()| error.flush());
}

/// Prints a note for whoever sits before a terminal.
pub(crate) fn hint(text: &str) {
    if std::io::stderr().is_terminal() {
        note(text);
    }
}

/// Prints text as it is (completion scripts, model files).
pub(crate) fn raw(bytes: &[u8]) {
    let mut out = std::io::stdout().lock();
    // Whoever follows a task sees half a line, too.
    let _ = out.write_all(bytes).and_then(|()| out.flush());
}

/// Prints a value as JSON, or what `table` makes of it.
pub(crate) fn show(format: Format, value: &Value, table: impl FnOnce() -> String) {
    match format {
        Format::Json => json(value),
        Format::Table => line(&harmless(table().trim_end())),
    }
}

/// What anybody may have named must not steer the terminal.
pub(crate) fn harmless(text: &str) -> String {
    text.replace(|c: char| steers(c) && c != '\n', "\u{fffd}")
}

/// The same for what must not pass for lines of ours either.
pub(crate) fn one_line(text: &str) -> String {
    text.replace(steers, "\u{fffd}")
}

/// Whether a character controls a terminal, or turns the direction of what follows it.
fn steers(character: char) -> bool {
    character.is_control() || matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// `1 machine`, `2 machines`.
pub(crate) fn count(number: u64, one: &str) -> String {
    format!("{number} {one}{}", if number == 1 { "" } else { "s" })
}

/// The first characters of a long id: enough for people to tell apart.
pub(crate) fn short(id: &[u8]) -> String {
    let text = hex::encode(id);
    text.get(..10).unwrap_or(&text).to_owned()
}

/// An account: one of the system's by its name, anybody's by the first characters of its id.
pub(crate) fn party(id: &[u8]) -> String {
    system_name(id).map_or_else(|| short(id), str::to_owned)
}

/// The name of a system account, which its id spells.
pub(crate) fn system_name(id: &[u8]) -> Option<&str> {
    let end = id.iter().position(|byte| *byte == 0)?;
    let (name, rest) = id.split_at_checked(end)?;
    let spelt = !name.is_empty() && name.iter().all(u8::is_ascii_lowercase) && rest.iter().all(|byte| *byte == 0);
    std::str::from_utf8(name).ok().filter(|_| spelt)
}

/// Operations per second with a unit.
pub(crate) fn speed(ops_per_s: u64) -> String {
    let figure = ops_per_s as f64;
    match ops_per_s {
        0 => "–".to_owned(),
        1..1_000_000 => format!("{:.1} kop/s", figure / 1e3),
        1_000_000..1_000_000_000 => format!("{:.1} Mop/s", figure / 1e6),
        _ => format!("{:.2} Gop/s", figure / 1e9),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_text_steers_the_terminal() {
        assert_eq!(harmless("a\x1b[2J\r\u{9b}b\nc"), "a\u{fffd}[2J\u{fffd}\u{fffd}b\nc");
        assert_eq!(harmless("\u{202e}gpj.\u{2067}\u{5d0}"), "\u{fffd}gpj.\u{fffd}\u{5d0}");
        assert_eq!(one_line("a\nb"), "a\u{fffd}b");
    }

    #[test]
    fn one_is_no_plural() {
        assert_eq!([0, 1, 2].map(|number| count(number, "machine")), ["0 machines", "1 machine", "2 machines"]);
    }

    #[test]
    fn system_accounts_have_names() {
        let id = |name: &[u8]| [name, &[0; 20]].concat()[..20].to_vec();
        assert_eq!(party(&id(b"treasury")), "treasury");
        assert_eq!([party(&id(&[0xab, 0xcd])), party(&[7; 20])], ["abcd000000", "0707070707"]);
        assert_eq!([party(&[0; 20]), party(&[])], ["0000000000", ""]);
    }
}
