//! gpt-oss, which has attention sinks and experts with a clamped gate.

use super::{
    BiasRule, BlockFeatures, DefaultSizes, GgufArchitecture, GgufExperts, MixtureDefaults,
    ModelFamily, WindowRule,
};
use matrixai_protocol::language::{E12, ExpertStorage, MixtureForm};

pub(super) const FAMILY: ModelFamily = ModelFamily {
    model_type: "gpt_oss",
    class: "GptOssForCausalLM",
    block: BlockFeatures { attention_sinks: true, ..BlockFeatures::PLAIN },
    biases: BiasRule::Attention { default: true },
    windows: WindowRule::Pattern { default: 128, period: 2, exempts_last: false },
    sizes: Some(DefaultSizes {
        vocabulary: 201_088,
        width: 2880,
        inner: 2880,
        layers: 36,
        heads: 64,
    }),
    positions: 131_072,
    key_heads: Some(8),
    head_width: Some(64),
    norm_epsilon_e12: E12 / 100_000,
    rope_theta: 150_000,
    rope_parameters: r#"{
        "rope_type": "yarn", "factor": 32, "truncate": false,
        "original_max_position_embeddings": 4096
    }"#,
    mixture: Some(MixtureDefaults {
        count: 128,
        active: ("num_experts_per_tok", 4),
        form: MixtureForm::Clamped {
            limit_e12: 7 * E12,
            steepness_e12: 1702 * (E12 / 1000),
            storage: ExpertStorage::InputMajor,
        },
        ..MixtureDefaults::USUAL
    }),
    // These entries repeat others under the names of OpenAI's own implementation.
    ignored: &["experts_per_token", "initial_context_length"],
    // `transformers` always uses this period if there are no `layer_types`.
    fixed: &[("sliding_window_pattern", "[2]")],
    gguf: Some(GgufArchitecture {
        tensor_names: &[
            ("post_attention_norm", "post_attention_layernorm"),
            ("ffn_gate_inp", "mlp.router"),
        ],
        experts: GgufExperts::Always { normalises: true },
        truncates_yarn: false,
        end_tokens: &["<|return|>", "<|call|>"],
        // In Harmony, this token ends one of the several messages of an answer.
        continuing_tokens: &["<|end|>"],
        ..GgufArchitecture::usual("gpt-oss")
    }),
    ..ModelFamily::USUAL
};
