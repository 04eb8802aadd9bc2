//! Qwen2 and Qwen2.5.

use super::{BiasRule, GgufArchitecture, ModelFamily, WindowRule};

pub(super) const FAMILY: ModelFamily = ModelFamily {
    model_type: "qwen2",
    class: "Qwen2ForCausalLM",
    biases: BiasRule::QueryKeyValue,
    windows: WindowRule::Later { default: 4096, first: 28 },
    positions: 32_768,
    gguf: Some(GgufArchitecture::usual("qwen2")),
    ..ModelFamily::USUAL
};
