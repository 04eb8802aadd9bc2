//! Determines whether an array job's program works on this machine. Until a task has succeeded
//! here, a failure may be due to something that this machine lacks, so the task is returned for
//! other machines to run, as long as there are any.

use super::outcome::succeeded;
use crate::{agent::Array, text::truncate};
use matrixai_proto::v1::TaskRecord;
use matrixai_tasks::outcomes::{INCOMPLETE, NOT_STARTED, SIGNALLED, TIMED_OUT};

/// A task that ran for this many microseconds evidently can run here, and would take as long to
/// fail on any other machine.
const WORKS_AFTER_US: u64 = 600_000_000;
/// The maximum number of bytes of a task's last error line that are reported.
const LINE_BYTES_MAX: usize = 160;

/// The evidence so far on whether an array job's program works on this machine.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) enum Trial {
    /// A task has succeeded here, or no other machine could run the job.
    #[default]
    Over,
    /// No task of the job has finished on this machine yet.
    Open,
    /// No task of the job has succeeded on this machine. The value describes the last failure.
    Failed(String),
}

/// What the public ledger may learn about a job's failed task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Disclosure {
    /// The task, its exit status and its last error line.
    LastLine,
    /// The task and its exit status.
    Status,
    /// Only the fact of the failure.
    Nothing,
}

impl Disclosure {
    pub(super) fn of(array: &Array) -> Self {
        match (array.is_encrypted, array.private_vault()) {
            (true, _) => Self::Nothing,
            (false, Some(_)) => Self::Status,
            (false, None) => Self::LastLine,
        }
    }
}

impl Trial {
    pub(super) const fn of(array: &Array) -> Self {
        if array.unproven { Self::Open } else { Self::Over }
    }

    /// Records a finished task. Returns a description of the failure if the task should be returned
    /// to the scheduler.
    pub(super) fn record_result(
        &mut self,
        record: &TaskRecord,
        disclosure: Disclosure,
    ) -> Option<String> {
        if *self == Self::Over || record.end == TIMED_OUT || record.ran_us >= WORKS_AFTER_US {
            return None;
        }
        if succeeded(record) {
            *self = Self::Over;
            return None;
        }
        let reason = match disclosure {
            Disclosure::LastLine => describe_failure(record, &record.stderr),
            Disclosure::Status => describe_failure(record, &[]),
            Disclosure::Nothing => "a task of the encrypted job failed".to_owned(),
        };
        *self = Self::Failed(reason.clone());
        Some(reason)
    }

    /// Whether the trial has failed, so that no more tasks start here.
    pub(super) const fn has_failed(&self) -> bool {
        matches!(self, Self::Failed(_))
    }
}

/// Describes a task's failure as a sentence fragment.
fn describe_failure(record: &TaskRecord, errors: &[u8]) -> String {
    let (task, code) = (record.stands_for.unwrap_or(record.index), record.code);
    let how = match record.end.as_str() {
        SIGNALLED => format!("was ended by signal {code}"),
        NOT_STARTED => "could not be started".to_owned(),
        INCOMPLETE => "produced none of the files that were to be saved".to_owned(),
        _ => format!("exited with {code}"),
    };
    let written = String::from_utf8_lossy(errors);
    let last =
        written.lines().rev().map(str::trim).find(|line| !line.is_empty()).unwrap_or_default();
    // Strip control characters, so that the output cannot control the reader's terminal.
    let last: String = last.chars().filter(|character| !character.is_control()).collect();
    let last = truncate(last.trim_end_matches('.'), LINE_BYTES_MAX);
    if last.is_empty() {
        format!("task {task} {how}")
    } else {
        format!("task {task} {how}: {last}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(end: &str, code: i32, stderr: &str) -> TaskRecord {
        TaskRecord {
            index: 3,
            end: end.to_owned(),
            code,
            stderr: stderr.as_bytes().to_vec(),
            ..TaskRecord::default()
        }
    }

    #[test]
    fn failures_before_the_first_success_are_returned() {
        let mut trial = Trial::Open;
        let missing = record("exited", 127, "trying\nsh: 1: \u{1b}blender: not found.\n\n");
        assert_eq!(
            trial.record_result(&missing, Disclosure::LastLine).as_deref(),
            Some("task 3 exited with 127: sh: 1: blender: not found")
        );
        assert_eq!(
            Trial::Open.record_result(&missing, Disclosure::Status).as_deref(),
            Some("task 3 exited with 127")
        );
        assert!(trial.has_failed());
        assert_eq!(
            trial.record_result(&record(TIMED_OUT, 0, ""), Disclosure::LastLine),
            None,
            "a timeout would occur on every machine"
        );
        assert_eq!(
            trial.record_result(
                &TaskRecord { ran_us: WORKS_AFTER_US, ..missing.clone() },
                Disclosure::LastLine
            ),
            None
        );
        assert_eq!(
            Trial::Open.record_result(&missing, Disclosure::Nothing).as_deref(),
            Some("a task of the encrypted job failed")
        );
        assert_eq!(trial.record_result(&record("exited", 0, ""), Disclosure::LastLine), None);
        assert_eq!(
            (trial.record_result(&missing, Disclosure::LastLine), trial.has_failed()),
            (None, false),
            "it works here"
        );
        assert_eq!(
            Trial::Open.record_result(&record(SIGNALLED, 9, ""), Disclosure::LastLine).as_deref(),
            Some("task 3 was ended by signal 9")
        );
    }
}
