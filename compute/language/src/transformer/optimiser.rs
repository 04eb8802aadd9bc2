//! The multi-threaded AdamW optimiser with gradient clipping.

use super::{
    costs::{HEAVY, LIGHT},
    store::ParameterStore,
};
use matrixai_kernels::{
    Stopped,
    exact::{AdamStep, Floats, MatrixMut, PIECE, PoolScope},
};
use matrixai_model::plan::{TensorInfo, fraction};
use matrixai_protocol::language::AdamW;
use std::sync::atomic::{AtomicBool, Ordering};

/// The number of parameters that a thread updates at a time.
const CHUNK: usize = 1 << 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a checkpoint does not have the length that its model requires")]
pub struct BadCheckpoint;

/// The AdamW state. Its arrays take no physical memory until the first step writes them.
#[derive(Debug)]
pub(super) struct Optimiser {
    pub(super) settings: AdamW,
    /// AdamW's decay rates β₁ and β₂, raised to the number of steps taken.
    pub(super) powers: [f64; 2],
    pub(super) moments: [Floats; 2],
    /// The accumulated gradients, which are all +0 between steps.
    pub(super) gradients: Floats,
    /// Whether a step has begun but not finished, so that the gradients hold partial sums.
    begun: bool,
}

impl Optimiser {
    pub(super) fn new(settings: AdamW, numbers: usize) -> Self {
        let [first, second, gradients] = [numbers; 3].map(Floats::zeros);
        Self { settings, powers: [1.0; 2], moments: [first, second], gradients, begun: false }
    }

    pub(super) fn restart(&mut self) {
        if std::mem::replace(&mut self.powers, [1.0; 2]) != [1.0; 2] {
            self.moments.iter_mut().for_each(|moment| moment.fill(0.0));
        }
    }

    /// Frees the memory of the moments, whose values a GPU has taken over.
    pub(super) fn release_moments(&mut self) {
        self.moments = [self.gradients.len(); 2].map(Floats::zeros);
    }

    /// Starts an optimiser step, clearing any gradients left by an unfinished one.
    pub(super) fn begin(&mut self) {
        if std::mem::replace(&mut self.begun, true) {
            self.gradients.fill(0.0);
        }
    }

    /// Ends a step whose gradients have all been reset to +0 without updating the weights.
    pub(super) const fn gradients_consumed(&mut self) {
        self.begun = false;
    }

    /// Counts a step, and returns its constants without clipping, and any limit of the gradient's norm.
    pub(super) fn advance(&mut self, rate: f32) -> (AdamStep, Option<f32>) {
        let AdamW { beta1_e12, beta2_e12, epsilon_e12, weight_decay_e12, clip_norm_e12 } =
            self.settings;
        let betas = [beta1_e12, beta2_e12].map(fraction);
        self.powers = [self.powers[0] * betas[0], self.powers[1] * betas[1]];
        let step = AdamStep {
            rate,
            betas: betas.map(|beta| beta as f32),
            rests: betas.map(|beta| (1.0 - beta) as f32),
            corrections: self.powers.map(|power| (1.0 - power) as f32),
            epsilon: fraction(epsilon_e12) as f32,
            decay: fraction(weight_decay_e12) as f32,
            clip_factor: 1.0,
        };
        (step, (clip_norm_e12 > 0).then(|| fraction(clip_norm_e12) as f32))
    }

    /// Updates the weights and returns whether all of them are still finite.
    pub(super) fn finish(
        &mut self,
        store: &mut ParameterStore,
        rate: f32,
        scope: &mut PoolScope<'_>,
    ) -> Result<bool, Stopped> {
        let (mut step, clip_norm) = self.advance(rate);
        if let Some(limit) = clip_norm {
            step.clip_factor = self.clip_factor(limit, &store.layout, scope)?;
        }
        let ([first, second], finite) = (&mut self.moments, AtomicBool::new(true));
        let moments = first.chunks_mut(CHUNK).zip(second.chunks_mut(CHUNK));
        let chunks = store
            .trained_mut()
            .chunks_mut(CHUNK)
            .zip(self.gradients.chunks_mut(CHUNK))
            .zip(moments);
        scope.each(chunks, |thread, ((weights, gradients), (first, second))| {
            finite.fetch_and(
                thread.instructions.adamw(&step, weights, gradients, first, second),
                Ordering::Relaxed,
            );
            thread.record_ops(HEAVY * weights.len())
        })?;
        self.begun = false;
        Ok(finite.into_inner())
    }

    /// Returns the gradient clipping factor. Each tensor's squares are summed as one row, and the
    /// tensors' sums are added in order.
    fn clip_factor(
        &self,
        limit: f32,
        layout: &[TensorInfo],
        scope: &mut PoolScope<'_>,
    ) -> Result<f32, Stopped> {
        let pieces: Vec<&[f32]> = layout
            .iter()
            .flat_map(|tensor| self.gradients[tensor.range.clone()].chunks(PIECE))
            .collect();
        let mut sums = vec![0.0; pieces.len()];
        scope.rows([MatrixMut::new(&mut sums, 1)], LIGHT * PIECE, &|simd, i, [sum]| {
            sum[0] = simd.dot(pieces[i], pieces[i])
        })?;
        let (mut sums, mut square) = (sums.into_iter(), 0.0_f32);
        for tensor in layout {
            square += sums
                .by_ref()
                .take(tensor.range.len().div_ceil(PIECE))
                .fold(0.0, |total, sum| total + sum);
        }
        Ok(clip_factor(limit, square))
    }
}

/// Returns the factor that limits the norm of a gradient whose squares have the sum `square`.
pub(super) fn clip_factor(limit: f32, square: f32) -> f32 {
    let factor = limit / (square.sqrt() + 1e-6);
    if factor < 1.0 { factor } else { 1.0 }
}
