//! The operations of step-synchronous training (§2.10): adding one example's integer gradient to a
//! sum, applying a batch's total, and saving the optimiser's state, which all machines share.

use super::{
    Transformer,
    attention::Attention,
    layers::Layers,
    optimiser::{BadCheckpoint, Optimiser},
    pass::{Activations, Pass},
    rounding::{ExampleOutcome, ExamplePlace, TensorLevel},
};
use crate::tokens::Example;
use matrixai_kernels::{
    Stopped, Throttle,
    exact::{InstructionSet, ThreadPool},
};
use matrixai_protocol::Hash;

impl Transformer {
    /// Returns a second model that shares this one's frozen weights, and starts with a copy of its
    /// trainable weights and a new optimiser.
    #[must_use]
    pub fn fork(&mut self, threads: usize) -> Self {
        let mut rounder = self.rounder.clone();
        rounder.levels.fill(TensorLevel::default());
        Self {
            plan: self.plan.clone(),
            store: self.store.fork(),
            optimiser: Optimiser::new(self.optimiser.settings, self.trained().len()),
            rounder,
            attention: Attention::new(&self.plan),
            activations: Activations::default(),
            scratch: Default::default(),
            thread_pool: ThreadPool::new(InstructionSet::fastest(), threads),
        }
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
    pub fn add_example(
        &mut self,
        (example, place): (Example<'_>, ExamplePlace),
        salt: &Hash,
        sums: &mut [i32],
        on_block: &mut dyn FnMut(usize, &[i32]),
        throttle: &mut dyn Throttle,
    ) -> Result<ExampleOutcome, Stopped> {
        assert_eq!(sums.len(), self.trained().len(), "there is one sum per trainable parameter");
        self.optimiser.begin();
        let Self { plan, store, optimiser, rounder, attention, activations, scratch, thread_pool } =
            self;
        let rounding = rounder.begin_example(&optimiser.moments[1], &place, salt);
        let (scope, gradients) = (thread_pool.scope(throttle), &mut optimiser.gradients);
        let layers = Layers { scope, store, gradients, scratch };
        let loss = Pass { plan, layers, attention, buffers: activations }.loss_sum(
            &[example],
            Some(1.0 / place.loss_tokens as f32),
            &mut |stage, Layers { scope, gradients, .. }| {
                rounding.round_stage(stage, (gradients, sums), scope, on_block)
            },
        )?;
        let digest = rounding.digest();
        optimiser.gradients_consumed();
        Ok(ExampleOutcome { loss: place.loss_units(loss), digest })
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
        assert_eq!(total.len(), self.trained().len(), "there is one sum per trainable parameter");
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
        16 + 8 * self.layout().len() + 8 * self.trained().len()
    }

    /// Serialises everything besides the weights on which later steps depend. The format is β₁ᵗ and
    /// β₂ᵗ as f64, each tensor's floor and level, all first moments and all second moments as f32,
    /// in little-endian byte order.
    #[must_use]
    pub fn optimiser_state(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.optimiser_state_bytes());
        bytes.extend(self.optimiser.powers.iter().flat_map(|power| power.to_le_bytes()));
        let levels = self.rounder.levels.iter().flat_map(|tensor| [tensor.floor, tensor.level]);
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
        let count = self.trained().len();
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
        Ok(())
    }
}
