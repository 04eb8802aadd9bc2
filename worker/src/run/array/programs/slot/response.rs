//! The events that a launcher reports to the slot that supervises it.

use crate::launcher::wire::LaunchRequest;
use matrixai_proto::v1::TaskRecord;
use std::io;

/// A launcher's response about the tasks that it was given.
#[derive(Debug)]
pub(in crate::run::array::programs) enum LauncherResponse {
    /// The launcher has no tasks.
    Idle,
    /// A task has finished.
    Done(LaunchRequest, Box<TaskRecord>),
    /// A task was handed back unstarted, because the running one is slow.
    HandedBack(LaunchRequest),
    /// The launcher's container can run no more tasks and did not start these.
    Spent(Vec<LaunchRequest>),
    /// The launcher exited before finishing these tasks, of which the first may have started.
    Exited(Vec<LaunchRequest>, io::Error),
}
