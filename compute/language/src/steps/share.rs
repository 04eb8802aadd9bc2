//! A share, which is the sum of the integer gradients of some of a step's examples.

use crate::transformer::{ExampleOutcome, PlacedExample, Transformer};
use matrixai_kernels::{Stopped, Throttle};
use matrixai_protocol::{
    Hash,
    steps::{ShareRecord, seal, trace},
};
use std::collections::BTreeMap;

/// A share that is being computed. Its results do not depend on the order of its examples.
#[derive(Debug)]
pub struct Share {
    sums: Vec<i32>,
    salt: Hash,
    /// The outcome of each example, by its position in the batch.
    examples: BTreeMap<u32, ExampleOutcome>,
}

impl Share {
    /// Creates an empty share for a model with this many trainable parameters.
    #[must_use]
    pub fn new(parameters: usize) -> Self {
        Self { sums: vec![0; parameters], salt: [0; 32], examples: BTreeMap::new() }
    }

    /// Empties the share for another step, and sets the salt of its digests
    /// ([`matrixai_protocol::steps::digest_salt`]).
    pub fn restart(&mut self, salt: Hash) {
        self.sums.fill(0);
        self.salt = salt;
        self.examples.clear();
    }

    /// Adds an example of the step. `on_block` is as in
    /// [`Transformer::add_example`].
    ///
    /// # Errors
    /// Returns `Stopped` if the throttle cancels the computation. The share must then be restarted.
    pub fn add(
        &mut self,
        model: &mut Transformer,
        example: PlacedExample<'_>,
        on_block: &mut dyn FnMut(usize, &[i32]),
        throttle: &mut dyn Throttle,
    ) -> Result<(), Stopped> {
        self.prepare(model);
        let outcome = model.add_example(example, &self.salt, &mut self.sums, on_block, throttle)?;
        self.examples.insert(example.place().position, outcome);
        Ok(())
    }

    /// Works like [`Share::add`], but a GPU keeps the gradient. The sums are incomplete until the
    /// next [`Share::add`] or [`Share::collect`] with the same model.
    ///
    /// # Errors
    /// Fails like [`Share::add`].
    pub fn add_deferred(
        &mut self,
        model: &mut Transformer,
        example: PlacedExample<'_>,
        throttle: &mut dyn Throttle,
    ) -> Result<(), Stopped> {
        self.prepare(model);
        let outcome = model.defer_example(example, &self.salt, &mut self.sums, throttle)?;
        self.examples.insert(example.place().position, outcome);
        Ok(())
    }

    /// Completes the sums with the gradients that a GPU has kept.
    ///
    /// # Errors
    /// Returns `Stopped` if the GPU has failed.
    pub fn collect(&mut self, model: &mut Transformer) -> Result<(), Stopped> {
        model.collect_sums(&mut self.sums)
    }

    fn prepare(&self, model: &mut Transformer) {
        if self.is_empty() {
            // A GPU may still hold the gradients of a share that was abandoned.
            model.discard_sums();
        }
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.examples.is_empty()
    }

    #[must_use]
    pub fn sums(&self) -> &[i32] {
        &self.sums
    }

    /// Returns the sums as a buffer for a step's total. The share must be restarted afterwards.
    pub fn sums_mut(&mut self) -> &mut [i32] {
        &mut self.sums
    }

    /// Returns the examples' part of the batch's mean loss, in
    /// [`matrixai_protocol::steps::LOSS_UNITS`] per nat.
    #[must_use]
    pub fn loss(&self) -> u64 {
        self.examples.values().map(|outcome| outcome.loss).sum()
    }

    /// Returns the share's public record and its secret trace. `sum` is the hash of the sums. The
    /// caller adds any rewards that the buyer has signed.
    #[must_use]
    pub fn record(&self, machine: [u8; 20], sum: Hash) -> (ShareRecord, Hash) {
        let trace = trace(&self.salt, self.examples.values().map(|outcome| &outcome.digest));
        let examples = self.examples.keys().copied().collect();
        let tally = self.examples.values().map(|outcome| outcome.tally).sum();
        (
            ShareRecord {
                machine,
                examples,
                loss: self.loss(),
                sum,
                seal: seal(&trace),
                tally,
                rewards: Vec::new(),
            },
            trace,
        )
    }
}
