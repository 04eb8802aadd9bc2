//! Prints task output, either raw or as one JSON value.

use crate::output::{self, Format};
use matrixai_client::{Result, array::TaskStream};
use serde_json::{Value, json};

/// Which of a task's output streams is read, and where it is printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OutputStream {
    Stdout,
    /// The task's standard error alone, printed to standard output as the command's result.
    StderrOnly,
    /// The task's standard error, printed to standard error alongside its standard output.
    Stderr,
}

impl OutputStream {
    pub(super) const fn is_error(self) -> bool {
        !matches!(self, Self::Stdout)
    }

    /// Returns which of the task's output streams is read.
    pub(super) const fn source(self) -> TaskStream {
        if self.is_error() { TaskStream::Stderr } else { TaskStream::Stdout }
    }

    const fn name(self) -> &'static str {
        if self.is_error() { "stderr" } else { "stdout" }
    }

    /// Prints a program's output unchanged.
    pub(super) fn print(self, bytes_written: &[u8]) {
        if self != Self::Stderr {
            return output::raw(bytes_written);
        }
        output::raw_error(bytes_written);
    }
}

/// Prints the output of one task after another. The JSON array is streamed element by element,
/// because that of a million tasks may not fit in memory.
#[derive(Debug)]
pub(super) struct OutputPrinter {
    format: Format,
    elements: u64,
}

impl OutputPrinter {
    pub(super) const fn new(format: Format) -> Self {
        Self { format, elements: 0 }
    }

    /// Prints the output of the task with this index.
    pub(super) fn add(&mut self, task: u64, bytes_written: &[(OutputStream, Vec<u8>)]) {
        match self.format {
            Format::Table => bytes_written.iter().for_each(|(stream, bytes)| stream.print(bytes)),
            Format::Json => self.write_element(&task_json(task, bytes_written)),
        }
    }

    fn write_element(&mut self, element: &Value) {
        let before = if self.elements == 0 { '[' } else { ',' };
        let element = matrixai_views::sorted(element.clone());
        output::raw(format!("{before}{element}").as_bytes());
        self.elements += 1;
    }

    /// Finishes the output. If an error occurred after elements were printed, it becomes the
    /// array's last element so that the JSON stays valid.
    pub(super) fn end(mut self, result: Result<()>) -> Result<()> {
        if self.format == Format::Table {
            return result;
        }
        match result {
            Err(error) if self.elements == 0 => return Err(error),
            Err(error) => {
                self.write_element(&json!({ "error": crate::error::to_json(&error) }));
                output::raw(b"]\n");
                crate::error::mark_in_output();
                return Err(error);
            }
            Ok(()) => output::raw(if self.elements == 0 { b"[]\n" } else { b"]\n" }),
        }
        Ok(())
    }
}

fn task_json(task: u64, bytes_written: &[(OutputStream, Vec<u8>)]) -> Value {
    let mut value = json!({ "task": task });
    for (stream, bytes) in bytes_written {
        value[stream.name()] = String::from_utf8_lossy(bytes).into();
    }
    value
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scripts_get_both_streams_by_their_names() {
        let both =
            [(OutputStream::Stdout, b"caf\xe9\n".to_vec()), (OutputStream::Stderr, Vec::new())];
        assert_eq!(
            task_json(3, &both),
            json!({ "task": 3, "stdout": "caf\u{fffd}\n", "stderr": "" })
        );
        assert_eq!(
            task_json(7, &[(OutputStream::StderrOnly, b"no".to_vec())]),
            json!({ "task": 7, "stderr": "no" })
        );
    }
}
