//! Builds the records of tasks that run inside the worker, without a process.

use super::texts::TaskInput;
use matrixai_proto::v1;
use matrixai_tasks::outcomes::EXITED;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::time::Instant;

/// The start time of a task that runs without a process.
pub(super) struct TaskStart {
    unix: Duration,
    from: Instant,
}

impl TaskStart {
    pub(super) fn now() -> Self {
        Self {
            unix: SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default(),
            from: Instant::now(),
        }
    }

    /// Returns the record of a task that succeeded with this standard output.
    pub(super) fn into_record(self, task: &TaskInput, stdout: Vec<u8>) -> v1::TaskRecord {
        let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        v1::TaskRecord {
            index: task.index,
            attempt: 1,
            end: EXITED.to_owned(),
            started_us: micros(self.unix),
            ran_us: micros(self.from.elapsed()),
            stdout_bytes: stdout.len() as u64,
            stdout,
            stands_for: task.stands_for,
            ..v1::TaskRecord::default()
        }
    }
}
