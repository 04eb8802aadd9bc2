//! The reasons for which an engine or an encoder refuses its input.

use matrixai_kernels::{Stopped, gpu::exact::DeviceError};

/// The reason why limits, a request or a text were refused.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum InferenceError {
    #[error("the limit `{0}` must be at least 1")]
    ZeroLimit(&'static str),
    #[error("the KV cache has a budget of {bytes} bytes, but this model needs at least {needed}")]
    KvCacheTooSmall { bytes: u64, needed: u64 },
    #[error("the engine needs all layers of the model, but only some of them are loaded")]
    PartialModel,
    #[error("a stage must have only some of the model's layers")]
    WholeModel,
    #[error("the stage has no such sequence, or cannot take this input for it")]
    UnexpectedInput,
    #[error("the KV cache is full")]
    KvCacheFull,
    #[error("the input has no tokens")]
    EmptyInput,
    #[error("the input has {tokens} tokens, but at most {max} fit in the context")]
    InputTooLong { tokens: usize, max: usize },
    #[error("token id {id} is outside the model's vocabulary of {vocabulary} tokens")]
    UnknownToken { id: u32, vocabulary: u32 },
    #[error("the adapter does not belong to this model")]
    UnknownAdapter,
    /// `name` is the name of a field of [`crate::Sampling`].
    #[error("`{name}` is {value}, and must be {min} to {max}")]
    OutOfRange { name: &'static str, value: f64, min: f64, max: f64 },
    #[error("the model's output is NaN or infinite, so its weights are probably damaged")]
    NotFinite,
    #[error("the computation was cancelled")]
    Stopped,
    #[error(transparent)]
    Device(#[from] DeviceError),
}

impl From<Stopped> for InferenceError {
    fn from(_: Stopped) -> Self {
        Self::Stopped
    }
}

/// Checks that an input has 1 to `max` tokens, all of which are in the vocabulary.
pub(crate) fn check_input(ids: &[u32], max: usize, vocabulary: u32) -> Result<(), InferenceError> {
    match ids.len() {
        0 => Err(InferenceError::EmptyInput),
        tokens if tokens > max => Err(InferenceError::InputTooLong { tokens, max }),
        _ => ids.iter().try_for_each(|id| check_token(*id, vocabulary)),
    }
}

pub(crate) const fn check_token(id: u32, vocabulary: u32) -> Result<(), InferenceError> {
    if id < vocabulary { Ok(()) } else { Err(InferenceError::UnknownToken { id, vocabulary }) }
}
