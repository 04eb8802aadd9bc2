//! Reads the `config.json` of a Llama-style model according to its entry in the table of model
//! types.

use super::{
    model_types::{Biases, MixtureDefaults, ModelType, Windows},
    rope::{self, FULL, SLIDING},
};
use crate::{
    entries::{Entries, unsupported},
    error::{Result, TextError},
};
use matrixai_protocol::language::{AttentionKind, Decoder, Experts, Family, Projection};
use serde_json::{Value, json};

pub(super) fn read(entries: &mut Entries, model_type: &ModelType) -> Result<Decoder> {
    let (activation, accepted) = model_type.block.activation();
    entries.require_one_of(activation, &accepted.map(Value::from))?;
    let (width, heads) = (
        entries.required_integer("hidden_size")?,
        entries.required_integer("num_attention_heads")?,
    );
    let mut decoder = Decoder {
        family: Family::Llama,
        vocabulary: entries.required_integer("vocab_size")?,
        positions: entries.integer("max_position_embeddings")?.unwrap_or(model_type.positions),
        width,
        layers: entries.required_integer("num_hidden_layers")?,
        heads,
        key_heads: entries
            .nullable_integer("num_key_value_heads", model_type.key_heads)?
            .unwrap_or(heads),
        head_width: entries
            .nullable_integer("head_dim", model_type.head_width)?
            .unwrap_or(width / heads.max(1)),
        inner: entries.required_integer("intermediate_size")?,
        norm_epsilon_e12: entries.e12("rms_norm_eps")?.unwrap_or(model_type.norm_epsilon_e12),
        rotary_base: model_type.rope_theta,
        biased: biased(entries, model_type.biases)?,
        tied: entries.flag("tie_word_embeddings")?.unwrap_or(model_type.tied),
        features: model_type.block.features(),
    };
    if let Some(defaults) = model_type.mixture {
        read_experts(entries, defaults, &mut decoder)?;
    }
    // The dimensions are validated first, because they give the lengths of the lists below.
    decoder.validate().map_err(TextError::new)?;
    if let Some(default) = model_type.score_width {
        match entries.integer("query_pre_attn_scalar")?.unwrap_or(default) {
            0 => return Err(unsupported("query_pre_attn_scalar", &json!(0))),
            scalar if scalar == decoder.head_width => {}
            scalar => decoder.features.score_width = scalar,
        }
    }
    read_attention(entries, model_type, &mut decoder)?;
    Ok(decoder)
}

fn read_experts(
    entries: &mut Entries,
    defaults: MixtureDefaults,
    decoder: &mut Decoder,
) -> Result<()> {
    // The versions of `transformers` differ in which of the two names they write.
    let count = entries.integer("num_experts")?.or(entries.integer("num_local_experts")?);
    decoder.features.experts = Some(Experts {
        count: count.unwrap_or(defaults.count),
        active: entries.integer("num_experts_per_tok")?.unwrap_or(defaults.active),
        normalises: entries.flag("norm_topk_prob")? == Some(true) || defaults.always_normalises,
    });
    decoder.features.joint_head_norms = defaults.joint_head_norms;
    if let Some(default) = defaults.inner {
        decoder.inner = entries.integer("moe_intermediate_size")?.unwrap_or(default);
    }
    entries.require_one_of("decoder_sparse_step", &[json!(1)])?;
    entries.require_one_of("mlp_only_layers", &[json!([])])?;
    entries.require_one_of("clip_qkv", &[])?;
    // Qwen3-Coder's config states these properties, which its type always has.
    entries.require_one_of("shared_expert_intermediate_size", &[json!(0)])?;
    entries.require_one_of("qkv_bias", &[json!(false)])?;
    entries.require_one_of("use_qk_norm", &[json!(decoder.features.head_norms)])?;
    // These entries affect only training.
    for name in ["output_router_logits", "router_aux_loss_coef", "router_jitter_noise"] {
        entries.take(name);
    }
    Ok(())
}

fn biased(entries: &mut Entries, biases: Biases) -> Result<Vec<Projection>> {
    use Projection::{Down, Gate, Key, Output, Query, Up};
    let mut biased = Vec::new();
    match biases {
        Biases::None => entries.require_one_of("attention_bias", &[json!(false)])?,
        Biases::QueryKeyValue => {
            entries.require_one_of("attention_bias", &[json!(true)])?;
            biased.extend([Query, Key, Projection::Value]);
        }
        Biases::Attention | Biases::AttentionAndMlp => {
            if entries.flag("attention_bias")? == Some(true) {
                biased.extend([Query, Key, Projection::Value, Output]);
            }
        }
    }
    if biases != Biases::AttentionAndMlp {
        entries.require_one_of("mlp_bias", &[json!(false)])?;
    } else if entries.flag("mlp_bias")? == Some(true) {
        biased.extend([Gate, Up, Down]);
    }
    Ok(biased)
}

/// Sets each layer's window and RoPE. A model whose layers all have plain attention gets no
/// attention kinds, so that workers of earlier releases can still train it.
fn read_attention(
    entries: &mut Entries,
    model_type: &ModelType,
    decoder: &mut Decoder,
) -> Result<()> {
    let rope = rope::read(entries, model_type, decoder.head_width, decoder.positions)?;
    (decoder.rotary_base, decoder.positions) = (rope.full.rotary_base, rope.positions);
    let has_rope = layers_with_rope(entries, model_type, decoder.layers)?;
    let (window, is_sliding) = sliding_layers(entries, model_type.windows, &has_rope)?;
    // A window that covers the whole context has no effect.
    let window = if window < decoder.positions { window } else { 0 };
    let (mut kinds, mut layer_kinds) = (Vec::new(), Vec::new());
    for (has_rope, is_sliding) in has_rope.into_iter().zip(is_sliding) {
        let kind = match (has_rope, is_sliding) {
            (true, true) => rope.sliding.clone(),
            (true, false) => rope.full.clone(),
            (false, _) => AttentionKind::full(0, decoder.rotary_base),
        };
        let kind = AttentionKind { window: if is_sliding { window } else { 0 }, ..kind };
        let index = kinds.iter().position(|known| *known == kind).unwrap_or(kinds.len());
        kinds.extend((index == kinds.len()).then_some(kind));
        layer_kinds.push(index as u32);
    }
    if kinds != decoder.attention_kinds() {
        (decoder.features.attention_kinds, decoder.features.layer_kinds) = (kinds, layer_kinds);
    }
    Ok(())
}

/// Returns for each layer whether it applies RoPE. Despite its name, `no_rope_layers` has a 1 for
/// the layers that do.
fn layers_with_rope(
    entries: &mut Entries,
    model_type: &ModelType,
    layers: u32,
) -> Result<Vec<bool>> {
    let Some(default) = model_type.no_rope_interval else { return Ok(vec![true; layers as usize]) };
    let regular = all_but_every(entries, ("no_rope_layer_interval", default), layers)?;
    Ok(per_layer(entries, "no_rope_layers", [json!(0), json!(1)], layers)?.unwrap_or(regular))
}

/// Returns the size of the sliding window, and for each layer whether it uses the window.
fn sliding_layers(
    entries: &mut Entries,
    windows: Windows,
    has_rope: &[bool],
) -> Result<(u32, Vec<bool>)> {
    let layers = has_rope.len() as u32;
    let (default, mut is_sliding) = match windows {
        Windows::None => (0, vec![false; has_rope.len()]),
        Windows::All { default, .. } | Windows::Optional { default } => {
            (default, vec![true; has_rope.len()])
        }
        Windows::Later { default, first } => {
            let first = entries.integer("max_window_layers")?.unwrap_or(first);
            (default, (0..layers).map(|layer| layer >= first).collect())
        }
        Windows::Pattern { default, period } => {
            (default, all_but_every(entries, ("sliding_window_pattern", period), layers)?)
        }
        Windows::WithoutRope => (0, has_rope.iter().map(|has_rope| !has_rope).collect()),
    };
    let mut window = match windows {
        Windows::None => entries.require_one_of("sliding_window", &[]).map(|()| 0)?,
        _ => entries.nullable_integer("sliding_window", Some(default))?.unwrap_or(0),
    };
    let has_switch =
        matches!(windows, Windows::Later { .. } | Windows::Optional { .. } | Windows::WithoutRope);
    if has_switch && entries.flag("use_sliding_window")? != Some(true) {
        window = 0;
    }
    if window == 0 && !matches!(windows, Windows::Pattern { .. }) {
        is_sliding.fill(false);
    }
    if let Some(listed) = per_layer(entries, "layer_types", [json!(FULL), json!(SLIDING)], layers)?
    {
        let may_vary = window > 0 && !matches!(windows, Windows::All { may_vary: false, .. });
        if !may_vary && listed != is_sliding {
            return Err(TextError::new(
                "`layer_types` contradicts the model's `sliding_window` settings",
            ));
        }
        is_sliding = listed;
    }
    Ok((window, is_sliding))
}

/// Reads a period n, and returns false for every n-th layer and true for the others.
fn all_but_every(
    entries: &mut Entries,
    (name, default): (&str, u32),
    layers: u32,
) -> Result<Vec<bool>> {
    match entries.integer(name)?.unwrap_or(default) {
        0 => Err(unsupported(name, &json!(0))),
        period => Ok((1..=layers).map(|number| number % period != 0).collect()),
    }
}

/// Reads a list that has one of two values for each layer.
fn per_layer(
    entries: &mut Entries,
    name: &str,
    [no, yes]: [Value; 2],
    layers: u32,
) -> Result<Option<Vec<bool>>> {
    let Some(list) = entries.take(name) else { return Ok(None) };
    match list.as_array() {
        Some(list)
            if list.len() == layers as usize
                && list.iter().all(|one| [&no, &yes].contains(&one)) =>
        {
            Ok(Some(list.iter().map(|one| *one == yes).collect()))
        }
        _ => Err(TextError::new(format!(
            "`{name}` must list {no} or {yes} for each of the {layers} layers"
        ))),
    }
}
