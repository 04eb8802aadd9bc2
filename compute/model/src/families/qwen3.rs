//! The dense models of Qwen3.

use super::{BiasRule, BlockFeatures, GgufArchitecture, ModelFamily, qwen2};

pub(super) const FAMILY: ModelFamily = ModelFamily {
    model_type: "qwen3",
    class: "Qwen3ForCausalLM",
    block: BlockFeatures { head_norms: true, ..BlockFeatures::PLAIN },
    biases: BiasRule::Attention { default: false },
    key_heads: Some(32),
    head_width: Some(128),
    gguf: Some(GgufArchitecture::usual("qwen3")),
    ..qwen2::FAMILY
};
