//! Everything about a training job that is fixed before its first step: the spec, the dataset, and
//! the random choices derived from the beacon.

use super::{merkle::LEAF_VALUES, schedule};
use crate::{
    objective::{BuyerRewardSource, ObjectiveExample},
    tokens::{Example, Shard, ShardSource, TokenDataset},
    transformer::{ExamplePlace, PlacedExample},
};
use matrixai_kernels::Stopped;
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
use std::collections::BTreeSet;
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
    /// The supplier of the shards that have not been attached to the dataset.
    source: Option<&'a dyn ShardSource>,
    /// The supplier of the rewards, if the job's buyer signs them.
    buyer: Option<&'a dyn BuyerRewardSource>,
}

/// Selects the examples of each step, and keeps the order of the epoch that it used last.
#[derive(Debug)]
pub struct BatchSampler<'a> {
    training_run: TrainingRun<'a>,
    epoch: Option<u64>,
    /// The order of the epoch's examples or, in a sharded dataset, of its shards.
    order: Vec<u32>,
    /// The number of the epoch's examples up to the end of each shard in `order`.
    ends: Vec<u64>,
    /// The shard that was used last in this epoch, and the order of its examples.
    within: Option<(u32, Vec<u32>)>,
}

/// The examples of one step.
#[derive(Debug, Clone)]
pub struct ExampleBatch<'a> {
    training_run: TrainingRun<'a>,
    step: u64,
    /// The index of each example in the dataset, unless that is sharded.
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
        Self {
            spec,
            language: spec.language().expect("a language model's context"),
            tokens,
            seed,
            source: None,
            buyer: None,
        }
    }

    /// Lets the run's samplers fetch the shards that they need.
    #[must_use]
    pub const fn with_shard_source(self, source: &'a dyn ShardSource) -> Self {
        Self { source: Some(source), ..self }
    }

    /// Lets the run's examples get their rewards from a source, if the job's buyer supplies them.
    #[must_use]
    pub fn with_buyer_rewards(self, source: &'a dyn BuyerRewardSource) -> Self {
        Self { buyer: self.language.options.buyer_rewards.map(|_| source), ..self }
    }

    /// Returns the positions of the shards from which any virtual worker takes examples in these steps.
    #[must_use]
    pub fn shards_of(self, steps: Range<u64>) -> BTreeSet<usize> {
        let (count, mut positions) = (self.tokens.shards().entries().len(), BTreeSet::new());
        let per_step = u64::from(self.spec.virtual_workers) * u64::from(self.spec.batch);
        let (mut sampler, mut taken) = (self.sampler(), steps.start * per_step);
        while taken < steps.end * per_step && positions.len() < count {
            let (position, index) = sampler.locate(taken);
            positions.insert(position as usize);
            taken += u64::from(self.tokens.shards().entries()[position as usize].examples - index);
        }
        positions
    }

    fn shard(&self, position: usize) -> Result<&'a Shard, Stopped> {
        let shards = self.tokens.shards();
        if let Some(shard) = shards.get(position) {
            return Ok(shard);
        }
        let source = self.source.ok_or(Stopped)?;
        let file = source.fetch(&shards.entries()[position]).ok_or(Stopped)?;
        shards.attach(position, file, self.language).map_err(|error| {
            source.reject(error);
            Stopped
        })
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
        BatchSampler {
            training_run: self,
            epoch: None,
            order: Vec::new(),
            ends: Vec::new(),
            within: None,
        }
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
    ///
    /// A job with the buyer's rewards evaluates no examples. Every member evaluates by itself, so a
    /// buyer that signed different rewards for them could make honest members contradict each other.
    #[must_use]
    pub fn objective_eval_examples(&self) -> Vec<ObjectiveExample<'a>> {
        if self.language.options.buyer_rewards.is_some() {
            return Vec::new();
        }
        let [training, validation] = self.eval_indices();
        let indices = if validation.is_empty() { training } else { validation };
        indices.into_iter().map(|index| self.evaluated_example(index)).collect()
    }

    /// Returns the example at an index of the dataset for an evaluation. Its seed is the same at every
    /// checkpoint, so that the luck of the draws does not hide a change of the model.
    #[must_use]
    pub fn evaluated_example(&self, index: usize) -> ObjectiveExample<'a> {
        let seed = self.seed_of(b"evaluation", index as u64);
        ObjectiveExample { example: self.tokens.example(index), index, seed, buyer: None }
    }

    fn eval_indices(&self) -> [Vec<usize>; 2] {
        let drawn = |among: Range<usize>| {
            let indices =
                self.sample_indices(b"watched", among.len(), self.language.watched as usize);
            indices.into_iter().map(|index| among.start + index).collect()
        };
        let training_len = self.tokens.sample_len();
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

    fn shuffled(&self, count: usize, purpose: &[u8], epoch: u64) -> Vec<u32> {
        let mut order: Vec<u32> = (0..count as u32).collect();
        Draw::new(&self.seed_of(purpose, epoch), 0).shuffle(&mut order);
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
    ///
    /// An epoch of a sharded dataset takes the shards in a shuffled order, and shuffles each one's examples.
    ///
    /// # Panics
    /// Panics where [`BatchSampler::try_batch`] fails.
    pub fn batch(&mut self, step: u64, virtual_worker: u32) -> ExampleBatch<'a> {
        self.try_batch(step, virtual_worker).expect("the batch's shards are attached")
    }

    /// Works like [`BatchSampler::batch`], and blocks while a shard is fetched.
    ///
    /// # Errors
    /// Returns `Stopped` if a shard is unavailable or invalid. The run's [`ShardSource`] has the reason.
    pub fn try_batch(
        &mut self,
        step: u64,
        virtual_worker: u32,
    ) -> Result<ExampleBatch<'a>, Stopped> {
        let TrainingRun { spec, tokens, .. } = self.training_run;
        let (count, batch) = (tokens.training_len() as u64, u64::from(spec.batch));
        let first = (step * u64::from(spec.virtual_workers) + u64::from(virtual_worker)) * batch;
        if tokens.is_sharded() {
            let mut places: Vec<(u32, u32)> =
                (first..first + batch).map(|taken| self.place(taken)).collect();
            places.sort_unstable();
            let example = |&(shard, index): &(u32, u32)| {
                Ok(self.training_run.shard(shard as usize)?.example(index as usize))
            };
            let examples = places.iter().map(example).collect::<Result<_, Stopped>>()?;
            return Ok(ExampleBatch {
                training_run: self.training_run,
                step,
                indices: Vec::new(),
                examples,
            });
        }
        let mut indices: Vec<u32> = Vec::with_capacity(batch as usize);
        for taken in first..first + batch {
            if self.epoch != Some(taken / count) {
                self.order = self.training_run.shuffled(count as usize, b"pass", taken / count);
                self.epoch = Some(taken / count);
            }
            indices.push(self.order[(taken % count) as usize]);
        }
        indices.sort_unstable();
        let examples = indices.iter().map(|index| tokens.example(*index as usize)).collect();
        Ok(ExampleBatch { training_run: self.training_run, step, indices, examples })
    }

    /// Returns the shard of the example that follows `taken` others, and how many of these came from it in this epoch.
    fn locate(&mut self, taken: u64) -> (u32, u32) {
        let (entries, count) = (
            self.training_run.tokens.shards().entries(),
            self.training_run.tokens.training_len() as u64,
        );
        if self.epoch.replace(taken / count) != Some(taken / count) {
            self.order = self.training_run.shuffled(entries.len(), b"shards", taken / count);
            let mut end = 0;
            self.ends = self
                .order
                .iter()
                .map(|shard| {
                    end += u64::from(entries[*shard as usize].examples);
                    end
                })
                .collect();
            self.within = None;
        }
        let turn = self.ends.partition_point(|end| *end <= taken % count);
        let start = turn.checked_sub(1).map_or(0, |before| self.ends[before]);
        (self.order[turn], (taken % count - start) as u32)
    }

    /// Returns the shard of the example that follows `taken` others, and its index in that shard.
    fn place(&mut self, taken: u64) -> (u32, u32) {
        let ((shard, turn), run) = (self.locate(taken), self.training_run);
        self.within.take_if(|(known, _)| *known != shard);
        let (_, order) = self.within.get_or_insert_with(|| {
            let (count, purpose) = (
                run.tokens.shards().entries()[shard as usize].examples,
                [&b"shard"[..], &shard.to_le_bytes()].concat(),
            );
            (
                shard,
                run.shuffled(count as usize, &purpose, taken / run.tokens.training_len() as u64),
            )
        });
        (shard, order[turn as usize])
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
        let buyer = self.training_run.buyer.map(|source| (source, [self.step as u32, position]));
        ObjectiveExample { example, index: index as usize, seed, buyer }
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
