//! Tenants share no cached prefix, and none can crowd out another.

use crate::support::{LIMITS, Transcript, greedy, llama, random_model, run, thread_pool, tokens};
use matrixai_inference::{EngineEvent, EngineLimits, GenerationRequest, InferenceEngine};
use matrixai_kernels::Unthrottled;

fn request(tenant: u64, seed: u32, prompt: usize, tokens_max: u32) -> GenerationRequest {
    GenerationRequest { tenant, ..greedy(tokens(seed, prompt), tokens_max) }
}

#[test]
fn a_prefix_is_cached_only_for_its_tenant() {
    let mut engine = InferenceEngine::new(random_model(&llama()), thread_pool(1), LIMITS).unwrap();
    let cached =
        [7, 8, 7, 0].map(|tenant| run(&mut engine, [request(tenant, 1, 130, 1)]).finished[0].1);
    assert_eq!(cached, [0, 0, 128, 0]);
}

#[test]
fn a_light_tenant_gets_a_token_in_every_small_pass_of_a_flood() {
    // The flood fills the batch, and with few pages also the KV cache.
    for pages in [1_000, 7] {
        let model = random_model(&llama());
        let limits = EngineLimits { kv_cache_bytes: pages * model.page_bytes(), ..LIMITS };
        let mut engine =
            InferenceEngine::new(model, thread_pool(1), limits).unwrap().without_speculation();
        (0..40).for_each(|seed| assert!(engine.submit(request(1, seed, 20, 40)).is_ok()));
        (0..5).for_each(|_| drop(engine.step(&mut Unthrottled)));
        let light = engine.submit(request(2, 99, 3, 10)).unwrap();
        for _ in 0..10 {
            let owners =
                engine.step(&mut Unthrottled).unwrap().into_iter().filter_map(
                    |event| match event {
                        EngineEvent::Token { request, .. } => Some(request == light),
                        _ => None,
                    },
                );
            let (own, others): (Vec<bool>, Vec<bool>) = owners.partition(|is_light| *is_light);
            assert_eq!((own.len(), others.len()), (1, 4), "with {pages} pages");
        }
        assert_eq!(Transcript::default().drain(&mut engine, &mut Unthrottled).finished.len(), 40);
    }
}
