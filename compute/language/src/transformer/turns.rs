//! The passes of a model that takes turns with another one on shared activations.

use super::{
    Transformer,
    sharing::{ActivationTurns, SequenceBuffers},
};
use matrixai_kernels::{Stopped, Throttle};
use std::mem::swap;

impl Transformer {
    /// Works like [`Transformer::fork`], but from now on the two models take turns with one set of
    /// activations. Each ticks its throttle before it takes a turn.
    #[must_use]
    pub fn fork_in_turns(&mut self, threads: usize) -> Self {
        let own = self.turns.clone().unwrap_or_else(|| {
            let turns = ActivationTurns::default();
            self.exchange(&mut turns.lock());
            turns
        });
        let turns = own.for_other_model();
        self.turns = Some(own);
        Self { turns: Some(turns), ..self.fork_without_activations(threads) }
    }

    /// Returns the model's access to its activations, if it shares them.
    #[must_use]
    pub const fn turns(&self) -> Option<&ActivationTurns> {
        self.turns.as_ref()
    }

    /// Runs passes with the shared activations, or with the model's own if it shares none.
    pub(super) fn in_turn<T>(
        &mut self,
        throttle: &mut dyn Throttle,
        work: impl FnOnce(&mut Self, &mut dyn Throttle) -> Result<T, Stopped>,
    ) -> Result<T, Stopped> {
        let Some(turns) = self.turns.clone() else { return work(self, throttle) };
        throttle.tick()?;
        let mut buffers = turns.lock();
        turns.set_turn(true);
        self.exchange(&mut buffers);
        let result = work(self, throttle);
        self.exchange(&mut buffers);
        turns.set_turn(false);
        result
    }

    fn exchange(&mut self, buffers: &mut SequenceBuffers) {
        swap(&mut self.activations, &mut buffers.activations);
        swap(&mut self.scratch, &mut buffers.scratch);
        if let Some(state) = &mut self.objective {
            swap(&mut state.sampler, &mut buffers.sampler);
        }
        if let Some(gpu) = &mut self.gpu {
            gpu.exchange_activations(&mut buffers.on_gpu);
        }
    }
}
