//! Allocates GPUs to tasks. Each task gets a fraction of one GPU or a number of whole GPUs, and
//! sees no others.

use matrixai_protocol::array::GPU_E2;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::Notify;

/// The pool of GPUs that tasks may use.
#[derive(Debug, Clone, Default)]
pub(super) struct GpuPool(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    gpus: Mutex<Vec<GpuSlot>>,
    freed: Notify,
}

#[derive(Debug)]
struct GpuSlot {
    /// The GPU's index as `nvidia-smi` numbers it.
    index: u32,
    free_e2: u32,
}

/// The GPUs allocated to a launcher's tasks. They are released when this is dropped.
#[derive(Debug)]
pub(super) struct GpuAllocation {
    pool: GpuPool,
    indices: Vec<u32>,
    /// The allocated share of each GPU, in hundredths.
    share_e2: u32,
}

impl GpuPool {
    pub(super) fn new(indices: &[u32]) -> Self {
        let gpus = indices.iter().map(|index| GpuSlot { index: *index, free_e2: GPU_E2 }).collect();
        Self(Arc::new(Shared { gpus: Mutex::new(gpus), freed: Notify::new() }))
    }

    pub(super) fn count(&self) -> u32 {
        u32::try_from(self.gpus().len()).unwrap_or(u32::MAX)
    }

    /// Returns the number of completely free GPUs.
    pub(super) fn free_count(&self) -> u32 {
        let free = self.gpus().iter().filter(|gpu| gpu.free_e2 == GPU_E2).count();
        u32::try_from(free).unwrap_or(u32::MAX)
    }

    /// Waits until `gpus_e2` hundredths of a GPU are free, and allocates them. The request must not
    /// exceed the pool's total.
    pub(super) async fn allocate(&self, gpus_e2: u32) -> GpuAllocation {
        loop {
            let freed = self.0.freed.notified();
            tokio::pin!(freed);
            // Register for the notification before trying, so that a release in between is not
            // missed.
            freed.as_mut().enable();
            if let Some(allocation) = self.try_allocate(gpus_e2) {
                return allocation;
            }
            freed.await;
        }
    }

    fn try_allocate(&self, gpus_e2: u32) -> Option<GpuAllocation> {
        let (share_e2, count) = if gpus_e2 < GPU_E2 {
            (gpus_e2, usize::from(gpus_e2 > 0))
        } else {
            (GPU_E2, usize::try_from(gpus_e2 / GPU_E2).unwrap_or(usize::MAX))
        };
        let mut gpus = self.gpus();
        let mut fit: Vec<&mut GpuSlot> =
            gpus.iter_mut().filter(|gpu| gpu.free_e2 >= share_e2).collect();
        // Pack fractional requests onto partly used GPUs, so that whole GPUs stay free.
        fit.sort_by_key(|gpu| gpu.free_e2);
        let chosen = fit.get_mut(..count)?;
        chosen.iter_mut().for_each(|gpu| gpu.free_e2 -= share_e2);
        let indices = chosen.iter().map(|gpu| gpu.index).collect();
        Some(GpuAllocation { pool: self.clone(), indices, share_e2 })
    }

    fn gpus(&self) -> MutexGuard<'_, Vec<GpuSlot>> {
        self.0.gpus.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl GpuAllocation {
    pub(super) fn indices(&self) -> &[u32] {
        &self.indices
    }

    /// Returns the value for `CUDA_VISIBLE_DEVICES`. Without it, a program would also see the GPUs
    /// that it may not use.
    pub(super) fn visible(&self) -> String {
        let indices: Vec<String> = self.indices.iter().map(u32::to_string).collect();
        indices.join(",")
    }
}

impl Drop for GpuAllocation {
    fn drop(&mut self) {
        for gpu in self.pool.gpus().iter_mut().filter(|gpu| self.indices.contains(&gpu.index)) {
            gpu.free_e2 += self.share_e2;
        }
        self.pool.0.freed.notify_waiters();
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use futures::FutureExt as _;

    #[tokio::test]
    async fn fractional_requests_share_a_gpu_and_whole_ones_do_not() {
        let gpus = GpuPool::new(&[0, 3]);
        let halves = [gpus.allocate(50).await, gpus.allocate(50).await];
        assert_eq!(halves.each_ref().map(|half| half.visible()), ["0", "0"]);
        let whole = gpus.allocate(100).await;
        assert_eq!(whole.visible(), "3");
        assert!(gpus.allocate(100).now_or_never().is_none(), "none is free");
        assert_eq!(gpus.allocate(0).await.visible(), "", "a task that requests no GPU sees none");
        let (_, both) = tokio::join!(async { drop((halves, whole)) }, gpus.allocate(200));
        assert_eq!(both.visible(), "0,3");
        assert_eq!(GpuPool::default().allocate(0).await.visible(), "");
    }
}
