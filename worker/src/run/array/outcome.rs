//! Interprets a task's outcome, and computes the hashed part of its record.

use matrixai_proto::v1;
use matrixai_protocol::{array::TaskResult, sha256};
use matrixai_tasks::outcomes::{EXITED, INCOMPLETE, NOT_STARTED, SIGNALLED, TIMED_OUT};

/// The final outcomes of a task, ordered by their numbers in a chunk's hash.
const FINAL_OUTCOMES: [&str; 5] = [EXITED, SIGNALLED, TIMED_OUT, NOT_STARTED, INCOMPLETE];

/// Appends a message from the worker to a task's standard error.
pub(super) fn append_stderr(record: &mut v1::TaskRecord, line: &str) {
    record.stderr_bytes += line.len() as u64 + 1;
    record.stderr.extend(line.bytes().chain(*b"\n"));
}

pub(super) fn succeeded(task: &v1::TaskRecord) -> bool {
    task.end == EXITED && task.code == 0
}

/// Returns the result on which two honest machines agree. Its hash covers the length and inlined
/// beginning of standard output, and the hashes of the output files. `salt` comes from the job's
/// bundle, because the ledger publishes these hashes and a short output could be guessed.
pub(super) fn result(task: &v1::TaskRecord, salt: &[u8]) -> TaskResult {
    let end =
        FINAL_OUTCOMES.iter().position(|end| *end == task.end).unwrap_or(FINAL_OUTCOMES.len());
    let files: Vec<u8> = task.outputs.iter().flat_map(|file| &file.sha256).copied().collect();
    let stdout =
        sha256(&[salt, &task.blinding, &task.stdout_bytes.to_le_bytes(), &task.stdout, &files]);
    TaskResult { end: u8::try_from(end).unwrap_or(u8::MAX), code: task.code, stdout }
}
