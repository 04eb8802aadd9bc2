//! Whole trainings and generations give the CPU's hashes.

use crate::support::assert_agreement;
use matrixai_devices::trials::Trial;
use matrixai_inference::{
    Encoder, EngineLimits, GenerationRequest, Model, StageEngine, StageEvent,
};
use matrixai_kernels::{
    Unthrottled,
    exact::{InstructionSet, ThreadPool, WeightFormat},
    gpu::exact::ComputeDevice,
};
use matrixai_language::{
    steps::checkpoint::StepCheckpoint,
    tokens::Example,
    transformer::{
        ExamplePlace,
        stage::{BackwardStart, Stage, StageAdapter, StageInput},
    },
};
use matrixai_model::encoder::{EncoderConfig, EncoderFeatures, Pooling};
use matrixai_protocol::{
    language::{AttentionKind, Decoder, DecoderFeatures, E12, Projection},
    philox::Draw,
};
use serde_json::json;

fn check(trial: &Trial) {
    assert_agreement(&trial.name, |device| {
        [trial.train(device).unwrap(), trial.generate(device).unwrap()]
    });
}

fn thread_pool() -> ThreadPool {
    ThreadPool::new(InstructionSet::fastest(), 1)
}

fn noise(count: usize) -> Vec<f32> {
    let mut draw = Draw::new(&[5; 32], count as u32);
    (0..count).map(|_| f32::from(draw.next_u32() as i16) / 70_001.0).collect()
}

fn with(trial: Trial, change: impl FnOnce(&mut Decoder)) -> Trial {
    let mut decoder = trial.decoder.clone();
    change(&mut decoder);
    Trial { decoder, ..trial }
}

#[test]
fn every_family_with_and_without_adapters() {
    let phi = with(Trial::llama(), |decoder| {
        let scaled = AttentionKind {
            window: 3,
            period_factors_e12: vec![E12 / 10 * 11, 7 * E12],
            magnitude_e12: E12 / 100 * 119,
            ..AttentionKind::full(4, 100)
        };
        // The second layer has no RoPE, as in SmolLM3.
        let (attention_kinds, layer_kinds) =
            (vec![scaled, AttentionKind::full(0, 100)], vec![0, 1]);
        let features = DecoderFeatures {
            fused_projections: true,
            attention_kinds,
            layer_kinds,
            ..Default::default()
        };
        (decoder.layers, decoder.tied, decoder.features) = (2, false, features);
    });
    let qwen = with(Trial::llama(), |decoder| {
        (decoder.heads, decoder.key_heads) = (6, 2);
        decoder.biased = vec![Projection::Query, Projection::Key, Projection::Value];
    });
    for trial in [Trial::llama(), Trial::gpt2(), Trial::gemma(), phi, qwen] {
        for has_adapter in [false, true] {
            check(&Trial { has_adapter, ..trial.clone() });
        }
    }
}

#[test]
fn every_weight_format() {
    for format in WeightFormat::ALL {
        let trial = Trial::stored(format);
        assert_agreement(&trial.name, |device| trial.generate(device).unwrap());
    }
    // Training widens the weights with the same functions, in both directions.
    for format in [WeightFormat::Bf16, WeightFormat::Q5_1, WeightFormat::Q6K] {
        let trial = Trial { lengths: vec![10], ..Trial::stored(format) };
        assert_agreement(&trial.name, |device| trial.train(device).unwrap());
    }
}

#[test]
fn both_precisions_with_and_without_recomputation() {
    let deep =
        |trial| Trial { has_adapter: true, lengths: vec![7], ..with(trial, |of| of.layers = 2) };
    let wide = with(Trial::llama(), |of| (of.inner, of.vocabulary) = (135, 70));
    let quantised = Trial::stored(WeightFormat::Q5_1);
    for trial in [deep(Trial::gpt2()), deep(wide).in_int8(), deep(quantised).in_int8()] {
        let mut recomputing = trial.clone();
        recomputing.options.recompute = true;
        let expected = trial.train(&ComputeDevice::Cpu).unwrap();
        assert_agreement(&trial.name, |device| {
            assert_eq!(recomputing.train(device).unwrap(), expected);
            trial.generate(device).unwrap()
        });
    }
    check(&Trial::gpt2().in_int8());
}

#[test]
fn sequences_that_span_tiles_pages_and_blocks() {
    let long =
        |trial: Trial| Trial { lengths: vec![263, 65, 2], ..with(trial, |of| of.positions = 300) };
    check(&long(Trial::llama()));
    check(&long(with(Trial::gemma(), |of| of.features.attention_kinds[0].window = 70)));
}

#[test]
fn dimensions_that_span_blocks_and_pieces() {
    let short = |trial| Trial { lengths: vec![10], ..trial };
    check(&short(with(Trial::llama(), |of| (of.heads, of.head_width, of.inner) = (1, 258, 261))));
    check(&short(with(Trial::gpt2(), |of| of.vocabulary = 4_133)));
    let wide = with(Trial::stored(WeightFormat::Q8_0), |of| of.inner = 17 * 32);
    assert_agreement("a long quantised row", |device| wide.generate(device).unwrap());
}

#[test]
fn a_fork_and_a_restored_model_continue_alike() {
    let trial = Trial { has_adapter: true, ..Trial::gpt2() };
    let ids = &trial.texts()[0];
    let batch = [Example { ids, loss_mask: &vec![true; ids.len()] }];
    assert_agreement("checkpoints", |device| {
        let mut model = trial.trainer().on_device(device).unwrap();
        let start = model.trained().to_vec();
        model.step(&batch, 0.1, &mut Unthrottled).unwrap();
        let mut fork = model.fork(1).fork_in_turns(1);
        let loss = fork.loss(&batch, &mut Unthrottled).unwrap();
        StepCheckpoint::of(&model).restore(&mut fork).unwrap();
        model.restart(&start);
        let states = [model, fork].map(|mut model| {
            model.step(&batch, 0.1, &mut Unthrottled).unwrap();
            (StepCheckpoint::of(&model), model.to_merged_safetensors())
        });
        assert!(states[0] != states[1]);
        (loss, states)
    });
}

#[test]
fn stages_of_a_training() {
    let trial = Trial { has_adapter: true, ..with(Trial::llama(), |of| of.layers = 2) };
    let (ids, place) =
        (&trial.texts()[0], ExamplePlace { step: 0, position: 1, examples: 2, loss_tokens: 20 });
    assert_agreement("stages", |device| {
        let [mut first, mut last] = [0..1, 1..2].map(|layers| {
            let stage = Stage::load(&trial.spec(), &[trial.weights()], layers, thread_pool());
            let mut stage = stage.unwrap().on_device(device).unwrap();
            let weights = noise(stage.trainable_parameters());
            let (second_moments, levels) =
                (weights.iter().map(|w| w * w).collect(), vec![1e-6; 28]);
            stage.set_adapter(&StageAdapter { step: 0, weights, second_moments, levels }).unwrap();
            stage
        });
        let (tokens, sums) = (StageInput::Tokens(ids), &mut vec![0; first.trainable_parameters()]);
        let forward = first.forward(tokens, &mut Unthrottled).unwrap();
        let hidden = StageInput::Hidden(&forward.hidden);
        let loss = last.loss(hidden, ids, &mut Unthrottled).unwrap();
        let late = last
            .backward(hidden, BackwardStart::Targets(ids), place, sums, &mut Unthrottled)
            .unwrap();
        let start = BackwardStart::Gradient(&late.gradient);
        let early = first.backward(tokens, start, place, sums, &mut Unthrottled).unwrap();
        assert!(sums.iter().any(|sum| *sum != 0));
        ([forward.witness, loss.witness, late.witness, early.witness], late.gradient, sums.clone())
    });
}

#[test]
fn stages_of_a_generation() {
    let trial = with(Trial::llama(), |of| of.layers = 2);
    let limits = EngineLimits {
        context: 64,
        kv_cache_bytes: 1 << 20,
        batch_sequences: 2,
        batch_tokens: 8,
        reuses_prefixes: false,
    };
    let request = || GenerationRequest {
        prompt: trial.texts().remove(0),
        tokens_max: 1,
        hashes_logits: true,
        ..Default::default()
    };
    assert_agreement("stages", |device| {
        let [(mut first, early), (mut last, late)] = [0..1, 1..2].map(|layers| {
            let model =
                Model::load_layers(device, &trial.decoder, &[trial.weights()], layers).unwrap();
            let mut stage = StageEngine::new(model, thread_pool(), limits).unwrap();
            let id = stage.start(request()).unwrap();
            (stage, id)
        });
        let mut events = Vec::new();
        while !first.is_idle() {
            for event in first.step(&mut Unthrottled).unwrap() {
                let StageEvent::Hidden { rows, .. } = event else { panic!("{event:?}") };
                last.push_hidden(late, &rows).unwrap();
                events.extend(last.step(&mut Unthrottled).unwrap());
            }
        }
        assert_eq!(events.len(), 2, "{events:?}");
        (first.remove(early), events)
    });
}

#[test]
fn embeddings() {
    let (width, inner) = (14, 27);
    let mut shapes: Vec<(String, Vec<usize>)> = Vec::new();
    for (table, rows) in [("word", 37), ("token_type", 2), ("position", 70)] {
        shapes.push((format!("embeddings.{table}_embeddings.weight"), vec![rows, width]));
    }
    let block = |part: &str| format!("encoder.layer.0.{part}");
    let squares = ["self.query", "self.key", "self.value", "output.dense"];
    let layers =
        (squares.map(|part| (block(&format!("attention.{part}")), vec![width, width])).into_iter())
            .chain([
                (block("intermediate.dense"), vec![inner, width]),
                (block("output.dense"), vec![width, inner]),
            ])
            .chain(
                ["embeddings".to_owned(), block("attention.output"), block("output")]
                    .map(|of| (format!("{of}.LayerNorm"), vec![width])),
            );
    for (name, shape) in layers {
        shapes
            .extend([(format!("{name}.bias"), vec![shape[0]]), (format!("{name}.weight"), shape)]);
    }
    let (mut header, mut end) = (json!({}), 0);
    for (name, shape) in shapes {
        let start = end;
        end += 4 * shape.iter().product::<usize>();
        header[name] = json!({ "dtype": "F32", "shape": shape, "data_offsets": [start, end] });
    }
    let (header, data) =
        (header.to_string(), noise(end / 4).into_iter().flat_map(f32::to_le_bytes));
    let file: Vec<u8> =
        (header.len() as u64).to_le_bytes().into_iter().chain(header.bytes()).chain(data).collect();
    let config = EncoderConfig {
        vocabulary: 37,
        positions: 70,
        token_types: 2,
        width: 14,
        layers: 1,
        heads: 2,
        inner: 27,
        norm_epsilon_e12: 1,
        pooling: Pooling::Mean,
        normalises: true,
        features: EncoderFeatures::BERT,
        sequence_max: 70,
    };
    let texts = Trial { lengths: vec![67, 1, 9], ..Trial::llama() }.texts();
    // RoBERTa's embeddings are looked up on the host.
    let roberta =
        EncoderConfig { features: EncoderFeatures::ROBERTA, sequence_max: 68, ..config.clone() };
    for config in [config, roberta] {
        assert_agreement("embeddings", |device| {
            let mut encoder = Encoder::on_device(device, &config, &[file.clone().into()]).unwrap();
            encoder
                .embed_with_witnesses(&mut thread_pool().scope(&mut Unthrottled), &texts)
                .unwrap()
        });
    }
}
