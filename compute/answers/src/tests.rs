//! Tests that provers and verifiers agree, whatever the stages and the batches, and that every kind
//! of forgery changes the opening.
#![allow(clippy::unwrap_used)]

use crate::{
    Completed, ModelFiles, ModelShape, PinnedModel, Processor,
    convert::token_ids,
    evidence::{self, EvidenceWriter},
};
use matrixai_kernels::{
    Unthrottled,
    exact::{InstructionSet, ThreadPool, WeightFormat},
    gpu::exact::ComputeDevice,
};
use matrixai_model::{WeightFile, gguf};
use matrixai_proto::v1::{self, AnswerEnd};
use matrixai_protocol::{
    language::{BaseModel, Decoder, DecoderFeatures, Family, ModelFile},
    philox::Draw,
};
use std::ops::Range;

fn decoder() -> Decoder {
    Decoder {
        vocabulary: 96,
        width: 64,
        layers: 4,
        heads: 4,
        key_heads: 2,
        head_width: 16,
        inner: 128,
        positions: 64,
        family: Family::Llama,
        norm_epsilon_e12: 1_000_000,
        rotary_base: 10_000,
        biased: Vec::new(),
        tied: true,
        features: DecoderFeatures::default(),
    }
}

fn model() -> PinnedModel {
    let file = |name: &str| ModelFile { name: name.to_owned(), sha256: [1; 32], bytes: 1 };
    let weights = BaseModel { hub: None, files: vec![file("model.gguf")] };
    let model = v1::InferenceModel {
        weights: Some((&weights).into()),
        texts: Some((&file("texts.json")).into()),
        context: 64,
        ..ModelShape::Decoder(decoder()).to_wire()
    };
    PinnedModel::of(&v1::InferenceBundle { model: Some(model), ..Default::default() }).unwrap()
}

fn load(layers: Range<u32>, (format, seed): (WeightFormat, u32)) -> Processor {
    let bytes = gguf::random_model("llama", &decoder(), format, seed).unwrap().finish();
    let files = ModelFiles {
        weights: vec![WeightFile::from(bytes)],
        merged_adapter: None,
        adapter: None,
        text: None,
    };
    let resources = (&ComputeDevice::Cpu, ThreadPool::new(InstructionSet::fastest(), 1), 64 << 20);
    Processor::load(&model(), files, layers, resources, 4).unwrap()
}

const GENUINE: (WeightFormat, u32) = (WeightFormat::F32, 1);

fn request() -> v1::InferenceRequest {
    let (prompt, tokens_max) = ((5..14).collect(), 12);
    v1::InferenceRequest { prompt, tokens_max, temperature: 1.0, top_p: 1.0, ..Default::default() }
}

/// Applies an input, and returns the new hidden states, the new tokens and any end.
fn run(
    processor: &mut Processor,
    input: v1::SequenceInput,
) -> (Vec<u8>, Vec<u32>, Option<Completed>) {
    processor.apply(input);
    let (mut hidden, mut tokens, mut end) = (Vec::new(), Vec::new(), None);
    while !processor.is_idle() {
        for progress in processor.step(&mut Unthrottled).unwrap() {
            hidden.extend(progress.hidden);
            tokens.extend(token_ids(&progress.part));
            end = progress.end.and_then(Result::ok);
        }
    }
    (hidden, tokens, end)
}

fn answer(weights: (WeightFormat, u32), start: v1::InferenceRequest, tokens: &[u32]) -> Completed {
    let input =
        v1::SequenceInput { start: Some(start), tokens: tokens.into(), ..Default::default() };
    run(&mut load(0..4, weights), input).2.unwrap()
}

#[test]
fn a_check_reproduces_only_a_genuine_answer() {
    let check = |claimed: &Completed| answer(GENUINE, request(), &token_ids(&claimed.answer));
    let genuine = answer(GENUINE, request(), &[]);
    assert_eq!(
        (check(&genuine).opening, genuine.answer.end()),
        (genuine.opening, AnswerEnd::Length)
    );
    let limited = |tokens_max| v1::InferenceRequest { tokens_max, ..request() };
    let forgeries = [
        answer((WeightFormat::F32, 2), request(), &[]),
        answer((WeightFormat::Q8_0, 1), request(), &[]),
        answer(GENUINE, limited(6), &[]),
        answer(GENUINE, limited(20), &[]),
        answer(GENUINE, v1::InferenceRequest { seed: 1, ..request() }, &[]),
    ];
    for (number, forged) in forgeries.iter().enumerate() {
        assert_ne!(check(forged).opening.witness, forged.opening.witness, "{number}");
    }
}

#[test]
fn stages_give_the_tokens_of_the_whole_model_and_each_is_checked_alone() {
    let ranges = [0..1, 1..3, 3..4];
    let mut stages =
        ranges.clone().map(|layers| (load(layers, GENUINE), EvidenceWriter::new(true)));
    let (mut start, mut next, mut generated) = (Some(request()), Vec::new(), Vec::new());
    for _ in 0..request().tokens_max {
        let mut hidden = Vec::new();
        for (processor, writer) in &mut stages {
            writer.push(&hidden);
            let (start, tokens) = (start.clone(), std::mem::take(&mut next));
            let input = v1::SequenceInput { start, tokens, hidden, ..Default::default() };
            (hidden, next, _) = run(processor, input);
        }
        generated.extend(&next);
        start = None;
    }
    assert_eq!(generated, token_ids(&answer(GENUINE, request(), &[]).answer));

    for (layers, (mut processor, writer)) in ranges.into_iter().zip(stages) {
        let close = v1::SequenceInput { close: true, ..Default::default() };
        let mut proven = run(&mut processor, close).2.unwrap();
        let given = if layers.start == 0 { &generated[..generated.len() - 1] } else { &[] };
        let (hash, bytes) = writer.finish(&layers, &request(), given, &mut proven.answer);
        assert_eq!(hash, proven.evidence);
        let (layers, input) = evidence::read(&bytes.unwrap()).unwrap();
        let check = |weights| run(&mut load(layers.clone(), weights), input.clone()).2.unwrap();
        assert_eq!(check(GENUINE).opening, proven.opening, "{layers:?}");
        let forged = check((WeightFormat::Q8_0, 1)).opening;
        assert_ne!(forged.witness, proven.opening.witness, "{layers:?}");
    }
}

#[test]
fn damaged_evidence_is_refused_or_computed_without_a_panic() {
    let (mut writer, mut draw) = (EvidenceWriter::new(true), Draw::new(&[4; 32], 0));
    writer.push(&[0; 9 * 64 * 4]);
    let genuine = writer.finish(&(3..4), &request(), &[7], &mut v1::Answer::default()).1.unwrap();
    let (mut processor, mut completed) = (load(3..4, GENUINE), 0);
    for _ in 0..2_000 {
        let mut bytes = genuine.clone();
        for _ in 0..=draw.below(3) {
            bytes[genuine.len() - 1 - draw.below(60) as usize] = draw.next_u32() as u8;
        }
        let Some((_, input)) = evidence::read(&bytes) else { continue };
        completed += u32::from(run(&mut processor, input).2.is_some());
    }
    assert!((1..2_000).contains(&completed), "{completed}");
}
