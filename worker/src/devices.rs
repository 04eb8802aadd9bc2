//! The machine's GPUs: which of them drill, which computes language models, and its withdrawal if it
//! fails. A machine whose models run on a GPU is measured as that GPU (`docs/decisions/0051-gpus.md`).

use crate::{artifacts::blocking, hardware};
use matrixai_devices::{ComputeDevice, DeviceChoice, ExactGpu, SelectionError, mock_driver};
use matrixai_kernels::gpu::Gpus;
use std::{sync::Arc, time::Duration};
use tokio::{sync::watch, time::timeout};

/// The interval at which the worker repeats the known-answer tests, even if the GPU is idle.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(crate) struct Devices {
    pub(crate) drilling: Arc<Gpus>,
    models: ComputeDevice,
}

impl Devices {
    /// Finds the GPUs and runs their self-tests. Each will work for at most `share` of the time.
    /// A GPU that fails is not used, even if it was asked for.
    pub(crate) fn open(choice: DeviceChoice, share: f64) -> Result<Self, SelectionError> {
        let (models, rejected) = match choice.select(share) {
            Ok(selection) => (selection.device, selection.rejected),
            Err(error @ SelectionError::Failed(..)) => (ComputeDevice::Cpu, vec![error]),
            Err(error) => return Err(error),
        };
        let mut drilling = mock_driver().map_or_else(Gpus::find, |library| Gpus::mocked(&library));
        for error in rejected {
            tracing::error!(%error, "a GPU will not be used");
            drilling.withdraw(error.ordinal());
        }
        if let DeviceChoice::Cuda(ordinal) = choice {
            drilling = drilling.only(ordinal);
        }
        if let Some(gpu) = models.gpu() {
            tracing::info!(device = %models, name = gpu.name(), "language models run on a GPU");
            drilling = drilling.with_models_on(gpu.ordinal());
        }
        Ok(Self { drilling: Arc::new(drilling.limited(share)), models })
    }

    /// Returns the GPU of language models, unless there is none or it has been withdrawn.
    pub(crate) fn gpu(&self) -> Option<&ExactGpu> {
        self.models.gpu().filter(|gpu| gpu.failure().is_none())
    }

    /// Returns the device on which a model is loaded now.
    pub(crate) fn for_models(&self) -> ComputeDevice {
        self.gpu().cloned().map_or(ComputeDevice::Cpu, ComputeDevice::Gpu)
    }

    /// Returns the size in bytes of the free memory that the ledger may measure.
    pub(crate) fn free_bytes(&self) -> u64 {
        // The driver needs some memory for the kernels' stacks and its page tables.
        let of_gpu = self.gpu().map(|gpu| gpu.stream().free_bytes() / 32 * 31);
        hardware::free_bytes().min(of_gpu.unwrap_or(u64::MAX))
    }

    /// Checks the GPU of language models regularly. The receiver changes once, when that GPU has
    /// been withdrawn.
    pub(crate) fn monitor(self: &Arc<Self>) -> watch::Receiver<()> {
        let ((sender, receiver), devices) = (watch::channel(()), Arc::clone(self));
        tokio::spawn(async move {
            tokio::select! {
                () = sender.closed() => return,
                () = devices.until_withdrawn() => sender.send_replace(()),
            }
            sender.closed().await;
        });
        receiver
    }

    async fn until_withdrawn(&self) {
        let Some(gpu) = self.models.gpu() else { return std::future::pending().await };
        let error = loop {
            if let Ok(error) = timeout(CHECK_INTERVAL, gpu.withdrawn()).await {
                break error;
            }
            let gpu = gpu.clone();
            // A failed test withdraws the device.
            blocking(move || gpu.confirm()).await.ok();
        };
        tracing::error!(device = %self.models, %error, "the GPU is withdrawn until the worker \
            restarts; language models now run on the CPU");
        self.drilling.withdraw(gpu.ordinal());
    }
}
