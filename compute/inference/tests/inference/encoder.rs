//! The BERT encoder against a plain implementation in f64, and its independence of the batch.
#![allow(clippy::disallowed_methods, reason = "no other machine reproduces the values of a test")]

use crate::support::{TestTensor, VOCABULARY, random_tensor, safetensors, thread_pool, tokens};
use matrixai_inference::{Encoder, InferenceError};
use matrixai_kernels::{
    Unthrottled,
    exact::{InstructionSet, ThreadPool},
};
use matrixai_model::{
    ModelLoadError,
    encoder::{EncoderConfig, EncoderFeatures, Pooling},
};
use matrixai_protocol::philox::Draw;

const WIDTH: usize = 24;
const HEAD_WIDTH: usize = 8;
const CONFIG: EncoderConfig = EncoderConfig {
    vocabulary: VOCABULARY,
    positions: 310,
    token_types: 2,
    width: WIDTH as u32,
    layers: 2,
    heads: (WIDTH / HEAD_WIDTH) as u32,
    inner: 40,
    norm_epsilon_e12: 1,
    sequence_max: 300,
    pooling: Pooling::Mean,
    normalises: true,
    features: EncoderFeatures::BERT,
};

type Rows = Vec<Vec<f64>>;

fn tensors() -> Vec<TestTensor> {
    let (mut draw, mut tensors) = (Draw::new(&[4; 32], 0), Vec::new());
    for (name, rows) in [("word", VOCABULARY as usize), ("position", 310), ("token_type", 2)] {
        let name = format!("embeddings.{name}_embeddings.weight");
        tensors.push(random_tensor(&name, &[rows, WIDTH], &mut draw));
    }
    let mut layer = |name: &str, shape: &[usize]| {
        tensors.push(random_tensor(&format!("{name}.weight"), shape, &mut draw));
        tensors.push(random_tensor(&format!("{name}.bias"), &shape[..1], &mut draw));
    };
    layer("embeddings.LayerNorm", &[WIDTH]);
    layer("pooler.dense", &[WIDTH, WIDTH]);
    layer("cls.seq_relationship", &[2, WIDTH]);
    for index in 0..CONFIG.layers {
        for (name, shape) in [
            ("attention.self.query", &[WIDTH, WIDTH][..]),
            ("attention.self.key", &[WIDTH, WIDTH]),
            ("attention.self.value", &[WIDTH, WIDTH]),
            ("attention.output.dense", &[WIDTH, WIDTH]),
            ("attention.output.LayerNorm", &[WIDTH]),
            ("intermediate.dense", &[40, WIDTH]),
            ("output.dense", &[WIDTH, 40]),
            ("output.LayerNorm", &[WIDTH]),
        ] {
            layer(&format!("encoder.layer.{index}.{name}"), shape);
        }
    }
    tensors
}

fn dot(x: &[f64], y: &[f64]) -> f64 {
    x.iter().zip(y).map(|(x, y)| x * y).sum()
}

fn add(x: &Rows, y: &Rows) -> Rows {
    x.iter().zip(y).map(|(x, y)| x.iter().zip(y).map(|(x, y)| x + y).collect()).collect()
}

fn attention([queries, keys, values]: &[Rows; 3]) -> Rows {
    let mut out = vec![vec![0.0; WIDTH]; queries.len()];
    for (query, out) in queries.iter().zip(&mut out) {
        for head in (0..WIDTH).step_by(HEAD_WIDTH).map(|first| first..first + HEAD_WIDTH) {
            let scores = keys.iter().map(|key| dot(&query[head.clone()], &key[head.clone()]));
            let weights: Vec<f64> =
                scores.map(|score| (score / (HEAD_WIDTH as f64).sqrt()).exp()).collect();
            let total: f64 = weights.iter().sum();
            for (weight, value) in weights.iter().zip(values) {
                head.clone().for_each(|column| out[column] += weight / total * value[column]);
            }
        }
    }
    out
}

/// Returns the last hidden states of a text.
fn reference(tensors: &[TestTensor], text: &[u32]) -> Rows {
    let get = |name: String| -> Rows {
        let tensor = tensors.iter().find(|tensor| tensor.name == name).unwrap();
        let rows = tensor.values.chunks(*tensor.shape.last().unwrap());
        rows.map(|row| row.iter().map(|value| f64::from(*value)).collect()).collect()
    };
    let layer = |name: &str| (get(format!("{name}.weight")), get(format!("{name}.bias")).remove(0));
    let linear = |name: String, x: &Rows| -> Rows {
        let (weight, bias) = layer(&name);
        x.iter().map(|x| weight.iter().zip(&bias).map(|(w, b)| dot(x, w) + b).collect()).collect()
    };
    let norm = |name: String, mut x: Rows| {
        let (weight, bias) = layer(&format!("{name}.LayerNorm"));
        for row in &mut x {
            let mean = row.iter().sum::<f64>() / WIDTH as f64;
            let deviation = (dot(row, row) / WIDTH as f64 - mean * mean + 1e-12).sqrt();
            for (column, x) in row.iter_mut().enumerate() {
                *x = (*x - mean) / deviation * weight[0][column] + bias[column];
            }
        }
        x
    };
    let [words, types, positions] = ["word", "token_type", "position"]
        .map(|name| get(format!("embeddings.{name}_embeddings.weight")));
    let x = text.iter().map(|id| words[*id as usize].clone()).collect();
    let x = add(&add(&x, &vec![types[0].clone(); text.len()]), &positions);
    let mut x = norm("embeddings".into(), x);
    for index in 0..CONFIG.layers {
        let name = |part: &str| format!("encoder.layer.{index}.{part}");
        let qkv =
            ["query", "key", "value"].map(|one| linear(name(&format!("attention.self.{one}")), &x));
        let update = linear(name("attention.output.dense"), &attention(&qkv));
        x = norm(name("attention.output"), add(&x, &update));
        let mut inner = linear(name("intermediate.dense"), &x);
        for value in inner.iter_mut().flatten() {
            *value *= (1.0 + libm::erf(*value / 2f64.sqrt())) / 2.0;
        }
        x = norm(name("output"), add(&x, &linear(name("output.dense"), &inner)));
    }
    x
}

fn embed(
    config: &EncoderConfig,
    tensors: &[TestTensor],
    mut thread_pool: ThreadPool,
    texts: &[Vec<u32>],
) -> Result<Vec<Vec<f32>>, InferenceError> {
    let mut encoder = Encoder::load(config, &[safetensors(tensors)]).unwrap();
    encoder.embed(&mut thread_pool.scope(&mut Unthrottled), texts)
}

#[test]
fn embeddings_match_a_reference() {
    let (tensors, text) = (tensors(), tokens(0, 100));
    let hidden = reference(&tensors, &text);
    let mean: Vec<f64> =
        (0..WIDTH).map(|at| hidden.iter().map(|row| row[at]).sum::<f64>() / 100.0).collect();
    let unit: Vec<f64> = mean.iter().map(|value| value / dot(&mean, &mean).sqrt()).collect();
    for (pooling, normalises, expected) in [
        (Pooling::Mean, true, &unit),
        (Pooling::Mean, false, &mean),
        (Pooling::First, false, &hidden[0]),
    ] {
        let config = EncoderConfig { pooling, normalises, ..CONFIG };
        let found = embed(&config, &tensors, thread_pool(1), std::slice::from_ref(&text)).unwrap();
        assert_eq!(found[0].len(), WIDTH);
        for (found, expected) in found[0].iter().zip(expected) {
            assert!((f64::from(*found) - expected).abs() < 1e-5, "{found} and {expected}");
        }
    }
}

#[test]
fn embeddings_do_not_depend_on_the_batch_or_the_machine() {
    let tensors = tensors();
    let texts: Vec<_> =
        (0..).zip([1, 17, 2, 300, 290, 280, 270, 3]).map(|(seed, n)| tokens(seed, n)).collect();
    let alone: Vec<_> = (texts.chunks(1))
        .flat_map(|text| embed(&CONFIG, &tensors, thread_pool(1), text).unwrap())
        .collect();
    assert_eq!(embed(&CONFIG, &tensors, thread_pool(3), &texts).unwrap(), alone);
    for simd in InstructionSet::available() {
        let found = embed(&CONFIG, &tensors, ThreadPool::new(simd, 1), &texts[..3]).unwrap();
        assert_eq!(found, alone[..3], "{simd:?}");
    }
}

#[test]
fn the_names_of_older_checkpoints_are_accepted() {
    let (mut renamed, texts) = (tensors(), [tokens(0, 5)]);
    for TestTensor { name, .. } in renamed.iter_mut().filter(|one| !one.name.starts_with("cls.")) {
        *name = format!("bert.{name}").replace("Norm.weight", "Norm.gamma");
        *name = name.replace("Norm.bias", "Norm.beta");
    }
    let [found, expected] =
        [renamed, tensors()].map(|all| embed(&CONFIG, &all, thread_pool(1), &texts).unwrap());
    assert_eq!(found, expected);
}

#[test]
fn wrong_files_and_texts_are_refused() {
    let mut tensors = tensors();
    let load = |config| Encoder::load(&config, &[safetensors(&tensors)]).unwrap_err();
    assert!(matches!(load(EncoderConfig { layers: 3, ..CONFIG }), ModelLoadError::Missing(_)));
    assert!(matches!(load(EncoderConfig { layers: 1, ..CONFIG }), ModelLoadError::Unknown(_)));
    assert!(matches!(load(EncoderConfig { inner: 8, ..CONFIG }), ModelLoadError::Shape { .. }));
    tensors[0].values[0] = f32::INFINITY;
    for (text, error) in [
        (vec![], InferenceError::EmptyInput),
        (vec![1; 301], InferenceError::InputTooLong { tokens: 301, max: 300 }),
        (vec![VOCABULARY], InferenceError::UnknownToken { id: VOCABULARY, vocabulary: VOCABULARY }),
        (vec![0], InferenceError::NotFinite),
    ] {
        assert_eq!(embed(&CONFIG, &tensors, thread_pool(1), &[vec![1], text]), Err(error));
    }
}
