//! The reasons for which a step of a claim ends without outputs.

use matrixai_kernels::Stopped;

/// A reason that has nothing to do with the claim for which a computation has not finished.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Interruption {
    #[error("the computation was cancelled")]
    Stopped,
    #[error("an input of the disputed computation is not available")]
    MissingInput,
    #[error("{0}")]
    Host(String),
}

/// The reason why a step has no outputs.
#[derive(Debug)]
pub(crate) enum Halt {
    /// The inputs are invalid on every machine, so no claim about them holds.
    Failed,
    Interrupted(Interruption),
    /// The player has its move or the referee its finding, so the remaining steps do not matter.
    Finished,
}

impl From<Stopped> for Halt {
    fn from(Stopped: Stopped) -> Self {
        Self::Interrupted(Interruption::Stopped)
    }
}

pub(crate) const MISSING: Halt = Halt::Interrupted(Interruption::MissingInput);

pub(crate) type Computed<T> = Result<T, Halt>;
