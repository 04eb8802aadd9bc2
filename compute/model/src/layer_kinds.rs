//! Groups a decoder's layers into kinds. The readers of `config.json` and of GGUF share this step,
//! so that both formats give a model the same description.

use matrixai_protocol::language::{AttentionHeads, AttentionKind, Decoder, DeltaNet, Mixer};

/// The token mixer of one layer, as a reader finds it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LayerMixing {
    pub attention: AttentionKind,
    pub mixer: Mixer,
    /// Whether the model counts the layer among its sliding ones, even if the window is too long to
    /// have an effect. Layers share keys and values only within their own group.
    pub is_sliding: bool,
}

impl LayerMixing {
    /// Describes a Gated DeltaNet, which has neither a window nor RoPE.
    #[must_use]
    pub const fn of_delta_net(net: DeltaNet, rotary_base: u64) -> Self {
        let attention = AttentionKind::full(0, rotary_base);
        Self { attention, mixer: Mixer::DeltaNet(net), is_sliding: false }
    }
}

/// Returns the heads that a decoder's attention layers have unless they have their own.
#[must_use]
pub const fn usual_heads(decoder: &Decoder) -> AttentionHeads {
    let Decoder { key_heads, head_width, .. } = *decoder;
    AttentionHeads { key_heads, head_width, values_from_keys: false }
}

/// Sets the kinds of a decoder that has none yet, but already has its `shared_layers`. Lists that
/// would only repeat the defaults stay empty, so that workers of earlier releases can still run the
/// model.
pub fn assign(decoder: &mut Decoder, layers: impl IntoIterator<Item = LayerMixing>) {
    let shares = decoder.features.extensions.shared_layers > 0;
    let (mut kinds, mut indices) = (Vec::new(), Vec::new());
    for layer in layers {
        let layer = LayerMixing { is_sliding: layer.is_sliding && shares, ..layer };
        let index = kinds.iter().position(|known| *known == layer).unwrap_or(kinds.len());
        kinds.extend((index == kinds.len()).then_some(layer));
        indices.push(index as u32);
    }
    let (kinds, mixers): (Vec<_>, Vec<_>) =
        kinds.into_iter().map(|kind| (kind.attention, kind.mixer)).unzip();
    let usual = Mixer::Attention(usual_heads(decoder));
    let has_mixers = mixers.iter().any(|mixer| *mixer != usual);
    if has_mixers || kinds != decoder.attention_kinds() {
        (decoder.features.attention_kinds, decoder.features.layer_kinds) = (kinds, indices);
    }
    if has_mixers {
        decoder.features.extensions.mixers = mixers;
    }
}
