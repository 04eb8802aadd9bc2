//! The reasons that records cannot be read or written.

use crate::files::FilesError;
use matrixai_state::records::BadRecord;
use tonic::{Code, Status};

/// The reason that records cannot be read or written.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RecordError {
    /// The answer depends on tiles that this coordinator lacks so far.
    #[error(
        "this coordinator is still fetching or repairing the records of old jobs: try again \
         shortly. If this lasts, an operator must start the coordinators that are down, or import \
         the records from a backup"
    )]
    Fetching,
    /// The answer depends on tiles that no coordinator has.
    #[error(
        "the cluster has lost some records of old jobs, and this request may need one of them: an \
         operator can restore them from a backup"
    )]
    Lost,
    /// A file does not have the contents that were written.
    #[error("{0}")]
    Damaged(String),
    #[error(transparent)]
    File(#[from] FilesError),
}

impl RecordError {
    /// Whether a file has to be replaced, because reading it again would not help.
    pub(super) fn is_damage(&self) -> bool {
        match self {
            Self::Damaged(_) | Self::File(FilesError::Missing { .. }) => true,
            Self::File(error) => error.is_damage(),
            Self::Fetching | Self::Lost => false,
        }
    }
}

impl From<BadRecord> for RecordError {
    fn from(error: BadRecord) -> Self {
        Self::Damaged(error.to_string())
    }
}

impl From<prost::DecodeError> for RecordError {
    fn from(error: prost::DecodeError) -> Self {
        Self::Damaged(format!("a record cannot be decoded: {error}"))
    }
}

/// The caller learns that another coordinator may answer, but not the paths of this one's files.
impl From<RecordError> for Status {
    fn from(error: RecordError) -> Self {
        match error {
            RecordError::Fetching => Self::unavailable(error.to_string()),
            RecordError::Lost => Self::new(Code::DataLoss, error.to_string()),
            RecordError::Damaged(_) | RecordError::File(_) => {
                tracing::error!(%error, "cannot read records");
                Self::unavailable("this coordinator cannot read its records: see its log")
            }
        }
    }
}
