//! MPNet, XLM-RoBERTa and cross-encoders against recorded outputs of `transformers`, which
//! `bench/peers/encoders.py --expected` writes for weights that follow a formula.

use crate::support::{TestTensor, safetensors, thread_pool};
use matrixai_inference::{Encoder, InferenceError};
use matrixai_kernels::{
    Unthrottled,
    exact::{InstructionSet, ThreadPool},
};
use matrixai_model::{
    ModelLoadError,
    encoder::{EncoderConfig, EncoderFeatures, Pooling, ScoreActivation},
};
use serde_json::Value;

const VOCABULARY: u32 = 11;
const BERT_RERANKER: &str = "BertForSequenceClassification";

/// Returns the class of each recorded model, with its configuration.
fn families() -> [(&'static str, EncoderConfig); 4] {
    let scored = |activation, features| EncoderFeatures { head: Some(activation), ..features };
    [
        ("MPNetModel", 0, EncoderFeatures::MPNET),
        ("XLMRobertaForMaskedLM", 2, EncoderFeatures::ROBERTA),
        (BERT_RERANKER, 2, scored(ScoreActivation::Sigmoid, EncoderFeatures::BERT)),
        (
            "XLMRobertaForSequenceClassification",
            2,
            scored(ScoreActivation::Identity, EncoderFeatures::ROBERTA),
        ),
    ]
    .map(|(class, token_types, features)| {
        let config = EncoderConfig {
            vocabulary: VOCABULARY,
            positions: 160,
            token_types,
            width: 8,
            layers: 2,
            heads: 2,
            inner: 12,
            norm_epsilon_e12: 10_000_000,
            sequence_max: 158,
            pooling: Pooling::Mean,
            normalises: false,
            features,
        };
        (class, config)
    })
}

fn recorded(class: &str) -> Value {
    include_str!("encoder_families.json").parse::<Value>().unwrap()[class].take()
}

fn load(class: &str, config: &EncoderConfig) -> Result<Encoder, ModelLoadError> {
    let tensor = |(name, shape): (&String, &Value)| {
        let shape: Vec<usize> = serde_json::from_value(shape.clone()).unwrap();
        let seed: usize = name.bytes().enumerate().map(|(at, byte)| at * usize::from(byte)).sum();
        let centre = f32::from(name.ends_with("LayerNorm.weight"));
        let value = |i: usize| (((31 * i * i + 17 * i + seed) % 1009) as f32 - 504.0) / 1024.0;
        let values = (0..shape.iter().product()).map(|i| value(i) + centre).collect();
        TestTensor { name: name.clone(), shape, values }
    };
    let recorded = recorded(class);
    let tensors: Vec<_> = recorded["tensors"].as_object().unwrap().iter().map(tensor).collect();
    Encoder::load(config, &[safetensors(&tensors)])
}

/// Returns a text that contains the padding token. For BERT, its tokens have type 1 from the 40th on.
fn text(class: &str, length: u32) -> Vec<u32> {
    let token_type = |i: u32| u32::from(class == BERT_RERANKER && i >= 40);
    (0..length).map(|i| token_type(i) * VOCABULARY + (i * i + i / 3) % VOCABULARY).collect()
}

#[test]
fn outputs_match_transformers() {
    for (class, config) in families() {
        let (mut encoder, mut threads) = (load(class, &config).unwrap(), thread_pool(1));
        let found = encoder.embed(&mut threads.scope(&mut Unthrottled), &[text(class, 150)]);
        let found = found.unwrap().remove(0);
        let expected: Vec<f32> = serde_json::from_value(recorded(class)["output"].take()).unwrap();
        let is_close = found.iter().zip(&expected).all(|(a, b)| (a - b).abs() < 2e-6);
        assert!(is_close && found.len() == expected.len(), "{class}: {found:?} and {expected:?}");
        assert!(config.is_extended());
    }
}

#[test]
fn outputs_do_not_depend_on_the_batch_or_the_machine() {
    for (class, config) in families() {
        let mut encoder = load(class, &config).unwrap();
        let mut run = |mut threads: ThreadPool, texts: &[Vec<u32>]| {
            encoder.embed_with_witnesses(&mut threads.scope(&mut Unthrottled), texts).unwrap()
        };
        let texts = [1, 158, 2, 97, 17].map(|length| text(class, length));
        let alone: Vec<_> = texts.chunks(1).flat_map(|text| run(thread_pool(1), text)).collect();
        assert_eq!(run(thread_pool(3), &texts), alone, "{class}");
        for simd in InstructionSet::available() {
            assert_eq!(run(ThreadPool::new(simd, 1), &texts), alone, "{class} {simd:?}");
        }
    }
}

#[test]
fn token_types_and_positions_stay_within_their_tables() {
    let [(mpnet, embedder), _, (bert, reranker), _] = families();
    for (class, config, id) in [(mpnet, &embedder, VOCABULARY), (bert, &reranker, 2 * VOCABULARY)] {
        let encoder = load(class, config).unwrap();
        assert_eq!(encoder.check(&[id - 1]), Ok(()));
        assert_eq!(encoder.check(&[id]), Err(InferenceError::UnknownToken { id, vocabulary: id }));
    }
    let too_long = EncoderConfig { sequence_max: 159, ..embedder };
    assert!(matches!(load(mpnet, &too_long), Err(ModelLoadError::Spec(_))));
}
