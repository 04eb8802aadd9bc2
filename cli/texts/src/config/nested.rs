//! Finds the decoder in the `config.json` of a multimodal model, which has it as its `text_config`.

use super::{refusals, remaining::check_remaining};
use crate::{
    entries::Entries,
    error::{Result, TextError, quoted},
};
use matrixai_model::families::{FAMILIES, ModelFamily};
use serde_json::{Map, Value};

pub(super) const TEXT_CONFIG: &str = "text_config";
pub(super) const TIED: &str = "tie_word_embeddings";
/// The entries beside `text_config` that describe only the vision and audio towers and their
/// projectors, or repeat a size of the decoder for other programs.
const IGNORED: &str = "audio_config hidden_size image_seq_length multimodal_projector_bias \
    projector_hidden_act spatial_merge_size vision_config vision_feature_layer \
    vision_feature_select_strategy vocab_size";

/// Checks the outer entries of a multimodal model of this type, and returns the family and the
/// entries of its decoder.
pub(super) fn decoder_entries(
    mut outer: Entries,
    multimodal_type: &str,
) -> Result<(&'static ModelFamily, Entries)> {
    let mut text = outer.group(TEXT_CONFIG)?;
    if text.is_empty() {
        return Err(TextError::new(format!("`{TEXT_CONFIG}` is missing")));
    }
    // Version 5 of `transformers` reads and writes the outer flag. The configs of version 4 may
    // have only the inner one, which decides there.
    text.extend(outer.flag(TIED)?.map(|tied| (TIED.to_owned(), tied.into())));
    let mut text = Entries::from(text);
    let named = text.text("model_type")?;
    let candidates = FAMILIES.iter().filter(|of| of.multimodal_type == Some(multimodal_type));
    let is_named = |of: &&ModelFamily| {
        named.as_deref().is_none_or(|name| name == of.model_type || name == multimodal_type)
    };
    let Some(family) = candidates.clone().find(is_named) else {
        let known: Vec<_> = candidates.map(|family| family.model_type).collect();
        return Err(TextError::new(format!(
            "in `{TEXT_CONFIG}`, `model_type` is {:?}; the supported types in {multimodal_type} \
             are {}",
            quoted(&named.unwrap_or_default()),
            known.join(", ")
        )));
    };
    refusals::refuse_variants(&mut outer)?;
    for name in IGNORED.split(' ').chain(family.ignored.iter().copied()) {
        outer.take(name);
    }
    check_remaining(outer)?;
    Ok((family, text))
}

/// Adds the entries of a config's `text_config` that the config itself does not set. `transformers`
/// finds token ids and generation settings in this order.
pub(crate) fn with_text_entries(mut config: Map<String, Value>) -> Map<String, Value> {
    if let Some(Value::Object(text)) = config.get(TEXT_CONFIG).cloned() {
        config.retain(|_, value| !value.is_null());
        for (name, value) in text {
            config.entry(name).or_insert(value);
        }
    }
    config
}
