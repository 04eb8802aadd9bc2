//! SmolLM3.

use super::{GgufArchitecture, ModelFamily, WindowRule};

pub(super) const FAMILY: ModelFamily = ModelFamily {
    model_type: "smollm3",
    class: "SmolLM3ForCausalLM",
    windows: WindowRule::WithoutRope,
    positions: 32_768,
    key_heads: Some(4),
    tied: true,
    rope_theta: 2_000_000,
    no_rope_interval: Some(4),
    gguf: Some(GgufArchitecture { interleaves_heads: true, ..GgufArchitecture::usual("smollm3") }),
    ..ModelFamily::USUAL
};
