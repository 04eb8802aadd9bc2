//! A draft changes the number of forward passes, and nothing else unless it is wrong. The engine's own
//! guesses change nothing else at all.

use crate::support::{
    LIMITS, Transcript, answer, greedy, llama, random_model, run, thread_pool, tokens,
};
use matrixai_inference::{
    EngineLimits, FinishReason, GenerationRequest, InferenceEngine, Sampling,
};
use matrixai_kernels::Unthrottled;

fn engine(batch_tokens: usize) -> InferenceEngine {
    let limits = EngineLimits { batch_tokens, ..LIMITS };
    InferenceEngine::new(random_model(&llama()), thread_pool(2), limits).unwrap()
}

fn request(draft: &[u32]) -> GenerationRequest {
    let sampling = Sampling { seed: 5, frequency_penalty: 0.5, ..Sampling::default() };
    let (draft, logprobs) = (draft.to_vec(), Some(2));
    GenerationRequest {
        draft,
        sampling,
        logprobs,
        scores_prompt: true,
        ..greedy(tokens(1, 21), 40)
    }
}

#[test]
fn a_correct_draft_of_any_length_gives_the_same_answer_and_logits() {
    let expected = answer(&mut engine(256), request(&[]));
    let ids: Vec<u32> = expected.tokens.iter().map(|token| token.id).collect();
    for (length, batch_tokens) in [(1, 256), (17, 7), (39, 256), (40, 16)] {
        assert_eq!(
            answer(&mut engine(batch_tokens), request(&ids[..length])),
            expected,
            "{length}"
        );
    }
    let (mut engine, mut transcript) = (engine(256), Transcript::default());
    engine.submit(request(&ids)).unwrap();
    transcript.step(&mut engine, &mut Unthrottled);
    assert!(engine.is_idle(), "a whole draft takes one pass");
}

#[test]
fn a_wrong_draft_ends_with_the_first_true_token_that_differs() {
    let mut engine = engine(256);
    let expected = answer(&mut engine, request(&[]));
    let mut ids: Vec<u32> = expected.tokens.iter().map(|token| token.id).collect();
    ids[9] ^= 1;
    let found = answer(&mut engine, request(&ids));
    assert_eq!(
        (found.reason, &found.tokens[..]),
        (Some(FinishReason::Diverged), &expected.tokens[..10])
    );
    assert_eq!(answer(&mut engine, request(&[])), expected, "the prefix cache is unharmed");
}

#[test]
fn guesses_save_steps_and_change_no_token_or_logit() {
    // With two likely tokens, a sequence often repeats itself, and often only seems to.
    let requests = |temperature: f64| {
        (0..3).map(move |seed| {
            let sampling = Sampling { temperature, top_k: 2, seed, ..Sampling::default() };
            let prompt = tokens(seed as u32, 5).repeat(9);
            GenerationRequest { sampling, logprobs: Some(1), ..greedy(prompt, 300) }
        })
    };
    for temperature in [0.0, 0.2, 5.0] {
        let expected = run(&mut engine(256).without_speculation(), requests(temperature)).answers;
        for batch_tokens in [256, 5] {
            let mut engine = engine(batch_tokens);
            assert!(run(&mut engine, requests(temperature)).answers == expected, "{temperature}");
            // These prompts find the pages of the first answers in the prefix cache.
            for (mut request, first) in requests(temperature).zip(expected.values()) {
                request.prompt.extend(first.tokens[..200].iter().map(|token| token.id));
                (request.sampling.first_draw, request.tokens_max) = (200, 100);
                assert!(
                    answer(&mut engine, request).tokens == first.tokens[200..],
                    "{temperature}"
                );
            }
        }
    }
    let (mut engine, mut steps) = (engine(256), 0);
    engine.submit(requests(0.0).next().unwrap()).unwrap();
    while !engine.is_idle() {
        steps += engine.step(&mut Unthrottled).map(|_| 1).unwrap();
    }
    assert!(steps < 150, "{steps}");
}
