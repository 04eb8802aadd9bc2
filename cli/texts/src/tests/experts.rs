//! Tests the mixtures of experts from `config.json` to log-probabilities.

use crate::config::ModelConfig;
use matrixai_inference::{EngineEvent, EngineLimits, GenerationRequest, InferenceEngine, Model};
use matrixai_kernels::{
    Unthrottled,
    exact::{InstructionSet, ThreadPool},
};
use matrixai_model::plan::Plan;
use matrixai_protocol::language::{Decoder, LanguageSpec};
use serde_json::{Map, Value, json};

/// The configs and scores that `bench/peers/experts.py --expected` got from `transformers`.
const EXPECTED: &str = include_str!("../../tests/data/experts.json");

/// Returns the log-probabilities of a fixed text, with the weights of the script's formula.
fn scores(decoder: &Decoder) -> Vec<f32> {
    let (mut header, mut data) = (Map::new(), Vec::new());
    for tensor in Plan::new(decoder, None).tensors {
        let seed: usize =
            tensor.name.bytes().enumerate().map(|(i, byte)| i * usize::from(byte)).sum();
        let (start, offset) = (data.len(), f32::from(tensor.name.contains("norm")));
        data.extend(tensor.range.flat_map(|i| {
            ((((31 * i * i + 17 * i + seed) % 1009) as f32 - 504.0) / 2048.0 + offset).to_le_bytes()
        }));
        header.insert(
            tensor.name,
            json!({ "dtype": "F32", "shape": tensor.shape, "data_offsets": [start, data.len()] }),
        );
    }
    let header = json!(header).to_string().into_bytes();
    let model = Model::load(
        decoder,
        &[[&(header.len() as u64).to_le_bytes()[..], &header, &data].concat().into()],
    )
    .unwrap();
    let limits = EngineLimits {
        context: 32,
        kv_cache_bytes: 1 << 24,
        batch_sequences: 1,
        batch_tokens: 32,
        reuses_prefixes: false,
    };
    let mut engine =
        InferenceEngine::new(model, ThreadPool::new(InstructionSet::fastest(), 1), limits).unwrap();
    let prompt = (0..24).map(|i| (i * i + i / 3) % 11).collect();
    engine.submit(GenerationRequest { prompt, scores_prompt: true, ..Default::default() }).unwrap();
    let EngineEvent::Prompt { tokens, .. } = engine.step(&mut Unthrottled).unwrap().remove(0)
    else {
        panic!("the prompt is scored")
    };
    tokens.iter().filter_map(|token| token.logprob).collect()
}

#[test]
fn every_mixture_has_the_scores_of_transformers() {
    let mixtures: [Value; 3] = serde_json::from_str(EXPECTED).unwrap();
    for mixture in mixtures {
        let [decoder, saved] = ["config", "saved"]
            .map(|of| ModelConfig::parse(&mixture[of].to_string()).unwrap().decoder);
        assert_eq!([&saved, &serde_json::from_value(json!(decoder)).unwrap()], [&decoder; 2]);
        let expected: [f32; 23] = serde_json::from_value(mixture["scores"].clone()).unwrap();
        let gap = |decoder| {
            scores(decoder)
                .iter()
                .zip(expected)
                .map(|(a, b)| (a - b).abs())
                .max_by(f32::total_cmp)
                .unwrap()
        };
        assert!(gap(&decoder) < 1e-5, "{}: {}", mixture["config"], gap(&decoder));
        let mut other = decoder.clone();
        other.features.experts.iter_mut().for_each(|experts| experts.normalises ^= true);
        assert!(gap(&other) > 1e-3, "{}", mixture["config"]);
        assert!(
            LanguageSpec::untrained(saved, None)
                .validate()
                .unwrap_err()
                .to_string()
                .contains("cannot be trained")
        );
    }
}

#[test]
fn the_further_entries_of_qwen3_coder_are_accepted_only_with_its_values() {
    let plain = serde_json::from_str::<Value>(EXPECTED).unwrap()[0]["config"].take();
    let parse = |config: &Value| ModelConfig::parse(&config.to_string()).map(|of| of.decoder);
    assert_eq!(plain["model_type"], "qwen3_moe");
    for (name, published, other) in [
        ("qkv_bias", json!(false), json!(true)),
        ("shared_expert_intermediate_size", json!(0), json!(64)),
        ("use_qk_norm", json!(true), json!(false)),
    ] {
        let mut config = plain.clone();
        config[name] = published;
        assert_eq!(parse(&config).unwrap(), parse(&plain).unwrap());
        config[name] = other;
        assert!(parse(&config).unwrap_err().to_string().contains("is not supported"), "{name}");
    }
}
