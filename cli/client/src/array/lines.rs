//! Per-task input lines, read from a text file or from the elements of a JSON array.

use crate::{Error, Result, text, transfer};
use matrixai_protocol::ARTIFACT_BYTES_MAX;
use serde_json::value::RawValue;
use std::path::Path;

/// The maximum length of one argument or environment variable on Linux, in bytes, excluding the
/// terminating NUL (`MAX_ARG_STRLEN`).
const ARGUMENT_BYTES_MAX: usize = (128 << 10) - 1;
/// The placeholder for a task's line, in arguments and in the `MATRIXAI_LINE` variable.
const PLACEHOLDER: &str = "{line}";
const VARIABLE: &str = "MATRIXAI_LINE={line}";

/// The error message for an input list without lines.
pub(super) const EMPTY: &str = "the list is empty: there are no tasks to run";

/// The maximum length of a line, in bytes, such that every argument and variable that contains it
/// stays within the kernel's limit.
#[derive(Debug, Clone, Copy)]
pub(super) struct LineLimit(usize);

impl LineLimit {
    /// No limit, for tasks without a program, which only print their lines.
    pub(super) const ANY: Self = Self(usize::MAX);

    /// Computes the length limit of a task's input line from the program's arguments and
    /// environment variables.
    pub(super) fn of<'a>(
        argv: &'a [String],
        env: impl Iterator<Item = (&'a str, &'a str)>,
    ) -> Self {
        let variables = env.map(|(name, value)| {
            (name.len() + 1 + value.len(), value.matches(PLACEHOLDER).count())
        });
        let arguments = argv.iter().map(|text| (text.len(), text.matches(PLACEHOLDER).count()));
        let own = (VARIABLE.len(), 1);
        let left =
            variables.chain(arguments).chain([own]).filter(|(_, occurrences)| *occurrences > 0);
        let left = left.map(|(bytes, occurrences)| {
            ARGUMENT_BYTES_MAX.saturating_sub(bytes - occurrences * PLACEHOLDER.len()) / occurrences
        });
        Self(left.min().unwrap_or(usize::MAX))
    }

    fn check(self, line: &str) -> std::result::Result<(), String> {
        if line.contains('\0') {
            return Err("has a zero byte, which cannot be passed to a program: is the file \
                        UTF-16 without a byte order mark?"
                .to_owned());
        }
        if line.len() > self.0 {
            let (bytes, max_bytes) = (line.len(), self.0);
            return Err(format!(
                "has {bytes} bytes, but at most {max_bytes} can be passed to this program: upload \
                 the data with --input and pass each task a file name or an offset instead"
            ));
        }
        Ok(())
    }
}

/// Reads a text file in which every line, including an empty one, is the input of one task.
pub(super) fn of_text(path: &Path, limit: LineLimit) -> Result<String> {
    let mut text = text::read(path, ARTIFACT_BYTES_MAX)?;
    if !text.contains('\n') {
        // Old spreadsheet programs end lines with a bare carriage return.
        text = text.replace('\r', "\n");
    }
    for (number, line) in (1..).zip(text.lines()) {
        limit.check(line).map_err(|reason| invalid(path, &format!("line {number} {reason}")))?;
    }
    Ok(text)
}

/// Reads a JSON array as one line per element: strings are unquoted, and other values keep their
/// source text, minified.
pub(super) fn of_json(path: &Path, limit: LineLimit) -> Result<String> {
    let json = text::read(path, ARTIFACT_BYTES_MAX)?;
    // Raw values are used because parsing into `Value` would round numbers and may sort keys.
    let elements: Vec<&RawValue> = serde_json::from_str(&json)
        .map_err(|error| invalid(path, &format!("not a JSON array: {error}")))?;
    let mut text = String::new();
    for (at, element) in elements.into_iter().map(RawValue::get).enumerate() {
        let line = if element.starts_with('"') {
            serde_json::from_str(element).map_err(|error| {
                invalid(path, &format!("element {at} is not a valid string: {error}"))
            })?
        } else {
            minify_json(element)
        };
        if line.contains(['\n', '\r']) {
            return Err(invalid(
                path,
                &format!("element {at} has several lines, but each task takes a single line"),
            ));
        }
        limit.check(&line).map_err(|reason| invalid(path, &format!("element {at} {reason}")))?;
        text.push_str(&line);
        text.push('\n');
    }
    Ok(text)
}

/// Removes the white space between JSON tokens.
fn minify_json(json: &str) -> String {
    let (mut in_string, mut escaped) = (false, false);
    let keeps = |character: &char| {
        let keeps = in_string || !character.is_ascii_whitespace();
        in_string ^= *character == '"' && !escaped;
        escaped = in_string && *character == '\\' && !escaped;
        keeps
    };
    json.chars().filter(keeps).collect()
}

/// Counts the lines of a text, including an unterminated last line.
pub(super) fn count(text: &str) -> u64 {
    text.lines().count() as u64
}

/// Returns a list in its stored form. A private list gets a random extra line as a salt, so that
/// nobody can confirm a guess from its hash in the ledger.
pub(super) fn to_artifact(mut text: Vec<u8>, private: bool) -> Result<Vec<u8>> {
    if private {
        text.extend(text.last().is_some_and(|last| *last != b'\n').then_some(b'\n'));
        text.extend(format!("#{}\n", hex::encode(transfer::random()?)).bytes());
    }
    Ok(text)
}

fn invalid(path: &Path, reason: &str) -> Error {
    Error::usage(format!("{}: {reason}", path.display()))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::fs;

    const ANY: LineLimit = LineLimit::ANY;

    fn of(
        read: fn(&Path, LineLimit) -> Result<String>,
        bytes: impl AsRef<[u8]>,
        limit: LineLimit,
    ) -> std::result::Result<String, String> {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("list");
        fs::write(&path, bytes).unwrap();
        read(&path, limit).map_err(|error| error.message_with_hint())
    }

    #[test]
    fn elements_stay_as_they_are_written() {
        let json = "\u{feff}[12345678901234567890123, 1.10, 1e3, \"a \\u00fc\",\n {\"z\": [1, \
                    2],\n  \"a\": \"b  \\\" c\\\\\"}, null]";
        let lines = "12345678901234567890123\n1.10\n1e3\na \u{fc}\n{\"z\":[1,2],\"a\":\"b  \\\" \
                     c\\\\\"}\nnull\n";
        assert_eq!(of(of_json, json, ANY).unwrap(), lines);
        for (json, reason) in [
            ("{\"a\": 1}", "not a JSON array"),
            ("[1, \"a\\nb\"]", "element 1 has several lines"),
            ("[\"\\ud800\"]", "element 0 is not a valid string"),
            ("[\"a\\u0000b\"]", "element 0 has a zero byte"),
        ] {
            let error = of(of_json, json, ANY).unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
    }

    #[test]
    fn errors_name_the_line_number() {
        assert_eq!(of(of_text, "a\n\nb", ANY).map(|text| count(&text)), Ok(3));
        assert_eq!(of(of_text, "a\rb\r", ANY).unwrap(), "a\nb\n");
        let unmarked: Vec<u8> = "uno\ndos\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert!(of(of_text, unmarked, ANY).unwrap_err().contains("line 1 has a zero byte"));
        assert!(of(of_text, b"a\ncaf\xe9\n", ANY).unwrap_err().contains("line 2 is not UTF-8"));
        assert!(
            of(of_text, "a\n12345\n", LineLimit(4)).unwrap_err().contains("line 2 has 5 bytes")
        );
    }

    #[test]
    fn a_line_must_fit_into_one_argument_or_variable() {
        let limit = |argv: &[&str], env: &[(&str, &str)]| {
            let argv: Vec<String> = argv.iter().map(|text| (*text).to_owned()).collect();
            LineLimit::of(&argv, env.iter().copied()).0
        };
        // The limit is the kernel's, minus the name of the `MATRIXAI_LINE` variable and the
        // terminating NUL.
        assert_eq!(limit(&["cat", "{line}"], &[]), 131_072 - "MATRIXAI_LINE=".len() - 1);
        assert_eq!(limit(&["cat", "{line}{line}"], &[]), 65_535);
        assert_eq!(
            limit(&["cat"], &[("A_NAME_THAT_IS_LONGER", "{line}")]),
            131_072 - "A_NAME_THAT_IS_LONGER=".len() - 1
        );
        assert_eq!(limit(&[], &[]), limit(&["cat"], &[]), "an image's own program");
    }
}
