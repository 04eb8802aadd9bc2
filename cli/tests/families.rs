//! Each model family with extended layers or a nested decoder gives the answers of `--here` on real workers,
//! and each dense one gives the adapter of `--here` too. All of them share one cluster.
#![allow(clippy::unwrap_used)]

use crate::{
    harness::Cluster,
    inference::choices,
    language_models::{buyer, with_buyer},
};
use matrixai_model::plan::Plan;
use matrixai_protocol::sha256;
use matrixai_texts::{config::ModelConfig, scratch};
use serde_json::{Map, Value, json};
use std::{fs, path::Path};

const REQUESTS: usize = 4;

/// Returns the configuration of a decoder with four small layers and these further settings.
fn decoder_config(model_type: &str, settings: &[&Value]) -> Value {
    let mut config = json!({
        "model_type": model_type, "vocab_size": scratch::VOCABULARY_MIN, "hidden_size": 32,
        "intermediate_size": 32, "num_hidden_layers": 4, "num_attention_heads": 4,
        "num_key_value_heads": 2, "head_dim": 16, "max_position_embeddings": 256,
        "tie_word_embeddings": true, "bos_token_id": 0, "eos_token_id": 0, "pad_token_id": 0,
    });
    for (key, value) in settings.iter().flat_map(|of| of.as_object().unwrap()) {
        config[key] = value.clone();
    }
    config
}

/// Returns the configuration of a multimodal model with such a decoder.
fn nested_config(model_type: &str, text_type: &str, settings: &[&Value]) -> Value {
    let text_config = decoder_config(text_type, settings);
    json!({ "model_type": model_type, "tie_word_embeddings": true, "text_config": text_config })
}

/// Returns the name and the configuration of each family.
fn families() -> [(&'static str, Value); 9] {
    let (sliding, full, linear) = ("sliding_attention", "full_attention", "linear_attention");
    let windows = json!({ "sliding_window": 8, "layer_types": [sliding, full, sliding, full] });
    let scaling = json!({ "rope_parameters": {
        "rope_type": "yarn", "rope_theta": 10_000.0, "factor": 16.0, "beta_fast": 32.0,
        "beta_slow": 1.0, "mscale": 1.0, "mscale_all_dim": 1.0,
        "original_max_position_embeddings": 16, "llama_4_scaling_beta": 0.1,
    } });
    let hybrid = json!({
        "layer_types": [linear, linear, full, linear], "linear_conv_kernel_dim": 4,
        "linear_num_key_heads": 2, "linear_num_value_heads": 4, "linear_key_head_dim": 8,
        "linear_value_head_dim": 16,
    });
    let shared_expert = json!({
        "num_experts": 4, "num_experts_per_tok": 2, "moe_intermediate_size": 32,
        "shared_expert_intermediate_size": 32,
    });
    let shared_keys = json!({
        "global_head_dim": 32, "final_logit_softcapping": 30.0, "hidden_size_per_layer_input": 8,
        "vocab_size_per_layer_input": scratch::VOCABULARY_MIN, "num_kv_shared_layers": 2,
        "use_double_wide_mlp": true,
    });
    let beside_dense = json!({
        "global_head_dim": 32, "hidden_size_per_layer_input": 0, "enable_moe_block": true,
        "num_experts": 4, "top_k_experts": 2, "moe_intermediate_size": 32,
    });
    let clamped = json!({ "num_local_experts": 4, "num_experts_per_tok": 2 });
    [
        ("gemma3", nested_config("gemma3", "gemma3_text", &[&windows])),
        ("mistral3", nested_config("mistral3", "mistral", &[])),
        ("qwen3_vl", nested_config("qwen3_vl", "qwen3_vl_text", &[])),
        ("ministral3", decoder_config("ministral3", &[&scaling])),
        ("qwen3_5", nested_config("qwen3_5", "qwen3_5_text", &[&hybrid])),
        ("qwen3_5_moe", decoder_config("qwen3_5_moe_text", &[&hybrid, &shared_expert])),
        ("gemma4", nested_config("gemma4", "gemma4_text", &[&windows, &shared_keys])),
        ("gemma4_moe", decoder_config("gemma4_text", &[&windows, &beside_dense])),
        ("gpt_oss", decoder_config("gpt_oss", &[&windows, &clamped])),
    ]
}

/// Writes a model with a byte tokenizer, and with weights that depend only on the names of its tensors.
/// A multimodal model also gets a tensor of a vision tower, which no layer uses.
fn write_model(directory: &Path, config: &Value) {
    let decoder = ModelConfig::parse(&config.to_string()).unwrap().decoder;
    let tower = ("model.vision_tower.patch.weight".to_owned(), vec![64, 64]);
    let tensors = Plan::new(&decoder, None).tensors.into_iter().map(|of| (of.name, of.shape));
    let (mut header, mut data) = (Map::new(), Vec::new());
    for (name, shape) in tensors.chain(decoder.features.extensions.nested.then_some(tower)) {
        // Vectors are mostly the weights of norms, which must not be near zero.
        let (start, mean) = (data.len(), if shape.len() == 1 { 0.75 } else { 0.0 });
        let mut state = u32::from_le_bytes(*sha256(&[name.as_bytes()]).first_chunk().unwrap());
        for _ in 0..shape.iter().product::<usize>() {
            state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            let value = mean + (f32::from((state >> 16) as u16) / 65_536.0 - 0.5) / 2.0;
            data.extend(value.to_le_bytes());
        }
        let offsets = [start, data.len()];
        header.insert(name, json!({ "dtype": "F32", "shape": shape, "data_offsets": offsets }));
    }
    let mut header = Value::from(header).to_string().into_bytes();
    header.resize(header.len().next_multiple_of(8), b' ');
    let weights = [(header.len() as u64).to_le_bytes().into(), header, data].concat();
    fs::create_dir(directory).unwrap();
    fs::write(directory.join("model.safetensors"), weights).unwrap();
    fs::write(directory.join("config.json"), config.to_string()).unwrap();
    for (name, text) in scratch::tokenizer(&[], None).unwrap().0 {
        fs::write(directory.join(name), text).unwrap();
    }
}

/// Returns a request whose prompt fills more than a page of the cache, and whose answer has scores.
fn request(number: usize) -> String {
    let prompt = format!("{}Count to {number}.", "One, two, three. ".repeat(4));
    let body =
        json!({ "model": "m", "prompt": prompt, "max_tokens": 8, "seed": number, "logprobs": 1 });
    let (id, url) = (format!("r{number}"), "/v1/completions");
    json!({ "custom_id": id, "method": "POST", "url": url, "body": body }).to_string() + "\n"
}

/// Checks that each placement gives the answers of `--here`, and that other machines have confirmed them.
fn check_answers(cluster: &Cluster, model: &str, placements: &[&str]) {
    let (infer, here) =
        (format!("infer --model {model} --input requests.jsonl"), format!("{model}-answers"));
    buyer(cluster, &format!("{infer} --here --out {here}")).unwrap();
    let expected = choices(cluster, &here);
    assert_eq!(expected.len(), REQUESTS, "{model}");
    for (index, placement) in placements.iter().enumerate() {
        let out = format!("{here}-{index}");
        let result = buyer(cluster, &format!("{infer} {placement} --out {out}")).unwrap();
        let (equal, checks) = (&result["market"]["equal"], &result["market"]["checks"]);
        assert!(equal.as_u64() > Some(0) && equal == checks, "{model} {placement}: {result}");
        assert_eq!(choices(cluster, &out), expected, "{model} {placement}");
    }
}

/// Checks that each placement gives the adapter of `--here` for these targets.
fn check_adapters(cluster: &Cluster, model: &str, target: Option<&str>, placements: &[&str]) {
    let targets = target.map(|name| format!(" --targets {name}")).unwrap_or_default();
    let train = format!(
        "train --model {model} --data counting.jsonl --rank 2 --steps 3 --batch 3 --sync step \
         --seed 5{targets}"
    );
    let adapter = |index: usize, placement: &str| {
        let out = format!("{model}-{}-{index}", target.unwrap_or("all"));
        buyer(cluster, &format!("{train} {placement} --out {out}")).unwrap();
        fs::read(cluster.home.path().join(out).join("adapter_model.safetensors")).unwrap()
    };
    let expected = adapter(0, "--here");
    for (index, placement) in placements.iter().enumerate() {
        assert!(adapter(index + 1, placement) == expected, "{model} {placement}");
    }
}

#[test]
fn every_family_answers_and_trains_on_a_cluster_as_it_does_here() {
    const WHOLE: &str = "--machines 3";
    const STAGED: &str = "--stages 3";
    let mut cluster = with_buyer();
    cluster.add_workers(&["0.3"; 3]);
    let home = cluster.home.path();
    fs::write(home.join("requests.jsonl"), (0..REQUESTS).map(request).collect::<String>()).unwrap();
    for (model, config) in families() {
        write_model(&home.join(model), &config);
        // Recurrent states, shared keys and per-layer embeddings all change what a stage holds or sends.
        let is_staged = ["qwen3_5", "gemma4"].contains(&model);
        let placements: &[&str] = if is_staged { &[WHOLE, STAGED] } else { &[WHOLE] };
        check_answers(&cluster, model, placements);
        if is_staged || ["gemma3", "ministral3"].contains(&model) {
            check_adapters(&cluster, model, None, placements);
        }
    }
    // Only one layer has this projection, so two stages have no adapter.
    check_adapters(&cluster, "qwen3_5", Some("q_proj"), &[STAGED]);
    cluster.assert_conserved();
}
