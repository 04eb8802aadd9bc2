//! Mixtures of experts give the same bits in every layout of their files and in every
//! batch, and read only the experts that their tokens choose.

use crate::support::{
    LIMITS, TestTensor, answer, greedy, llama, random_tensors, run, safetensors, thread_pool,
    tokens,
};
use matrixai_inference::{EngineLimits, GenerationRequest, InferenceEngine, Model};
use matrixai_kernels::exact::WeightFormat;
use matrixai_model::{WeightFile, gguf};
use matrixai_protocol::language::{Decoder, DecoderFeatures, Experts};

const EXPERTS: Experts = Experts { count: 6, active: 2, normalises: true };

fn mixture() -> Decoder {
    Decoder {
        features: DecoderFeatures { experts: Some(EXPERTS), ..Default::default() },
        ..llama()
    }
}

fn engine(decoder: &Decoder, files: &[WeightFile], sequences: usize) -> InferenceEngine {
    let limits =
        EngineLimits { batch_sequences: sequences, batch_tokens: 11 * sequences, ..LIMITS };
    InferenceEngine::new(
        Model::load(decoder, files).unwrap(),
        thread_pool(sequences.min(2)),
        limits,
    )
    .unwrap()
}

fn scored(seed: u32) -> GenerationRequest {
    GenerationRequest {
        scores_prompt: true,
        logprobs: Some(1),
        ..greedy(tokens(seed, 3 + 5 * seed as usize), 6)
    }
}

#[test]
fn batches_of_1_and_16_and_split_files_give_the_same_bits() {
    for (architecture, format) in [
        ("llama", WeightFormat::Bf16),
        ("qwen3moe", WeightFormat::Q4_0),
        ("olmoe", WeightFormat::Iq4Nl),
    ] {
        let writer = gguf::random_model(architecture, &mixture(), format, 1).unwrap();
        let parts: Vec<WeightFile> =
            writer.clone().finish_in_parts(7).into_iter().map(Into::into).collect();
        let (whole, decoder) = ([writer.finish().into()], gguf::decoder_of_parts(&parts).unwrap());
        let answers = |files, sequences| {
            run(&mut engine(&decoder, files, sequences), (0..16).map(scored)).answers
        };
        let alone = answers(&whole, 1);
        assert!(alone.values().all(|answer| answer.tokens.len() == 6), "{architecture}");
        assert_eq!(
            [answers(&whole, 16), answers(&parts, 16)],
            [alone.clone(), alone],
            "{architecture}"
        );
        let swapped = [&parts[..1], &parts[2..3], &parts[1..2], &parts[3..]].concat();
        let error = Model::load(&decoder, &swapped).unwrap_err().to_string();
        assert!(error.contains("it is part 3 of"), "{error}");
    }
}

#[test]
fn an_expert_that_no_token_chooses_is_never_used() {
    // All logits are equal, so every token goes to the experts 0 and 1.
    let answer_with = |poisoned: &str| {
        let mut tensors = random_tensors(&mixture(), None);
        for TestTensor { name, values, .. } in &mut tensors {
            if name.contains("mlp.gate.") || name.contains(poisoned) {
                values.fill(if name.contains(poisoned) { f32::NAN } else { 0.0 });
            }
        }
        answer(&mut engine(&mixture(), &[safetensors(&tensors)], 1), scored(4))
    };
    assert_eq!(answer_with("experts.2."), answer_with("nothing"));
    assert_ne!(answer_with("experts.1.").reason, answer_with("nothing").reason);
}

#[test]
fn the_layouts_of_mixtral_and_of_stacked_experts_give_the_same_bits() {
    let tensors = || random_tensors(&mixture(), None);
    let mixtral = |TestTensor { name, shape, values }| {
        let renamed = [
            (".mlp.", ".block_sparse_moe."),
            ("gate_proj", "w1"),
            ("down_proj", "w2"),
            ("up_proj", "w3"),
        ];
        TestTensor {
            name: renamed.iter().fold(name, |name, (from, to)| name.replace(from, to)),
            shape,
            values,
        }
    };
    let (experts, mut stacked): (Vec<_>, Vec<_>) =
        tensors().into_iter().partition(|of| of.name.contains("experts"));
    for (layer, experts) in experts.chunks(3 * EXPERTS.count as usize).enumerate() {
        for (name, rows, is_down) in [("gate_up_proj", 64, false), ("down_proj", 32, true)] {
            let values = experts
                .iter()
                .filter(|of| of.name.contains("down") == is_down)
                .flat_map(|of| of.values.clone());
            let name = format!("model.layers.{layer}.mlp.experts.{name}");
            stacked.push(TestTensor {
                name,
                shape: vec![EXPERTS.count as usize, rows, 32],
                values: values.collect(),
            });
        }
    }
    let answer_of = |tensors: Vec<TestTensor>| {
        answer(&mut engine(&mixture(), &[safetensors(&tensors)], 1), scored(4))
    };
    let usual = answer_of(tensors());
    assert_eq!(
        [answer_of(tensors().into_iter().map(mixtral).collect()), answer_of(stacked)],
        [usual.clone(), usual]
    );
}
