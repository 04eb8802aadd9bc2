//! Tests multimodal models and the families with extensions with the entries of published models.

use super::merged;
use crate::config::{self, ModelConfig};
use matrixai_protocol::language::{Decoder, E12, ExpertStorage, MixtureForm};
use serde_json::{Value, json};

fn parse(config: &Value) -> Decoder {
    ModelConfig::parse(&config.to_string()).unwrap().decoder
}

fn with_text(mut config: Value, changes: Value) -> Value {
    config["text_config"] = merged(config["text_config"].take(), changes);
    config
}

/// Returns `layer_types` in which the last of every `period` layers has full attention.
fn layer_types(other: &str, period: u32, layers: u32) -> Value {
    (1..=layers).map(|n| if n.is_multiple_of(period) { "full_attention" } else { other }).collect()
}

fn gemma_3_4b() -> Value {
    json!({
        "model_type": "gemma3", "boi_token_index": 255_999, "eoi_token_index": 256_000,
        "eos_token_id": [1, 106], "image_token_index": 262_144, "mm_tokens_per_image": 256,
        "torch_dtype": "bfloat16", "vision_config": { "model_type": "siglip_vision_model" },
        "text_config": {
            "model_type": "gemma3_text", "hidden_size": 2560, "intermediate_size": 10_240,
            "num_hidden_layers": 34, "sliding_window": 1024, "torch_dtype": "bfloat16",
            "rope_scaling": { "factor": 8.0, "rope_type": "linear" },
        },
    })
}

fn ministral_3_3b() -> Value {
    json!({
        "model_type": "mistral3", "image_token_index": 10, "multimodal_projector_bias": false,
        "projector_hidden_act": "gelu", "spatial_merge_size": 2, "vision_feature_layer": -1,
        "vision_config": { "model_type": "pixtral" },
        "text_config": {
            "model_type": "ministral3", "hidden_size": 3072, "intermediate_size": 9216,
            "num_hidden_layers": 26, "sliding_window": null, "tie_word_embeddings": true,
            "rope_parameters": {
                "beta_fast": 32.0, "beta_slow": 1.0, "factor": 16.0, "llama_4_scaling_beta": 0.1,
                "mscale": 1.0, "mscale_all_dim": 1.0, "original_max_position_embeddings": 16_384,
                "rope_theta": 1e6, "rope_type": "yarn", "type": "yarn",
            },
        },
    })
}

fn qwen_3_6_27b() -> Value {
    json!({
        "model_type": "qwen3_5", "language_model_only": false, "tie_word_embeddings": false,
        "video_token_id": 248_057, "vision_config": { "depth": 27 },
        "text_config": {
            "model_type": "qwen3_5_text", "hidden_size": 5120, "intermediate_size": 17_408,
            "num_hidden_layers": 64, "num_attention_heads": 24, "linear_num_value_heads": 48,
            "layer_types": layer_types("linear_attention", 4, 64), "full_attention_interval": 4,
            "attn_output_gate": true, "output_gate_type": "swish", "mamba_ssm_dtype": "float32",
            "mtp_num_hidden_layers": 1, "mtp_use_dedicated_embeddings": false,
            "mlp_only_layers": [], "partial_rotary_factor": 0.25,
            "rope_parameters": {
                "mrope_interleaved": true, "mrope_section": [11, 11, 10], "rope_theta": 10_000_000,
                "partial_rotary_factor": 0.25, "rope_type": "default",
            },
        },
    })
}

fn gemma_4_31b() -> Value {
    json!({
        "model_type": "gemma4", "audio_config": null, "eoa_token_index": 258_883,
        "tie_word_embeddings": true, "vision_config": {}, "vision_soft_tokens_per_image": 280,
        "text_config": {
            "model_type": "gemma4_text", "hidden_size": 5376, "intermediate_size": 21_504,
            "num_hidden_layers": 60, "num_attention_heads": 32, "num_key_value_heads": 16,
            "attention_k_eq_v": true, "num_global_key_value_heads": 4, "global_head_dim": 512,
            "enable_moe_block": false, "expert_intermediate_size": null, "top_k_experts": null,
            "final_logit_softcapping": 30.0, "hidden_size_per_layer_input": 0,
            "layer_types": layer_types("sliding_attention", 6, 60), "sliding_window": 1024,
            "num_kv_shared_layers": 0, "use_bidirectional_attention": "vision",
            "use_double_wide_mlp": false, "vocab_size_per_layer_input": 262_144,
        },
    })
}

fn gpt_oss_20b() -> Value {
    json!({
        "model_type": "gpt_oss", "num_hidden_layers": 24, "num_local_experts": 32,
        "experts_per_token": 4, "initial_context_length": 4096, "output_router_logits": false,
        "layer_types": layer_types("sliding_attention", 2, 24), "swiglu_limit": 7.0,
        "quantization_config": { "modules_to_not_convert": ["lm_head"], "quant_method": "mxfp4" },
    })
}

#[test]
fn published_models_have_their_sizes_and_layers() {
    // Each row has the decoder's parameters in units of 100 million, and each kind's window and
    // rotary width.
    let models: [(_, _, &[_]); 5] = [
        (gemma_3_4b(), 38, &[(1024, 256), (0, 256)]),
        (ministral_3_3b(), 34, &[(0, 128)]),
        (qwen_3_6_27b(), 268, &[(0, 0), (0, 64)]),
        (gemma_4_31b(), 306, &[(1024, 256), (0, 512)]),
        (gpt_oss_20b(), 209, &[(128, 64), (0, 64)]),
    ];
    for (config, size, kinds) in models {
        let decoder = parse(&config);
        let found: Vec<_> =
            decoder.attention_kinds().iter().map(|kind| (kind.window, kind.rotary_width)).collect();
        assert_eq!((decoder.parameters() / 100_000_000, &found[..]), (size, kinds), "{config}");
        assert_eq!(decoder.features.extensions.nested, config.get("text_config").is_some());
    }
    assert_eq!(parse(&ministral_3_3b()).attention_kinds()[0].magnitude_e12, E12);
    let mixture = parse(&gpt_oss_20b()).features.extensions.mixture;
    assert!(matches!(mixture, MixtureForm::Clamped { storage: ExpertStorage::Mxfp4, .. }));
}

#[test]
fn the_outer_config_decides_whether_embeddings_are_tied() {
    let tied = |outer: Value, inner: Value| {
        let config = with_text(ministral_3_3b(), json!({ "tie_word_embeddings": inner }));
        parse(&merged(config, json!({ "tie_word_embeddings": outer }))).tied
    };
    assert!(tied(json!(true), json!(false)) && tied(Value::Null, json!(true)));
    assert!(!tied(json!(false), json!(true)) && !tied(Value::Null, Value::Null));
}

#[test]
fn the_dtype_of_a_nested_decoder_is_rewritten() {
    assert!(!config::with_f32_dtype(&gemma_3_4b().to_string()).unwrap().contains("bfloat16"));
}

#[test]
fn unsupported_variants_are_refused_by_name() {
    let fp8 = json!({ "quantization_config": { "quant_method": "fp8" } });
    let gemma = |changes| with_text(gemma_4_31b(), changes);
    let qwen = |changes| with_text(qwen_3_6_27b(), changes);
    for (config, words) in [
        (merged(ministral_3_3b(), fp8.clone()), "quantised with fp8"),
        (merged(gpt_oss_20b(), fp8), "BF16 checkpoint"),
        (merged(gemma_4_31b(), json!({ "quantization": { "bits": 4 } })), "quantised"),
        (merged(gemma_4_31b(), json!({ "text_config": null })), "`text_config` is missing"),
        (merged(gemma_4_31b(), json!({ "logit_scale": 2 })), "`logit_scale` is 2"),
        (merged(gemma_4_31b(), json!({ "model_type": "gemma3n" })), "other than gemma3, gemma4"),
        (json!({ "model_type": "t5" }), "gpt_oss, and only for embeddings and reranking bert"),
        (with_text(ministral_3_3b(), json!({ "model_type": "mistral4" })), "mistral, ministral3"),
        (with_text(ministral_3_3b(), json!({ "is_causal": false })), "bidirectional"),
        (gemma(json!({ "use_bidirectional_attention": "all" })), "bidirectional attention"),
        (gemma(json!({ "attn_logit_softcapping": 50 })), "soft-capping"),
        (gemma(json!({ "num_kv_shared_layers": 60 })), "shared_layers"),
        (gemma(json!({ "global_head_dim": 4_000_000_000_u32 })), "the limit is 1024"),
        (gemma(json!({ "enable_moe_block": true })), "text_config"),
        (gemma(json!({ "per_layer_config": { "05": { "head_dim": 512 } } })), "the same heads"),
        (gemma(json!({ "per_layer_config": { "60": {} } })), "a layer's number"),
        (gemma(json!({ "per_layer_config": { "5": { "skip": true } } })), "`skip`"),
        (qwen(json!({ "output_gate_type": "sigmoid" })), "output_gate_type"),
        (qwen(json!({ "attn_output_gate": false })), "attn_output_gate"),
        (qwen(json!({ "linear_num_value_heads": 40 })), "multiple of its key_heads"),
        (qwen(json!({ "layer_types": layer_types("sliding_attention", 4, 64) })), "layer_types"),
    ] {
        let error = ModelConfig::parse(&config.to_string()).unwrap_err().to_string();
        assert!(error.contains(words), "{error}");
    }
}
