//! The operations of step-synchronous training (§2.10): adding one example's integer gradient to a
//! sum, applying a batch's total, and saving the optimiser's state, which all machines share.

use super::{
    Transformer,
    attention::Attention,
    layers::Layers,
    optimiser::{BadCheckpoint, Optimiser},
    pass::{Activations, OnStage, Pass},
    rounding::{ExampleOutcome, ExamplePlace, PlacedExample, TensorLevel, combined_digest},
};
use crate::{objective::ObjectiveOutcome, tokens::Example};
use matrixai_kernels::{
    Stopped, Throttle,
    exact::{InstructionSet, ThreadPool},
};
use matrixai_protocol::{Hash, language::ObjectiveTally, steps::BLOCK_VALUES};

/// A function that gets the index and the sums of each completed block.
type OnBlock<'a> = dyn FnMut(usize, &[i32]) + 'a;

/// The result of an example's passes, before the digest of its gradient is known.
enum Computed {
    /// The loss in units.
    Sequence(u64),
    /// An outcome, and the number of examples in the batch.
    Objective(ObjectiveOutcome, u32),
}

impl Computed {
    fn outcome(self, digest: Hash) -> ExampleOutcome {
        match self {
            Self::Sequence(loss) => {
                ExampleOutcome { loss, digest, tally: ObjectiveTally::default() }
            }
            Self::Objective(outcome, examples) => {
                ExampleOutcome::of_objective(&outcome, examples, &digest)
            }
        }
    }
}

/// A forward and a backward pass whose gradient is rounded to integers, on any device.
pub(super) trait GradientWork {
    type Output;

    fn run<L: Layers>(
        self,
        pass: &mut Pass<'_, L>,
        on_stage: &mut OnStage<'_, L>,
    ) -> Result<Self::Output, Stopped>;
}

/// The passes of one example through the whole model, which yield its loss in units.
impl GradientWork for (Example<'_>, ExamplePlace) {
    type Output = u64;

    fn run<L: Layers>(
        self,
        pass: &mut Pass<'_, L>,
        on_stage: &mut OnStage<'_, L>,
    ) -> Result<u64, Stopped> {
        let (example, place) = self;
        let loss = pass.loss_sum(&[example], Some(1.0 / place.loss_tokens as f32), on_stage)?;
        Ok(place.loss_units(loss))
    }
}

/// The end of an example of DPO or GRPO, whose gradient has been accumulated apart from its factor.
impl GradientWork for &ObjectiveOutcome {
    type Output = ();

    fn run<L: Layers>(
        self,
        pass: &mut Pass<'_, L>,
        on_stage: &mut OnStage<'_, L>,
    ) -> Result<(), Stopped> {
        self.factor.into_iter().for_each(|factor| pass.layers.scale_gradients(factor));
        (0..=pass.plan.sublayers.len()).try_for_each(|stage| on_stage(stage, &mut pass.layers))
    }
}

impl Transformer {
    /// Returns a second model that shares this one's frozen weights, and starts with a copy of its
    /// trainable weights and a new optimiser.
    #[must_use]
    pub fn fork(&mut self, threads: usize) -> Self {
        let mut fork = self.fork_without_activations(threads);
        fork.gpu.iter_mut().for_each(|gpu| gpu.reserve(&fork.plan, &fork.store));
        fork
    }

    pub(super) fn fork_without_activations(&self, threads: usize) -> Self {
        let mut rounder = self.rounder.clone();
        rounder.levels.fill(TensorLevel::default());
        let gpu = self.gpu.as_ref().map(|gpu| Box::new(gpu.fork(&self.plan, &self.store)));
        let mut fork = Self {
            plan: self.plan.clone(),
            store: self.store.fork(self.trained()),
            optimiser: Optimiser::new(self.optimiser.settings, self.parameters()),
            rounder,
            attention: Attention::new(&self.plan),
            activations: Activations::default(),
            scratch: Default::default(),
            thread_pool: ThreadPool::new(InstructionSet::fastest(), threads),
            tokens_max: self.tokens_max,
            gpu,
            turns: None,
            objective: self.objective.as_ref().map(|state| state.fork()),
        };
        fork.upload_weights();
        fork.upload_reference();
        fork
    }

    /// Adds the integer gradient of an example's part of its batch's mean loss to `sums`, which has
    /// one entry per trainable parameter. As soon as the backward pass has completed a block of
    /// [`matrixai_protocol::steps::BLOCK_VALUES`] sums, `on_block` gets its index and its values.
    ///
    /// # Errors
    /// Returns `Stopped` if the throttle cancels the computation. `sums` is then invalid, but the
    /// model is unchanged.
    ///
    /// # Panics
    /// Panics if `sums` has the wrong length.
    pub fn add_example<'a>(
        &mut self,
        example: impl Into<PlacedExample<'a>>,
        salt: &Hash,
        sums: &mut [i32],
        on_block: &mut dyn FnMut(usize, &[i32]),
        throttle: &mut dyn Throttle,
    ) -> Result<ExampleOutcome, Stopped> {
        let (computed, digests) = self.compute(example.into(), salt, (sums, on_block), throttle)?;
        let digest = self.digest(digests)?;
        if self.gpu.is_some() {
            self.collect_sums(sums)?;
            sums.chunks(BLOCK_VALUES).enumerate().for_each(|(index, block)| on_block(index, block));
        }
        Ok(computed.outcome(digest))
    }

    /// Works like [`Transformer::add_example`], but a GPU keeps the gradient until the next call of
    /// that method or of [`Transformer::collect_sums`].
    pub(crate) fn defer_example(
        &mut self,
        example: PlacedExample<'_>,
        salt: &Hash,
        sums: &mut [i32],
        throttle: &mut dyn Throttle,
    ) -> Result<ExampleOutcome, Stopped> {
        let (computed, digests) = self.compute(example, salt, (sums, &mut |_, _| {}), throttle)?;
        Ok(computed.outcome(self.digest(digests)?))
    }

    /// Adds the gradients that a GPU has kept to `sums`.
    pub(crate) fn collect_sums(&mut self, sums: &mut [i32]) -> Result<(), Stopped> {
        self.gpu.as_mut().map_or(Ok(()), |gpu| gpu.collect_sums(sums))
    }

    /// Forgets the gradients that a GPU has kept.
    pub(crate) fn discard_sums(&mut self) {
        self.gpu.iter_mut().for_each(|gpu| gpu.discard_sums());
    }

    /// Takes a whole step, and returns its loss in units, its tally and whether the weights are still finite.
    /// The CPU adds the gradients in `sums`, and a GPU in its own memory.
    pub(crate) fn integer_step(
        &mut self,
        batch: &[PlacedExample<'_>],
        rate: f32,
        sums: &mut [i32],
        throttle: &mut dyn Throttle,
    ) -> Result<(u64, ObjectiveTally, bool), Stopped> {
        match &mut self.gpu {
            Some(gpu) => gpu.discard_sums(),
            None => sums.fill(0),
        }
        let (mut units, mut tally, examples) = (0, ObjectiveTally::default(), batch.len() as u32);
        for &example in batch {
            let (computed, _) =
                self.compute(example, &[0; 32], (sums, &mut |_, _| {}), throttle)?;
            let outcome = computed.outcome([0; 32]);
            (units, tally) = (units + outcome.loss, tally.plus(outcome.tally));
        }
        let finite = match &mut self.gpu {
            Some(gpu) => gpu.update(self.optimiser.advance(rate), Some(examples))?,
            None => self.apply_total((sums, examples), rate, throttle)?,
        };
        Ok((units, tally, finite))
    }

    /// Computes an example's gradient, and rounds it as [`Transformer::round`] does.
    fn compute(
        &mut self,
        example: PlacedExample<'_>,
        salt: &Hash,
        sums: (&mut [i32], &mut OnBlock<'_>),
        throttle: &mut dyn Throttle,
    ) -> Result<(Computed, Vec<u32>), Stopped> {
        match example {
            PlacedExample::Sequence(example, place) => {
                let (loss, digests) =
                    self.round((example, place), (&place, salt), sums, throttle)?;
                Ok((Computed::Sequence(loss), digests))
            }
            PlacedExample::Objective(example, place, tokens) => {
                self.begin();
                let outcome = self.train_objective(tokens, (&example, place.examples), throttle)?;
                let ((), digests) = self.round_begun(&outcome, (&place, salt), sums, throttle)?;
                Ok((Computed::Objective(outcome, place.examples), digests))
            }
        }
    }

    /// Runs `work` and rounds its gradient. The CPU adds it to `sums`, and also returns the tensors'
    /// digests. A GPU keeps both.
    pub(super) fn round<W: GradientWork>(
        &mut self,
        work: W,
        place: (&ExamplePlace, &Hash),
        sums: (&mut [i32], &mut OnBlock<'_>),
        throttle: &mut dyn Throttle,
    ) -> Result<(W::Output, Vec<u32>), Stopped> {
        self.begin();
        self.round_begun(work, place, sums, throttle)
    }

    /// Works like [`Transformer::round`], but keeps the gradient that has been accumulated so far.
    fn round_begun<W: GradientWork>(
        &mut self,
        work: W,
        (place, salt): (&ExamplePlace, &Hash),
        (sums, on_block): (&mut [i32], &mut OnBlock<'_>),
        throttle: &mut dyn Throttle,
    ) -> Result<(W::Output, Vec<u32>), Stopped> {
        assert_eq!(sums.len(), self.parameters(), "there is one sum per trainable parameter");
        let dither = self.rounder.dither(place, salt);
        self.in_turn(throttle, |model, throttle| {
            if let Some(gpu) = &mut model.gpu {
                let pass = &mut gpu.pass((&model.plan, &model.store), throttle);
                let output = work.run(pass, &mut |_, _| Ok(()))?;
                gpu.round(dither);
                return Ok((output, Vec::new()));
            }
            let (mut pass, rounder, second) = model.cpu_pass(throttle);
            let rounding = rounder.begin_example(second, dither);
            let output = work.run(&mut pass, &mut |stage, layers| {
                rounding.round_stage(stage, (layers.gradients, sums), &mut layers.scope, on_block)
            })?;
            let digests = rounding.digests();
            model.optimiser.gradients_consumed();
            Ok((output, digests))
        })
    }

    /// Returns the digest of the last rounded gradient, given what [`Transformer::round`] returned.
    pub(super) fn digest(&self, digests: Vec<u32>) -> Result<Hash, Stopped> {
        Ok(combined_digest(&self.gpu.as_ref().map_or(Ok(digests), |gpu| gpu.digests())?))
    }

    /// Takes one AdamW step with the total of the integer gradients of a batch of `examples`, and
    /// resets the total to 0. Returns whether all weights are still finite.
    ///
    /// # Errors
    /// Returns `Stopped` if the throttle cancels the step. The model must then be restored.
    ///
    /// # Panics
    /// Panics if `total` has the wrong length.
    pub fn apply_total(
        &mut self,
        (total, examples): (&mut [i32], u32),
        rate: f32,
        throttle: &mut dyn Throttle,
    ) -> Result<bool, Stopped> {
        assert_eq!(total.len(), self.parameters(), "there is one sum per trainable parameter");
        if let Some(gpu) = &mut self.gpu {
            gpu.set_sums(total);
            total.fill(0);
            return gpu.update(self.optimiser.advance(rate), Some(examples));
        }
        let Self { store, optimiser, rounder, thread_pool, .. } = self;
        let scope = &mut thread_pool.scope(throttle);
        optimiser.begin();
        let Optimiser { moments: [_, second], gradients, .. } = optimiser;
        rounder.scale_total((total, examples), second, gradients, scope)?;
        let finite = optimiser.finish(store, rate, scope)?;
        rounder.update_levels(&store.layout, total, &optimiser.moments[1], scope)?;
        Ok(finite)
    }

    /// Returns the size of [`Transformer::optimiser_state`] in bytes.
    #[must_use]
    pub fn optimiser_state_bytes(&self) -> usize {
        16 + 8 * self.layout().len() + 8 * self.parameters()
    }

    /// Serialises everything besides the weights on which later steps depend. The format is β₁ᵗ and
    /// β₂ᵗ as f64, each tensor's floor and level, all first moments and all second moments as f32,
    /// in little-endian byte order.
    #[must_use]
    pub fn optimiser_state(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.optimiser_state_bytes());
        bytes.extend(self.optimiser.powers.iter().flat_map(|power| power.to_le_bytes()));
        let levels = self.gpu.as_ref().map_or(&self.rounder.levels, |gpu| &gpu.optimiser().levels);
        let levels = levels.iter().flat_map(|tensor| [tensor.floor, tensor.level]);
        bytes.extend(levels.flat_map(f32::to_le_bytes));
        for moment in self.moments() {
            bytes.extend(moment.iter().flat_map(|number| number.to_le_bytes()));
        }
        bytes
    }

    /// Sets the trainable weights, given as little-endian f32, and the optimiser's state.
    ///
    /// # Errors
    /// Fails without changing the model if either has the wrong length.
    pub fn restore(&mut self, weights: &[u8], optimiser: &[u8]) -> Result<(), BadCheckpoint> {
        let count = self.parameters();
        if weights.len() != 4 * count || optimiser.len() != self.optimiser_state_bytes() {
            return Err(BadCheckpoint);
        }
        let read = |bytes: &[u8], numbers: &mut [f32]| {
            let words = numbers.iter_mut().zip(bytes.as_chunks().0);
            words.for_each(|(number, word)| *number = f32::from_le_bytes(*word));
        };
        read(weights, self.store.trained_mut());
        let (powers, rest) = optimiser.split_at(16);
        let (levels, moments) = rest.split_at(8 * self.layout().len());
        for (power, word) in self.optimiser.powers.iter_mut().zip(powers.as_chunks().0) {
            *power = f64::from_le_bytes(*word);
        }
        for (tensor, bytes) in self.rounder.levels.iter_mut().zip(levels.chunks(8)) {
            let mut numbers = [0.0; 2];
            read(bytes, &mut numbers);
            *tensor = TensorLevel { floor: numbers[0], level: numbers[1] };
        }
        for (moment, bytes) in self.optimiser.moments.iter_mut().zip(moments.chunks(4 * count)) {
            read(bytes, moment);
        }
        self.upload_weights();
        self.upload_optimiser();
        Ok(())
    }
}
