//! Tests the model types from `config.json` to logits, and with the entries of published models.

mod extended;
mod published;

use super::experts::weights;
use crate::{
    adapter::{self, AdapterConfig},
    config::{self, ModelConfig},
};
use matrixai_language::transformer::{KvCache, Transformer};
use matrixai_protocol::language::{
    AdamW, Decoder, DecoderFeatures, E12, LanguageSpec, Lora, Projection, RateDecay, RateSchedule,
};
use serde_json::{Value, json};

/// The configs and results that `bench/peers/families.py --expected` got from `transformers`.
const EXPECTED: &str = include_str!("../../tests/data/families.json");

fn merged(mut config: Value, changes: Value) -> Value {
    config.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    config
}

/// Parses a config, and checks that its decoder survives serialisation and being written as a
/// config.
fn parse(config: &Value) -> Decoder {
    let decoder = ModelConfig::parse(&config.to_string()).unwrap().decoder;
    assert_eq!(serde_json::from_value::<Decoder>(json!(decoder)).unwrap(), decoder);
    let written = config::config_json(&decoder, None);
    assert_eq!(ModelConfig::parse(&written).unwrap().decoder, decoder, "{written}");
    decoder
}

/// Returns the recorded families that have this kind of result.
fn recorded(result: &str) -> Vec<Value> {
    let mut families: Vec<Value> = serde_json::from_str(EXPECTED).unwrap();
    families.retain(|family| family.get(result).is_some());
    families
}

/// Returns the last logits of a fixed text, with the weights of the script's formula.
fn logits(decoder: Decoder) -> Vec<f32> {
    let schedule = RateSchedule {
        peak_e12: 1,
        floor_e12: 0,
        decline: RateDecay::Constant,
        steps: 1,
        warmup_steps: 0,
        round_warmup_steps: 0,
    };
    let spec = LanguageSpec {
        sequence: decoder.positions,
        decoder,
        base: None,
        lora: None,
        optimiser: AdamW::default(),
        schedule,
        mean_tokens: 1,
        watched: 1,
        patience: 0,
        papers: None,
        options: Default::default(),
    };
    let mut model = Transformer::new(&spec, &[], None, &[0; 32], 1).unwrap();
    let weights =
        model.layout().iter().flat_map(|tensor| weights(&tensor.name, tensor.range.len()));
    let weights: Vec<f32> = weights.collect();
    model.restart(&weights);
    let ids: Vec<u32> = (0..24).map(|i| (i * i + i / 3) % 11).collect();
    model.logits(&mut KvCache::default(), &ids)
}

#[test]
fn every_family_has_the_logits_of_transformers() {
    let families = recorded("logits");
    assert!(families.len() >= 7);
    for family in families {
        let (name, decoder) = (&family["name"], parse(&family["config"]));
        assert_eq!(parse(&family["saved"]), decoder, "{name} in the format of transformers 5");
        let expected: Vec<f32> = serde_json::from_value(family["logits"].clone()).unwrap();
        let gap = |decoder| {
            let gaps = logits(decoder).into_iter().zip(&expected).map(|(a, b)| (a - b).abs());
            gaps.max_by(f32::total_cmp).unwrap()
        };
        assert!(gap(decoder.clone()) < 2e-5, "{name}: {}", gap(decoder));
        // The comparison must be sensitive to the windows and to RoPE.
        let mut plain = decoder;
        (plain.features.attention_kinds, plain.features.layer_kinds) = Default::default();
        assert!(gap(plain) > 2e-3, "{name}");
    }
}

/// Returns the entries that all published configs have. The dimensions are the vocabulary, the
/// width, the inner width, and the numbers of layers, heads and key-value heads.
fn published(model_type: &str, dimensions: [u32; 6], own: Value) -> Value {
    let [vocabulary, width, inner, layers, heads, key_heads] = dimensions;
    let activation = if model_type == "gemma3_text" {
        json!({ "hidden_activation": "gelu_pytorch_tanh" })
    } else {
        json!({ "hidden_act": "silu" })
    };
    let common = json!({
        "model_type": model_type, "vocab_size": vocabulary, "hidden_size": width, "intermediate_size": inner,
        "num_hidden_layers": layers, "num_attention_heads": heads, "num_key_value_heads": key_heads,
        "architectures": [], "attention_dropout": 0.0, "bos_token_id": 1, "eos_token_id": [2, 3], "initializer_range": 0.02,
        "rms_norm_eps": 1e-5, "torch_dtype": "bfloat16", "transformers_version": "4.50.0", "use_cache": true,
    });
    merged(merged(common, activation), own)
}

fn llama_3(dimensions: [u32; 6], factor: f64, tied: bool) -> Value {
    published(
        "llama",
        dimensions,
        json!({
            "attention_bias": false, "mlp_bias": false, "max_position_embeddings": 131_072, "pretraining_tp": 1,
            "rope_theta": 500_000.0, "tie_word_embeddings": tied,
            "rope_scaling": { "factor": factor, "low_freq_factor": 1.0, "high_freq_factor": 4.0,
                "original_max_position_embeddings": 8192, "rope_type": "llama3" },
        }),
    )
}

fn gemma_3(dimensions: [u32; 6], own: Value) -> Value {
    let common = json!({
        "attention_bias": false, "attn_logit_softcapping": null, "final_logit_softcapping": null, "head_dim": 256,
        "max_position_embeddings": 32_768, "pad_token_id": 0, "query_pre_attn_scalar": 256, "rope_local_base_freq": 10_000,
        "rope_scaling": null, "rope_theta": 1_000_000, "sliding_window": 512,
    });
    published("gemma3_text", dimensions, merged(common, own))
}

fn phi_3(dimensions: [u32; 6], own: Value) -> Value {
    let common = json!({
        "_name_or_path": "Phi", "attention_bias": false, "auto_map": {}, "embd_pdrop": 0.0, "resid_pdrop": 0.0,
        "original_max_position_embeddings": 4096, "rope_theta": 10_000.0, "max_position_embeddings": 131_072, "sliding_window": 262_144,
        "rope_scaling": { "type": "longrope", "short_factor": vec![1.05; 48], "long_factor": vec![30.0; 48] },
    });
    published("phi3", dimensions, merged(common, own))
}

fn mistral(vocabulary: u32, own: Value) -> Value {
    let own =
        merged(json!({ "max_position_embeddings": 32_768, "tie_word_embeddings": false }), own);
    published("mistral", [vocabulary, 4096, 14_336, 32, 32, 8], own)
}

#[test]
fn published_models_have_their_sizes_and_windows() {
    let phi = [32_064, 3072, 8192, 32, 32, 32];
    let sixth = |layer| if layer % 6 == 0 { "full_attention" } else { "sliding_attention" };
    let gemma_270m = json!({ "_sliding_window_pattern": 6, "use_bidirectional_attention": false, "layer_types": Vec::from_iter((1..=18).map(sixth)) });
    let qwen = json!({
        "attention_bias": false, "head_dim": 128, "max_position_embeddings": 40_960, "max_window_layers": 28, "rope_scaling": null,
        "rope_theta": 1_000_000, "sliding_window": null, "tie_word_embeddings": true, "use_sliding_window": false,
    });
    let phi_4 = json!({
        "full_attn_mod": 1, "interpolate_factor": 1, "lm_head_bias": false, "mlp_bias": false, "partial_rotary_factor": 0.75,
        "tie_word_embeddings": true,
    });
    let smollm = json!({
        "attention_bias": false, "layer_types": vec!["full_attention"; 36], "max_position_embeddings": 65_536, "max_window_layers": 28,
        "mlp_bias": false, "no_rope_layer_interval": 4, "no_rope_layers": ([1, 1, 1, 0].repeat(9)), "pretraining_tp": 2,
        "rope_scaling": null, "rope_theta": 5_000_000.0, "sliding_window": null, "use_sliding_window": false,
    });
    // Each row has the millions of parameters, the context length, and each kind's window and
    // rotary width.
    let models: [(_, _, _, &[_]); 11] = [
        (llama_3([128_256, 4096, 14_336, 32, 32, 8], 8.0, false), 8030, 131_072, &[(0, 128)]),
        (llama_3([128_256, 2048, 8192, 16, 32, 8], 32.0, true), 1235, 131_072, &[(0, 64)]),
        (published("qwen3", [151_936, 1024, 3072, 28, 16, 8], qwen), 596, 40_960, &[(0, 128)]),
        (mistral(32_000, json!({ "sliding_window": 4096 })), 7241, 32_768, &[(4096, 128)]),
        (mistral(32_768, json!({ "sliding_window": null })), 7248, 32_768, &[(0, 128)]),
        (
            gemma_3(
                [262_144, 1152, 6912, 26, 4, 1],
                json!({ "cache_implementation": "hybrid", "sliding_window_pattern": 6 }),
            ),
            999,
            32_768,
            &[(512, 256), (0, 256)],
        ),
        (gemma_3([262_144, 640, 2048, 18, 4, 1], gemma_270m), 268, 32_768, &[(512, 256), (0, 256)]),
        (
            phi_3(
                phi,
                json!({ "max_position_embeddings": 4096, "rope_scaling": null, "sliding_window": 2047 }),
            ),
            3821,
            4096,
            &[(2047, 96)],
        ),
        (phi_3(phi, json!({})), 3821, 4096, &[(0, 96)]),
        (phi_3([200_064, 3072, 8192, 32, 24, 8], phi_4), 3836, 4096, &[(0, 96)]),
        (
            published("smollm3", [128_256, 2048, 11_008, 36, 16, 4], smollm),
            3075,
            65_536,
            &[(0, 128), (0, 0)],
        ),
    ];
    for (config, millions, positions, kinds) in models {
        let decoder = parse(&config);
        let found: Vec<_> =
            decoder.attention_kinds().iter().map(|kind| (kind.window, kind.rotary_width)).collect();
        assert_eq!(
            (decoder.parameters() / 1_000_000, decoder.positions, &found[..]),
            (millions, positions, kinds),
            "{config}"
        );
    }
}

#[test]
fn a_null_window_is_none_and_an_absent_one_is_the_default() {
    let features = |own| parse(&mistral(32_000, own)).features;
    assert_eq!(features(json!({ "sliding_window": null })), DecoderFeatures::default());
    assert_eq!(features(json!({})).attention_kinds[0].window, 4096);
    let llama = published("llama", [99, 8, 8, 2, 2, 2], json!({ "rope_theta": 5e5 }));
    assert_eq!(parse(&llama).features, DecoderFeatures::default());
}

#[test]
fn unsupported_models_are_refused_by_name() {
    let (gemma, phi) = (
        gemma_3([99, 8, 8, 2, 2, 2], json!({ "sliding_window_pattern": 2 })),
        phi_3([99, 96, 8, 2, 1, 1], json!({})),
    );
    for (config, change, words) in [
        (&gemma, json!({ "final_logit_softcapping": 30.0 }), "soft-capping"),
        (&gemma, json!({ "model_type": "paligemma", "vision_config": {} }), "multimodal"),
        (
            &gemma,
            json!({ "model_type": "deepseek_v3", "n_routed_experts": 256 }),
            "mixture-of-experts",
        ),
        (&gemma, json!({ "use_bidirectional_attention": true }), "use_bidirectional_attention"),
        (&gemma, json!({ "sliding_window_pattern": 0 }), "sliding_window_pattern"),
        (&gemma, json!({ "partial_rotary_factor": 0.5 }), "partial_rotary_factor"),
        (&gemma, json!({ "layer_types": ["linear_attention", "full_attention"] }), "layer_types"),
        (&gemma, json!({ "rope_parameters": { "rope_theta": 10 } }), "rope_theta"),
        (&gemma, json!({ "rope_scaling": { "rope_type": "dynamic", "factor": 2 } }), "dynamic"),
        (&gemma, json!({ "rope_scaling": { "rope_type": "linear", "factor": 1e9 } }), "factor"),
        (&gemma, json!({ "num_hidden_layers": 4_000_000_000_u32 }), "layers"),
        (&phi, json!({ "partial_rotary_factor": 0.5 }), "short_factor"),
        (&phi, json!({ "lm_head_bias": true }), "lm_head_bias"),
        (&phi, json!({ "layer_types": ["sliding_attention", "full_attention"] }), "layer_types"),
    ] {
        let config = merged(config.clone(), change);
        let error = ModelConfig::parse(&config.to_string()).unwrap_err().to_string();
        assert!(error.contains(words), "{error}");
    }
}

#[test]
fn fused_projections_have_their_own_target_names() {
    let decoder = parse(&phi_3([99, 96, 8, 2, 1, 1], json!({})));
    let targets = decoder.projections().to_vec();
    let lora = Lora { rank: 2, alpha_e12: E12, targets, start: None };
    let read = AdapterConfig::parse(&adapter::config_json(&lora, &decoder, "a/b", None)).unwrap();
    assert_eq!(read.targets, ["qkv_proj", "o_proj", "gate_up_proj", "down_proj"]);
    let resolve = |name: &str| adapter::targets(&decoder, &[name.to_owned()]);
    assert_eq!(resolve("all-linear").unwrap(), lora.targets);
    assert_eq!(resolve("gate_up_proj").unwrap(), [Projection::Up]);
    assert!(resolve("up_proj").unwrap_err().to_string().contains("qkv_proj"));
}
