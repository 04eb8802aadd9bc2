//! Mistral 7B, and the decoder of Mistral Small 3.1 and 3.2.

use super::{BiasRule, ModelFamily, WindowRule};

pub(super) const FAMILY: ModelFamily = ModelFamily {
    model_type: "mistral",
    multimodal_type: Some("mistral3"),
    class: "MistralForCausalLM",
    biases: BiasRule::None,
    windows: WindowRule::All { default: 4096, may_vary: true },
    positions: 131_072,
    key_heads: Some(8),
    ..ModelFamily::USUAL
};
