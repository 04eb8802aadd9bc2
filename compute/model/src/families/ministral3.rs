//! Ministral 3 and Devstral 2, which scale their queries at long positions.

use super::{BiasRule, DefaultSizes, GgufArchitecture, ModelFamily, WindowRule};
use matrixai_protocol::language::E12;

pub(super) const FAMILY: ModelFamily = ModelFamily {
    model_type: "ministral3",
    multimodal_type: Some("mistral3"),
    class: "Ministral3ForCausalLM",
    biases: BiasRule::None,
    windows: WindowRule::All { default: 0, may_vary: false },
    sizes: Some(DefaultSizes {
        vocabulary: 131_072,
        width: 4096,
        inner: 14_336,
        layers: 34,
        heads: 32,
    }),
    positions: 262_144,
    key_heads: Some(8),
    head_width: Some(128),
    norm_epsilon_e12: E12 / 100_000,
    rope_parameters: r#"{
        "rope_type": "yarn", "rope_theta": 1e6, "factor": 16, "mscale": 1, "mscale_all_dim": 1,
        "original_max_position_embeddings": 16384, "llama_4_scaling_beta": 0.1
    }"#,
    scales_queries: true,
    // The RoPE parameters may repeat the context length.
    ignored: &["max_position_embeddings"],
    gguf: Some(GgufArchitecture {
        interleaves_heads: true,
        windows_all_layers: true,
        ..GgufArchitecture::usual("mistral3")
    }),
    ..ModelFamily::USUAL
};
