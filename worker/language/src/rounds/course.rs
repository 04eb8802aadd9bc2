//! Everything that is fixed of a training before its first step: the order, the examples, and what the beacon draws from them.

use super::{schedule, tree::RUN};
use crate::tokens::{Example, TokenSet};
use matrixai_protocol::{
    Hash,
    language::LanguageSpec,
    philox::Draw,
    sha256,
    spec::TrainingSpec,
    training::{SIGMA_INIT, sigma},
};
use matrixai_training::Context;
use std::ops::Range;

/// Runs of each checkpoint that the six conditions read.
const SHOWN_RUNS: usize = 64;

/// A language model's training as a function's argument.
#[derive(Debug, Clone, Copy)]
pub struct Course<'a> {
    pub spec: &'a TrainingSpec,
    pub language: &'a LanguageSpec,
    pub tokens: &'a TokenSet,
    /// The job's sigma with the buyer's seed: nobody chooses it.
    seed: Hash,
}

impl<'a> Course<'a> {
    /// # Panics
    /// The context is a perceptron's.
    #[must_use]
    pub fn new(context: &'a Context, tokens: &'a TokenSet) -> Self {
        let spec = &context.spec;
        let sigma = sigma(&context.job, SIGMA_INIT, &context.beacon);
        let seed = sha256(&[b"MatrixAI/PoT/language/v1", &sigma, &spec.seed.to_le_bytes()]);
        Self { spec, language: spec.language().expect("a language model's context"), tokens, seed }
    }

    /// What the first weights are drawn from.
    #[must_use]
    pub fn weights_seed(&self) -> Hash {
        self.seed_of(b"weights", 0)
    }

    /// The learning rate of a step of a round, both from 0.
    #[must_use]
    pub fn rate(&self, round: u32, step: u32) -> f32 {
        schedule::rate(&self.language.schedule, self.steps_before(round) + u64::from(step), step)
    }

    /// The batches of a segment. Passes over all examples, each shuffled anew, lie end to end, and at each step the virtual workers take
    /// their batches from them in turn. Within a batch examples stand in the data set's order.
    pub fn batches(self, round: u32, virtual_worker: u32) -> impl Iterator<Item = Vec<Example<'a>>> {
        let (count, batch) = (self.tokens.trained_on() as u64, u64::from(self.spec.batch));
        let (mut pass, mut order) = (None, Vec::new());
        (self.steps_before(round)..self.steps_before(round + 1)).map(move |step| {
            let first = (step * u64::from(self.spec.virtual_workers) + u64::from(virtual_worker)) * batch;
            let mut places: Vec<u32> = Vec::with_capacity(batch as usize);
            for taken in first..first + batch {
                if pass != Some(taken / count) {
                    (pass, order) = (Some(taken / count), self.shuffled(taken / count));
                }
                places.push(order[(taken % count) as usize]);
            }
            places.sort_unstable();
            places.into_iter().map(|place| self.tokens.example(place as usize)).collect()
        })
    }

    /// The examples on which each checkpoint's losses are taken: of those trained on, and of those held back.
    #[must_use]
    pub fn watched(&self) -> [Vec<Example<'a>>; 2] {
        let drawn = |among: Range<usize>| {
            let places = self.drawn(b"watched", among.len(), self.language.watched as usize);
            places.into_iter().map(|place| self.tokens.example(among.start + place)).collect()
        };
        let trained_on = self.tokens.trained_on();
        [drawn(0..trained_on), drawn(trained_on..trained_on + self.tokens.held_back())]
    }

    /// The runs of the trained numbers that excerpts hold, ascending.
    #[must_use]
    pub fn shown(&self) -> Vec<Range<usize>> {
        let numbers = self.language.trainable_parameters() as usize;
        let runs = self.drawn(b"shown", numbers.div_ceil(RUN), SHOWN_RUNS);
        runs.into_iter().map(|run| run * RUN..numbers.min((run + 1) * RUN)).collect()
    }

    fn steps_before(&self, round: u32) -> u64 {
        u64::from(round) * u64::from(self.spec.steps_per_round)
    }

    fn shuffled(&self, pass: u64) -> Vec<u32> {
        let mut order: Vec<u32> = (0..self.tokens.trained_on() as u32).collect();
        Draw::new(&self.seed_of(b"pass", pass), 0).shuffle(&mut order);
        order
    }

    /// At most `count` different places below `among`, ascending.
    fn drawn(&self, purpose: &[u8], among: usize, count: usize) -> Vec<usize> {
        let mut places = Draw::new(&self.seed_of(purpose, 0), 0).draw_distinct(among as u64, count);
        places.sort_unstable();
        places.into_iter().map(|place| place as usize).collect()
    }

    fn seed_of(&self, purpose: &[u8], number: u64) -> Hash {
        sha256(&[&self.seed, &number.to_le_bytes(), purpose])
    }
}
