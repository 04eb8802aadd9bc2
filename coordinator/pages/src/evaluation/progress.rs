//! The state of an evaluation, which the site remembers between two requests.

use crate::host::CheckpointFit;
use std::sync::Arc;

/// How far the evaluation of a job is.
#[derive(Debug, Clone)]
pub(crate) enum Evaluation {
    Running,
    /// Empty where the data is too large or cannot be read.
    Done(Arc<[CheckpointFit]>),
}
