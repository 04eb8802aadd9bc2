//! Gemma 3, which is multimodal from 4B on.

use super::{
    BiasRule, BlockFeatures, DEFAULT_ROPE_THETA, DefaultSizes, GgufArchitecture, ModelFamily,
    WindowRule,
};

pub(super) const FAMILY: ModelFamily = ModelFamily {
    model_type: "gemma3_text",
    multimodal_type: Some("gemma3"),
    class: "Gemma3ForCausalLM",
    block: BlockFeatures {
        head_norms: true,
        output_norms: true,
        norm_offset: true,
        gelu_gate: true,
        scaled_embedding: true,
        ..BlockFeatures::PLAIN
    },
    biases: BiasRule::Attention { default: false },
    windows: WindowRule::Pattern { default: 4096, period: 6, exempts_last: false },
    sizes: Some(DefaultSizes {
        vocabulary: 262_208,
        width: 2304,
        inner: 9216,
        layers: 26,
        heads: 8,
    }),
    positions: 131_072,
    key_heads: Some(4),
    head_width: Some(256),
    tied: true,
    rope_theta: 1_000_000,
    local_rope_theta: Some(DEFAULT_ROPE_THETA),
    score_width: Some(256),
    ignored: &["mm_tokens_per_image"],
    gguf: Some(GgufArchitecture {
        tensor_names: &[
            ("post_attention_norm", "post_attention_layernorm"),
            ("ffn_norm", "pre_feedforward_layernorm"),
            ("post_ffw_norm", "post_feedforward_layernorm"),
        ],
        // Gemma 3 27B has this many layers.
        layers_with_other_scale: Some(62),
        ..GgufArchitecture::usual("gemma3")
    }),
    ..ModelFamily::USUAL
};
