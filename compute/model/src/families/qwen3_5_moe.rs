//! The mixtures of experts of Qwen3.5 and its successors, which also have a shared expert.

use super::{DefaultSizes, GgufArchitecture, GgufExperts, MixtureDefaults, ModelFamily, qwen3_5};
use matrixai_protocol::language::MixtureForm;

pub(super) const FAMILY: ModelFamily = ModelFamily {
    model_type: "qwen3_5_moe_text",
    multimodal_type: Some("qwen3_5_moe"),
    class: "Qwen3_5MoeForCausalLM",
    sizes: Some(DefaultSizes {
        vocabulary: 248_320,
        width: 2048,
        inner: 512,
        layers: 40,
        heads: 16,
    }),
    key_heads: Some(2),
    mixture: Some(MixtureDefaults {
        count: 256,
        active: ("num_experts_per_tok", 8),
        inner: Some(512),
        form: MixtureForm::SharedExpert { inner: 512 },
        ..MixtureDefaults::USUAL
    }),
    gguf: Some(GgufArchitecture {
        name: "qwen35moe",
        experts: GgufExperts::Always { normalises: true },
        ..qwen3_5::GGUF
    }),
    ..qwen3_5::FAMILY
};
