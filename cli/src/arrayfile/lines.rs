//! What tasks are told one by one: the lines of a file, or the elements of a JSON array with a line each.

use crate::{
    error::{CliError, Result},
    text, transfer,
};
use matrixai_protocol::ARTIFACT_BYTES_MAX;
use serde_json::value::RawValue;
use std::path::Path;

/// Longest argument or variable that Linux gives a program, bytes without the zero behind it (`MAX_ARG_STRLEN`).
const ARGUMENT_BYTES_MAX: usize = (128 << 10) - 1;
/// The place of a task's line, in arguments and in the variable that each task has.
const PLACE: &str = "{line}";
const VARIABLE: &str = "MATRIXAI_LINE={line}";

/// What is said of a list without lines.
pub(crate) const EMPTY: &str = "the list is empty: there is nothing to run for";

/// The program that is told the lines, as far as they must fit into what it is given.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Room(usize);

impl Room {
    /// Tasks without a program write their lines, whatever their length.
    pub(crate) const ANY: Self = Self(usize::MAX);

    /// By the program's arguments and its variables.
    pub(crate) fn of<'a>(argv: &'a [String], env: impl Iterator<Item = (&'a str, &'a str)>) -> Self {
        let variables = env.map(|(name, value)| (name.len() + 1 + value.len(), value.matches(PLACE).count()));
        let arguments = argv.iter().map(|text| (text.len(), text.matches(PLACE).count()));
        let own = (VARIABLE.len(), 1);
        let left = variables.chain(arguments).chain([own]).filter(|(_, places)| *places > 0);
        let left = left.map(|(bytes, places)| ARGUMENT_BYTES_MAX.saturating_sub(bytes - places * PLACE.len()) / places);
        Self(left.min().unwrap_or(usize::MAX))
    }

    fn check(self, line: &str) -> std::result::Result<(), String> {
        if line.contains('\0') {
            return Err("has a zero byte, which no program can be told: is the file UTF-16 without a byte order mark?"
                .to_owned());
        }
        if line.len() > self.0 {
            let (bytes, most) = (line.len(), self.0);
            return Err(format!(
                "has {bytes} bytes, and this program can be told {most}: give each task a file instead, or its place in one (--input)"
            ));
        }
        Ok(())
    }
}

/// The lines of a text file, each of which is a task's, also an empty one.
pub(crate) fn of_text(path: &Path, room: Room) -> Result<String> {
    let mut text = text::read(path, ARTIFACT_BYTES_MAX)?;
    if !text.contains('\n') {
        // As old spreadsheets end them.
        text = text.replace('\r', "\n");
    }
    for (number, line) in (1..).zip(text.lines()) {
        room.check(line).map_err(|why| wrong(path, &format!("line {number} {why}")))?;
    }
    Ok(text)
}

/// The elements of a JSON array: texts as they are, anything else as it is written, on one line.
pub(crate) fn of_json(path: &Path, room: Room) -> Result<String> {
    let json = text::read(path, ARTIFACT_BYTES_MAX)?;
    // Values of our own would round numbers and sort keys.
    let elements: Vec<&RawValue> =
        serde_json::from_str(&json).map_err(|error| wrong(path, &format!("not a JSON array: {error}")))?;
    let mut text = String::new();
    for (at, element) in elements.into_iter().map(RawValue::get).enumerate() {
        let line = if element.starts_with('"') {
            serde_json::from_str(element).map_err(|error| wrong(path, &format!("element {at} is no text: {error}")))?
        } else {
            on_one_line(element)
        };
        if line.contains(['\n', '\r']) {
            return Err(wrong(path, &format!("element {at} has several lines, and a task is given one")));
        }
        room.check(&line).map_err(|why| wrong(path, &format!("element {at} {why}")))?;
        text.push_str(&line);
        text.push('\n');
    }
    Ok(text)
}

/// JSON without the blanks between its parts.
fn on_one_line(json: &str) -> String {
    let (mut within, mut escaped) = (false, false);
    let keeps = |character: &char| {
        let keeps = within || !character.is_ascii_whitespace();
        within ^= *character == '"' && !escaped;
        escaped = within && *character == '\\' && !escaped;
        keeps
    };
    json.chars().filter(keeps).collect()
}

/// As many as there are ends, and a last one without.
pub(crate) fn count(text: &str) -> u64 {
    text.lines().count() as u64
}

/// A list as it is stored. A private one ends with a line that is no task's, so that nobody confirms a guess by its hash in the ledger.
pub(crate) fn stored(mut text: Vec<u8>, private: bool) -> Result<Vec<u8>> {
    if private {
        text.extend(text.last().is_some_and(|last| *last != b'\n').then_some(b'\n'));
        text.extend(format!("#{}\n", hex::encode(transfer::random()?)).bytes());
    }
    Ok(text)
}

fn wrong(path: &Path, why: &str) -> CliError {
    CliError::usage(format!("{}: {why}", path.display()))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::fs;

    const ANY: Room = Room::ANY;

    fn of(
        read: fn(&Path, Room) -> Result<String>,
        bytes: impl AsRef<[u8]>,
        room: Room,
    ) -> std::result::Result<String, String> {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("list");
        fs::write(&path, bytes).unwrap();
        read(&path, room).map_err(|error| error.message)
    }

    #[test]
    fn elements_stay_as_they_are_written() {
        let json = "\u{feff}[12345678901234567890123, 1.10, 1e3, \"a \\u00fc\",\n {\"z\": [1, 2],\n  \"a\": \"b  \\\" c\\\\\"}, null]";
        let lines = "12345678901234567890123\n1.10\n1e3\na \u{fc}\n{\"z\":[1,2],\"a\":\"b  \\\" c\\\\\"}\nnull\n";
        assert_eq!(of(of_json, json, ANY).unwrap(), lines);
        for (json, why) in [
            ("{\"a\": 1}", "not a JSON array"),
            ("[1, \"a\\nb\"]", "element 1 has several lines"),
            ("[\"\\ud800\"]", "element 0 is no text"),
            ("[\"a\\u0000b\"]", "element 0 has a zero byte"),
        ] {
            let error = of(of_json, json, ANY).unwrap_err();
            assert!(error.contains(why), "{error}");
        }
    }

    #[test]
    fn lines_are_refused_by_their_number() {
        assert_eq!(of(of_text, "a\n\nb", ANY).map(|text| count(&text)), Ok(3));
        assert_eq!(of(of_text, "a\rb\r", ANY).unwrap(), "a\nb\n");
        let unmarked: Vec<u8> = "uno\ndos\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert!(of(of_text, unmarked, ANY).unwrap_err().contains("line 1 has a zero byte"));
        assert!(of(of_text, b"a\ncaf\xe9\n", ANY).unwrap_err().contains("line 2 is not UTF-8"));
        assert!(of(of_text, "a\n12345\n", Room(4)).unwrap_err().contains("line 2 has 5 bytes"));
    }

    #[test]
    fn a_line_must_fit_into_what_a_program_is_given() {
        let room = |argv: &[&str], env: &[(&str, &str)]| {
            let argv: Vec<String> = argv.iter().map(|text| (*text).to_owned()).collect();
            Room::of(&argv, env.iter().copied()).0
        };
        // What the kernel takes, less the name of the variable that every task has and the zero behind it.
        assert_eq!(room(&["cat", "{line}"], &[]), 131_072 - "MATRIXAI_LINE=".len() - 1);
        assert_eq!(room(&["cat", "{line}{line}"], &[]), 65_535);
        assert_eq!(
            room(&["cat"], &[("A_NAME_THAT_IS_LONGER", "{line}")]),
            131_072 - "A_NAME_THAT_IS_LONGER=".len() - 1
        );
        assert_eq!(room(&[], &[]), room(&["cat"], &[]), "an image's own program");
    }
}
