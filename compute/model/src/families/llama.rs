//! Llama and SmolLM2. GGUF also stores Mistral and Mixtral under this architecture.

use super::{GgufArchitecture, GgufExperts, ModelFamily};

pub(super) const FAMILY: ModelFamily = ModelFamily {
    model_type: "llama",
    class: "LlamaForCausalLM",
    gguf: Some(GgufArchitecture {
        interleaves_heads: true,
        windows_all_layers: true,
        experts: GgufExperts::Optional,
        ..GgufArchitecture::usual("llama")
    }),
    ..ModelFamily::USUAL
};
