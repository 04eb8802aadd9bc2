//! The error type of the artifact store.

use super::disk::DiskError;

/// The reason that an artifact could not be stored or retrieved.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ArtifactError {
    /// This coordinator's disk store refused the operation or failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The sender violated the upload protocol.
    #[error("{0}")]
    Protocol(&'static str),
    /// The sender's stream failed or timed out.
    #[error(
        "the upload was interrupted: {0}; query the artifact's status and resume from the \
         reported offset"
    )]
    Interrupted(String),
    /// The limit on concurrent transfers has been reached.
    #[error("this coordinator has reached its limit of concurrent {0}: try again shortly")]
    Busy(&'static str),
    /// The artifact is stored locally but not yet on a quorum.
    #[error(
        "the artifact reached only {replicas} of the {quorum} coordinators required: upload it \
         again ({reason})"
    )]
    NoQuorum {
        /// The number of coordinators that hold the artifact.
        replicas: u32,
        /// The number of coordinators that must hold the artifact.
        quorum: u32,
        /// The error from the last peer that failed.
        reason: String,
    },
    /// A majority of coordinators lacks the artifact, so it was never stored or has been deleted.
    #[error("no reachable coordinator has the artifact {0}")]
    Unknown(String),
    /// No reachable coordinator has the artifact, but an unreachable one might.
    #[error("the coordinators that may have the artifact {0} are not responding: try again")]
    Unanswered(String),
    /// The records that say which artifacts old jobs need cannot be read.
    #[error("{0}")]
    Records(String),
    /// The runtime is stopping.
    #[error("this coordinator is stopping")]
    Stopping,
}

impl From<crate::records::RecordError> for ArtifactError {
    fn from(error: crate::records::RecordError) -> Self {
        Self::Records(error.to_string())
    }
}
