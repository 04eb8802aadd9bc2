//! The final outcomes of a task, as its record names them.

use matrixai_proto::v1::TaskRecord;

/// The program exited by itself.
pub const EXITED: &str = "exited";
/// A signal or a trap ended the program.
pub const SIGNALLED: &str = "signalled";
/// The program exceeded its time limit or its fuel.
pub const TIMED_OUT: &str = "timed_out";
/// The program could not be started.
pub const NOT_STARTED: &str = "not_started";
/// The task exited with 0, but a requested output file or part of its standard input is missing.
pub const INCOMPLETE: &str = "incomplete";

/// Returns the record of a task whose program could not be started.
pub fn not_started(record: TaskRecord, reason: &str) -> TaskRecord {
    let stderr = format!("{reason}\n").into_bytes();
    let stderr_bytes = stderr.len() as u64;
    TaskRecord { end: NOT_STARTED.to_owned(), stderr, stderr_bytes, ..record }
}
