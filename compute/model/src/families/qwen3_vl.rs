//! The decoder of Qwen3-VL. Its multimodal RoPE gives a text token the same position on all three
//! axes, which makes it ordinary RoPE.

use super::{DefaultSizes, GgufArchitecture, ModelFamily, WindowRule, qwen3};

pub(super) const FAMILY: ModelFamily = ModelFamily {
    model_type: "qwen3_vl_text",
    multimodal_type: Some("qwen3_vl"),
    class: "Qwen3VLTextModel",
    windows: WindowRule::None,
    sizes: Some(DefaultSizes {
        vocabulary: 151_936,
        width: 4096,
        inner: 22_016,
        layers: 32,
        heads: 32,
    }),
    positions: 128_000,
    rope_theta: 500_000,
    ignored: &["mrope_section", "mrope_interleaved"],
    gguf: Some(GgufArchitecture { has_rope_sections: true, ..GgufArchitecture::usual("qwen3vl") }),
    ..qwen3::FAMILY
};
