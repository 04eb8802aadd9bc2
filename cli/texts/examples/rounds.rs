//! Measures how DiLoCo rounds affect a language model: the story model's validation loss after the
//! same number of examples, distributed in different ways.
//!
//! `cargo run --release -p matrixai-texts --example rounds -- STEPS
//! CASE…` trains on as many examples as `STEPS` steps with batch size 4. A case is `MACHINES,BATCH,ROUNDS,OUTER_RATE,OUTER_MOMENTUM`, where `BATCH` is per machine. With the suffix `,carried`,
//! each machine keeps its AdamW moments across rounds and warms up only once. A cluster cannot do
//! that, since nobody else could replay the segment. All other settings match `train`. Each case
//! uses one thread, and the environment variable `SEED` changes the random seed.
#![allow(clippy::print_stdout, clippy::unwrap_used)]

use matrixai_kernels::Unthrottled;
use matrixai_language::{
    rounds::{
        checkpoint::{self, DeltaSum, LanguageCheckpoint},
        delta,
        run::TrainingRun,
    },
    tokens::TokenDataset,
    transformer::Transformer,
};
use matrixai_protocol::{
    language::{AdamW, Decoder, E12, LanguageSpec, RateDecay, RateSchedule},
    spec::TrainingSpec,
};
use matrixai_texts::{
    examples::Tokenized,
    records,
    scratch::{self, ModelSizeOptions},
    stories,
    tokenizer::ModelTokenizer,
};
use matrixai_training::Context;
use std::{env, thread};

const SEQUENCE: u32 = 64;
const BATCH: u32 = 4;
const VALIDATION_EXAMPLES: u32 = 256;

fn main() {
    let args: Vec<String> = env::args().skip(1).collect();
    let steps: u32 = args.first().and_then(|steps| steps.parse().ok()).expect("STEPS CASE…");
    let seed: u64 = env::var("SEED").map_or(0, |seed| seed.parse().expect("SEED is a number"));
    let records = records::split_prose(&stories::generate(stories::EXAMPLE_BYTES));
    let (files, vocabulary) = scratch::tokenizer(&records, None).unwrap();
    let examples = Tokenized::of_records(
        &records,
        &mut ModelTokenizer::new(&files).unwrap(),
        SEQUENCE as usize,
    );
    let tokens =
        &examples.unwrap().to_dataset(VALIDATION_EXAMPLES as usize, seed, [0; 32]).unwrap();
    let size =
        ModelSizeOptions { layers: Some(3), width: Some(128), heads: Some(4), inner: Some(344) };
    let decoder = &scratch::decoder(size, tokens.tokens(), vocabulary, SEQUENCE).unwrap();
    for cases in args[1..].chunks(thread::available_parallelism().map_or(1, usize::from)) {
        thread::scope(|scope| {
            for case in cases {
                scope.spawn(move || {
                    let (context, carried) = parse_case(case, steps, decoder, tokens, seed);
                    println!(
                        "{case}: {:.4}",
                        validation_loss(&TrainingRun::new(&context, tokens), carried)
                    );
                });
            }
        });
    }
}

/// Builds the training context for a case, and returns whether AdamW moments carry over between
/// rounds.
fn parse_case(
    case: &str,
    steps: u32,
    decoder: &Decoder,
    tokens: &TokenDataset,
    seed: u64,
) -> (Context, bool) {
    let (fields, carried) =
        case.strip_suffix(",carried").map_or((case, false), |fields| (fields, true));
    let fields: Vec<f64> =
        fields.split(',').map(|field| field.parse().expect("a number")).collect();
    let [machines, batch, rounds, outer_rate, outer_momentum] = fields[..] else {
        panic!("{case} has not five numbers")
    };
    let (machines, batch, rounds) = (machines as u32, batch as u32, rounds as u32);
    let steps_per_round = (steps * BATCH).div_ceil(machines * batch * rounds);
    let schedule = RateSchedule {
        peak_e12: 3 * E12 / 1000,
        floor_e12: 0,
        decline: RateDecay::Cosine,
        steps: steps_per_round * rounds,
        warmup_steps: steps_per_round * rounds / 20,
        round_warmup_steps: if carried { 0 } else { steps_per_round.div_ceil(10) },
    };
    let language = LanguageSpec {
        decoder: decoder.clone(),
        base: None,
        lora: None,
        optimiser: AdamW::default(),
        schedule,
        sequence: SEQUENCE,
        mean_tokens: tokens.mean_tokens(),
        watched: VALIDATION_EXAMPLES,
        patience: 0,
        papers: None,
        options: Default::default(),
    };
    let spec = TrainingSpec {
        virtual_workers: machines,
        rounds,
        steps_per_round,
        outer_rate_e6: (outer_rate * 1e6).round() as u32,
        outer_momentum_e6: (outer_momentum * 1e6).round() as u32,
        ..TrainingSpec::of_language(language, &tokens.to_bytes(), batch, seed)
    };
    (Context { spec, job: [0; 20], beacon: [0; 32] }, carried)
}

/// Trains a case and returns the validation loss of its last checkpoint, in nats per token.
fn validation_loss(training_run: &TrainingRun<'_>, carried: bool) -> f64 {
    let model = |_| {
        Transformer::new(training_run.language, &[], None, &training_run.weights_seed(), 1).unwrap()
    };
    let mut models: Vec<Transformer> = (0..training_run.spec.virtual_workers).map(model).collect();
    let mut latest = LanguageCheckpoint::first(models[0].trained());
    for round in 0..training_run.spec.rounds {
        let (mut sum, start) = (DeltaSum::new(training_run), latest.weights.as_slice());
        for (virtual_worker, model) in (0..).zip(&mut models) {
            if carried {
                model.set_parameters(start);
            } else {
                model.restart(start);
            }
            for (step, batch) in (0..).zip(training_run.batches(round, virtual_worker)) {
                assert!(
                    model
                        .step(&batch, training_run.rate(round, step), &mut Unthrottled)
                        .unwrap()
                        .finite,
                    "it diverged"
                );
            }
            sum.add(training_run, &delta::between(training_run.language, start, model.trained()))
                .unwrap();
        }
        latest = latest.next(training_run, &sum);
    }
    let (reading, _) = checkpoint::evaluate(
        training_run,
        &mut models[0],
        latest.weights.as_slice(),
        None,
        &mut Unthrottled,
    )
    .unwrap();
    f64::from(reading.held_back_loss_e6.unwrap()) / 1e6
}
