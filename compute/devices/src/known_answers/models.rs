//! The tests of whole models, which together have the kinds of layers of every family.

use super::floats::add_floats;
use crate::trials::Trial;
use matrixai_inference::Encoder;
use matrixai_kernels::{
    Unthrottled,
    exact::{InstructionSet, ThreadPool, WeightFormat},
    gpu::exact::ComputeDevice,
};
use matrixai_model::{
    encoder::{EncoderConfig, EncoderFeatures, Pooling, RELATIVE_BIAS, ScoreActivation},
    plan::{Initialiser, TensorInfo},
    samples,
};
use matrixai_protocol::{
    Hash, Sha256,
    language::{AttentionKind, Decoder, DecoderFeatures, E12, Experts, Projection},
};

const ON_CPU: &str = "only a GPU can fail a trial";

pub(super) fn hashes(instructions: InstructionSet) -> Vec<(String, Hash)> {
    let mut hashes = Vec::new();
    for trial in trials() {
        let (name, trial) = (trial.name.clone(), Trial { instructions, ..trial });
        // Mixtures of experts cannot be trained.
        if trial.decoder.features.experts.is_none() {
            let hash = trial.train(&ComputeDevice::Cpu).expect(ON_CPU);
            hashes.push((format!("training of {name}"), hash));
        }
        let hash = trial.generate(&ComputeDevice::Cpu).expect(ON_CPU);
        hashes.push((format!("generation of {name}"), hash));
    }
    let reranker =
        EncoderFeatures { head: Some(ScoreActivation::Sigmoid), ..EncoderFeatures::ROBERTA };
    for (name, features) in [
        ("embedding of BERT", EncoderFeatures::BERT),
        ("embedding of MPNet", EncoderFeatures::MPNET),
        ("score of RoBERTa", reranker),
    ] {
        hashes.push((name.to_owned(), encode(instructions, features)));
    }
    hashes
}

fn trials() -> Vec<Trial> {
    let llama = |name: &str, biased, features| {
        let decoder = Decoder { biased, features, tied: false, ..Trial::llama().decoder };
        Trial { name: name.to_owned(), decoder, ..Trial::llama() }
    };
    let scaled_rope = AttentionKind {
        period_factors_e12: vec![E12 / 10 * 11, 7 * E12],
        magnitude_e12: E12 / 100 * 119,
        ..AttentionKind::full(4, 100)
    };
    let phi = DecoderFeatures {
        fused_projections: true,
        attention_kinds: vec![scaled_rope],
        layer_kinds: vec![0],
        ..Default::default()
    };
    let olmoe = DecoderFeatures {
        experts: Some(Experts { count: 5, active: 2, normalises: false }),
        head_norms: true,
        joint_head_norms: true,
        ..Default::default()
    };
    let biased = vec![Projection::Query, Projection::Key, Projection::Value];
    let mut trials = vec![
        llama("Qwen2", biased, DecoderFeatures::default()),
        llama("Phi-3", Vec::new(), phi),
        llama("OLMoE", Vec::new(), olmoe),
        Trial::gpt2(),
        Trial::gemma(),
        Trial { lengths: vec![5], ..Trial::stored(WeightFormat::Q4_0) },
        Trial { lengths: vec![5], ..Trial::stored(WeightFormat::Bf16).in_int8() },
    ];
    let samples = samples::dense_decoders().into_iter().chain(samples::mixtures());
    let short = |sample| Trial { lengths: vec![4], has_adapter: true, ..Trial::of_sample(sample) };
    trials.extend(samples.map(short));
    trials
}

fn encode(instructions: InstructionSet, features: EncoderFeatures) -> Hash {
    const VALID: &str = "the test's encoder is valid";
    let config = EncoderConfig {
        vocabulary: 11,
        positions: 24,
        token_types: u32::from(features.relative_buckets == 0),
        width: 12,
        layers: 1,
        heads: 2,
        inner: 19,
        norm_epsilon_e12: 10_000_000,
        sequence_max: 20,
        pooling: Pooling::Mean,
        normalises: features.head.is_none(),
        features,
    };
    let file = samples::random_safetensors(&encoder_tensors(&config), 2);
    let mut encoder = Encoder::load(&config, &[file.into()]).expect(VALID);
    let text = (0..19).map(|at| (at * at + at / 3) % config.vocabulary).collect();
    let (mut pool, mut hasher) = (ThreadPool::new(instructions, 1), Sha256::new());
    // The witness covers the hidden states, of which a score is only a coarse summary.
    let outputs = encoder.embed_with_witnesses(&mut pool.scope(&mut Unthrottled), &[text]);
    for (output, witness) in outputs.expect(VALID) {
        add_floats(&mut hasher, &output);
        hasher.update(&witness);
    }
    hasher.finish()
}

/// Lists the tensors of an encoder with one layer.
fn encoder_tensors(config: &EncoderConfig) -> Vec<TensorInfo> {
    let EncoderConfig { width, inner, features, .. } = *config;
    let names = features.layout.names();
    let in_layer = |name: &str| format!("encoder.layer.0.{name}");
    let mut layers = vec![
        ("embeddings.LayerNorm".to_owned(), vec![width]),
        (in_layer(names.attention_output), vec![width, width]),
        (in_layer(names.attention_norm) + ".LayerNorm", vec![width]),
        (in_layer("intermediate.dense"), vec![inner, width]),
        (in_layer("output.dense"), vec![width, inner]),
        (in_layer("output.LayerNorm"), vec![width]),
    ];
    layers.extend(names.attention_inputs.map(|name| (in_layer(name), vec![width, width])));
    if features.head.is_some() {
        let head = names.head.into_iter().zip([width, 1]);
        layers.extend(head.map(|(name, rows)| (name.to_owned(), vec![rows, width])));
    }
    let table = |name, rows| (format!("embeddings.{name}_embeddings.weight"), vec![rows, width]);
    let tables = [
        table("word", config.vocabulary),
        table("position", config.positions),
        table("token_type", config.token_types),
        (format!("{RELATIVE_BIAS}weight"), vec![features.relative_buckets, config.heads]),
    ];
    let parameters = layers.into_iter().flat_map(|(name, shape)| {
        [(format!("{name}.bias"), vec![shape[0]]), (format!("{name}.weight"), shape)]
    });
    let present = parameters.chain(tables).filter(|(_, shape)| shape[0] > 0);
    let describe = |(name, shape): (String, Vec<u32>)| {
        let shape: Vec<_> = shape.into_iter().map(|size| size as usize).collect();
        let initialiser = Initialiser::Constant(f32::from(name.ends_with("LayerNorm.weight")));
        TensorInfo { name, range: 0..shape.iter().product(), shape, initialiser }
    };
    present.map(describe).collect()
}
