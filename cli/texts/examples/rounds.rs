//! What rounds cost a language model: the story model's held-back loss after the same number of examples, shared out in several ways.
//!
//! `cargo run --release -p matrixai-texts --example rounds -- STEPS CASE…` takes the examples of so many steps of four. A case is
//! `MACHINES,BATCH,ROUNDS,OUTER_RATE,OUTER_MOMENTUM`, with the batch of one machine.
//! With `,carried` behind it each machine keeps AdamW's moments and warms up only once, which no cluster can, since nobody else could
//! replay its segment. All else is as `train` has it. Each case takes one thread; `SEED` in the environment gives other draws.
#![set_memory_limit(clippy::print_stdout, clippy::unwrap_used)]

use matrixai_kernels::Unpaced;
use matrixai_language::{
    rounds::{
        checkpoint::{self, DeltaSum, LanguageCheckpoint},
        course::Course,
        delta,
    },
    tokens::TokenSet,
    transformer::Transformer,
};
use matrixai_protocol::{
    language::{AdamW, RateDecay, Decoder, E12, LanguageSpec, RateSchedule},
    spec::TrainingSpec,
};
use matrixai_texts::{
    examples::Tokenized,
    records,
    scratch::{self, SizeWishes},
    stories,
    tokenizer::ModelTokenizer,
};
use matrixai_training::Context;
use std::{env, thread};

const SEQUENCE: u32 = 64;
const BATCH: u32 = 4;
const HELD_BACK: u32 = 256;

fn main() {
    let args: Vec<String> = env::args().skip(1).collect();
    let steps: u32 = args.first().and_then(|steps| steps.parse().ok()).expect("STEPS CASE…");
    let seed: u64 = env::var("SEED").map_or(0, |seed| seed.parse().expect("SEED is a number"));
    let records = records::of_prose(&stories::written(stories::EXAMPLE_BYTES));
    let (files, vocabulary) = scratch::tokenizer(&records, None).unwrap();
    let examples = Tokenized::of_records(&records, &mut ModelTokenizer::new(&files).unwrap(), SEQUENCE as usize);
    let tokens = &examples.unwrap().to_set(HELD_BACK as usize, seed, [0; 32]).unwrap();
    let size = SizeWishes { layers: Some(3), width: Some(128), heads: Some(4), inner: Some(344) };
    let decoder = &scratch::decoder(size, tokens.tokens(), vocabulary, SEQUENCE).unwrap();
    for cases in args[1..].chunks(thread::available_parallelism().map_or(1, usize::from)) {
        thread::scope(|scope| {
            for case in cases {
                scope.spawn(move || {
                    let (context, carried) = ordered(case, steps, decoder, tokens, seed);
                    println!("{case}: {:.4}", held_back_loss(&Course::new(&context, tokens), carried));
                });
            }
        });
    }
}

/// A case's training, and whether moments are carried in it.
fn ordered(case: &str, steps: u32, decoder: &Decoder, tokens: &TokenSet, seed: u64) -> (Context, bool) {
    let (figures, carried) = case.strip_suffix(",carried").map_or((case, false), |figures| (figures, true));
    let figures: Vec<f64> = figures.split(',').map(|figure| figure.parse().expect("a number")).collect();
    let [machines, batch, rounds, outer_rate, outer_momentum] = figures[..] else {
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
        watched: HELD_BACK,
        patience: 0,
        papers: None,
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

/// Of the last checkpoint, nats a token.
fn held_back_loss(course: &Course<'_>, carried: bool) -> f64 {
    let model = |_| Transformer::new(course.language, &[], None, &course.weights_seed(), 1).unwrap();
    let mut models: Vec<Transformer> = (0..course.spec.virtual_workers).map(model).collect();
    let mut made = LanguageCheckpoint::first(models[0].trained());
    for round in 0..course.spec.rounds {
        let (mut sum, start) = (DeltaSum::new(course), made.weights.as_slice());
        for (virtual_worker, model) in (0..).zip(&mut models) {
            if carried {
                model.move_to(start);
            } else {
                model.restart(start);
            }
            for (step, batch) in (0..).zip(course.batches(round, virtual_worker)) {
                assert!(model.step(&batch, course.rate(round, step), &mut Unpaced).unwrap().finite, "it diverged");
            }
            sum.add(course, &delta::between(course.language, start, model.trained())).unwrap();
        }
        made = made.next(course, &sum);
    }
    let (reading, _) = checkpoint::read(course, &mut models[0], made.weights.as_slice(), None, &mut Unpaced).unwrap();
    f64::from(reading.held_back_loss_e6.unwrap()) / 1e6
}
