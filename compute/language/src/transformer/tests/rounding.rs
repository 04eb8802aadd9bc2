//! Tests that steps with integer gradients match the reference bit for bit, with every instruction
//! set, any number of threads and any order of the examples.
#![allow(clippy::disallowed_methods, reason = "no other machine reproduces the values of a test")]

use super::{
    support::*,
    training::{RATE, clipped, config, model, reference_model, sequence, settings, usual},
};
use crate::{
    tokens::Example,
    transformer::{
        ExampleOutcome, ExamplePlace, Transformer,
        reference::{
            model::Model,
            optimiser::AdamW,
            rounding::{Scales, digests},
        },
    },
};
use matrixai_kernels::{
    Stopped, Throttle, Unthrottled,
    exact::{GradientScale, InstructionSet, Rounding, ThreadPool},
};
use matrixai_protocol::{
    Hash,
    language::{Decoder, LanguageSpec, Projection::*},
    sha256,
    steps::{BLOCK_VALUES, LOSS_UNITS},
};

const SALT: Hash = [5; 32];
/// With LoRA, the matrices A get their first gradient in the second step, and their first adaptive
/// scale in the third.
const STEPS: u32 = 3;

/// The outcome of every example in every step, and the digests of the weights and of both moments.
type Outcome = (Vec<ExampleOutcome>, [String; 3]);

fn reference_outcome(spec: &LanguageSpec, batch: &[Example<'_>]) -> Outcome {
    let (names, mut trained, frozen) = reference_model(spec, &usual(spec));
    let mut optimiser = AdamW::new(settings(spec), &trained);
    let (mut scales, mut outcomes) = (Scales::initial(&trained), Vec::new());
    for step in 0..STEPS {
        let all = [&trained[..], &frozen].concat();
        let model = Model::new(config(&spec.decoder), &names, &all).unwrap();
        let mut total = vec![0; spec.trainable_parameters() as usize];
        for (position, example) in (0..).zip(batch) {
            let counted = batch.iter().map(Example::loss_tokens).sum();
            let (loss, mut gradient) = model.partial_gradients(&all, &[sequence(example)], counted);
            gradient.truncate(trained.len());
            total
                .iter_mut()
                .zip(scales.round(&gradient, (step.into(), position), batch.len()))
                .for_each(|(sum, q)| *sum += q);
            let digests = digests(&gradient, 0x0505_0505).into_iter().flat_map(u32::to_le_bytes);
            outcomes.push(ExampleOutcome {
                loss: (loss * LOSS_UNITS as f64).round() as u64,
                digest: sha256(&[&digests.collect::<Vec<u8>>()]),
                tally: Default::default(),
            });
        }
        let gradient = scales.gradient(&total);
        assert!(optimiser.step(&mut trained, &gradient));
        scales = Scales::after(&gradient, &optimiser.second, batch.len());
    }
    (
        outcomes,
        [trained, optimiser.first, optimiser.second].map(|tensors| digest(&tensors.concat())),
    )
}

/// Trains with the examples in reverse order, and checks that each block is handed out once per
/// example, with its final sums.
fn train(model: &mut Transformer, batch: &[Example<'_>]) -> Outcome {
    let (size, mut outcomes) = (batch.len() as u32, Vec::new());
    let mut total = vec![0; model.parameters()];
    for step in 0..STEPS {
        let first = outcomes.len();
        for position in (0..size).rev() {
            let example = (batch[position as usize], ExamplePlace::new(step, batch, position));
            let mut blocks = vec![None; total.len().div_ceil(BLOCK_VALUES)];
            let on_block = &mut |index: usize, sums: &[i32]| {
                assert!(blocks[index].replace(sums.to_vec()).is_none());
            };
            let outcome = model.add_example(example, &SALT, &mut total, on_block, &mut Unthrottled);
            outcomes.insert(first, outcome.unwrap());
            assert!(blocks.into_iter().flatten().flatten().eq(total.iter().copied()));
        }
        assert!(model.apply_total((&mut total, size), RATE, &mut Unthrottled).unwrap());
        assert!(total.iter().all(|sum| *sum == 0));
    }
    (outcomes, [model.trained(), model.moments()[0], model.moments()[1]].map(digest))
}

/// Compares all implementations with the reference. `known` is a prefix of the weights' digest and
/// must never change, because stored proofs depend on these bits.
fn check(spec: &LanguageSpec, lengths: &[usize], known: &str) {
    let texts = Texts::new(&spec.decoder, lengths);
    let expected = reference_outcome(spec, &texts.batch());
    for instructions in InstructionSet::available() {
        for threads in if instructions.has_fma() { 1..=3 } else { 2..=2 } {
            let outcome =
                train(&mut model(spec, ThreadPool::new(instructions, threads)), &texts.batch());
            assert_eq!(outcome, expected, "{instructions:?} on {threads} threads");
        }
    }
    assert_eq!(train(&mut usual(spec).fork(1), &texts.batch()), expected, "a forked model");
    assert_eq!(&expected.1[0][..32], known);
}

#[test]
fn integer_gradients_of_llama_from_scratch() {
    check(&spec(llama(), 0, &[]), &[33, 1, 16], "103d5d2a1e854dcd4b062c61b2d95e81");
}

#[test]
fn integer_gradients_of_an_adapter() {
    check(
        &spec(llama(), 1, &[Query, Value, Gate, Down]),
        &[9, 20, 5, 12],
        "73918b7d67e605a98fb3c1a4a6322b4b",
    );
}

#[test]
fn integer_gradients_of_gpt2_with_clipping_and_several_blocks() {
    let decoder = Decoder { vocabulary: 4203, inner: 2101, ..gpt2() };
    assert!(decoder.parameters() > 2 * BLOCK_VALUES as u64);
    check(&clipped(spec(decoder, 1, &[])), &[3, 5], "3bfdd2772eefff060bb22bb498694899");
}

#[test]
fn integer_gradients_of_gemma() {
    check(&spec(gemma(), 1, &[]), &[9, 20], "6ffa8330a54c4edf9fc9dd3f216c48d2");
}

#[test]
fn integer_gradients_of_an_adapter_on_fused_projections() {
    check(&spec(phi(), 1, &[Query, Down]), &[9, 20], "cbd6f8ffb4a3429bf97cdf168b75e142");
}

const UNIT_SCALE: GradientScale = GradientScale { floor: 1.0, factor: 1.0, finest: 0.5 };

#[test]
fn rounding_handles_every_float() {
    let gradients = [0.0, -0.0, 3.0, -3.0, 8.5, f32::INFINITY, -1e30, f32::NAN, -f32::NAN];
    let rounding = Rounding { scale: UNIT_SCALE, limit: 8, dither: u32::MAX, key: 77, first: 0 };
    for instructions in InstructionSet::available() {
        let (mut consumed, mut sums) = (gradients, [100; 9]);
        let digest = instructions.round_gradients(&rounding, &mut consumed, &[0.0; 9], &mut sums);
        assert_eq!(sums.map(|sum| sum - 100), [0, 0, 3, -3, 8, 8, -8, 0, 0]);
        assert_eq!(consumed.map(f32::to_bits), [0; 9]);
        assert_eq!(digest, digests(&vec![gradients.into()], 77)[0]);
    }
}

#[test]
fn a_small_component_that_all_examples_share_survives_the_rounding() {
    let (batch, tiny) = (256, 0.1 * 2f32.powi(-26));
    let gradient = vec![vec![tiny; 50]];
    let mut total = [0; 50];
    for position in 0..batch {
        let integers = Scales::initial(&gradient).round(&gradient, (3, position), batch as usize);
        total.iter_mut().zip(integers).for_each(|(sum, q)| *sum += q);
    }
    assert!(total.iter().all(|sum| (25..=26).contains(sum)), "{total:?}");
}

/// A throttle that cancels a computation at a given tick.
struct StopAfter(u32);

impl Throttle for StopAfter {
    fn tick(&mut self) -> Result<(), Stopped> {
        self.0.checked_sub(1).map(|left| self.0 = left).ok_or(Stopped)
    }
}

#[test]
fn a_cancelled_example_leaves_no_trace_in_the_model() {
    let spec = spec(Decoder { vocabulary: 4203, inner: 2101, ..gpt2() }, 1, &[]);
    let texts = Texts::new(&spec.decoder, &[40, 5]);
    // On a single thread, the number of ticks is the same in every run.
    let (batch, mut model) =
        (texts.batch(), model(&spec, ThreadPool::new(InstructionSet::fastest(), 1)));
    let mut sums = vec![0; model.parameters()];
    let example = (batch[0], ExamplePlace::new(0, &batch, 0));
    let mut add =
        |ticks| model.add_example(example, &SALT, &mut sums, &mut |_, _| {}, &mut StopAfter(ticks));
    let ticks = (0..).find(|ticks| add(*ticks).is_ok()).unwrap();
    assert!(ticks > 2 && add(ticks - 1).is_err());
    assert_eq!(train(&mut model, &batch), train(&mut usual(&spec), &batch));
}
