//! Reads the settings of a GGUF file that differ from layer to layer: windows, RoPE, heads and Gated
//! DeltaNets.

use super::{
    rotary,
    table::GgufContents,
    value::{GgufValue, Result, refusal},
};
use crate::{
    families::WindowRule,
    layer_kinds::{self, LayerMixing, usual_heads},
};
use matrixai_protocol::language::{AttentionHeads, AttentionKind, Decoder, DeltaNet, Mixer};

pub(super) const KEY_HEADS: &str = "attention.head_count_kv";
pub(super) const LOCAL_HEAD_WIDTH: &str = "attention.key_length_swa";
pub(super) const LOCAL_BASE: &str = "rope.freq_base_swa";
pub(super) const WINDOW_PATTERN: &str = "attention.sliding_window_pattern";
pub(super) const RECURRENT_LAYERS: &str = "attention.recurrent_layers";

/// Reads a layer's value of a hyperparameter. A family whose layers differ in size may store an
/// array with a value for each layer.
pub(super) fn integer_of(
    contents: &GgufContents<'_>,
    hyperparameter: &str,
    layer: usize,
) -> Result<Option<u32>> {
    let family = contents.architecture.family;
    if family.global_head_width.is_none() && !family.shares_layers {
        return contents.integer(hyperparameter);
    }
    let key = contents.architecture.key(hyperparameter);
    contents.metadata.typed(&key, "an integer, or an integer for each layer", |value| {
        value.integer().or_else(|| value.list(GgufValue::integer)?.get(layer).copied())
    })
}

/// Gives each layer its kind. `global` is the attention of a layer without a sliding window.
pub(super) fn set_kinds(
    contents: &GgufContents<'_>,
    decoder: &mut Decoder,
    global: &AttentionKind,
) -> Result<()> {
    let mut layers = attention_layers(contents, decoder, global)?;
    if let Some(period) = contents.architecture.family.no_rope_interval {
        for layer in layers.iter_mut().skip(period as usize - 1).step_by(period as usize) {
            layer.attention = AttentionKind::full(0, decoder.rotary_base);
        }
    }
    if let Some(defaults) = contents.architecture.family.linear_attention {
        let recurrent = LayerMixing::of_delta_net(delta_net(contents)?, decoder.rotary_base);
        let interval = contents.integer("full_attention_interval")?.unwrap_or(defaults.interval);
        let flags = layer_flags(contents, RECURRENT_LAYERS, interval)?;
        for (layer, _) in layers.iter_mut().zip(flags).filter(|(_, is_recurrent)| *is_recurrent) {
            layer.clone_from(&recurrent);
        }
    }
    layer_kinds::assign(decoder, layers);
    Ok(())
}

/// Describes every layer as attention with RoPE.
fn attention_layers(
    contents: &GgufContents<'_>,
    decoder: &Decoder,
    global: &AttentionKind,
) -> Result<Vec<LayerMixing>> {
    let (family, usual) = (contents.architecture.family, usual_heads(decoder));
    let window = contents.integer("attention.sliding_window")?.unwrap_or(0);
    let WindowRule::Pattern { period, .. } = family.windows else {
        let applies = contents.architecture.gguf.windows_all_layers && window < decoder.positions;
        let attention =
            AttentionKind { window: if applies { window } else { 0 }, ..global.clone() };
        let layer = LayerMixing { attention, mixer: Mixer::Attention(usual), is_sliding: applies };
        return Ok(vec![layer; decoder.layers as usize]);
    };
    let mut local = AttentionKind { window, ..global.clone() };
    if family.local_rope_theta.is_some() {
        // RoPE scaling then applies only to the global layers.
        let width = match family.global_head_width {
            Some(_) => contents.integer("rope.dimension_count_swa")?.unwrap_or(usual.head_width),
            None => global.rotary_width,
        };
        let base = rotary::base(contents, LOCAL_BASE)?;
        local = AttentionKind { window, ..AttentionKind::full(width, base) };
    } else {
        contents.require_neutral(LOCAL_BASE, decoder.rotary_base as f64)?;
    }
    let flags = layer_flags(contents, WINDOW_PATTERN, period)?;
    // The first layer of a group describes all of them, because later ones may lack keys and values.
    let heads_of = |is_sliding: bool| -> Result<AttentionHeads> {
        let first = flags.iter().position(|flag| *flag == is_sliding);
        let Some(first) = first.filter(|_| family.global_head_width.is_some()) else {
            return Ok(usual);
        };
        Ok(AttentionHeads {
            key_heads: integer_of(contents, KEY_HEADS, first)?.unwrap_or(usual.key_heads),
            head_width: if is_sliding { usual.head_width } else { contents.head_width()? },
            values_from_keys: contents.tensor(&format!("blk.{first}.attn_v.weight")).is_none(),
        })
    };
    let heads = [heads_of(false)?, heads_of(true)?];
    let layer = |&is_sliding: &bool| LayerMixing {
        attention: if is_sliding && window > 0 { &local } else { global }.clone(),
        mixer: Mixer::Attention(heads[usize::from(is_sliding)]),
        is_sliding,
    };
    Ok(flags.iter().map(layer).collect())
}

/// Reads a flag for each layer, or a period n that stands for false in every n-th layer and true in
/// the others.
fn layer_flags(
    contents: &GgufContents<'_>,
    hyperparameter: &str,
    default_period: u32,
) -> Result<Vec<bool>> {
    let (layers, blocks) = (contents.layers()?, contents.required_integer("block_count")?);
    let periodic =
        |period: u32| (1..=layers).map(|layer| !layer.is_multiple_of(period)).collect::<Vec<_>>();
    let key = contents.architecture.key(hyperparameter);
    let flags = contents.metadata.typed(&key, "a period, or a flag for each layer", |value| {
        let listed = || value.list(GgufValue::flag).filter(|flags| flags.len() == blocks as usize);
        value.integer().map(periodic).or_else(listed)
    })?;
    let mut flags = flags.unwrap_or_else(|| periodic(default_period));
    flags.truncate(layers as usize);
    Ok(flags)
}

/// Reads the sizes of a Gated DeltaNet, which GGUF stores under the keys of state-space models.
fn delta_net(contents: &GgufContents<'_>) -> Result<DeltaNet> {
    let value_heads = contents.required_integer("ssm.time_step_rank")?;
    let values = contents.required_integer("ssm.inner_size")?;
    if value_heads == 0 || !values.is_multiple_of(value_heads) {
        return Err(refusal("`ssm.inner_size` must be a multiple of `ssm.time_step_rank`"));
    }
    Ok(DeltaNet {
        key_heads: contents.required_integer("ssm.group_count")?,
        value_heads,
        key_width: contents.required_integer("ssm.state_size")?,
        value_width: values / value_heads,
        taps: contents.required_integer("ssm.conv_kernel")?,
        is_converted: true,
    })
}
