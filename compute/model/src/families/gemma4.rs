//! Gemma 4. The sizes E2B and E4B have per-layer embeddings and share keys and values between
//! layers, and 26B-A4B has experts beside its dense networks.

use super::{
    BiasRule, BlockFeatures, DEFAULT_ROPE_THETA, DefaultSizes, GgufArchitecture, GgufExperts,
    MixtureDefaults, ModelFamily, PartialRope, WindowRule,
};
use matrixai_protocol::language::MixtureForm;

pub(super) const FAMILY: ModelFamily = ModelFamily {
    model_type: "gemma4_text",
    multimodal_type: Some("gemma4"),
    class: "Gemma4ForCausalLM",
    block: BlockFeatures {
        head_norms: true,
        output_norms: true,
        gelu_gate: true,
        scaled_embedding: true,
        value_norm: true,
        layer_scalars: true,
        unscaled_scores: true,
        ..BlockFeatures::PLAIN
    },
    biases: BiasRule::Attention { default: false },
    windows: WindowRule::Pattern { default: 512, period: 6, exempts_last: true },
    sizes: Some(DefaultSizes {
        vocabulary: 262_144,
        width: 2304,
        inner: 9216,
        layers: 30,
        heads: 8,
    }),
    positions: 131_072,
    key_heads: Some(4),
    head_width: Some(256),
    global_head_width: Some(512),
    tied: true,
    rope_theta: 1_000_000,
    local_rope_theta: Some(DEFAULT_ROPE_THETA),
    rope_parameters: r#"{
        "full_attention": { "rope_type": "proportional", "partial_rotary_factor": 0.25 }
    }"#,
    partial_rope: PartialRope::Proportional,
    caps_logits: true,
    shares_layers: true,
    per_layer_width: Some(256),
    // The numbers of a mixture have no defaults, so a config that omits them fails validation.
    mixture: Some(MixtureDefaults {
        switch: Some("enable_moe_block"),
        count: 0,
        active: ("top_k_experts", 0),
        inner: Some(0),
        form: MixtureForm::BesideDense { inner: 0 },
        ..MixtureDefaults::USUAL
    }),
    ignored: &["expert_intermediate_size", "vision_soft_tokens_per_image"],
    // `transformers` always uses this period if there are no `layer_types`.
    fixed: &[("sliding_window_pattern", "[6]")],
    gguf: Some(GgufArchitecture {
        tensor_names: &[
            ("post_attention_norm", "post_attention_layernorm"),
            ("ffn_norm", "pre_feedforward_layernorm"),
            ("post_ffw_norm", "post_feedforward_layernorm"),
            ("ffn_gate_inp.scale", "router.scale"),
            ("ffn_down_exps.scale", "router.per_expert_scale"),
            ("ffn_gate_inp", "router.proj"),
        ],
        experts: GgufExperts::Optional,
        end_tokens: &["<eos>", "<turn|>", "<|tool_response>"],
        special_tokens: &[
            "<|channel>",
            "<channel|>",
            "<|tool_call>",
            "<tool_call|>",
            "<tool_response|>",
            "<|\"|>",
        ],
        ..GgufArchitecture::usual("gemma4")
    }),
    ..ModelFamily::USUAL
};
