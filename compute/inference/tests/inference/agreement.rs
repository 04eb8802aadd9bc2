//! The engine's logits have the bits of training's, also if the layers are divided into stages.
#![allow(clippy::disallowed_methods, reason = "no other machine reproduces the values of a test")]

use crate::support::{
    LIMITS, answer, greedy, llama, lora, random_file, random_model, run, thread_pool, tokens,
};
use matrixai_inference::{
    EngineLimits, GenerationRequest, InferenceEngine, InferenceError, Model, SequenceChunk,
    kv_cache_bytes,
};
use matrixai_kernels::gpu::exact::ComputeDevice;
use matrixai_kernels::{Unthrottled, exact::WeightFormat};
use matrixai_language::transformer::{KvCache, Transformer};
use matrixai_model::{WeightFile, gguf};
use matrixai_protocol::{
    Sha256,
    language::{
        AdamW, AttentionKind, BaseModel, Decoder, DecoderFeatures, E12, Family, LanguageSpec, Lora,
        ModelFile, Precision, Projection, RateDecay, RateSchedule, TrainingOptions,
    },
};

fn gpt2() -> Decoder {
    let biased = Family::Gpt2.projections().to_vec();
    Decoder { family: Family::Gpt2, key_heads: 4, rotary_base: 0, inner: 40, biased, ..llama() }
}

/// Returns a decoder with every feature except fused projections.
fn featured() -> Decoder {
    let scaled = AttentionKind {
        window: 70,
        period_factors_e12: vec![E12, 2 * E12, 8 * E12],
        magnitude_e12: E12 / 10 * 11,
        ..AttentionKind::full(6, 500)
    };
    let features = DecoderFeatures {
        head_norms: true,
        output_norms: true,
        norm_offset: true,
        gelu_gate: true,
        scaled_embedding: true,
        fused_projections: false,
        experts: None,
        joint_head_norms: false,
        extensions: Default::default(),
        score_width: 20,
        attention_kinds: vec![scaled, AttentionKind::full(0, 2), AttentionKind::full(12, 1000)],
        layer_kinds: vec![2, 1, 0],
    };
    Decoder { layers: 3, head_width: 12, key_heads: 1, tied: false, features, ..llama() }
}

fn transformer(decoder: &Decoder, lora: Option<&Lora>) -> Transformer {
    transformer_on(random_file(decoder, None), decoder, lora, Precision::F32)
}

fn transformer_on(
    base: WeightFile,
    decoder: &Decoder,
    lora: Option<&Lora>,
    precision: Precision,
) -> Transformer {
    let file = ModelFile { name: "model.safetensors".into(), sha256: [0; 32], bytes: 1 };
    let spec = LanguageSpec {
        decoder: decoder.clone(),
        base: Some(BaseModel { hub: None, files: vec![file.clone()] }),
        lora: lora.map(|lora| Lora { start: Some(file), ..lora.clone() }),
        optimiser: AdamW::default(),
        schedule: RateSchedule {
            peak_e12: 1,
            floor_e12: 0,
            decline: RateDecay::Constant,
            steps: 1,
            warmup_steps: 0,
            round_warmup_steps: 0,
        },
        sequence: decoder.positions,
        mean_tokens: 1,
        watched: 1,
        patience: 0,
        papers: None,
        options: TrainingOptions { precision, ..Default::default() },
    };
    let adapter = lora.map(|lora| random_file(decoder, Some(lora)));
    Transformer::from_files(&spec, &[base], adapter.as_ref(), &[0; 32], 1).unwrap()
}

/// Generates with the base model and two adapters in one batch, and compares all logits.
fn check_against_training(decoder: &Decoder) {
    for precision in Precision::ALL {
        check_in_precision(&random_file(decoder, None), decoder, precision);
    }
}

pub(crate) fn check_in_precision(base: &WeightFile, decoder: &Decoder, precision: Precision) {
    let loras = [lora(3, &decoder.projections()), lora(16, &[Projection::Up])];
    // Only a training with an adapter can be in int8, or have extended layers.
    let second = (precision == Precision::Int8 || decoder.is_extended()).then_some(&loras[0]);
    let variants = [Some(&loras[0]), second, Some(&loras[1])];
    let model = Model::load(decoder, std::slice::from_ref(base)).unwrap();
    let mut model = model.with_precision(precision);
    let adapters = variants.map(|lora| {
        lora.map(|lora| model.add_adapter(lora, &random_file(decoder, Some(lora))).unwrap())
    });
    // The first prompt is longer than a summation block of 256 keys.
    let prompts = [tokens(0, 270), tokens(1, 61), tokens(2, 1)];
    let requests = (prompts.iter().zip(adapters))
        .map(|(prompt, adapter)| GenerationRequest { adapter, ..greedy(prompt.clone(), 6) });
    let limits = EngineLimits { batch_tokens: 100, ..LIMITS };
    let answers =
        run(&mut InferenceEngine::new(model, thread_pool(3), limits).unwrap(), requests).answers;
    assert_eq!(answers.len(), 3);
    for ((answer, mut ids), lora) in answers.values().zip(prompts).zip(variants) {
        let mut transformer = transformer_on(base.clone(), decoder, lora, precision);
        let (mut cache, mut hasher) = (KvCache::default(), Sha256::new());
        assert_eq!(answer.tokens.len(), 6);
        for token in &answer.tokens {
            let logits = transformer.logits(&mut cache, &ids);
            assert!(logits.iter().all(|logit| *logit <= logits[token.id as usize]));
            logits.iter().for_each(|logit| hasher.update(&logit.to_le_bytes()));
            ids = vec![token.id];
        }
        assert_eq!(answer.logits_hash, hasher.finish(), "{lora:?}");
    }
}

#[test]
fn gpt2_has_the_logits_of_training() {
    check_against_training(&gpt2());
}

#[test]
fn llama_has_the_logits_of_training() {
    check_against_training(&llama());
    let biased = vec![Projection::Query, Projection::Value, Projection::Down];
    check_against_training(&Decoder { biased, tied: false, width: 21, inner: 300, ..llama() });
}

#[test]
fn every_feature_has_the_logits_of_training() {
    check_against_training(&featured());
    let features = DecoderFeatures { fused_projections: true, ..Default::default() };
    check_against_training(&Decoder { features, ..llama() });
}

#[test]
fn a_quantised_model_has_the_logits_of_training_in_int8() {
    let shape = Decoder { width: 256, head_width: 64, inner: 256, layers: 1, ..llama() };
    for format in [WeightFormat::Q4K, WeightFormat::Q8_0] {
        let base = gguf::random_model("llama", &shape, format, 1).unwrap().finish().into();
        check_in_precision(&base, &gguf::decoder(&base).unwrap(), Precision::Int8);
    }
}

#[test]
fn log_probabilities_are_the_log_softmax_of_the_logits() {
    let (decoder, prompt) = (llama(), tokens(3, 20));
    let limits = EngineLimits { batch_tokens: 7, ..LIMITS };
    let mut engine = InferenceEngine::new(random_model(&decoder), thread_pool(2), limits).unwrap();
    let mut request =
        GenerationRequest { scores_prompt: true, logprobs: Some(3), ..greedy(prompt.clone(), 2) };
    // The bias decides the generated tokens, but must not change their log-probabilities.
    request.sampling.logit_bias = vec![(7, 100.0)];
    let answer = answer(&mut engine, request);
    let scored = [answer.prompt, answer.tokens].concat();
    let ids: Vec<u32> = scored.iter().map(|token| token.id).collect();
    assert_eq!(ids, [prompt, vec![7, 7]].concat());
    assert_eq!((scored[0].logprob, scored[0].top.len()), (None, 0));
    let (mut transformer, mut cache) = (transformer(&decoder, None), KvCache::default());
    for (previous, token) in ids.iter().zip(&scored[1..]) {
        let logits = transformer.logits(&mut cache, &[*previous]);
        let log_total = logits.iter().map(|logit| f64::from(*logit).exp()).sum::<f64>().ln();
        let mut ranking: Vec<u32> = (0..decoder.vocabulary).collect();
        ranking.sort_by(|a, b| logits[*b as usize].total_cmp(&logits[*a as usize]));
        assert_eq!(token.top.iter().map(|(id, _)| *id).collect::<Vec<_>>(), ranking[..3]);
        for (id, logprob) in token.top.iter().copied().chain([(token.id, token.logprob.unwrap())]) {
            let expected = f64::from(logits[id as usize]) - log_total;
            assert!((f64::from(logprob) - expected).abs() < 1e-5, "{logprob} and {expected}");
        }
    }
}

/// Runs two passes over two sequences through stages that end at these layers, and returns the
/// bits of the logits.
fn logits_of_stages(decoder: &Decoder, ends: &[usize]) -> Vec<u32> {
    let (files, lora) = ([random_file(decoder, None)], lora(2, &decoder.projections()));
    let (mut stages, mut adapter) = (Vec::new(), None);
    for (&start, &end) in [0].iter().chain(ends).zip(ends) {
        let mut model =
            Model::load_layers(&ComputeDevice::Cpu, decoder, &files, start..end).unwrap();
        adapter = Some(model.add_adapter(&lora, &random_file(decoder, Some(&lora))).unwrap());
        let layer_bytes = kv_cache_bytes(decoder, 1) / u64::from(decoder.layers);
        assert_eq!(model.page_bytes(), layer_bytes * (end - start) as u64);
        stages.push(model);
    }
    let (ids, mut thread_pool, mut bits) = (tokens(4, 80), thread_pool(2), Vec::new());
    let chunk = |range: std::ops::Range<usize>, pages, adapter, outputs| SequenceChunk {
        position: range.start,
        tokens: &ids[range],
        pages,
        adapter,
        outputs,
        state: Default::default(),
    };
    for batch in [
        [chunk(0..79, &[2, 0], adapter, 3), chunk(0..5, &[1], None, 0)],
        [chunk(79..80, &[2, 0], adapter, 1), chunk(5..9, &[1], None, 2)],
    ] {
        let (mut throttle, mut hidden) = (Unthrottled, None::<Vec<f32>>);
        let mut scope = thread_pool.scope(&mut throttle);
        for model in &mut stages {
            model.forward(&mut scope, &batch, hidden.as_deref()).unwrap();
            hidden = Some(model.hidden_states().unwrap()[0].to_vec());
        }
        let logits = stages.last_mut().unwrap().logits(&mut scope, &[0, 1, 2]).unwrap();
        bits.extend(logits.iter().map(|logit| logit.to_bits()));
    }
    bits
}

#[test]
fn stages_give_the_bits_of_the_whole_model() {
    for decoder in [featured(), Decoder { layers: 3, ..gpt2() }] {
        let whole = logits_of_stages(&decoder, &[3]);
        assert_eq!(whole.len(), 6 * decoder.vocabulary as usize);
        for ends in [&[1, 3][..], &[2, 3], &[1, 2, 3]] {
            assert_eq!(logits_of_stages(&decoder, ends), whole, "{ends:?}");
        }
    }
}

#[test]
fn invalid_ranges_and_adapters_are_refused() {
    let (decoder, files) = (llama(), [random_file(&llama(), None)]);
    let load = |layers| Model::load_layers(&ComputeDevice::Cpu, &decoder, &files, layers);
    assert!(load(1..1).is_err() && load(1..3).is_err());
    let partial = InferenceEngine::new(load(0..1).unwrap(), thread_pool(1), LIMITS);
    assert_eq!(partial.unwrap_err(), InferenceError::PartialModel);
    let file = random_file(&decoder, Some(&lora(2, &[Projection::Key])));
    for wrong in [lora(0, &[Projection::Key]), lora(3, &[Projection::Key]), lora(2, &[])] {
        assert!(load(0..2).unwrap().add_adapter(&wrong, &file).is_err(), "{wrong:?}");
    }
}
