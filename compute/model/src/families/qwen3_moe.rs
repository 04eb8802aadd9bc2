//! The mixtures of experts of Qwen3 and Qwen3-Coder.

use super::{
    BiasRule, BlockFeatures, GgufArchitecture, GgufExperts, MixtureDefaults, ModelFamily,
    WindowRule,
};

pub(super) const FAMILY: ModelFamily = ModelFamily {
    model_type: "qwen3_moe",
    class: "Qwen3MoeForCausalLM",
    block: BlockFeatures { head_norms: true, ..BlockFeatures::PLAIN },
    biases: BiasRule::Attention { default: false },
    windows: WindowRule::Optional { default: 4096 },
    positions: 32_768,
    key_heads: Some(4),
    mixture: Some(MixtureDefaults {
        count: 128,
        active: ("num_experts_per_tok", 8),
        always_normalises: false,
        inner: Some(768),
        ..MixtureDefaults::USUAL
    }),
    gguf: Some(GgufArchitecture {
        experts: GgufExperts::Always { normalises: true },
        ..GgufArchitecture::usual("qwen3moe")
    }),
    ..ModelFamily::USUAL
};
