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
pub(super) const EXPECTED: &str = include_str!("../../tests/data/experts.json");

/// Yields the numbers from 0 to 1008 from which the scripts' formula derives a tensor's values.
fn numbers(name: &str, count: usize) -> impl Iterator<Item = usize> + use<> {
    let seed: usize = name.bytes().enumerate().map(|(i, byte)| i * usize::from(byte)).sum();
    (0..count).map(move |i| (31 * i * i + 17 * i + seed) % 1009)
}

/// Yields the values that the scripts' formula gives a tensor of floating-point numbers.
pub(super) fn weights(name: &str, count: usize) -> impl Iterator<Item = f32> + use<> {
    let offset = f32::from(name.contains("norm") || name.contains("scal"));
    numbers(name, count).map(move |number| (number as f32 - 504.0) / 2048.0 + offset)
}

fn scores(decoder: &Decoder) -> Vec<f32> {
    let tensors = Plan::new(decoder, None).tensors.into_iter().map(|of| (of.name, of.shape));
    scores_with(decoder, tensors)
}

/// Returns the log-probabilities of a fixed text, for a file in which tensors of these names and
/// shapes follow the scripts' formula.
pub(super) fn scores_with(
    decoder: &Decoder,
    tensors: impl IntoIterator<Item = (String, Vec<usize>)>,
) -> Vec<f32> {
    let (mut header, mut data) = (Map::new(), Vec::new());
    for (name, shape) in tensors {
        let (start, count) = (data.len(), shape.iter().product());
        let dtype = if name.ends_with("_blocks") {
            data.extend(numbers(&name, count).map(|number| number as u8));
            "U8"
        } else if name.ends_with("_scales") {
            data.extend(numbers(&name, count).map(|number| 121 + (number % 3) as u8));
            "U8"
        } else {
            data.extend(weights(&name, count).flat_map(f32::to_le_bytes));
            "F32"
        };
        let entry = json!({ "dtype": dtype, "shape": shape, "data_offsets": [start, data.len()] });
        header.insert(name, entry);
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
