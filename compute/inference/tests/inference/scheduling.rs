//! Admission, preemption, prefix reuse, cancellation, failures and refusals.

use crate::support::{
    LIMITS, Transcript, VOCABULARY, answer, greedy, llama, lora, random_file, random_model,
    random_tensors, run, safetensors, thread_pool, tokens,
};
use matrixai_inference::{
    EngineLimits, FinishReason, GenerationRequest, InferenceEngine, InferenceError, Model,
    Sampling, TokenConstraint, kv_cache_bytes,
};
use matrixai_kernels::{
    Stopped, Throttle, Unthrottled,
    exact::{InstructionSet, PAGE_TOKENS, ThreadPool},
};
use matrixai_protocol::language::{Decoder, Projection};

fn engine(limits: EngineLimits) -> InferenceEngine {
    InferenceEngine::new(random_model(&llama()), thread_pool(1), limits).unwrap()
}

fn with_pages(pages: usize) -> EngineLimits {
    EngineLimits { kv_cache_bytes: kv_cache_bytes(&llama(), pages * PAGE_TOKENS), ..LIMITS }
}

fn cached_tokens(transcript: &Transcript) -> Vec<usize> {
    transcript.finished.iter().map(|(_, cached)| *cached).collect()
}

#[test]
fn an_unbounded_request_blocks_nobody_and_ends_at_the_context_limit() {
    let mut engine = engine(with_pages(2));
    assert_eq!(engine.limits().context, 128);
    let long = engine.submit(greedy(tokens(0, 10), u32::MAX)).unwrap();
    let short = engine.submit(greedy(tokens(1, 10), 3)).unwrap();
    let transcript = Transcript::default().drain(&mut engine, &mut Unthrottled);
    assert_eq!(transcript.finished, [(short, 0), (long, 0)]);
    let long = &transcript.answers[&long];
    assert_eq!((long.tokens.len(), &long.reason), (119, &Some(FinishReason::Length)));
    assert_eq!(answer(&mut engine, greedy(tokens(0, 128), 5)).tokens.len(), 1);
}

#[test]
fn preempted_requests_end_in_order_with_unchanged_answers() {
    let requests = || (0..4).map(|seed| greedy(tokens(seed, 60), 80));
    let expected = run(&mut engine(LIMITS), requests()).answers;
    for reuses_prefixes in [false, true] {
        let found = run(&mut engine(EngineLimits { reuses_prefixes, ..with_pages(4) }), requests());
        assert_eq!(found.answers, expected);
        assert!(found.finished.is_sorted());
        assert_eq!(cached_tokens(&found), [0; 4]);
    }
}

#[test]
fn decoding_continues_during_a_long_prefill() {
    let mut engine = engine(EngineLimits { batch_tokens: 16, ..LIMITS });
    let decoding = engine.submit(greedy(tokens(0, 1), 100)).unwrap();
    let prefilling = engine.submit(greedy(tokens(1, 150), 1)).unwrap();
    let mut transcript = Transcript::default();
    for step in 1..=10 {
        transcript.step(&mut engine, &mut Unthrottled);
        assert_eq!(transcript.answers[&decoding].tokens.len(), step);
        assert_eq!(transcript.answers.contains_key(&prefilling), step == 10);
    }
}

#[test]
fn prefixes_are_shared_by_adapter_and_whole_pages() {
    let (mut model, lora) = (random_model(&llama()), lora(2, &[Projection::Key]));
    let adapter = Some(model.add_adapter(&lora, &random_file(&llama(), Some(&lora))).unwrap());
    let mut engine = InferenceEngine::new(model, thread_pool(1), LIMITS).unwrap();
    let request = |length| greedy(tokens(0, length), 2);
    // Requests that arrive together also compute their common pages only once.
    assert_eq!(cached_tokens(&run(&mut engine, [request(130), request(130)])), [0, 128]);
    let mut other_start = request(130);
    other_start.prompt[0] ^= 1;
    for (request, cached) in [
        (request(129), 128),
        (request(128), 64),
        (other_start, 0),
        (GenerationRequest { adapter, ..request(130) }, 0),
        (GenerationRequest { adapter, ..request(130) }, 128),
    ] {
        assert_eq!(cached_tokens(&run(&mut engine, [request])), [cached]);
    }
    let scored = answer(&mut engine, GenerationRequest { scores_prompt: true, ..request(130) });
    assert_eq!(scored.prompt.iter().filter(|token| token.logprob.is_some()).count(), 129);
}

#[test]
fn a_request_may_generate_nothing() {
    let mut engine = engine(LIMITS);
    for (length, scores_prompt) in [(1, false), (1, true), (2, true), (400, true), (9, false)] {
        let request = GenerationRequest { scores_prompt, ..greedy(tokens(0, length), 0) };
        let answer = answer(&mut engine, request);
        assert_eq!(answer.prompt.len(), if scores_prompt { length } else { 0 });
        assert_eq!((answer.tokens.len(), answer.reason), (0, Some(FinishReason::Length)));
    }
}

#[test]
fn prompt_scores_do_not_depend_on_the_pieces_of_the_logits() {
    // The logits of this vocabulary are computed 32 rows at a time.
    let decoder = Decoder { vocabulary: 1 << 17, width: 2, layers: 1, ..llama() };
    let [whole, chunked] = [256, 20].map(|batch_tokens| {
        let limits = EngineLimits { batch_tokens, ..LIMITS };
        let mut engine =
            InferenceEngine::new(random_model(&decoder), thread_pool(1), limits).unwrap();
        answer(&mut engine, GenerationRequest { scores_prompt: true, ..greedy(tokens(0, 40), 1) })
    });
    assert_eq!((whole.prompt.len(), &whole), (40, &chunked));
}

#[test]
fn a_cancelled_request_frees_its_pages_and_gets_no_event() {
    let mut engine = engine(with_pages(1));
    let [running, waiting, kept] =
        [0, 1, 2].map(|seed| engine.submit(greedy(tokens(seed, 5), 50)).unwrap());
    let trivial = engine.submit(greedy(tokens(0, 5), 0)).unwrap();
    engine.cancel(trivial);
    assert_eq!(engine.step(&mut Unthrottled).unwrap().len(), 1);
    [running, waiting, running].into_iter().for_each(|id| engine.cancel(id));
    assert_eq!(engine.requests(), 1);
    let transcript = Transcript::default().drain(&mut engine, &mut Unthrottled);
    assert_eq!(transcript.answers.into_keys().collect::<Vec<_>>(), [kept]);
}

/// A throttle that cancels the computation after 0, 1, 2 and more ticks in turn.
#[derive(Default)]
struct Interrupting {
    allowed: usize,
    ticks: usize,
}

impl Throttle for Interrupting {
    fn tick(&mut self) -> Result<(), Stopped> {
        self.ticks += 1;
        if self.ticks <= self.allowed {
            return Ok(());
        }
        (self.ticks, self.allowed) = (0, self.allowed + 1);
        Err(Stopped)
    }
}

#[test]
fn stopped_steps_change_no_answer() {
    let requests = || {
        (0..3).map(|seed| GenerationRequest {
            scores_prompt: seed != 1,
            sampling: Sampling { frequency_penalty: 1.0, ..Sampling::default() },
            ..greedy(tokens(seed, 62), 6)
        })
    };
    let expected = run(&mut engine(LIMITS), requests()).answers;
    // The portable instruction set ticks most often, so passes also stop in their middle.
    let portable = ThreadPool::new(InstructionSet::available().last().unwrap(), 1);
    let mut engine = InferenceEngine::new(random_model(&llama()), portable, with_pages(3)).unwrap();
    for request in requests() {
        engine.submit(request).unwrap();
    }
    let found = Transcript::default().drain(&mut engine, &mut Interrupting::default());
    assert!(found.stopped_steps >= 3, "{}", found.stopped_steps);
    assert_eq!(found.answers, expected);
}

/// A constraint that allows only the given tokens in order, and then none.
struct Script(Vec<u32>);

impl TokenConstraint for Script {
    fn mask(&mut self, logits: &mut [f32]) -> Result<(), String> {
        for (id, logit) in (0..).zip(logits) {
            if self.0.first() != Some(&id) {
                *logit = f32::NEG_INFINITY;
            }
        }
        Ok(())
    }

    fn accept(&mut self, id: u32) -> Result<(), String> {
        assert_eq!(self.0.remove(0), id);
        if id == 13 { Err("13 is refused".into()) } else { Ok(()) }
    }
}

#[test]
fn constraints_choose_tokens_and_can_fail_a_request() {
    let failed = |message: &str| FinishReason::Failed(message.into());
    for (script, reason) in [
        (vec![4, 2, 9], FinishReason::Stop),
        (vec![4, 13], failed("13 is refused")),
        (vec![4], failed("the constraint and the logit bias allow no token")),
    ] {
        let request = GenerationRequest {
            prompt: vec![1],
            tokens_max: 10,
            stop_ids: vec![50_256, 9],
            constraint: Some(Box::new(Script(script.clone()))),
            ..Default::default()
        };
        let answer = answer(&mut engine(LIMITS), request);
        assert_eq!(answer.tokens.iter().map(|token| token.id).collect::<Vec<_>>(), script);
        assert_eq!((answer.reason, answer.logits_hash), (Some(reason), [0; 32]));
    }
}

#[test]
fn a_nan_fails_only_its_own_request() {
    let decoder = Decoder { tied: false, ..llama() };
    let mut tensors = random_tensors(&decoder, None);
    tensors[0].values[0] = f32::NAN;
    let files = [safetensors(&tensors)];
    let engine = || {
        InferenceEngine::new(Model::load(&decoder, &files).unwrap(), thread_pool(1), LIMITS)
            .unwrap()
    };
    // Token 0 has the damaged embedding, and follows a page that the healthy prompt shares.
    let healthy = || {
        let mut request = greedy(vec![1; 70], 3);
        request.sampling.logit_bias = vec![(0, f32::NEG_INFINITY)];
        request
    };
    let expected = answer(&mut engine(), healthy());
    assert_eq!(expected.reason, Some(FinishReason::Length));
    for scores_prompt in [false, true] {
        let prompt = [vec![1; 64], vec![0, 1]].concat();
        let damaged = GenerationRequest { scores_prompt, ..greedy(prompt, 3) };
        let answers: Vec<_> =
            run(&mut engine(), [damaged, healthy()]).answers.into_values().collect();
        let failure = FinishReason::Failed(InferenceError::NotFinite.to_string());
        assert_eq!((&answers[0].reason, answers[0].tokens.len()), (&Some(failure), 0));
        assert_eq!(answers[1], expected);
    }
}

#[test]
fn impossible_requests_and_limits_are_refused() {
    let mut engine = engine(EngineLimits { context: usize::MAX, ..LIMITS });
    let mut refusal = |change: &dyn Fn(&mut GenerationRequest)| {
        let mut request = greedy(vec![1], 1);
        change(&mut request);
        engine.submit(request).unwrap_err().to_string()
    };
    let unknown_token = "token id 50 is outside the model's vocabulary of 50 tokens";
    assert_eq!(refusal(&|it| it.prompt.clear()), "the input has no tokens");
    assert_eq!(
        refusal(&|it| it.prompt = tokens(0, 401)),
        "the input has 401 tokens, but at most 400 fit in the context"
    );
    assert_eq!(refusal(&|it| it.prompt.push(VOCABULARY)), unknown_token);
    assert_eq!(refusal(&|it| it.sampling.logit_bias.push((VOCABULARY, 1.0))), unknown_token);
    assert_eq!(refusal(&|it| it.sampling.top_p = 1.5), "`top_p` is 1.5, and must be 0 to 1");
    assert!(refusal(&|it| it.sampling.temperature = f64::NAN).starts_with("`temperature`"));
    assert!(refusal(&|it| it.sampling.presence_penalty = 2.5).starts_with("`presence_penalty`"));
    assert!(refusal(&|it| it.sampling.frequency_penalty = -3.0).starts_with("`frequency_"));
    assert!(refusal(&|it| it.sampling.logit_bias.push((0, 101.0))).starts_with("`logit_bias`"));
    let lora = lora(2, &[Projection::Key]);
    let foreign = random_model(&llama()).add_adapter(&lora, &random_file(&llama(), Some(&lora)));
    let foreign = Some(foreign.unwrap());
    assert_eq!(refusal(&|it| it.adapter = foreign), "the adapter does not belong to this model");
    assert!(engine.is_idle());

    let refusal =
        |limits| InferenceEngine::new(random_model(&llama()), thread_pool(1), limits).unwrap_err();
    let needed = kv_cache_bytes(&llama(), 1);
    assert_eq!(refusal(with_pages(0)), InferenceError::KvCacheTooSmall { bytes: 0, needed });
    let no_tokens = EngineLimits { batch_tokens: 0, ..LIMITS };
    assert_eq!(refusal(no_tokens), InferenceError::ZeroLimit("batch_tokens"));
}
