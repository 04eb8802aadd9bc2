//! Reads the `config.json` of a Llama-style model according to the description of its family.

use super::{experts, layers, nested::TIED, refusals::LOGIT_CAP};
use crate::{
    entries::{Entries, unsupported},
    error::{Result, TextError},
};
use matrixai_model::families::{BiasRule, DefaultSizes, ModelFamily};
use matrixai_protocol::language::{Decoder, Family, Projection};
use serde_json::{Value, json};

pub(super) fn read(entries: &mut Entries, family: &ModelFamily) -> Result<Decoder> {
    let (activation, accepted) = family.block.activation();
    entries.require_one_of(activation, &accepted.map(Value::from))?;
    for (name, accepted) in family.fixed {
        let accepted: Vec<Value> = serde_json::from_str(accepted).map_err(TextError::new)?;
        entries.require_one_of(name, &accepted)?;
    }
    let mut decoder = dimensions(entries, family)?;
    if let Some(defaults) = family.mixture {
        experts::read(entries, defaults, &mut decoder)?;
    }
    // The dimensions are validated first, because they give the lengths of the lists below.
    decoder.validate().map_err(TextError::new)?;
    if let Some(default) = family.score_width {
        match entries.integer("query_pre_attn_scalar")?.unwrap_or(default) {
            0 => return Err(unsupported("query_pre_attn_scalar", &json!(0))),
            scalar if scalar == decoder.head_width => {}
            scalar => decoder.features.score_width = scalar,
        }
    }
    read_extensions(entries, family, &mut decoder)?;
    layers::read(entries, family, &mut decoder)?;
    for name in family.ignored {
        entries.take(name);
    }
    Ok(decoder)
}

fn dimensions(entries: &mut Entries, family: &ModelFamily) -> Result<Decoder> {
    let size = |entries: &mut Entries, name, of: fn(DefaultSizes) -> u32| match family.sizes {
        Some(sizes) => entries.integer(name).map(|size| size.unwrap_or(of(sizes))),
        None => entries.required_integer(name),
    };
    let width = size(entries, "hidden_size", |of| of.width)?;
    let heads = size(entries, "num_attention_heads", |of| of.heads)?;
    Ok(Decoder {
        family: Family::Llama,
        vocabulary: size(entries, "vocab_size", |of| of.vocabulary)?,
        positions: entries.integer("max_position_embeddings")?.unwrap_or(family.positions),
        width,
        layers: size(entries, "num_hidden_layers", |of| of.layers)?,
        heads,
        key_heads: entries
            .nullable_integer("num_key_value_heads", family.key_heads)?
            .unwrap_or(heads),
        head_width: entries
            .nullable_integer("head_dim", family.head_width)?
            .unwrap_or(width / heads.max(1)),
        inner: size(entries, "intermediate_size", |of| of.inner)?,
        norm_epsilon_e12: entries.e12("rms_norm_eps")?.unwrap_or(family.norm_epsilon_e12),
        rotary_base: family.rope_theta,
        biased: biased(entries, family.biases)?,
        tied: entries.flag(TIED)?.unwrap_or(family.tied),
        features: family.block.features(),
    })
}

/// Reads the cap, the shared layers and the per-layer embeddings that the family may have.
fn read_extensions(
    entries: &mut Entries,
    family: &ModelFamily,
    decoder: &mut Decoder,
) -> Result<()> {
    let extensions = &mut decoder.features.extensions;
    if family.caps_logits {
        extensions.logit_cap_e12 = entries.e12(LOGIT_CAP)?.unwrap_or(0);
    }
    if family.shares_layers {
        extensions.shared_layers = entries.integer("num_kv_shared_layers")?.unwrap_or(0);
        if entries.flag("use_double_wide_mlp")? == Some(true) && extensions.shared_layers > 0 {
            extensions.shared_inner = 2 * decoder.inner;
        }
    }
    if let Some(default) = family.per_layer_width {
        let (width, tokens) = ("hidden_size_per_layer_input", "vocab_size_per_layer_input");
        extensions.per_layer_width = entries.nullable_integer(width, Some(default))?.unwrap_or(0);
        if extensions.per_layer_width > 0 {
            entries.require_one_of(tokens, &[json!(decoder.vocabulary)])?;
        }
        entries.take(tokens);
    }
    Ok(())
}

fn biased(entries: &mut Entries, biases: BiasRule) -> Result<Vec<Projection>> {
    use Projection::{Down, Gate, Key, Output, Query, Up};
    let mut biased = Vec::new();
    match biases {
        BiasRule::None => entries.require_one_of("attention_bias", &[json!(false)])?,
        BiasRule::QueryKeyValue => {
            entries.require_one_of("attention_bias", &[json!(true)])?;
            biased.extend([Query, Key, Projection::Value]);
        }
        BiasRule::Attention { .. } | BiasRule::AttentionAndMlp => {
            let default = biases == BiasRule::Attention { default: true };
            if entries.flag("attention_bias")?.unwrap_or(default) {
                biased.extend([Query, Key, Projection::Value, Output]);
            }
        }
    }
    if biases != BiasRule::AttentionAndMlp {
        entries.require_one_of("mlp_bias", &[json!(false)])?;
    } else if entries.flag("mlp_bias")? == Some(true) {
        biased.extend([Gate, Up, Down]);
    }
    Ok(biased)
}
