//! A draft changes the number of forward passes, and nothing else unless it is wrong.

use crate::support::{
    LIMITS, Transcript, answer, greedy, llama, random_model, thread_pool, tokens,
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
