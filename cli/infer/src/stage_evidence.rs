//! The limit on the context of a model in stages whose hidden states are unusually wide.

use matrixai_answers::{ModelShape, PinnedModel};
use matrixai_client::{Error, Result};

/// The size of the hidden states that a stage's evidence can hold. A verifier reads at most 1 GiB, of which
/// the request takes a little.
const HIDDEN_BYTES_MAX: usize = (1 << 30) - (8 << 20);

/// Refuses a decoder with channels if a sequence of its full context could not be checked. Models without
/// channels keep the contexts that earlier releases have accepted.
pub(crate) fn check(model: &PinnedModel) -> Result<()> {
    let ModelShape::Decoder(decoder) = &model.shape else { return Ok(()) };
    let tokens_max = HIDDEN_BYTES_MAX / (size_of::<f32>() * model.shape.width());
    if model.training.is_some()
        || decoder.stream_width() == decoder.width
        || model.context <= tokens_max
    {
        return Ok(());
    }
    Err(Error::usage(format!(
        "in stages, this model's answers can be verified only up to {tokens_max} tokens, but the context is {}: \
         lower it with --context",
        model.context
    )))
}
