//! The error type for preparing a job, which distinguishes a fault of the lease from a fault of the
//! job.

use crate::run::failure::Failure;
use std::io;

/// An error in preparing a job's files, secrets or container on this machine.
#[derive(Debug)]
pub(super) enum PrepareError {
    /// The error fails only this lease, and another lease may try to prepare the job again.
    Lease(Failure),
    /// The job itself is at fault, so its tasks fail. The reason becomes `PreparedJob::obstacle`.
    Tasks(String),
}

impl From<Failure> for PrepareError {
    fn from(failure: Failure) -> Self {
        Self::Lease(failure)
    }
}

impl From<io::Error> for PrepareError {
    fn from(error: io::Error) -> Self {
        Self::Tasks(error.to_string())
    }
}
