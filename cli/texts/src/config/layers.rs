//! Reads the entries of a `config.json` that differ from layer to layer: windows, RoPE, heads and
//! Gated DeltaNets.

use super::rope::{self, FULL, SLIDING};
use crate::{
    entries::{Entries, unsupported},
    error::{Result, TextError},
};
use matrixai_model::{
    families::{LinearAttention, ModelFamily, WindowRule},
    layer_kinds::{self, LayerMixing, usual_heads},
};
use matrixai_protocol::language::{
    AttentionHeads, AttentionKind, Decoder, DeltaNet, HEAD_WIDTH_MAX, Mixer,
};
use serde_json::{Value, json};

const LINEAR: &str = "linear_attention";
const PER_LAYER: &str = "per_layer_config";

/// Gives each layer of a decoder with valid dimensions its kind.
pub(super) fn read(
    entries: &mut Entries,
    family: &ModelFamily,
    decoder: &mut Decoder,
) -> Result<()> {
    let (layers, usual) = (decoder.layers, usual_heads(decoder));
    let nets = match family.linear_attention {
        Some(defaults) => delta_nets(entries, defaults, layers)?,
        None => vec![None; layers as usize],
    };
    let has_rope = layers_with_rope(entries, family, layers)?;
    let (window, is_sliding) = sliding_layers(entries, family.windows, &has_rope)?;
    let global = match family.global_head_width {
        Some(default) => global_heads(entries, default, usual, &is_sliding)?,
        None => usual,
    };
    let rope =
        rope::read(entries, family, [global.head_width, usual.head_width], decoder.positions)?;
    (decoder.rotary_base, decoder.positions) = (rope.full.rotary_base, rope.positions);
    decoder.features.extensions.query_scaling = rope.query_scaling;
    // A window that covers the whole context has no effect.
    let window = if window < decoder.positions { window } else { 0 };
    let layer = |layer: usize| {
        if let Some(net) = nets[layer] {
            return LayerMixing::of_delta_net(net, rope.full.rotary_base);
        }
        let is_sliding = is_sliding[layer];
        let kind = match (has_rope[layer], is_sliding) {
            (true, true) => rope.sliding.clone(),
            (true, false) => rope.full.clone(),
            (false, _) => AttentionKind::full(0, rope.full.rotary_base),
        };
        LayerMixing {
            attention: AttentionKind { window: if is_sliding { window } else { 0 }, ..kind },
            mixer: Mixer::Attention(if is_sliding { usual } else { global }),
            is_sliding,
        }
    };
    layer_kinds::assign(decoder, (0..layers as usize).map(layer));
    Ok(())
}

/// Returns for each layer its Gated DeltaNet, or `None` if it has attention.
fn delta_nets(
    entries: &mut Entries,
    LinearAttention { interval, net }: LinearAttention,
    layers: u32,
) -> Result<Vec<Option<DeltaNet>>> {
    let net = DeltaNet {
        key_heads: entries.integer("linear_num_key_heads")?.unwrap_or(net.key_heads),
        value_heads: entries.integer("linear_num_value_heads")?.unwrap_or(net.value_heads),
        key_width: entries.integer("linear_key_head_dim")?.unwrap_or(net.key_width),
        value_width: entries.integer("linear_value_head_dim")?.unwrap_or(net.value_width),
        taps: entries.integer("linear_conv_kernel_dim")?.unwrap_or(net.taps),
        ..net
    };
    let regular = all_but_every(entries, ("full_attention_interval", interval), layers)?;
    let listed = per_layer(entries, "layer_types", [json!(FULL), json!(LINEAR)], layers)?;
    Ok(listed.unwrap_or(regular).into_iter().map(|is_linear| is_linear.then_some(net)).collect())
}

/// Reads the heads of the layers without a window. Published configs have an entry for each of
/// their sizes, while `transformers` now writes `per_layer_config`, which takes precedence.
fn global_heads(
    entries: &mut Entries,
    default_width: u32,
    usual: AttentionHeads,
    is_sliding: &[bool],
) -> Result<AttentionHeads> {
    let values_from_keys = entries.flag("attention_k_eq_v")? == Some(true);
    let key_heads = entries.integer("num_global_key_value_heads")?.filter(|_| values_from_keys);
    let mut global = AttentionHeads {
        key_heads: key_heads.unwrap_or(usual.key_heads),
        head_width: entries.integer("global_head_dim")?.unwrap_or(default_width),
        values_from_keys,
    };
    if let Some(overrides) = entries.take(PER_LAYER) {
        let listed = overridden_heads(&overrides, usual, is_sliding.len())
            .map_err(|error| TextError::new(format!("in `{PER_LAYER}`, {error}")))?;
        let first = is_sliding.iter().position(|of| !of).map_or(usual, |layer| listed[layer]);
        let expected = is_sliding.iter().map(|&is_sliding| if is_sliding { usual } else { first });
        if !expected.eq(listed) {
            return Err(TextError::new(format!(
                "`{PER_LAYER}` must give all layers with full attention the same heads, and must \
                 not change the other layers"
            )));
        }
        global = AttentionHeads { values_from_keys, ..first };
    }
    // The width gives the number of RoPE's factors, so it is checked before they are computed.
    if global.head_width > HEAD_WIDTH_MAX {
        return Err(TextError::new(format!(
            "the heads of full attention have the width {}, but the limit is {HEAD_WIDTH_MAX}",
            global.head_width
        )));
    }
    Ok(global)
}

/// Returns each layer's heads, given the changes to some layers by their numbers.
fn overridden_heads(
    overrides: &Value,
    usual: AttentionHeads,
    layers: usize,
) -> Result<Vec<AttentionHeads>> {
    let malformed = || TextError::new("each entry must have a layer's number and an object");
    let mut all = vec![usual; layers];
    for (number, changes) in overrides.as_object().ok_or_else(malformed)? {
        let heads = number.parse::<usize>().ok().and_then(|layer| all.get_mut(layer));
        let (heads, changes) = heads.zip(changes.as_object()).ok_or_else(malformed)?;
        let mut changes = Entries::from(changes.clone());
        heads.key_heads = changes.integer("num_key_value_heads")?.unwrap_or(usual.key_heads);
        heads.head_width = changes.integer("head_dim")?.unwrap_or(usual.head_width);
        changes.finish(|_, _| false)?;
    }
    Ok(all)
}

/// Returns for each layer whether it applies RoPE. Despite its name, `no_rope_layers` has a 1 for
/// the layers that do.
fn layers_with_rope(entries: &mut Entries, family: &ModelFamily, layers: u32) -> Result<Vec<bool>> {
    let Some(default) = family.no_rope_interval else { return Ok(vec![true; layers as usize]) };
    let regular = all_but_every(entries, ("no_rope_layer_interval", default), layers)?;
    Ok(per_layer(entries, "no_rope_layers", [json!(0), json!(1)], layers)?.unwrap_or(regular))
}

/// Returns the size of the sliding window, and for each layer whether it uses the window.
fn sliding_layers(
    entries: &mut Entries,
    windows: WindowRule,
    has_rope: &[bool],
) -> Result<(u32, Vec<bool>)> {
    let layers = has_rope.len() as u32;
    let (default, mut is_sliding) = match windows {
        WindowRule::None => (0, vec![false; has_rope.len()]),
        WindowRule::All { default, .. } | WindowRule::Optional { default } => {
            (default, vec![true; has_rope.len()])
        }
        WindowRule::Later { default, first } => {
            let first = entries.integer("max_window_layers")?.unwrap_or(first);
            (default, (0..layers).map(|layer| layer >= first).collect())
        }
        WindowRule::Pattern { default, period, .. } => {
            (default, all_but_every(entries, ("sliding_window_pattern", period), layers)?)
        }
        WindowRule::WithoutRope => (0, has_rope.iter().map(|has_rope| !has_rope).collect()),
    };
    let mut window = match windows {
        WindowRule::None => entries.require_one_of("sliding_window", &[]).map(|()| 0)?,
        _ => entries.nullable_integer("sliding_window", Some(default))?.unwrap_or(0),
    };
    let has_switch = matches!(
        windows,
        WindowRule::Later { .. } | WindowRule::Optional { .. } | WindowRule::WithoutRope
    );
    if has_switch && entries.flag("use_sliding_window")? != Some(true) {
        window = 0;
    }
    if window == 0 && !matches!(windows, WindowRule::Pattern { .. }) {
        is_sliding.fill(false);
    }
    if let Some(listed) = per_layer(entries, "layer_types", [json!(FULL), json!(SLIDING)], layers)?
    {
        let may_vary = window > 0 && !matches!(windows, WindowRule::All { may_vary: false, .. });
        if !may_vary && listed != is_sliding {
            return Err(TextError::new(
                "`layer_types` contradicts the model's `sliding_window` settings",
            ));
        }
        is_sliding = listed;
    }
    if let (WindowRule::Pattern { exempts_last: true, .. }, Some(last)) =
        (windows, is_sliding.last_mut())
    {
        *last = false;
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
