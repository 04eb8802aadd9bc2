//! Tests that stages and the trainer refuse malformed input, and are unchanged by it.

use super::fixtures::{Job, STEPS, language, weight_files};
use crate::{
    steps::pipeline::{PipelineError, PipelineTrainer},
    transformer::{
        ExamplePlace, ModelLoadError, WeightFile,
        stage::{
            BackwardStart::{Gradient, Targets},
            NO_TARGET, Stage, StageAdapter, StageError,
            StageInput::{Hidden, Tokens},
        },
        tests::support::{gpt2, noise, tensors},
    },
};
use matrixai_kernels::{
    Unthrottled,
    exact::{InstructionSet, ThreadPool},
};
use matrixai_protocol::{
    language::{LanguageSpec, Projection::Query},
    philox::Draw,
    steps::{Synchronisation, gradient_limit},
};
use std::ops::Range;

const WIDTH: usize = 21;
const PLACE: ExamplePlace = ExamplePlace { step: 0, position: 0, examples: 3, loss_tokens: 9 };

fn job() -> (Job, Vec<WeightFile>) {
    (Job::new(language(&gpt2(), &[Query]), &[5, 3, 8, 4, 6]), weight_files(&tensors(&gpt2())))
}

#[track_caller]
fn check<T: std::fmt::Debug>(result: Result<T, impl ToString + std::fmt::Debug>, wanted: &str) {
    let message = result.unwrap_err().to_string();
    assert!(message.contains(wanted), "{message}");
}

#[test]
fn only_a_range_of_a_lora_model_can_be_loaded() {
    let (mut job, base) = job();
    let load = |spec: &LanguageSpec, base: &[WeightFile], layers| {
        Stage::load(spec, base, layers, ThreadPool::new(InstructionSet::fastest(), 1))
    };
    let spec = job.run().language.clone();
    for layers in [1..1, 1..3, Range { start: 2, end: 1 }, 0..usize::MAX] {
        check(load(&spec, &base, layers.clone()), "is not a range");
        assert_eq!(job.trainer().stage_adapter(layers.clone()), Err(PipelineError::Layers(layers)));
    }
    check(load(&spec, &[], 0..1), "not those that its spec names");
    check(load(&LanguageSpec { sequence: 701, ..spec.clone() }, &base, 0..1), "sequence");
    let truncated = WeightFile::from(base[0].bytes()[..5000].to_vec());
    assert!(matches!(load(&spec, &[truncated], 0..1), Err(ModelLoadError::File(_))));
    let full = LanguageSpec { lora: None, ..spec };
    check(load(&full, &base, 0..1), "only LoRA");
    check(PipelineTrainer::new(Job::new(full, &[5, 3, 8]).run(), None, 1), "only LoRA");
    job.context.spec.sync = Synchronisation::Rounds;
    check(PipelineTrainer::new(job.run(), None, 1), "step-synchronous");
}

#[test]
fn a_stage_refuses_a_malformed_adapter() {
    let (job, base) = job();
    let (mut stage, good) = (job.stage(&base, 0..1), job.trainer().stage_adapter(0..1).unwrap());
    let mut refuse = |damage: fn(&mut StageAdapter), wanted| {
        let mut adapter = good.clone();
        damage(&mut adapter);
        check(stage.set_adapter(&adapter), wanted);
    };
    refuse(|adapter| adapter.weights.push(0.0), "adapter weights have 253 values");
    refuse(|adapter| adapter.second_moments.clear(), "second moments have 0 values");
    refuse(|adapter| adapter.levels.push(0.0), "levels have 5 values");
    refuse(|adapter| adapter.weights[7] = f32::INFINITY, "NaN or infinite");
    refuse(|adapter| adapter.second_moments[7] = -1.0, "negative or NaN");
    refuse(|adapter| adapter.levels[3] = f32::NAN, "negative or NaN");
    assert_eq!(stage.forward(Tokens(&[1]), &mut Unthrottled), Err(StageError::NoAdapter));
}

#[test]
fn a_stage_refuses_a_malformed_micro_batch() {
    let (job, base) = job();
    let mut pipeline = job.pipeline(&[0, 1, 2], |_| base.clone());
    pipeline.send_adapters(&job.trainer());
    let (values, ids) = (noise(1, 701 * WIDTH), [1; 701]);
    let (two, mut sums) = (&values[..2 * WIDTH], vec![0; 252]);
    for (index, input, wanted) in [
        (0, Tokens(&[]), "has 0 tokens"),
        (0, Tokens(&ids), "has 701 tokens"),
        (0, Tokens(&[1, 37]), "token id 37"),
        (0, Hidden(two), "the first stage takes token ids"),
        (1, Tokens(&[1, 2]), "only the first stage"),
        (1, Hidden(&[]), "has 0 tokens"),
        (1, Hidden(&values), "has 701 tokens"),
        (1, Hidden(&two[1..]), "hidden states have 41 values"),
    ] {
        let (stage, start) = (&mut pipeline.0[index].1, [Gradient(two), Targets(&[1, 2])][index]);
        check(stage.forward(input, &mut Unthrottled), wanted);
        check(stage.loss(input, &[1, 2], &mut Unthrottled), wanted);
        check(stage.backward(input, start, PLACE, &mut sums, &mut Unthrottled), wanted);
    }
    let inputs = [Tokens(&[1, 2]), Hidden(two)];
    for (index, start, wanted) in [
        (0, Targets(&[1, 2]), "only the last stage"),
        (0, Gradient(&two[WIDTH..]), "gradients have 21 values"),
        (1, Gradient(two), "needs targets"),
        (1, Targets(&[1]), "targets have 1 values"),
        (1, Targets(&[1, 37]), "token id 37"),
        (1, Targets(&[NO_TARGET; 2]), "no token has a target"),
    ] {
        let (stage, input) = (&mut pipeline.0[index].1, inputs[index]);
        check(stage.backward(input, start, PLACE, &mut sums, &mut Unthrottled), wanted);
        if let Targets(targets) = start {
            check(stage.loss(input, targets, &mut Unthrottled), wanted);
        }
    }
    let mut backward = |place, sums: &mut [i32]| {
        pipeline.0[1].1.backward(Hidden(two), Targets(&[1, 2]), place, sums, &mut Unthrottled)
    };
    for (place, wanted) in [
        (ExamplePlace { step: 1, ..PLACE }, "the weights of step 0"),
        (ExamplePlace { position: 3, ..PLACE }, "outside its batch"),
        (ExamplePlace { examples: 0, ..PLACE }, "outside its batch"),
        (ExamplePlace { examples: u32::MAX, ..PLACE }, "more examples"),
        (ExamplePlace { loss_tokens: 1, ..PLACE }, "too few targets"),
    ] {
        check(backward(place, &mut sums), wanted);
    }
    check(backward(PLACE, &mut sums[1..]), "sums have 251 values");
    assert_eq!(sums, [0; 252]);
    backward(PLACE, &mut sums).unwrap();
    assert_ne!(sums, [0; 252]);
}

#[test]
fn extreme_values_do_not_make_a_stage_panic() {
    let (job, base) = job();
    let (mut stage, good) = (job.stage(&base, 1..2), job.trainer().stage_adapter(1..2).unwrap());
    for value in [f32::NAN, f32::INFINITY, f32::MIN, f32::from_bits(1)] {
        let scales = |length| vec![value.abs().max(0.0); length];
        let (second_moments, levels) = (scales(252), scales(4));
        let weights = vec![f32::MAX; 252];
        stage.set_adapter(&StageAdapter { weights, second_moments, levels, ..good }).unwrap();
        let (hidden, mut sums) = ([value; 2 * WIDTH], [i32::MAX; 252]);
        let output =
            stage.backward(Hidden(&hidden), Targets(&[1, 2]), PLACE, &mut sums, &mut Unthrottled);
        let mut nans = output.unwrap().gradient.into_iter().filter(|value| value.is_nan());
        assert!(nans.all(|nan| nan.to_bits() == 0x7FC0_0000));
    }
}

#[test]
fn the_trainer_refuses_malformed_repeated_and_missing_results() {
    use PipelineError::*;
    let (job, _) = job();
    let (mut trainer, mut undisturbed) = (job.trainer(), job.trainer());
    let places: Vec<_> = trainer.micro_batches().into_iter().map(|(_, place)| place).collect();
    let (ones, [a, b, c]) = ([1; 252], places[..].try_into().unwrap());
    trainer.add_gradients(0..1, &[a], &ones).unwrap();
    let late = ExamplePlace { step: 1, ..b };
    for (layers, places, sums, wanted) in [
        (1..3, &[b][..], &ones[..], Layers(1..3)),
        (0..1, &[late], &ones, Step { found: 1, current: 0 }),
        (0..1, &[ExamplePlace { position: 3, ..b }], &ones, Position(3)),
        (0..1, &[ExamplePlace { loss_tokens: 1, ..b }], &ones, Position(1)),
        (0..2, &[b, a], &[1; 504], Duplicate(0)),
        (0..1, &[b, b], &ones, Duplicate(1)),
        (0..2, &[b], &ones, Length { found: 252, wanted: 504 }),
        (0..1, &[b], &[gradient_limit(3) + 1; 252], Magnitude),
        (0..1, &[b, c], &[i32::MIN; 252], Magnitude),
        (0..1, &[], &ones, Magnitude),
    ] {
        assert_eq!(trainer.add_gradients(layers, places, sums), Err(wanted));
    }
    trainer.add_gradients(1..2, &places, &ones).unwrap();
    assert_eq!(trainer.finish_step(), Err(Missing(0)));
    for &place in &places {
        trainer.add_loss(place, 2.0).unwrap();
        undisturbed.add_loss(place, 2.0).unwrap();
    }
    assert_eq!(trainer.add_loss(c, 3.0), Err(Duplicate(2)));
    assert_eq!(trainer.add_loss(late, 3.0), Err(Step { found: 1, current: 0 }));
    assert_eq!(trainer.finish_step(), Err(Missing(1)));
    assert_eq!(trainer.validation_loss(&[1.0]), Err(Length { found: 1, wanted: 2 }));
    trainer.add_gradients(0..1, &[c, b], &[0; 252]).unwrap();
    undisturbed.add_gradients(0..2, &places, &[1; 504]).unwrap();
    assert_eq!(trainer.finish_step().unwrap(), undisturbed.finish_step().unwrap());
    assert!(trainer.checkpoint() == undisturbed.checkpoint());
}

#[test]
fn no_step_follows_the_last_one() {
    let (job, base) = job();
    let (mut trainer, mut pipeline) = (job.trainer(), job.pipeline(&[0, 2], |_| base.clone()));
    while !trainer.micro_batches().is_empty() {
        pipeline.step(&mut trainer, &mut Draw::new(&[1; 32], 0));
    }
    assert_eq!((trainer.step(), trainer.finish_step()), (STEPS, Err(PipelineError::Finished)));
}
