//! Small models with seeded weights, and a driver that collects an engine's answers.

use matrixai_inference::{
    EngineEvent, EngineLimits, FinishReason, GenerationRequest, InferenceEngine, Model, RequestId,
    Sampling, ScoredToken,
};
use matrixai_kernels::{
    Throttle, Unthrottled,
    exact::{InstructionSet, ThreadPool},
};
use matrixai_model::{WeightFile, plan::Plan};
use matrixai_protocol::{
    Hash,
    language::{Decoder, DecoderFeatures, E12, Family, Lora, Projection},
    philox::Draw,
};
use serde_json::json;
use std::collections::BTreeMap;

pub(crate) const VOCABULARY: u32 = 50;
pub(crate) const LIMITS: EngineLimits = EngineLimits {
    context: 400,
    kv_cache_bytes: u64::MAX,
    batch_sequences: 8,
    batch_tokens: 256,
    reuses_prefixes: true,
};

pub(crate) struct TestTensor {
    pub(crate) name: String,
    pub(crate) shape: Vec<usize>,
    pub(crate) values: Vec<f32>,
}

/// The events of one request.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Answer {
    pub(crate) prompt: Vec<ScoredToken>,
    pub(crate) tokens: Vec<ScoredToken>,
    pub(crate) reason: Option<FinishReason>,
    pub(crate) logits_hash: Hash,
}

/// The events of all requests so far.
#[derive(Debug, Default)]
pub(crate) struct Transcript {
    pub(crate) answers: BTreeMap<RequestId, Answer>,
    /// The requests in the order in which they ended, with their numbers of cached tokens.
    pub(crate) finished: Vec<(RequestId, usize)>,
    pub(crate) stopped_steps: usize,
}

impl Transcript {
    pub(crate) fn step(&mut self, engine: &mut InferenceEngine, throttle: &mut dyn Throttle) {
        let Ok(events) = engine.step(throttle) else { return self.stopped_steps += 1 };
        for event in events {
            match event {
                EngineEvent::Prompt { request, tokens } => {
                    let answer = self.open_answer(request);
                    assert!(answer.prompt.is_empty() && answer.tokens.is_empty());
                    answer.prompt = tokens;
                }
                EngineEvent::Token { request, token } => {
                    self.open_answer(request).tokens.push(token);
                }
                EngineEvent::Finished { request, reason, cached_tokens, logits_hash } => {
                    let answer = self.open_answer(request);
                    (answer.reason, answer.logits_hash) = (Some(reason), logits_hash);
                    self.finished.push((request, cached_tokens));
                }
            }
        }
    }

    pub(crate) fn drain(
        mut self,
        engine: &mut InferenceEngine,
        throttle: &mut dyn Throttle,
    ) -> Self {
        for _ in 0..1_000_000 {
            if engine.is_idle() {
                return self;
            }
            self.step(engine, throttle);
        }
        panic!("the engine makes no progress");
    }

    fn open_answer(&mut self, request: RequestId) -> &mut Answer {
        let answer = self.answers.entry(request).or_default();
        assert_eq!(answer.reason, None, "no event follows the end of a request");
        answer
    }
}

pub(crate) fn run(
    engine: &mut InferenceEngine,
    requests: impl IntoIterator<Item = GenerationRequest>,
) -> Transcript {
    for request in requests {
        engine.submit(request).unwrap();
    }
    Transcript::default().drain(engine, &mut Unthrottled)
}

pub(crate) fn answer(engine: &mut InferenceEngine, request: GenerationRequest) -> Answer {
    run(engine, [request]).answers.pop_first().unwrap().1
}

pub(crate) fn greedy(prompt: Vec<u32>, tokens_max: u32) -> GenerationRequest {
    let sampling = Sampling { temperature: 0.0, ..Sampling::default() };
    GenerationRequest { prompt, tokens_max, sampling, hashes_logits: true, ..Default::default() }
}

pub(crate) fn thread_pool(threads: usize) -> ThreadPool {
    ThreadPool::new(InstructionSet::fastest(), threads)
}

pub(crate) fn tokens(seed: u32, count: usize) -> Vec<u32> {
    let mut draw = Draw::new(&[1; 32], seed);
    (0..count).map(|_| draw.next_u32() % VOCABULARY).collect()
}

pub(crate) fn llama() -> Decoder {
    Decoder {
        family: Family::Llama,
        vocabulary: VOCABULARY,
        positions: 400,
        width: 32,
        layers: 2,
        heads: 4,
        key_heads: 2,
        head_width: 8,
        inner: 32,
        norm_epsilon_e12: 1_000_000,
        rotary_base: 10_000,
        biased: Vec::new(),
        tied: true,
        features: DecoderFeatures::default(),
    }
}

pub(crate) fn lora(rank: u32, targets: &[Projection]) -> Lora {
    Lora { rank, alpha_e12: 7 * E12, targets: targets.to_vec(), start: None }
}

/// Returns random values whose size keeps activations near 1.
pub(crate) fn random_tensor(name: &str, shape: &[usize], draw: &mut Draw) -> TestTensor {
    let is_norm = shape.len() == 1 && name.ends_with("weight");
    let values = (0..shape.iter().product())
        .map(|_| f32::from(draw.next_u32() as i16) / 131_072.0 + if is_norm { 1.0 } else { 0.0 });
    TestTensor { name: name.to_owned(), shape: shape.to_vec(), values: values.collect() }
}

/// Returns the tensors of a decoder, or those of its adapter if `lora` is given.
pub(crate) fn random_tensors(decoder: &Decoder, lora: Option<&Lora>) -> Vec<TestTensor> {
    let (plan, mut draw) = (Plan::new(decoder, lora), Draw::new(&[2; 32], lora.is_some().into()));
    let tensors = plan.tensors[lora.map_or(0, |_| plan.base_tensors)..].iter();
    tensors.map(|tensor| random_tensor(&tensor.name, &tensor.shape, &mut draw)).collect()
}

pub(crate) fn safetensors(tensors: &[TestTensor]) -> WeightFile {
    let (mut header, mut data) = (BTreeMap::new(), Vec::new());
    for TestTensor { name, shape, values } in tensors {
        let start = data.len();
        data.extend(values.iter().flat_map(|value| value.to_le_bytes()));
        let entry = json!({"dtype": "F32", "shape": shape, "data_offsets": [start, data.len()]});
        header.insert(name, entry);
    }
    let header = json!(header).to_string().into_bytes();
    [&(header.len() as u64).to_le_bytes()[..], &header, &data].concat().into()
}

pub(crate) fn random_file(decoder: &Decoder, lora: Option<&Lora>) -> WeightFile {
    safetensors(&random_tensors(decoder, lora))
}

pub(crate) fn random_model(decoder: &Decoder) -> Model {
    Model::load(decoder, &[random_file(decoder, None)]).unwrap()
}
