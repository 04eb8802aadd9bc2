//! The sampler against a reference that sorts the whole vocabulary, and its known answers.
#![allow(clippy::unwrap_used)]
#![allow(clippy::disallowed_methods, reason = "no other machine reproduces the values of a test")]

use super::*;
use matrixai_kernels::exact::WEIGHT_ONE;
use matrixai_protocol::philox::Draw;

/// Returns logits from −16 to 16 in steps of 1/16, so that many are equal.
fn logits(count: usize) -> Vec<f32> {
    let mut draw = Draw::new(&[0; 32], 0);
    (0..count).map(|_| (draw.next_u32() % 512) as f32 / 16.0 - 16.0).collect()
}

fn sample(sampling: &Sampling, logits: &[f32], count: usize) -> Result<Vec<u32>, String> {
    let (mut sampler, mut scratch) =
        (Sampler::new(sampling.clone(), &[], None), Default::default());
    let mut next = || {
        let id = sampler.choose(InstructionSet::fastest(), logits, &mut scratch)?;
        sampler.accept(id).map(|()| id)
    };
    (0..count).map(|_| next()).collect()
}

/// Samples with floating-point weights, a full sort and the sequential random stream.
fn reference(sampling: &Sampling, logits: &[f32], count: usize) -> Vec<u32> {
    let key = sha256(&[b"MatrixAI/generate/v1", &sampling.seed.to_le_bytes()]);
    let mut draw = Draw::new(&key, sampling.stream);
    let best = logits.iter().copied().fold(f32::MIN, f32::max);
    let gaps = (0..).zip(logits).map(|(id, x)| (id, f64::from(best - x) / sampling.temperature));
    let mut weights: Vec<(u32, f64)> =
        gaps.filter(|(_, gap)| *gap < 20.0).map(|(id, gap)| (id, (-gap).exp())).collect();
    weights.sort_by(|a, b| b.1.total_cmp(&a.1));
    weights.truncate(if sampling.top_k == 0 { usize::MAX } else { sampling.top_k as usize });
    let mut total = 0.0;
    for (_, weight) in &mut weights {
        total += *weight;
        *weight = total;
    }
    let reaching = |mass: f64| *weights.iter().find(|(_, cumulative)| *cumulative >= mass).unwrap();
    let nucleus = reaching(sampling.top_p * total).1;
    let fractions = std::iter::repeat_with(|| f64::from(draw.next_u32()) / f64::from(u32::MAX));
    let ids = fractions.map(|fraction| reaching(nucleus * fraction).0);
    ids.skip(sampling.first_draw as usize).take(count).collect()
}

#[test]
fn tokens_are_those_of_a_full_sort() {
    let (logits, mut seed) = (logits(1003), 0);
    for temperature in [1e-300, 0.05, 0.7, 1.0, 100.0] {
        for top_p in [0.0, 0.31, 0.95, 1.0] {
            for top_k in [0, 1, 7, 400, u32::MAX] {
                seed += 1;
                let sampling = Sampling {
                    temperature,
                    top_p,
                    top_k,
                    seed: seed.into(),
                    stream: seed % 3,
                    first_draw: seed % 7,
                    ..Sampling::default()
                };
                let found = sample(&sampling, &logits, 12).unwrap();
                assert_eq!(found, reference(&sampling, &logits, 12), "{sampling:?}");
            }
        }
    }
}

#[test]
fn weights_are_those_of_libm_on_every_instruction_set() {
    for temperature in [1e-300, 0.05, 0.7, 1.0, 100.0] {
        let last = distance_max(temperature);
        assert!(f64::from(last) / temperature < 20.0);
        assert!(f64::from(last.next_up()) / temperature >= 20.0);
        // The argument reduction changes at the odd multiples of ln(2) / 2.
        let edges = (1..58).flat_map(|halves| {
            let edge = (f64::from(halves) * std::f64::consts::LN_2 / 2.0 * temperature) as f32;
            edge.to_bits().saturating_sub(64)..last.to_bits().min(edge.to_bits() + 64)
        });
        let distances: Vec<u32> = (0..=last.to_bits()).rev().step_by(2_003).chain(edges).collect();
        let ranks = distances.iter().map(|bits| u64::from(*bits) << 32).collect();
        let gaps = distances.iter().map(|bits| f64::from(f32::from_bits(*bits)) / temperature);
        let (weights, bins): (Vec<_>, Vec<_>) =
            gaps.map(|gap| ((libm::exp(-gap) * WEIGHT_ONE) as u64, (gap * 16.0) as u16)).unzip();
        let mut candidates = Candidates { ranks, ..Candidates::default() };
        for simd in InstructionSet::available() {
            candidates.weigh(simd, temperature);
            assert!(
                candidates.weights == weights && candidates.bins == bins,
                "{simd:?} at {temperature}"
            );
        }
    }
}

#[test]
fn known_answers() {
    let plain = Sampling { seed: 42, ..Sampling::default() };
    let all_options = Sampling {
        temperature: 1.7,
        top_p: 0.9,
        top_k: 50,
        stream: 1,
        first_draw: 3,
        presence_penalty: 0.5,
        frequency_penalty: 1.5,
        logit_bias: vec![(5, 20.0)],
        ..plain.clone()
    };
    let found = [plain, all_options].map(|sampling| sample(&sampling, &logits(300), 8).unwrap());
    assert_eq!(
        found,
        [[134, 230, 247, 135, 89, 230, 253, 166], [20, 24, 230, 89, 253, 139, 206, 292]]
    );
}

#[test]
fn token_frequencies_match_their_probabilities() {
    let logits = [0.1f32, 0.6, 0.3].map(f32::ln);
    for (temperature, top_p, shares) in [
        (1.0, 1.0, [0.1, 0.6, 0.3]),
        (0.5, 1.0, [0.022, 0.783, 0.196]),
        (1.0, 0.8, [0.0, 0.667, 0.333]),
        (0.0, 1.0, [0.0, 1.0, 0.0]),
    ] {
        let (sampling, mut seen) =
            (Sampling { temperature, top_p, seed: 1, ..Sampling::default() }, [0.0f64; 3]);
        for id in sample(&sampling, &logits, 10_000).unwrap() {
            seen[id as usize] += 1e-4;
        }
        assert!(
            seen.iter().zip(shares).all(|(seen, share)| (seen - share).abs() < 0.02),
            "{seen:?}"
        );
    }
}

#[test]
fn the_repetition_penalty_and_min_p_follow_their_formulas() {
    let penalised = Sampling { temperature: 0.0, repetition_penalty: 2.0, ..Sampling::default() };
    assert_eq!(sample(&penalised, &[3.0, 1.75, 1.25], 3).unwrap(), [0, 1, 0]);
    assert_eq!(sample(&penalised, &[-1.0, -1.75, -2.5], 3).unwrap(), [0, 1, 0]);
    let mut after_prompt = Sampler::new(penalised, &[0], None);
    assert_eq!(
        after_prompt.choose(InstructionSet::fastest(), &[3.0, 1.75], &mut Default::default()),
        Ok(1)
    );
    // At this temperature, the probabilities are 1, 0.61 and 0.37 times the largest.
    for (min_p, kept) in [(0.36, 3), (0.37, 2), (0.61, 1), (1.0, 1)] {
        let sampling = Sampling { temperature: 2.0, min_p, ..Sampling::default() };
        assert_eq!(
            sample(&sampling, &[0.0, -1.0, -2.0], 200).unwrap().into_iter().max(),
            Some(kept - 1)
        );
    }
}

#[test]
fn bias_and_penalties_follow_their_formulas() {
    let greedy = Sampling { temperature: 0.0, ..Sampling::default() };
    let ids = |sampling| sample(&sampling, &[3.0, 1.75, 0.5], 5).unwrap();
    assert_eq!(ids(Sampling { presence_penalty: 2.0, ..greedy.clone() }), [0, 1, 0, 0, 0]);
    assert_eq!(ids(Sampling { frequency_penalty: 1.0, ..greedy.clone() }), [0, 0, 1, 0, 1]);
    assert_eq!(ids(Sampling { logit_bias: vec![(2, 3.0)], ..greedy.clone() }), [2; 5]);
    assert_eq!(ids(Sampling { logit_bias: vec![(0, f32::NEG_INFINITY)], ..greedy }), [1; 5]);
}

#[test]
fn every_position_is_scanned_for_the_maximum_and_for_invalid_logits() {
    let greedy = Sampling { temperature: 0.0, ..Sampling::default() };
    for at in 0..150 {
        let with = |value| {
            let mut logits = [f32::NEG_INFINITY; 151];
            (logits[at], logits[150]) = (value, 1.0);
            sample(&greedy, &logits, 1).ok()
        };
        assert_eq!(with(1.0), Some(vec![at as u32]));
        assert_eq!([with(f32::NAN), with(f32::INFINITY)], [None, None]);
    }
    assert!(sample(&greedy, &[f32::NEG_INFINITY; 3], 1).is_err());
}
