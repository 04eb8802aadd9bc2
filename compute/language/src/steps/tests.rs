//! Tests that the weights of a step-synchronous job depend neither on how its steps are divided
//! among machines, nor on where it is interrupted.
#![allow(clippy::unwrap_used)]

use super::{LocalTrainer, apply, checkpoint, checkpoint::StepCheckpoint, share::Share};
use crate::{
    rounds::{
        run::TrainingRun,
        tests::{context, tokens},
    },
    tokens::TokenDataset,
    transformer::Transformer,
};
use matrixai_kernels::Unthrottled;
use matrixai_protocol::{
    philox::Draw,
    spec::TrainingSpec,
    steps::{EXAMPLE_LOSS_MAX, LOSS_UNITS},
};
use matrixai_training::Context;

/// Builds a job of 30 steps with batches of 8, in segments of 8, 8, 8 and 6 steps.
fn job(tokens: &TokenDataset, seeded: bool) -> Context {
    let context = context(tokens);
    let mut language = context.spec.language().unwrap().clone();
    language.schedule.round_warmup_steps = 0;
    let spec =
        TrainingSpec::of_language(language, &tokens.to_bytes(), 8, 7).step_synchronous(seeded, 8);
    assert_eq!((spec.validate(), spec.rounds, spec.steps_of(3)), (Ok(()), 4, 24..30));
    Context { spec, ..context }
}

fn model(run: &TrainingRun<'_>) -> Transformer {
    Transformer::new(run.language, &[], None, &run.weights_seed(), 1).unwrap()
}

fn trained(context: &Context, tokens: &TokenDataset) -> StepCheckpoint {
    let run = TrainingRun::new(context, tokens);
    let (mut model, mut trainer) = (model(&run), LocalTrainer::new(run));
    let segments = 0..context.spec.rounds;
    segments
        .map(|round| trainer.segment(&mut model, round, &mut Unthrottled).unwrap())
        .fold(None, |_, last| Some(last))
        .unwrap()
}

#[test]
fn any_division_of_the_steps_gives_the_same_weights() {
    let tokens = tokens();
    let context = job(&tokens, true);
    let run = TrainingRun::new(&context, &tokens);
    let (mut model, mut rng) = (model(&run), Draw::new(&[1; 32], 0));
    let parameters = model.parameters();
    for step in 0..context.spec.steps() {
        let batch = run.sampler().batch(step.into(), 0);
        let mut shares: Vec<Share> = (0..=rng.below(5)).map(|_| Share::new(parameters)).collect();
        shares.iter_mut().for_each(|share| share.restart([0; 32]));
        let mut order: Vec<u32> = (0..8).collect();
        rng.shuffle(&mut order);
        for example in order {
            let machine = rng.below(shares.len() as u64) as usize;
            shares[machine]
                .add(&mut model, batch.placed(example), &mut |_, _| {}, &mut Unthrottled)
                .unwrap();
        }
        let sum = |at: usize| shares.iter().map(|share| share.sums()[at]).sum();
        let mut total: Vec<i32> = (0..parameters).map(sum).collect();
        assert!(apply(&run, &mut model, step, &mut total, &mut Unthrottled).unwrap());
        // A machine that joins continues from a checkpoint.
        if step % 7 == 0 {
            let saved = StepCheckpoint::of(&model);
            model = self::model(&run);
            saved.restore(&mut model).unwrap();
        }
    }
    assert!(StepCheckpoint::of(&model) == trained(&context, &tokens));
}

#[test]
fn only_a_seeded_job_is_independent_of_its_id_and_the_beacon() {
    let tokens = tokens();
    for seeded in [true, false] {
        let context = job(&tokens, seeded);
        let other = Context { job: [99; 20], beacon: [98; 32], ..context.clone() };
        let seed = |context| TrainingRun::new(context, &tokens).weights_seed();
        assert_eq!(seed(&context) == seed(&other), seeded);
        let reseeded =
            Context { spec: TrainingSpec { seed: 8, ..context.spec.clone() }, ..context.clone() };
        assert_ne!(seed(&context), seed(&reseeded));
    }
}

#[test]
fn integer_gradients_learn_as_well_as_exact_ones() {
    let tokens = tokens();
    let context = job(&tokens, true);
    let run = TrainingRun::new(&context, &tokens);
    let mut model = model(&run);
    let loss = |model: &mut Transformer, weights: &[u8]| {
        let evaluated =
            checkpoint::evaluate(&run, model, (weights, &[]), &mut Unthrottled).unwrap();
        f64::from(evaluated.unwrap().0.loss_e6)
    };
    let initial = StepCheckpoint::of(&model).weights;
    for step in 0..30 {
        model
            .step(&run.sampler().batch(step.into(), 0), run.rate(0, step), &mut Unthrottled)
            .unwrap();
    }
    let exact = StepCheckpoint::of(&model).weights;
    let [initial, exact, integer] = [initial, exact, trained(&context, &tokens).weights]
        .map(|weights| loss(&mut model, &weights));
    assert!(exact < initial / 2.0, "{initial} {exact}");
    assert!(((initial - integer) / (initial - exact) - 1.0).abs() < 0.03, "{exact} {integer}");
}

#[test]
fn weights_that_are_not_finite_have_diverged() {
    let tokens = tokens();
    let context = job(&tokens, true);
    let run = TrainingRun::new(&context, &tokens);
    let mut model = model(&run);
    let StepCheckpoint { weights, optimiser } = StepCheckpoint::of(&model);
    let broken = [&f32::NAN.to_le_bytes(), &weights[4..]].concat();
    assert_eq!(checkpoint::evaluate(&run, &mut model, (&broken, &[]), &mut Unthrottled), Ok(None));
    let repeated =
        checkpoint::evaluate_after_divergence(&run, &mut model, (4, &weights), &mut Unthrottled);
    assert_eq!(repeated.unwrap().0.diverged_at, Some(6));
    assert!(model.restore(&weights[4..], &optimiser).is_err());
}

#[test]
fn the_training_loss_of_a_checkpoint_is_the_mean_of_the_last_steps() {
    let tokens = tokens();
    let context = job(&tokens, true);
    let run = TrainingRun::new(&context, &tokens);
    let mut model = model(&run);
    let weights = StepCheckpoint::of(&model).weights;
    let mut reading = |nats: &[u64]| {
        let losses: Vec<u64> = nats.iter().map(|loss| loss * LOSS_UNITS).collect();
        let evaluated =
            checkpoint::evaluate(&run, &mut model, (&weights, &losses), &mut Unthrottled);
        evaluated.unwrap().map(|(reading, _)| (reading.loss_e6, reading.held_back_loss_e6))
    };
    let validation = reading(&[]).unwrap().1;
    assert!(validation.is_some());
    assert_eq!(reading(&[9, 4, 3, 2, 1]), Some((2_500_000, validation)));
    assert_eq!(reading(&[3]), Some((3_000_000, validation)));
    assert_eq!(reading(&[1, EXAMPLE_LOSS_MAX / LOSS_UNITS]), None);
}
