//! The errors of loading a model.

use crate::plan::HEAD_NAME;
use matrixai_kernels::gpu::exact::DeviceError;

/// The maximum length of text from a file that an error quotes.
const QUOTED_CHARS_MAX: usize = 200;

/// The reason why a model cannot be built from a spec and its weight files.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ModelLoadError {
    #[error("the model cannot be built: {0}")]
    Spec(String),
    #[error("the model's {0} parameters do not fit in this machine's memory")]
    Memory(u64),
    #[error("a weights file is not a valid safetensors file: {0}")]
    File(String),
    #[error("the GGUF file cannot be used: {0}")]
    Gguf(String),
    #[error("tensor `{0}` is missing")]
    Missing(String),
    #[error("tensor `{0}` does not belong to this model")]
    Unknown(String),
    #[error("tensor `{0}` occurs twice")]
    Duplicate(String),
    #[error("tensor `{name}` has the shape {found}, but the model needs {wanted:?}")]
    Shape { name: String, found: String, wanted: Vec<usize> },
    #[error("tensor `{name}` has numbers of type {dtype}; only F32, F16 and BF16 are read")]
    Dtype { name: String, dtype: String },
    #[error("tensor `{0}` has a weight that is NaN or infinite")]
    NotFinite(String),
    #[error("tensor `{HEAD_NAME}` differs from the embedding, although the model ties them")]
    Untied,
    #[error(
        "tensor `{0}` is quantised differently from the other experts of its layer, which GPUs do \
         not support: run this model on the CPU"
    )]
    MixedExperts(String),
    #[error(transparent)]
    Device(#[from] DeviceError),
}

/// Shortens text from a file for an error message, and replaces its control characters.
pub(crate) fn quoted(text: &str) -> String {
    text.chars()
        .take(QUOTED_CHARS_MAX)
        .map(|c| if c.is_control() { char::REPLACEMENT_CHARACTER } else { c })
        .collect()
}
