//! The refusals of models and checkpoints that MatrixAI cannot compute, each with its advice.

use crate::{
    entries::Entries,
    error::{Result, TextError, quoted},
};
use matrixai_model::families::{FAMILIES, ModelFamily};
use serde_json::{Value, json};

pub(super) const LOGIT_CAP: &str = "final_logit_softcapping";
pub(super) const QUANTISATION: &str = "quantization_config";

fn encoder_types() -> String {
    matrixai_model::encoder::ENCODER_TYPES.map(|(name, _)| name).join(", ")
}

/// Refuses the kinds of model that are not supported, by the entries that reveal them.
pub(super) fn refuse_kinds(entries: &mut Entries, family: Option<&ModelFamily>) -> Result<()> {
    let mut multimodal: Vec<_> = FAMILIES.iter().filter_map(|of| of.multimodal_type).collect();
    multimodal.sort_unstable();
    multimodal.dedup();
    let multimodal = format!("multimodal models of types other than {}", multimodal.join(", "));
    let kinds: [(&str, &[&str]); 3] = [
        (&multimodal, &["vision_config", "audio_config", "audio_processor", "text_config"]),
        (
            "mixture-of-experts models with shared experts in this form",
            &["n_routed_experts", "n_shared_experts"],
        ),
        ("models of this type with soft-capping", &["attn_logit_softcapping", LOGIT_CAP]),
    ];
    let is_read = |name: &str| name == LOGIT_CAP && family.is_some_and(|of| of.caps_logits);
    for (models, names) in kinds {
        if let Some(name) = names.iter().find(|name| !is_read(name) && entries.take(name).is_some())
        {
            return Err(TextError::new(format!("`{name}` is set, but {models} are not supported")));
        }
    }
    Ok(())
}

/// Refuses quantised checkpoints and bidirectional attention.
pub(super) fn refuse_variants(entries: &mut Entries) -> Result<()> {
    // MLX writes the second name.
    for name in [QUANTISATION, "quantization"] {
        if let Some(settings) = entries.take(name) {
            return Err(quantised(name, &settings));
        }
    }
    // With "vision", only the tokens of an image see each other.
    let causal = [
        ("use_bidirectional_attention", vec![json!(false), json!("vision")]),
        ("is_causal", vec![json!(true)]),
    ];
    for (name, accepted) in causal {
        if let Some(value) = entries.take(name).filter(|value| !accepted.contains(value)) {
            return Err(TextError::new(format!(
                "`{name}` is {}, but a decoder with bidirectional attention is not supported: use \
                 a model that generates text, or an encoder for embeddings ({})",
                quoted(&value.to_string()),
                encoder_types()
            )));
        }
    }
    Ok(())
}

/// Builds the error for a checkpoint that has these settings of quantisation in the entry `name`.
pub(super) fn quantised(name: &str, settings: &Value) -> TextError {
    let method =
        settings["quant_method"].as_str().map(|method| format!(" with {}", quoted(method)));
    TextError::new(format!(
        "`{name}` shows that the weights are quantised{}, which is not supported in this model's \
         safetensors files: use its BF16 checkpoint, or a GGUF file for quantised weights",
        method.unwrap_or_default()
    ))
}

pub(super) fn unknown_type(name: &str) -> TextError {
    let mut known = vec!["gpt2"];
    for name in FAMILIES.iter().flat_map(|of| [Some(of.model_type), of.multimodal_type]).flatten() {
        if !known.contains(&name) {
            known.push(name);
        }
    }
    TextError::new(format!(
        "`model_type` is {:?}; the supported types are {}, and only for embeddings and reranking \
         {}",
        quoted(name),
        known.join(", "),
        encoder_types()
    ))
}
