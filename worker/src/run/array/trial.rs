//! Whether an array's program works on this machine. Until one of its tasks has succeeded here, one that fails may fail for what this machine lacks:
//! then others are to run it, as long as there are any.

use super::outcome::succeeded;
use crate::{
    agent::Array,
    launcher::{INCOMPLETE, NOT_STARTED, SIGNALLED, TIMED_OUT},
    text::cut,
};
use matrixai_proto::v1::TaskRecord;

/// Whoever ran so long, microseconds, could run here; and on every other machine it would take as long to fail.
const WORKS_AFTER_US: u64 = 600_000_000;
/// How much of what a task wrote last is told, bytes.
const LINE_BYTES_MAX: usize = 160;

/// What is known of it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) enum Trial {
    /// A task has succeeded here, or nobody else could run it.
    #[default]
    Over,
    /// Nothing has ended.
    Open,
    /// What came of the last task that failed; none has succeeded.
    Failed(String),
}

impl Trial {
    pub(super) const fn of(array: &Array) -> Self {
        if array.unproven { Self::Open } else { Self::Over }
    }

    /// Takes note of a task that has ended. Answers what others are to know if they are to run it: of a `private` one nothing that it wrote.
    pub(super) fn take(&mut self, record: &TaskRecord, private: bool) -> Option<String> {
        if *self == Self::Over || record.end == TIMED_OUT || record.ran_us >= WORKS_AFTER_US {
            return None;
        }
        if succeeded(record) {
            *self = Self::Over;
            return None;
        }
        let why = told(record, if private { &[] } else { &record.stderr });
        *self = Self::Failed(why.clone());
        Some(why)
    }

    /// Whether nothing more is to begin here.
    pub(super) const fn has_failed(&self) -> bool {
        matches!(self, Self::Failed(_))
    }
}

/// What came of a task that failed, as a part of a sentence.
fn told(record: &TaskRecord, errors: &[u8]) -> String {
    let (task, code) = (record.stands_for.unwrap_or(record.index), record.code);
    let how = match record.end.as_str() {
        SIGNALLED => format!("was ended by signal {code}"),
        NOT_STARTED => "could not be started".to_owned(),
        INCOMPLETE => "left no file that was to be kept".to_owned(),
        _ => format!("exited with {code}"),
    };
    let written = String::from_utf8_lossy(errors);
    let last = written.lines().rev().map(str::trim).find(|line| !line.is_empty()).unwrap_or_default();
    // It must not steer the terminal of whoever reads it.
    let last: String = last.chars().filter(|character| !character.is_control()).collect();
    let last = cut(last.trim_end_matches('.'), LINE_BYTES_MAX);
    if last.is_empty() { format!("task {task} {how}") } else { format!("task {task} {how}: {last}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(end: &str, code: i32, stderr: &str) -> TaskRecord {
        TaskRecord { index: 3, end: end.to_owned(), code, stderr: stderr.as_bytes().to_vec(), ..TaskRecord::default() }
    }

    #[test]
    fn what_fails_before_anything_succeeds_is_for_others() {
        let mut trial = Trial::Open;
        let missing = record("exited", 127, "trying\nsh: 1: \u{1b}blender: not found.\n\n");
        assert_eq!(trial.take(&missing, false).as_deref(), Some("task 3 exited with 127: sh: 1: blender: not found"));
        assert_eq!(Trial::Open.take(&missing, true).as_deref(), Some("task 3 exited with 127"));
        assert!(trial.has_failed());
        assert_eq!(trial.take(&record(TIMED_OUT, 0, ""), false), None, "every machine would wait as long");
        assert_eq!(trial.take(&TaskRecord { ran_us: WORKS_AFTER_US, ..missing.clone() }, false), None);
        assert_eq!(trial.take(&record("exited", 0, ""), false), None);
        assert_eq!((trial.take(&missing, false), trial.has_failed()), (None, false), "it works here");
        assert_eq!(Trial::Open.take(&record(SIGNALLED, 9, ""), false).as_deref(), Some("task 3 was ended by signal 9"));
    }
}
