//! Everything about a training job that is fixed before its first step: the spec, the dataset, and
//! the random choices derived from the beacon.

use super::{merkle::LEAF_VALUES, schedule};
use crate::{
    objective::ObjectiveExample,
    tokens::{Example, TokenDataset},
    transformer::{ExamplePlace, PlacedExample},
};
use matrixai_protocol::{
    Hash,
    language::LanguageSpec,
    philox::Draw,
    sha256,
    spec::TrainingSpec,
    steps::Synchronisation,
    training::{SIGMA_INIT, sigma},
};
use matrixai_training::Context;
use std::ops::{Deref, Range};

/// The number of chunks of each checkpoint that are sampled for the proof's six statistical
/// conditions.
const EXCERPT_CHUNKS: usize = 64;

/// The fixed inputs of a language model training job.
#[derive(Debug, Clone, Copy)]
pub struct TrainingRun<'a> {
    pub spec: &'a TrainingSpec,
    pub language: &'a LanguageSpec,
    pub tokens: &'a TokenDataset,
    /// The seed derived from the buyer's seed and the job's sigma, which nobody can choose. A
    /// seeded step-synchronous job has no sigma.
    seed: Hash,
}

/// Selects the examples of each step, and keeps the order of the epoch that it used last.
#[derive(Debug)]
pub struct BatchSampler<'a> {
    training_run: TrainingRun<'a>,
    epoch: Option<u64>,
    order: Vec<u32>,
}

/// The examples of one step.
#[derive(Debug, Clone)]
pub struct ExampleBatch<'a> {
    training_run: TrainingRun<'a>,
    step: u64,
    /// The index of each example in the dataset.
    indices: Vec<u32>,
    examples: Vec<Example<'a>>,
}

impl<'a> TrainingRun<'a> {
    /// Combines a job's context with its dataset.
    ///
    /// # Panics
    /// Panics if the context belongs to an MLP job.
    #[must_use]
    pub fn new(context: &'a Context, tokens: &'a TokenDataset) -> Self {
        let spec = &context.spec;
        let sigma = match spec.sync {
            Synchronisation::Step { seeded: true } => [0; 32],
            Synchronisation::Step { seeded: false } | Synchronisation::Rounds => {
                sigma(&context.job, SIGMA_INIT, &context.beacon)
            }
        };
        let seed = sha256(&[b"MatrixAI/PoT/language/v1", &sigma, &spec.seed.to_le_bytes()]);
        Self { spec, language: spec.language().expect("a language model's context"), tokens, seed }
    }

    /// Returns the random seed for the model's initial weights.
    #[must_use]
    pub fn weights_seed(&self) -> Hash {
        self.seed_of(b"weights", 0)
    }

    /// Returns the learning rate for a step of a round, both counted from 0.
    #[must_use]
    pub fn rate(&self, round: u32, step: u32) -> f32 {
        schedule::rate(&self.language.schedule, self.steps_before(round) + u64::from(step), step)
    }

    /// Iterates over the batches of a segment.
    pub fn batches(
        self,
        round: u32,
        virtual_worker: u32,
    ) -> impl Iterator<Item = ExampleBatch<'a>> {
        let mut sampler = self.sampler();
        (self.steps_before(round)..self.steps_before(round + 1))
            .map(move |step| sampler.batch(step, virtual_worker))
    }

    /// Returns a sampler for the batches of any steps.
    #[must_use]
    pub const fn sampler(self) -> BatchSampler<'a> {
        BatchSampler { training_run: self, epoch: None, order: Vec::new() }
    }

    /// Returns the samples of the training set and of the validation set on which each checkpoint's
    /// losses are evaluated.
    #[must_use]
    pub fn eval_examples(&self) -> [Vec<Example<'a>>; 2] {
        self.eval_indices()
            .map(|set| set.into_iter().map(|index| self.tokens.example(index)).collect())
    }

    /// Returns the examples on which each checkpoint of DPO or GRPO is evaluated. They are the sample of
    /// the validation set, or of the training set if there is none.
    #[must_use]
    pub fn objective_eval_examples(&self) -> Vec<ObjectiveExample<'a>> {
        let [training, validation] = self.eval_indices();
        let indices = if validation.is_empty() { training } else { validation };
        indices.into_iter().map(|index| self.evaluated_example(index)).collect()
    }

    /// Returns the example at an index of the dataset for an evaluation. Its seed is the same at every
    /// checkpoint, so that the luck of the draws does not hide a change of the model.
    #[must_use]
    pub fn evaluated_example(&self, index: usize) -> ObjectiveExample<'a> {
        let seed = self.seed_of(b"evaluation", index as u64);
        ObjectiveExample { example: self.tokens.example(index), index, seed }
    }

    fn eval_indices(&self) -> [Vec<usize>; 2] {
        let drawn = |among: Range<usize>| {
            let indices =
                self.sample_indices(b"watched", among.len(), self.language.watched as usize);
            indices.into_iter().map(|index| among.start + index).collect()
        };
        let training_len = self.tokens.training_len();
        [drawn(0..training_len), drawn(training_len..training_len + self.tokens.validation_len())]
    }

    /// Returns the ranges of the trainable parameters that excerpts contain, in ascending order.
    #[must_use]
    pub fn excerpt_ranges(&self) -> Vec<Range<usize>> {
        let numbers = self.language.trainable_parameters() as usize;
        let runs = self.sample_indices(b"shown", numbers.div_ceil(LEAF_VALUES), EXCERPT_CHUNKS);
        runs.into_iter()
            .map(|run| run * LEAF_VALUES..numbers.min((run + 1) * LEAF_VALUES))
            .collect()
    }

    fn steps_before(&self, round: u32) -> u64 {
        u64::from(round) * u64::from(self.spec.steps_per_round)
    }

    fn shuffled(&self, epoch: u64) -> Vec<u32> {
        let mut order: Vec<u32> = (0..self.tokens.training_len() as u32).collect();
        Draw::new(&self.seed_of(b"pass", epoch), 0).shuffle(&mut order);
        order
    }

    /// Samples at most `count` distinct indices below `among`, in ascending order.
    fn sample_indices(&self, purpose: &[u8], among: usize, count: usize) -> Vec<usize> {
        let mut indices =
            Draw::new(&self.seed_of(purpose, 0), 0).draw_distinct(among as u64, count);
        indices.sort_unstable();
        indices.into_iter().map(|index| index as usize).collect()
    }

    fn seed_of(&self, purpose: &[u8], number: u64) -> Hash {
        sha256(&[&self.seed, &number.to_le_bytes(), purpose])
    }
}

impl<'a> BatchSampler<'a> {
    /// Returns a virtual worker's batch for a step of the job, counted from 0. The examples form a
    /// sequence of independently shuffled epochs, from which the virtual workers take their batches
    /// in turn at each step. Within a batch, the examples are in dataset order.
    pub fn batch(&mut self, step: u64, virtual_worker: u32) -> ExampleBatch<'a> {
        let TrainingRun { spec, tokens, .. } = self.training_run;
        let (count, batch) = (tokens.training_len() as u64, u64::from(spec.batch));
        let first = (step * u64::from(spec.virtual_workers) + u64::from(virtual_worker)) * batch;
        let mut indices: Vec<u32> = Vec::with_capacity(batch as usize);
        for taken in first..first + batch {
            if self.epoch != Some(taken / count) {
                self.order = self.training_run.shuffled(taken / count);
                self.epoch = Some(taken / count);
            }
            indices.push(self.order[(taken % count) as usize]);
        }
        indices.sort_unstable();
        let examples = indices.iter().map(|index| tokens.example(*index as usize)).collect();
        ExampleBatch { training_run: self.training_run, step, indices, examples }
    }
}

impl<'a> ExampleBatch<'a> {
    /// Returns the example at a position for DPO or GRPO. Its seed depends only on the job, the step and
    /// the position, so no machine can choose among samples.
    ///
    /// # Panics
    /// Panics if the position is outside the batch.
    #[must_use]
    pub fn objective_example(&self, position: u32) -> ObjectiveExample<'a> {
        let seed = self.training_run.seed_of(b"rollout", self.step << 32 | u64::from(position));
        let (example, index) = (self.examples[position as usize], self.indices[position as usize]);
        ObjectiveExample { example, index: index as usize, seed }
    }

    /// Returns the example at a position of a step-synchronous batch.
    ///
    /// # Panics
    /// Panics if the position is outside the batch.
    #[must_use]
    pub fn placed(&self, position: u32) -> PlacedExample<'a> {
        let place = ExamplePlace::new(self.step as u32, self, position);
        let TrainingRun { language, tokens, .. } = self.training_run;
        if language.options.objective.is_sft() {
            PlacedExample::Sequence(self.examples[position as usize], place)
        } else {
            PlacedExample::Objective(self.objective_example(position), place, tokens)
        }
    }

    /// Returns the most work that each example takes, in training tokens.
    #[must_use]
    pub fn work(&self) -> Vec<u32> {
        self.iter()
            .map(|example| self.training_run.language.work_of(example.tokens() as u32))
            .collect()
    }
}

impl<'a> Deref for ExampleBatch<'a> {
    type Target = [Example<'a>];

    fn deref(&self) -> &Self::Target {
        &self.examples
    }
}

impl<'a> IntoIterator for ExampleBatch<'a> {
    type Item = Example<'a>;
    type IntoIter = std::vec::IntoIter<Example<'a>>;

    fn into_iter(self) -> Self::IntoIter {
        self.examples.into_iter()
    }
}
