//! The operators of language models on a GPU (`cuda/exact.cu`), which give the CPU's bits.
//!
//! An [`ExactGpu`] is a device that has reproduced the known answers of every kernel. A model opens
//! a [`GpuStream`] on it, keeps its tensors in [`DeviceArray`]s, and queues operators on them.

mod arrays;
mod attention;
mod comparison;
mod delta;
mod gates;
mod graphs;
mod known_answers;
mod launch_list;
mod launch_queue;
mod layer_answers;
mod loaded;
mod model_shapes;
mod optimiser;
mod product_answers;
mod products;
mod routing;
mod rows;
mod sampling;
mod self_test;
mod step_state;
mod stream;
mod tuned_products;
mod variants;
mod weights;
mod workloads;

use std::sync::{Arc, Mutex, PoisonError};

pub use arrays::{DeviceArray, DeviceMatrix};
pub use attention::{AttentionScratch, BatchSequence, DeviceAttention, DeviceBatch};
pub use delta::{DeviceDeltaNet, DeviceStates, RecurrentSequence, StateSlots};
pub use gates::UnarrangedHeads;
pub use loaded::DeviceError;
pub use optimiser::{DeviceParameters, ExampleDither};
pub use products::{DeviceProduct, ProductOutput};
pub use routing::DeviceRoutes;
pub use rows::DeviceNorm;
pub use stream::GpuStream;
pub use tuned_products::Layer;
pub use variants::{
    ChoiceReason, GPU_KERNELS_ENV, PerKernel, ProductKind, TunedKernel, Variant, VariantChoice,
    VariantTimes,
};
pub use weights::{DeviceWeights, ExpertSegments, SEGMENT_ROWS, WeightsView};
pub use workloads::SyntheticOperands;

use loaded::LoadedDevice;
use sampling::VariantMode;
use self_test::SelfTest;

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
    self_test: Arc<Mutex<SelfTest>>,
    loaded: Arc<LoadedDevice>,
    /// The mode of the streams that this handle opens.
    mode: VariantMode,
}

impl ExactGpu {
    /// Opens a GPU that [`super::list_gpus`] has returned, runs the known-answer tests, and chooses
    /// the fastest correct variant of each product. The device will work for at most the fraction
    /// `share` of the time, which must be above 0.
    ///
    /// # Errors
    /// Fails if the driver does, or if any kernel but a tuned one gives a wrong answer.
    pub fn open(ordinal: u32, share: f64) -> Result<Self, DeviceError> {
        Self::test(LoadedDevice::open(ordinal, share, true)?)
    }

    /// Works like [`ExactGpu::open`], but never compiles or runs a tuned kernel.
    ///
    /// # Errors
    /// Fails like [`ExactGpu::open`].
    pub fn open_baseline(ordinal: u32, share: f64) -> Result<Self, DeviceError> {
        Self::test(LoadedDevice::open(ordinal, share, false)?)
    }

    fn test(loaded: LoadedDevice) -> Result<Self, DeviceError> {
        let loaded = Arc::new(loaded);
        let self_test = Arc::new(Mutex::new(SelfTest::run(&loaded)?));
        Ok(Self { self_test, loaded, mode: VariantMode::Checked })
    }

    /// Returns the names of all kernels but the tuned ones.
    pub fn kernels() -> impl Iterator<Item = &'static str> {
        loaded::kernel_names()
    }

    /// Returns the names of the tuned kernels for this device.
    pub fn tuned_kernels(&self) -> impl Iterator<Item = &'static str> + use<> {
        loaded::tuned_kernel_names(self.loaded.device.capability)
    }

    /// Returns the variants that the device uses now.
    #[must_use]
    pub fn variants(&self) -> PerKernel<VariantChoice> {
        self.loaded.variants().choices().clone()
    }

    /// Waits until the device's variants differ from `known`, and returns them.
    pub async fn variants_changed(
        &self,
        known: &PerKernel<VariantChoice>,
    ) -> PerKernel<VariantChoice> {
        let changed = || Some(self.variants()).filter(|now| now != known);
        std::future::poll_fn(|context| self.loaded.poll(context, changed)).await
    }

    /// Whether a tuned kernel has computed any result without a comparison with the baseline.
    #[must_use]
    pub fn has_run_unchecked(&self, kernel: TunedKernel) -> bool {
        self.loaded.variants().has_run_unchecked(kernel)
    }

    /// Returns a handle whose streams use one variant and compare nothing, for tests and
    /// measurements. A tuned kernel that is not [`VariantChoice::is_usable`] is still never used.
    #[must_use]
    pub fn forcing(&self, variant: Variant) -> Self {
        Self { mode: VariantMode::Forced(variant), ..self.clone() }
    }

    /// Returns a handle whose streams use the chosen variants and compare nothing, for a caller
    /// that checks their results itself.
    #[must_use]
    pub fn without_comparisons(&self) -> Self {
        Self { mode: VariantMode::Unchecked, ..self.clone() }
    }

    /// Gives up a tuned kernel that has failed a test of the caller's, which `test` names.
    pub fn reject_tuned(&self, kernel: TunedKernel, test: &str) {
        let reason = ChoiceReason::WrongAnswer(test.to_owned());
        self.loaded.update_variants(|variants| variants.reject(kernel, reason));
    }

    /// Repeats the known-answer tests of the kernels in use, which take only small launches. A tuned
    /// kernel that fails is given up, which stops the streams whose work it may have entered.
    ///
    /// # Errors
    /// Fails like [`ExactGpu::open`], or if the device has been withdrawn. Any failure withdraws it.
    pub fn confirm(&self) -> Result<(), DeviceError> {
        let checked = self.self_test.lock().unwrap_or_else(PoisonError::into_inner).repeat();
        checked.inspect_err(|error| self.loaded.withdraw(error.clone()))
    }

    /// Waits for a stream's work, and confirms the device. A result must not be signed or sold
    /// unless this has succeeded after it was computed.
    ///
    /// # Errors
    /// Returns the failure of the stream or of the device.
    pub fn confirm_work(&self, on: &GpuStream) -> Result<(), DeviceError> {
        on.synchronise()?;
        self.confirm()?;
        on.failure().cloned().map_or(Ok(()), Err)
    }

    /// Returns the failure for which the device has been withdrawn. It then computes nothing more.
    #[must_use]
    pub fn failure(&self) -> Option<&DeviceError> {
        self.loaded.failure()
    }

    /// Waits until the device is withdrawn, and returns its failure.
    pub async fn withdrawn(&self) -> &DeviceError {
        std::future::poll_fn(|context| self.loaded.poll(context, || self.failure())).await
    }

    /// Opens a stream, on which one model can compute independently of all others.
    #[must_use]
    pub fn stream(&self) -> GpuStream {
        GpuStream::new(&self.loaded, self.mode)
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

    /// Returns the nominal memory bandwidth, which follows from the memory's clock and bus width.
    #[must_use]
    pub fn memory_bytes_per_s(&self) -> Option<u64> {
        Some(self.loaded.device.memory_bytes_per_s).filter(|rate| *rate > 0)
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
}

impl std::fmt::Display for ComputeDevice {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Cpu => f.write_str("cpu"),
            Self::Gpu(gpu) => write!(f, "cuda:{}", gpu.ordinal()),
        }
    }
}
