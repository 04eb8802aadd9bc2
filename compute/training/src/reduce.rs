//! Turns a round's deltas into the next checkpoint with DiLoCo's outer optimiser, Nesterov momentum
//! (protocol.md §5.2).
//!
//! Every member computes this independently from all V deltas in order, and reports the resulting
//! hash. It must therefore be cheap, and its result must not depend on which machine computed which
//! delta.

use matrixai_protocol::spec::TrainingSpec;
use thiserror::Error;

use crate::math::millionths;
use crate::weights::Weights;
use crate::{Context, init};

/// The reason why a training round's weight deltas do not yield a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ReduceError {
    #[error(
        "the round has {found} deltas, but needs one for each of its {expected} virtual workers"
    )]
    Count { found: u32, expected: u32 },
    #[error("the delta of virtual worker {v} has {found} values, but the model has {expected}")]
    Length { v: u32, found: u64, expected: u64 },
    #[error("the delta of virtual worker {v} holds NaN or infinity")]
    NotFinite { v: u32 },
    #[error("the outer optimiser step produced NaN or infinite weights")]
    Overflow,
}

/// Returns checkpoint 0: the initial weights and a zero outer momentum.
#[must_use]
pub fn initial(ctx: &Context) -> (Weights, Weights) {
    (init::weights(ctx), Weights::zeros(&ctx.spec))
}

/// Sums deltas one at a time, in the order of their virtual workers, so that they need not all be
/// in memory.
#[derive(Debug)]
pub struct Reducer<'a> {
    spec: &'a TrainingSpec,
    sum: Vec<f32>,
    added: u32,
}

impl<'a> Reducer<'a> {
    #[must_use]
    pub fn new(spec: &'a TrainingSpec) -> Self {
        Self { spec, sum: vec![0.0; spec.parameters() as usize], added: 0 }
    }

    /// Adds the delta of the next virtual worker.
    ///
    /// # Errors
    /// Fails if all deltas have already been added, or if this one has the wrong length or is not
    /// finite.
    pub fn add(&mut self, delta: &Weights) -> Result<(), ReduceError> {
        let v = self.added;
        if v == self.spec.virtual_workers {
            return Err(ReduceError::Count { found: v + 1, expected: v });
        }
        if delta.len() != self.sum.len() {
            let (found, expected) = (delta.len() as u64, self.sum.len() as u64);
            return Err(ReduceError::Length { v, found, expected });
        }
        if !delta.is_finite() {
            return Err(ReduceError::NotFinite { v });
        }
        for (sum, &d) in self.sum.iter_mut().zip(delta.as_slice()) {
            *sum += d;
        }
        self.added += 1;
        Ok(())
    }

    /// Returns the next checkpoint and outer momentum. All virtual workers take the same number of
    /// steps with the same batch size, so their weights n_v are equal and the mean is the sum
    /// divided by V.
    ///
    /// # Errors
    /// Fails if deltas are missing or the result is not finite.
    ///
    /// # Panics
    /// Panics if `theta` or `momentum` does not have the spec's length.
    pub fn finish(
        self,
        theta: &Weights,
        momentum: &Weights,
    ) -> Result<(Weights, Weights), ReduceError> {
        let spec = self.spec;
        if self.added != spec.virtual_workers {
            return Err(ReduceError::Count { found: self.added, expected: spec.virtual_workers });
        }
        outer_step(spec, theta, momentum, &self.sum).ok_or(ReduceError::Overflow)
    }
}

/// Takes a Nesterov step along the mean delta, given the `sum` of all deltas. Returns the new
/// weights and outer momentum, or `None` if they are not finite.
///
/// # Panics
/// Panics if the three arrays differ in length.
#[must_use]
pub fn outer_step(
    spec: &TrainingSpec,
    theta: &Weights,
    momentum: &Weights,
    sum: &[f32],
) -> Option<(Weights, Weights)> {
    assert!(theta.len() == sum.len() && momentum.len() == sum.len(), "states fit the spec");
    let (rate, mu) = (millionths(spec.outer_rate_e6), millionths(spec.outer_momentum_e6));
    let count = spec.virtual_workers as f32;
    let mut theta = theta.as_slice().to_vec();
    let mut momentum = momentum.as_slice().to_vec();
    for ((w, v), sum) in theta.iter_mut().zip(&mut momentum).zip(sum) {
        let mean = sum / count;
        *v = mu * *v + mean;
        *w -= rate * (mean + mu * *v);
    }
    let (theta, momentum) = (Weights::new(theta), Weights::new(momentum));
    (theta.is_finite() && momentum.is_finite()).then_some((theta, momentum))
}

/// Returns the checkpoint and outer momentum after a round, given those before it and all deltas in
/// the order of their virtual workers.
///
/// # Errors
/// Fails in the same cases as [`Reducer::add`] and [`Reducer::finish`].
///
/// # Panics
/// Panics if `theta` or `momentum` does not have the spec's length.
pub fn reduce(
    spec: &TrainingSpec,
    theta: &Weights,
    momentum: &Weights,
    deltas: &[Weights],
) -> Result<(Weights, Weights), ReduceError> {
    let mut reducer = Reducer::new(spec);
    for delta in deltas {
        reducer.add(delta)?;
    }
    reducer.finish(theta, momentum)
}
