//! OLMoE.

use super::{BiasRule, BlockFeatures, GgufArchitecture, GgufExperts, MixtureDefaults, ModelFamily};
use matrixai_protocol::language::E12;

pub(super) const FAMILY: ModelFamily = ModelFamily {
    model_type: "olmoe",
    class: "OlmoeForCausalLM",
    block: BlockFeatures { head_norms: true, joint_head_norms: true, ..BlockFeatures::PLAIN },
    biases: BiasRule::Attention { default: false },
    positions: 4096,
    norm_epsilon_e12: E12 / 100_000,
    mixture: Some(MixtureDefaults {
        count: 64,
        active: ("num_experts_per_tok", 8),
        always_normalises: false,
        ..MixtureDefaults::USUAL
    }),
    gguf: Some(GgufArchitecture {
        experts: GgufExperts::Always { normalises: false },
        ..GgufArchitecture::usual("olmoe")
    }),
    ..ModelFamily::USUAL
};
