//! Merges an adapter into its base model in memory, so that another adapter can build on both.

use matrixai_language::transformer::Transformer;
use matrixai_model::{ModelLoadError, WeightFile};
use matrixai_protocol::language::{BaseModel, Decoder, LanguageSpec, Lora};

/// Estimates the memory that merging an adapter needs: the merged file in f32, and one matrix with
/// its change. The base model is read once from its mapped files, whose pages can be reclaimed.
#[must_use]
pub fn merge_bytes(decoder: &Decoder) -> u64 {
    let matrices = decoder.layer_shapes(decoder.all_layers()).flat_map(|shape| shape.projections);
    let sizes = matrices.map(|(_, (inputs, outputs))| u64::from(inputs) * u64::from(outputs));
    let embedded = decoder.width.max(decoder.layers * decoder.features.extensions.per_layer_width);
    let largest = sizes.fold(u64::from(decoder.vocabulary) * u64::from(embedded), u64::max);
    4 * (decoder.parameters() + 2 * largest)
}

/// Returns the same weights as `matrixai train --merge`.
pub(crate) fn merged(
    decoder: &Decoder,
    (base, weights): (&BaseModel, &[WeightFile]),
    (lora, adapter): (&Lora, Option<&WeightFile>),
) -> Result<WeightFile, ModelLoadError> {
    let untrained = LanguageSpec::untrained(decoder.clone(), Some(lora.clone()));
    let spec = LanguageSpec { base: Some(base.clone()), ..untrained };
    let model = Transformer::from_files(&spec, weights, adapter, &[0; 32], 1)?;
    Ok(model.to_merged_decoder().into())
}
