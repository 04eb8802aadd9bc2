//! The dense models of Qwen3.5 and its successors, in which three layers in four are Gated
//! DeltaNets.

use super::{
    BiasRule, BlockFeatures, DefaultSizes, GgufArchitecture, LinearAttention, ModelFamily,
    PartialRope,
};
use matrixai_protocol::language::DeltaNet;

pub(super) const GGUF: GgufArchitecture = GgufArchitecture {
    tensor_names: &[
        ("post_attention_norm", "post_attention_layernorm"),
        ("attn_qkv", "linear_attn.in_proj_qkv"),
    ],
    has_rope_sections: true,
    ..GgufArchitecture::usual("qwen35")
};

pub(super) const FAMILY: ModelFamily = ModelFamily {
    model_type: "qwen3_5_text",
    multimodal_type: Some("qwen3_5"),
    class: "Qwen3_5ForCausalLM",
    block: BlockFeatures {
        head_norms: true,
        norm_offset: true,
        attention_gate: true,
        ..BlockFeatures::PLAIN
    },
    biases: BiasRule::Attention { default: false },
    sizes: Some(DefaultSizes {
        vocabulary: 248_320,
        width: 4096,
        inner: 12_288,
        layers: 32,
        heads: 16,
    }),
    positions: 32_768,
    key_heads: Some(4),
    head_width: Some(256),
    partial_rope: PartialRope::Leading { default: 0.25 },
    linear_attention: Some(LinearAttention {
        interval: 4,
        net: DeltaNet {
            key_heads: 16,
            value_heads: 32,
            key_width: 128,
            value_width: 128,
            taps: 4,
            is_converted: false,
        },
    }),
    // The recurrent state is always f32, and the layers for multi-token prediction are not used.
    ignored: &[
        "language_model_only",
        "mamba_ssm_dtype",
        "mrope_interleaved",
        "mrope_section",
        "mtp_num_hidden_layers",
        "mtp_use_dedicated_embeddings",
    ],
    fixed: &[
        ("attn_output_gate", "[true]"),
        ("mlp_only_layers", "[[]]"),
        ("output_gate_type", r#"["swish", "silu"]"#),
    ],
    gguf: Some(GGUF),
    ..ModelFamily::USUAL
};
