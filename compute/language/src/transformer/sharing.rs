//! One set of activations for two models that take turns, so that a member of a step-synchronous
//! job can check other members in little more memory than it needs to train.

use super::{cpu::CpuScratch, pass::Activations, sampler::Sampler};
use matrixai_kernels::{exact::Floats, gpu::exact::DeviceArray};
use std::sync::{
    Arc, Mutex, MutexGuard, PoisonError,
    atomic::{AtomicBool, Ordering},
};

/// The buffers whose size grows with the length of a sequence.
#[derive(Debug, Default)]
pub(super) struct SequenceBuffers {
    pub(super) activations: Activations<Floats>,
    pub(super) scratch: CpuScratch,
    pub(super) on_gpu: Activations<DeviceArray>,
    pub(super) sampler: Option<Sampler>,
}

/// One model's access to shared activations. A turn lasts for the passes of one example, or for
/// the sampling of one group.
#[derive(Debug, Clone, Default)]
pub struct ActivationTurns {
    buffers: Arc<Mutex<SequenceBuffers>>,
    has_turn: Arc<AtomicBool>,
}

impl ActivationTurns {
    /// Whether the model is in the middle of a turn. Its throttle must not wait for the other model
    /// then, because that one may be waiting for the activations.
    #[must_use]
    pub fn has_turn(&self) -> bool {
        self.has_turn.load(Ordering::Relaxed)
    }

    /// Blocks until the other model's current turn has ended.
    pub fn wait(&self) {
        drop(self.lock());
    }

    /// Returns the access of a second model to the same activations.
    pub(super) fn for_other_model(&self) -> Self {
        Self { has_turn: Arc::default(), ..self.clone() }
    }

    pub(super) fn set_turn(&self, has_turn: bool) {
        self.has_turn.store(has_turn, Ordering::Relaxed);
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, SequenceBuffers> {
        self.buffers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
