//! The operators of language models on a GPU (`cuda/exact.cu`), which give the CPU's bits.
//!
//! An [`ExactGpu`] is a device that has reproduced the known answers of every kernel. A model opens
//! a [`GpuStream`] on it, keeps its tensors in [`DeviceArray`]s, and queues operators on them.

mod arrays;
mod attention;
mod graphs;
mod known_answers;
mod launch_list;
mod launch_queue;
mod loaded;
mod optimiser;
mod products;
mod rows;
mod stream;
mod tuned_products;
mod variants;
mod weights;

use std::sync::{Arc, Mutex, PoisonError};

pub use arrays::{DeviceArray, DeviceMatrix};
pub use attention::{AttentionScratch, BatchSequence, DeviceAttention, DeviceBatch};
pub use loaded::DeviceError;
pub use optimiser::{DeviceParameters, ExampleDither};
pub use products::{DeviceProduct, ProductOutput};
pub use rows::DeviceNorm;
pub use stream::GpuStream;
pub use weights::{DeviceWeights, ExpertSegments, SEGMENT_ROWS, WeightsView};

use known_answers::KnownAnswers;
use loaded::LoadedDevice;

/// The processor on which a model computes.
#[derive(Debug, Clone, Default)]
pub enum ComputeDevice {
    #[default]
    Cpu,
    Gpu(ExactGpu),
}

/// A GPU whose kernels for language models have passed their known-answer tests. Clones refer to
/// the same device.
#[derive(Debug, Clone)]
pub struct ExactGpu {
    known_answers: Arc<Mutex<KnownAnswers>>,
    loaded: Arc<LoadedDevice>,
}

impl ExactGpu {
    /// Opens a GPU that [`super::list_gpus`] has returned, and runs the known-answer tests. The
    /// device will work for at most the fraction `share` of the time, which must be above 0.
    ///
    /// # Errors
    /// Fails if the driver does, or if a kernel gives a wrong answer.
    pub fn open(ordinal: u32, share: f64) -> Result<Self, DeviceError> {
        let loaded = Arc::new(LoadedDevice::open(ordinal, share)?);
        let mut known_answers = KnownAnswers::new(GpuStream::new(&loaded));
        known_answers.check()?;
        Ok(Self { known_answers: Arc::new(Mutex::new(known_answers)), loaded })
    }

    /// Returns the names of all kernels.
    pub fn kernels() -> impl Iterator<Item = &'static str> {
        loaded::kernel_names()
    }

    /// Repeats the known-answer tests, which take only small launches. A result must not be
    /// signed or sold unless this has succeeded after it was computed.
    ///
    /// # Errors
    /// Fails like [`ExactGpu::open`], or if the device has been withdrawn. Any failure withdraws it.
    pub fn confirm(&self) -> Result<(), DeviceError> {
        let checked = self.known_answers.lock().unwrap_or_else(PoisonError::into_inner).check();
        checked.inspect_err(|error| self.loaded.withdraw(error.clone()))
    }

    /// Returns the failure for which the device has been withdrawn. It then computes nothing more.
    #[must_use]
    pub fn failure(&self) -> Option<&DeviceError> {
        self.loaded.failure()
    }

    /// Waits until the device is withdrawn, and returns its failure.
    pub async fn withdrawn(&self) -> &DeviceError {
        std::future::poll_fn(|context| self.loaded.poll_failure(context)).await
    }

    /// Opens a stream, on which one model can compute independently of all others.
    #[must_use]
    pub fn stream(&self) -> GpuStream {
        GpuStream::new(&self.loaded)
    }

    /// Returns the driver's number of this GPU, as in `cuda:N`.
    #[must_use]
    pub fn ordinal(&self) -> u32 {
        self.loaded.device.ordinal
    }

    #[must_use]
    pub fn name(&self) -> &str {
        &self.loaded.device.name
    }

    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        self.loaded.device.memory_bytes
    }
}

impl ComputeDevice {
    #[must_use]
    pub const fn gpu(&self) -> Option<&ExactGpu> {
        match self {
            Self::Cpu => None,
            Self::Gpu(gpu) => Some(gpu),
        }
    }

    /// Works like [`ExactGpu::confirm`], and always succeeds for the CPU.
    ///
    /// # Errors
    /// Fails if the GPU is faulty or lost.
    pub fn confirm(&self) -> Result<(), DeviceError> {
        self.gpu().map_or(Ok(()), ExactGpu::confirm)
    }
}

impl std::fmt::Display for ComputeDevice {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Cpu => f.write_str("cpu"),
            Self::Gpu(gpu) => write!(f, "cuda:{}", gpu.ordinal()),
        }
    }
}
