//! All output of the CLI: tables for people, or one JSON value for scripts. No other module prints.
#![allow(clippy::print_stdout, clippy::print_stderr)]

mod table;

pub(crate) use table::{is_fitted, set_wide, table, table_by};

use clap::ValueEnum;
use matrixai_client::format::{short_id, system_name};
use matrixai_platform::console::OutputFilter;
use serde_json::Value;
use std::{
    io::{IsTerminal as _, Write},
    sync::{LazyLock, Mutex, PoisonError},
};

/// How results are printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// Human-readable tables and text.
    Table,
    /// Results are printed as one JSON value on the last line.
    Json,
}

/// Prints one JSON value on a line of its own, with sorted keys.
pub(crate) fn json(value: &Value) {
    let mut text = String::new();
    for character in matrixai_views::sorted(value.clone()).to_string().chars() {
        // JSON escapes only the first 32 control characters. The others can occur only inside
        // strings, where escaping them is equivalent.
        if is_terminal_control(character) {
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

/// Prints a message to standard error, sanitised because it may quote a server.
pub(crate) fn note(text: &str) {
    let _ = writeln!(std::io::stderr().lock(), "{}", sanitise(&text.replace('\t', " ")));
}

/// Prints a prompt to standard error, without a newline.
pub(crate) fn prompt(text: &str) {
    let mut error = std::io::stderr().lock();
    let _ = write!(error, "{}", sanitise(text)).and_then(|()| error.flush());
}

/// Prints a message to standard error only if that is a terminal.
pub(crate) fn hint(text: &str) {
    if std::io::stderr().is_terminal() {
        note(text);
    }
}

/// Writes bytes to standard output unchanged, such as completion scripts and model files.
pub(crate) fn raw(bytes: &[u8]) {
    static FILTER: LazyLock<Mutex<OutputFilter>> =
        LazyLock::new(|| OutputFilter::of(&std::io::stdout()).into());
    write_raw(std::io::stdout().lock(), &FILTER, bytes);
}

/// Writes bytes to standard error unchanged.
pub(crate) fn raw_error(bytes: &[u8]) {
    static FILTER: LazyLock<Mutex<OutputFilter>> =
        LazyLock::new(|| OutputFilter::of(&std::io::stderr()).into());
    write_raw(std::io::stderr().lock(), &FILTER, bytes);
}

/// Writes and flushes, so that someone following a task also sees partial lines. A failed write is
/// ignored, because the reader may have closed the pipe.
fn write_raw(mut stream: impl Write, filter: &Mutex<OutputFilter>, bytes: &[u8]) {
    let bytes = filter.lock().unwrap_or_else(PoisonError::into_inner).apply(bytes);
    let _ = stream.write_all(&bytes).and_then(|()| stream.flush());
}

/// Prints `value` as JSON, or the text that `table` renders, depending on the format.
pub(crate) fn show(format: Format, value: &Value, table: impl FnOnce() -> String) {
    match format {
        Format::Json => json(value),
        Format::Table => line(&sanitise(table().trim_end())),
    }
}

/// Replaces control characters other than newlines, so that untrusted text cannot control the
/// terminal.
pub(crate) fn sanitise(text: &str) -> String {
    text.replace(|c: char| is_terminal_control(c) && c != '\n', "\u{fffd}")
}

/// Replaces all control characters including newlines, so that untrusted text cannot forge
/// additional output lines.
pub(crate) fn one_line(text: &str) -> String {
    text.replace(is_terminal_control, "\u{fffd}")
}

/// Whether a character is a control character or a bidirectional text override.
fn is_terminal_control(character: char) -> bool {
    character.is_control() || matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Returns the name of a system account, or the short id of any other account.
pub(crate) fn account_label(id: &[u8]) -> String {
    system_name(id).map_or_else(|| short_id(id), str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_replaced() {
        assert_eq!(sanitise("a\x1b[2J\r\u{9b}b\nc"), "a\u{fffd}[2J\u{fffd}\u{fffd}b\nc");
        assert_eq!(sanitise("\u{202e}gpj.\u{2067}\u{5d0}"), "\u{fffd}gpj.\u{fffd}\u{5d0}");
        assert_eq!(one_line("a\nb"), "a\u{fffd}b");
    }

    #[test]
    fn system_accounts_have_names() {
        let id = |name: &[u8]| [name, &[0; 20]].concat()[..20].to_vec();
        assert_eq!(account_label(&id(b"treasury")), "treasury");
        assert_eq!(
            [account_label(&id(&[0xab, 0xcd])), account_label(&[7; 20])],
            ["abcd000000", "0707070707"]
        );
        assert_eq!([account_label(&[0; 20]), account_label(&[])], ["0000000000", ""]);
    }
}
