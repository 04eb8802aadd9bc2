//! What a task's record says of its end, and what of it is hashed.

use crate::launcher;
use matrixai_proto::v1;
use matrixai_protocol::{array::TaskResult, sha256};

/// Adds a line of ours to a task's errors.
pub(super) fn remark(record: &mut v1::TaskRecord, line: &str) {
    record.stderr_bytes += line.len() as u64 + 1;
    record.stderr.extend(line.bytes().chain([b'\n']));
}

pub(super) fn succeeded(task: &v1::TaskRecord) -> bool {
    task.end == launcher::EXITED && task.code == 0
}

/// What two honest machines agree on. Of what was not kept only the length is known, which is hashed with the rest, and so are the
/// hashes of its files. `salt` is its bundle's: the ledger shows these hashes, and a short output could be guessed.
pub(super) fn result(task: &v1::TaskRecord, salt: &[u8]) -> TaskResult {
    let end = launcher::ENDS.iter().position(|end| *end == task.end).unwrap_or(launcher::ENDS.len());
    let files: Vec<u8> = task.outputs.iter().flat_map(|file| &file.sha256).copied().collect();
    let stdout = sha256(&[salt, &task.stdout_bytes.to_le_bytes(), &task.stdout, &files]);
    TaskResult { end: u8::try_from(end).unwrap_or(u8::MAX), code: task.code, stdout }
}
