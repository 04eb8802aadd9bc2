//! The reasons why the worker cannot complete an assignment.

use crate::{artifacts::ArtifactError, compute::Stopped};
use matrixai_devices::DeviceError;
use matrixai_protocol::Hash;
use std::fmt;

/// The reason why an assignment could not be completed.
#[derive(Debug)]
pub(super) enum Failure {
    Stopped,
    /// The assignment's input is invalid, which is the job's fault.
    BadData(String),
    /// The input is invalid for a reason that contains no private data, and that is reported even for an encrypted job.
    Rejected(&'static str),
    /// Another member of a training job reported a false delta, given by its virtual
    /// worker and hash.
    FalseDelta(u32, Hash),
    /// An artifact could not be downloaded.
    LostInput(ArtifactError),
    /// An error that is this machine's fault.
    Internal(String),
    /// A cached file has changed since it was verified, so the results that used it are discarded.
    DamagedFile,
    /// This machine could not store a job's bundle, or start its container or launcher, before any
    /// code of the job had run here.
    CannotStart(String),
    /// The machines of a gang cannot connect to each other, so none of its tasks has started here.
    Unreachable(String),
    /// The lease started before this worker did, so a previous worker was interrupted while running
    /// it.
    Crashed,
    /// An array job's program failed on this machine, where none of its tasks has succeeded.
    Program(String),
}

impl Failure {
    pub(super) fn bad_data(reason: impl fmt::Display) -> Self {
        Self::BadData(reason.to_string())
    }

    pub(super) fn from_download(error: ArtifactError) -> Self {
        match error {
            ArtifactError::TooLarge { .. } => Self::bad_data(error),
            ArtifactError::Disk(error) => Self::internal(error),
            error => Self::LostInput(error),
        }
    }

    /// Turns the machine's own fault into one that refunds the renter, because none of the lease's
    /// code has run.
    pub(super) fn before_start(self) -> Self {
        if let Self::Internal(reason) = self { Self::CannotStart(reason) } else { self }
    }

    pub(super) fn internal(reason: impl fmt::Display) -> Self {
        Self::Internal(reason.to_string())
    }
}

impl From<matrixai_kernels::Stopped> for Failure {
    fn from(_: matrixai_kernels::Stopped) -> Self {
        Self::Stopped
    }
}

/// A GPU that fails gives its work back, and has signed nothing wrong.
impl From<DeviceError> for Failure {
    fn from(error: DeviceError) -> Self {
        Self::internal(error)
    }
}

impl From<Stopped> for Failure {
    fn from(Stopped: Stopped) -> Self {
        Self::Stopped
    }
}

impl From<matrixai_encryption::Tampered> for Failure {
    fn from(_: matrixai_encryption::Tampered) -> Self {
        Self::Rejected(
            "its encrypted data was changed, replaced or truncated on the way to the machine",
        )
    }
}
