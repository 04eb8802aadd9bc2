//! The state of an evaluation, which the site remembers between two requests.

use crate::host::CheckpointFit;
use std::sync::Arc;

/// The progress of evaluating the model that a job trained.
#[derive(Debug, Clone)]
pub(crate) enum Evaluation {
    Running,
    /// The results, which are empty if the data is too large or cannot be read.
    Done(Arc<[CheckpointFit]>),
}
