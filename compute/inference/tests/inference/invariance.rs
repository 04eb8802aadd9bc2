//! The answers to 1,000 seeded requests have one hash, however they are batched and computed. The
//! hashes are known answers, so running this test on another architecture compares the two.

use crate::support::{Answer, LIMITS, VOCABULARY, llama, lora, random_file, run, tokens};
use matrixai_inference::{
    AdapterId, EngineLimits, FinishReason, GenerationRequest, InferenceEngine, Model, Sampling,
};
use matrixai_kernels::exact::{InstructionSet, ThreadPool, WeightFormat};
use matrixai_model::{WeightFile, gguf};
use matrixai_protocol::{
    Sha256,
    language::{Decoder, Projection},
    philox::Draw,
};

const REQUESTS: usize = 1000;
/// The number of requests for the portable instruction set, which may have to emulate fused
/// multiply-add.
const PORTABLE_REQUESTS: usize = 16;

#[derive(Debug, Clone, Copy)]
pub(crate) struct Setting {
    sequences: usize,
    batch_tokens: usize,
    threads: usize,
    pages: u64,
    reuses_prefixes: bool,
    tenants: u64,
}

/// The settings to compare. Three or five pages force preemption and eviction.
pub(crate) const SETTINGS: [Setting; 5] = [
    Setting {
        sequences: 1,
        batch_tokens: 512,
        threads: 1,
        pages: 1000,
        reuses_prefixes: false,
        tenants: 1,
    },
    Setting {
        sequences: 64,
        batch_tokens: 512,
        threads: 2,
        pages: 1000,
        reuses_prefixes: true,
        tenants: 1,
    },
    Setting {
        sequences: 16,
        batch_tokens: 37,
        threads: 1,
        pages: 5,
        reuses_prefixes: true,
        tenants: 3,
    },
    Setting {
        sequences: 3,
        batch_tokens: 5,
        threads: 1,
        pages: 3,
        reuses_prefixes: false,
        tenants: 5,
    },
    Setting {
        sequences: 33,
        batch_tokens: 200,
        threads: 3,
        pages: 40,
        reuses_prefixes: true,
        tenants: 1,
    },
];

/// Returns a request that mixes the options at random. Many prompts share a prefix, and many end
/// just before the end of a page.
fn request(number: usize, adapters: &[Option<AdapterId>]) -> GenerationRequest {
    let mut draw = Draw::new(&[3; 32], number as u32);
    let mut below = |end: u32| draw.next_u32() % end;
    let shared = [0, 0, 0, 0, 0, 52, 64, 120][below(8) as usize];
    let own = tokens(1000 + number as u32, 1 + below(12) as usize);
    GenerationRequest {
        prompt: [tokens(below(3), shared), own].concat(),
        adapter: adapters[below(3) as usize],
        tokens_max: below(9),
        stop_ids: vec![below(VOCABULARY)],
        sampling: Sampling {
            min_p: 0.0,
            repetition_penalty: 1.0,
            temperature: [0.0, 0.7, 1.0][below(3) as usize],
            top_p: [1.0, 0.9][below(2) as usize],
            top_k: below(3) * 5,
            seed: below(100).into(),
            stream: below(2),
            first_draw: below(6),
            presence_penalty: below(2) as f32,
            frequency_penalty: below(2) as f32 / 2.0,
            logit_bias: (0..below(2)).map(|_| (below(VOCABULARY), 2.0)).collect(),
        },
        logprobs: (below(4) == 0).then_some(2),
        scores_prompt: below(8) == 0,
        constraint: None,
        hashes_logits: true,
        draft: Vec::new(),
        tenant: 0,
    }
}

fn answers(file: &WeightFile, simd: InstructionSet, setting: Setting, count: usize) -> Vec<Answer> {
    answers_of(
        (&gguf::decoder(file).unwrap(), file),
        [Projection::Value, Projection::Gate],
        simd,
        setting,
        count,
    )
}

/// Answers the first requests with a model and two adapters, each of which has one of the targets.
pub(crate) fn answers_of(
    (decoder, file): (&Decoder, &WeightFile),
    targets: [Projection; 2],
    simd: InstructionSet,
    setting: Setting,
    count: usize,
) -> Vec<Answer> {
    let mut model = Model::load(decoder, std::slice::from_ref(file)).unwrap();
    let [first, second] = [lora(2, &targets[..1]), lora(4, &targets[1..])]
        .map(|lora| model.add_adapter(&lora, &random_file(decoder, Some(&lora))).unwrap());
    let limits = EngineLimits {
        kv_cache_bytes: (setting.pages + setting.pages.min(6) * model.state_pages() as u64)
            * model.page_bytes(),
        batch_sequences: setting.sequences,
        batch_tokens: setting.batch_tokens,
        reuses_prefixes: setting.reuses_prefixes,
        ..LIMITS
    };
    let mut engine =
        InferenceEngine::new(model, ThreadPool::new(simd, setting.threads), limits).unwrap();
    let tenant = |number| number as u64 % setting.tenants;
    let requests = (0..count).map(|number| GenerationRequest {
        tenant: tenant(number),
        ..request(number, &[None, Some(first), Some(second)])
    });
    let transcript = run(&mut engine, requests);
    if count == REQUESTS {
        let has_reused = transcript.finished.iter().any(|(_, cached)| *cached > 0);
        assert_eq!(has_reused, setting.reuses_prefixes, "{setting:?}");
    }
    transcript.answers.into_values().collect()
}

pub(crate) fn hash(answers: &[Answer]) -> String {
    let mut hasher = Sha256::new();
    for answer in answers {
        for token in answer.prompt.iter().chain(&answer.tokens) {
            for (id, logprob) in [(token.id, token.logprob.unwrap_or(1.0))].iter().chain(&token.top)
            {
                hasher.update([id.to_le_bytes(), logprob.to_le_bytes()].as_flattened());
            }
        }
        assert!(matches!(answer.reason, Some(FinishReason::Stop | FinishReason::Length)));
        hasher.update(&[(answer.reason == Some(FinishReason::Stop)).into()]);
        hasher.update(&answer.logits_hash);
    }
    hex::encode(hasher.finish())
}

fn check(format: WeightFormat, known_answer: &str) {
    let file = gguf::random_model("llama", &llama(), format, 1).unwrap().finish().into();
    let expected = answers(&file, InstructionSet::fastest(), SETTINGS[0], REQUESTS);
    let instruction_sets: Vec<_> = InstructionSet::available().collect();
    for (index, &simd) in instruction_sets.iter().enumerate() {
        let count = if index + 1 == instruction_sets.len() { PORTABLE_REQUESTS } else { REQUESTS };
        for &setting in if index == 0 { &SETTINGS[1..] } else { &SETTINGS[2..3] } {
            let found = hash(&answers(&file, simd, setting, count));
            assert_eq!(found, hash(&expected[..count]), "{simd:?} with {setting:?}");
        }
    }
    assert_eq!((expected.len(), hash(&expected).as_str()), (REQUESTS, known_answer));
}

#[test]
fn floating_point_weights_give_one_hash() {
    check(WeightFormat::Bf16, "59081781ed9408fdf9af46a273691a8decb07706ea1e839d667301b753d65d67");
}

#[test]
fn quantised_weights_give_one_hash() {
    check(WeightFormat::Q8_0, "b9acc6b217b2baaa8a86cc0c7ebc49e73e2ce9a0bc31d8597d75bb01f6986ba6");
}
