//! Describes a Llama-style decoder as the entries of a `config.json`, in the format of
//! `transformers` 4, which version 5 also reads.

use super::rope::{self, FULL, SLIDING};
use matrixai_model::families::{BiasRule, FAMILIES, ModelFamily, PartialRope, WindowRule};
use matrixai_protocol::language::{AttentionKind, Decoder, DecoderFeatures, E12, Projection};
use serde_json::{Value, json};

/// Returns the entries that describe the decoder's blocks. If no family has the decoder's
/// combination of features, the type is `unknown`, so that no program loads a different model.
pub(super) fn entries(decoder: &Decoder) -> Value {
    let kinds = decoder.attention_kinds();
    let layers: Vec<_> =
        (0..decoder.layers as usize).map(|i| &kinds[decoder.layer_kind(i)]).collect();
    let Some(family) = FAMILIES.iter().find(|one| describes(one, decoder, &layers)) else {
        return json!({ "model_type": "unknown" });
    };
    let (activation, [function, _]) = family.block.activation();
    let mut config = json!({
        "model_type": family.model_type, "architectures": [family.class], activation: function,
        "max_position_embeddings": decoder.positions, "hidden_size": decoder.width, "num_hidden_layers": decoder.layers,
        "num_attention_heads": decoder.heads, "num_key_value_heads": decoder.key_heads, "head_dim": decoder.head_width,
        "intermediate_size": decoder.inner, "rms_norm_eps": decoder.norm_epsilon_e12 as f64 / E12 as f64,
        "rope_theta": decoder.rotary_base as f64,
        "attention_bias": decoder.biased.contains(&Projection::Query), "mlp_bias": decoder.biased.contains(&Projection::Up),
    });
    let window = layers.iter().map(|kind| kind.window).max().filter(|window| *window > 0);
    let mut is_sliding: Vec<bool> = layers.iter().map(|kind| kind.window > 0).collect();
    let mut rotated = layers.iter().find(|kind| kind.rotary_width > 0);
    if family.local_rope_theta.is_some() {
        // A layer can have the local base frequency without a window that takes effect.
        is_sliding = layers
            .iter()
            .map(|kind| kind.window > 0 || kind.rotary_base != decoder.rotary_base)
            .collect();
        let first = |sliding| is_sliding.iter().position(|one| *one == sliding).map(|i| &layers[i]);
        config["rope_local_base_freq"] =
            json!(first(true).map_or(decoder.rotary_base, |kind| kind.rotary_base) as f64);
        config["sliding_window"] = json!(window.unwrap_or(decoder.positions));
        rotated = first(false);
    } else if matches!(family.windows, WindowRule::All { .. }) {
        config["sliding_window"] = json!(window);
    } else if window.is_some() {
        (config["sliding_window"], config["use_sliding_window"]) = (json!(window), json!(true));
    }
    let is_implied = match family.windows {
        WindowRule::All { .. } | WindowRule::Optional { .. } => {
            is_sliding.iter().all(|one| *one == is_sliding[0])
        }
        WindowRule::Pattern { .. } => false,
        WindowRule::None | WindowRule::Later { .. } | WindowRule::WithoutRope => window.is_none(),
    };
    if !is_implied {
        config["layer_types"] =
            is_sliding.iter().map(|&one| if one { SLIDING } else { FULL }).collect();
    }
    if let Some(scaling) = rotated.and_then(|kind| rope::parameters(kind, decoder.positions)) {
        config["rope_scaling"] = scaling;
    }
    if let Some(kind) = rotated.filter(|kind| kind.rotary_width < decoder.head_width) {
        // Readers round the rotary width down, so the fraction must not fall just short of it.
        let [rotary, head] = [kind.rotary_width, decoder.head_width].map(f64::from);
        let fraction = rotary / head;
        config["partial_rotary_factor"] =
            json!(if head * fraction < rotary { fraction.next_up() } else { fraction });
    }
    if family.original_positions.is_some() {
        config["original_max_position_embeddings"] = json!(decoder.positions);
    }
    if family.score_width.is_some() {
        let width = decoder.features.score_width;
        config["query_pre_attn_scalar"] =
            json!(if width == 0 { decoder.head_width } else { width });
    }
    if family.no_rope_interval.is_some() {
        config["no_rope_layers"] =
            layers.iter().map(|kind| u32::from(kind.rotary_width > 0)).collect();
    }
    config
}

/// Whether the family has entries for everything that the decoder's layers do.
fn describes(family: &ModelFamily, decoder: &Decoder, layers: &[&AttentionKind]) -> bool {
    let biased = |projection| decoder.biased.contains(&projection);
    let has_qwen2_biases = biased(Projection::Query) && !biased(Projection::Output);
    let has_biases = match family.biases {
        BiasRule::None => decoder.biased.is_empty(),
        BiasRule::QueryKeyValue => has_qwen2_biases,
        BiasRule::Attention { .. } => !has_qwen2_biases && !biased(Projection::Up),
        BiasRule::AttentionAndMlp => !has_qwen2_biases,
    };
    let has_kind = |kind: &&AttentionKind| {
        let has_rope = match kind.rotary_width {
            0 => family.no_rope_interval.is_some(),
            width => {
                width == decoder.head_width
                    || matches!(family.partial_rope, PartialRope::Leading { .. })
            }
        };
        has_rope && (kind.window == 0 || family.windows != WindowRule::None)
    };
    let flags = DecoderFeatures {
        score_width: 0,
        attention_kinds: Vec::new(),
        layer_kinds: Vec::new(),
        ..decoder.features.clone()
    };
    // Only models that were trained from scratch are written, and these have neither experts nor
    // extensions.
    family.block.features() == flags
        && !decoder.is_extended()
        && family.mixture.is_none()
        && (decoder.features.score_width == 0 || family.score_width.is_some())
        && has_biases
        && layers.iter().all(has_kind)
}
