//! Tests a small training job through all its rounds, and each artifact that is exchanged between
//! them.
#![allow(clippy::unwrap_used)]

use super::{
    checkpoint::{self, DeltaSum, LanguageCheckpoint},
    delta,
    excerpt::Excerpt,
    merkle,
    run::TrainingRun,
    segment,
};
use crate::{
    tokens::{Example, TokenDataset, TokenDatasetError},
    transformer::Transformer,
};
use matrixai_kernels::{Stopped, Throttle, Unthrottled};
use matrixai_protocol::{
    language::{AdamW, Decoder, E12, Family, LanguageSpec, RateDecay, RateSchedule},
    philox::Draw,
    spec::TrainingSpec,
};
use matrixai_training::Context;

/// Builds 30 examples of 6 to 9 tokens that count upwards from their own index. Six of them form
/// the validation set.
pub(crate) fn tokens() -> TokenDataset {
    let rows: Vec<(Vec<u32>, Vec<bool>)> = (0..30)
        .map(|first| (0..6 + first % 4).map(|at| ((first + at) % 32, at > 0)).unzip())
        .collect();
    TokenDataset::new(
        rows.iter().map(|(ids, counted)| Example { ids, loss_mask: counted }),
        6,
        [9; 32],
    )
    .unwrap()
}

/// Builds a job with three virtual workers, three rounds of ten steps and 82,496 parameters.
pub(crate) fn context(tokens: &TokenDataset) -> Context {
    let decoder = Decoder {
        family: Family::Llama,
        vocabulary: 36,
        positions: 8,
        width: 64,
        layers: 2,
        heads: 4,
        key_heads: 2,
        head_width: 16,
        inner: 144,
        norm_epsilon_e12: 10_000_000,
        rotary_base: 10_000,
        biased: Vec::new(),
        tied: true,
        features: Default::default(),
    };
    let schedule = RateSchedule {
        peak_e12: E12 / 200,
        floor_e12: E12 / 2000,
        decline: RateDecay::Cosine,
        steps: 30,
        warmup_steps: 0,
        round_warmup_steps: 2,
    };
    let language = LanguageSpec {
        decoder,
        base: None,
        lora: None,
        optimiser: AdamW::default(),
        schedule,
        sequence: 8,
        mean_tokens: tokens.mean_tokens(),
        watched: 4,
        patience: 0,
        papers: None,
        options: Default::default(),
    };
    let alone = TrainingSpec::of_language(language, &tokens.to_bytes(), 4, 1);
    let spec = TrainingSpec {
        virtual_workers: 3,
        rounds: 3,
        steps_per_round: 10,
        outer_momentum_e6: 300_000,
        ..alone
    };
    spec.validate().unwrap();
    Context { spec, job: [1; 20], beacon: [2; 32] }
}

fn model(training_run: &TrainingRun<'_>, threads: usize) -> Transformer {
    Transformer::new(training_run.language, &[], None, &training_run.weights_seed(), threads)
        .unwrap()
}

struct Cancelled;

impl Throttle for Cancelled {
    fn tick(&mut self) -> Result<(), Stopped> {
        Err(Stopped)
    }
}

#[test]
fn training_matches_its_golden_digest_with_and_without_interruption() {
    let tokens = tokens();
    let context = context(&tokens);
    let training_run = TrainingRun::new(&context, &tokens);
    let mut unbroken = model(&training_run, 1);
    let mut latest = LanguageCheckpoint::first(unbroken.trained());
    let (first, _) = checkpoint::evaluate(
        &training_run,
        &mut unbroken,
        latest.weights.as_slice(),
        None,
        &mut Unthrottled,
    )
    .unwrap();
    for round in 0..3 {
        let (mut sum, start) = (DeltaSum::new(&training_run), latest.weights.as_slice());
        for at in [0, 1, 2].map(|virtual_worker| (round, virtual_worker)) {
            let claimed =
                segment::run(&training_run, &mut unbroken, start, at, &mut Unthrottled).unwrap();
            let mut resumed = model(&training_run, 2);
            assert_eq!(
                segment::run(&training_run, &mut resumed, start, at, &mut Cancelled),
                Err(Stopped)
            );
            assert!(
                segment::run(&training_run, &mut resumed, start, at, &mut Unthrottled).unwrap()
                    == claimed,
                "{at:?}"
            );
            assert_eq!(claimed.marks.len(), 3, "behind 4, 8 and 10 steps");
            sum.add(&training_run, &claimed.delta).unwrap();
        }
        latest = latest.next(&training_run, &sum);
    }
    let (last, _) = checkpoint::evaluate(
        &training_run,
        &mut unbroken,
        latest.weights.as_slice(),
        None,
        &mut Unthrottled,
    )
    .unwrap();
    assert!(last.loss_e6 < first.loss_e6 / 2, "{first:?} {last:?}");
    let bound: String =
        last.bound_to(&latest.momentum.hash()).iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(bound, "0eeefb428ccd16493c10ffb15ef71cd6806c7676ce3222207fc3379e53489f89");
}

#[test]
fn virtual_workers_share_each_epoch() {
    let tokens = tokens();
    let context = context(&tokens);
    let training_run = TrainingRun::new(&context, &tokens);
    let pass = |round: u32| -> Vec<u32> {
        (0..3)
            .flat_map(|v| training_run.batches(round, v).take(2))
            .flatten()
            .map(|example| example.ids[0])
            .collect()
    };
    assert_ne!(pass(0), pass(1));
    for mut seen in [pass(0), pass(1)] {
        seen.sort_unstable();
        assert_eq!(seen, (0..24).collect::<Vec<_>>());
    }
    let [trained_on, validation] = training_run.eval_examples();
    assert!(
        trained_on.iter().all(|example| example.ids[0] < 24)
            && validation.iter().all(|example| example.ids[0] >= 24)
    );
}

#[test]
fn a_segment_that_diverges_leaves_the_checkpoint_as_it_was() {
    let tokens = tokens();
    let context = context(&tokens);
    let training_run = TrainingRun::new(&context, &tokens);
    let start = LanguageCheckpoint::first(&vec![
        f32::MAX;
        training_run.language.trainable_parameters()
            as usize
    ]);
    let ended = segment::run(
        &training_run,
        &mut model(&training_run, 1),
        start.weights.as_slice(),
        (0, 0),
        &mut Unthrottled,
    )
    .unwrap();
    let mut sum = DeltaSum::new(&training_run);
    sum.add(&training_run, &delta::diverged(7)).unwrap();
    sum.add(&training_run, &ended.delta).unwrap();
    assert!(
        start.clone().next(&training_run, &sum)
            == LanguageCheckpoint { diverged_at: Some(0), ..start }
    );
}

#[test]
fn deltas_are_rounded_to_half_a_step_and_excerpts_lead_to_the_root() {
    let tokens = tokens();
    let context = context(&tokens);
    let training_run = TrainingRun::new(&context, &tokens);
    let weights = model(&training_run, 1).trained().to_vec();
    let mut sum = vec![0.0; weights.len()];
    let bytes = delta::between(training_run.language, &weights, &sum);
    assert_eq!(delta::add(training_run.language, &bytes, &mut sum), Ok(None));
    for (weights, sum) in weights.chunks(256).zip(sum.chunks(256)) {
        let step = weights.iter().fold(0.0f32, |most, weight| most.max(weight.abs())) / 127.0;
        assert!(
            weights
                .iter()
                .zip(sum)
                .all(|(weight, rounded)| (weight - rounded).abs() <= 0.501 * step)
        );
    }
    assert!(delta::add(training_run.language, &bytes[..bytes.len() - 1], &mut sum).is_err());
    let poisoned = [&bytes[..1], &f32::NAN.to_le_bytes(), &bytes[5..]].concat();
    assert!(delta::add(training_run.language, &poisoned, &mut sum).is_err());

    let mut bytes = Excerpt::encode(&training_run, &weights, &mut Unthrottled).unwrap();
    let root = merkle::root(&weights, &mut Unthrottled).unwrap();
    assert_eq!(Excerpt::parse(&training_run, &bytes).unwrap().root, root);
    assert!(Excerpt::parse(&training_run, &bytes[..bytes.len() - 32]).is_err());
    assert!(Excerpt::parse(&training_run, &[&bytes[..], &[0; 32]].concat()).is_err());
    bytes[5000] ^= 1;
    assert_ne!(Excerpt::parse(&training_run, &bytes).unwrap().root, root);
}

#[test]
fn datasets_are_checked_against_the_spec_and_corruption_never_panics() {
    let tokens = tokens();
    let (context, bytes) = (context(&tokens), tokens.to_bytes());
    let language = context.spec.language().unwrap();
    assert_eq!(TokenDataset::parse(&bytes, language).as_ref(), Ok(&tokens));
    let inflated = LanguageSpec { mean_tokens: 8, ..language.clone() };
    assert_eq!(
        TokenDataset::parse(&bytes, &inflated),
        Err(TokenDatasetError::Mean { found: 6, ordered: 8 })
    );
    let (mut rng, mut refused) = (Draw::new(&[3; 32], 0), 0);
    for _ in 0..5_000 {
        let mut damaged = bytes.clone();
        damaged[rng.below(bytes.len() as u64) as usize] = rng.next_u32() as u8;
        match TokenDataset::parse(&damaged, language) {
            Ok(read) => {
                let mut examples = TrainingRun::new(&context, &read).batches(0, 0).flatten();
                assert!(
                    examples
                        .all(|of| (2..=9).contains(&of.ids.len())
                            && of.ids.iter().all(|id| *id < 36))
                );
            }
            Err(_) => refused += 1,
        }
    }
    assert!((2_500..5_000).contains(&refused), "{refused}");
}
