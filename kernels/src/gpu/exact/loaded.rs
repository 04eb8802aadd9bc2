//! A device with the kernels of language models loaded, and the ways in which it can fail.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::{Context, Poll, Waker};

use crate::cuda::error::CudaError;
use crate::cuda::module::Module;

use super::launch_queue::LaunchQueues;
use super::sampling::{DeviceVariants, Rejection};
use super::variants::{ChoiceReason, GPU_KERNELS_ENV, PerKernel, VariantChoice};
use crate::gpu::module::{EXACT, LAYERS, tuned_products};
use crate::gpu::{DriverError, device::Device};

/// The modules without which a device is useless.
const REQUIRED_MODULES: [&str; 2] = [EXACT, LAYERS];

/// The reason why a GPU cannot compute for a model.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DeviceError {
    /// This failure affects only the model that met it.
    #[error("the GPU has too little free memory")]
    OutOfMemory,
    /// This failure affects the models that were loaded at the time. The device stays in use.
    #[error(
        "work on the GPU was discarded, because it may contain results of the {} kernel: {}; \
         {GPU_KERNELS_ENV}=baseline avoids the tuned kernels from the start",
        .0.kernel.name(),
        .0.reason
    )]
    TunedKernel(Box<VariantChoice>),
    /// No context could be created, as on a GPU that another process holds exclusively.
    #[error("the GPU cannot be opened: {0}")]
    Unavailable(DriverError),
    #[error("the CUDA driver reports: {0}{hint}", hint = kernel_fault_hint(*.0))]
    Driver(DriverError),
    /// The text names the computation.
    #[error("the GPU gives a wrong result for {0}")]
    WrongAnswer(String),
    /// A failure of this machine that is not the GPU's, such as a lack of memory for a reward program.
    #[error("{0}")]
    Host(String),
}

/// Returns the advice for an error with which a kernel has broken the context, such as an illegal
/// address. A process cannot recover from that, and the driver does not name the kernel.
fn kernel_fault_hint(DriverError(code): DriverError) -> String {
    match code {
        700..=702 | 714..=719 => {
            format!("; if this recurs, set {GPU_KERNELS_ENV}=baseline to avoid the tuned kernels")
        }
        _ => String::new(),
    }
}

impl From<DriverError> for DeviceError {
    fn from(error: DriverError) -> Self {
        if error == DriverError::OUT_OF_MEMORY { Self::OutOfMemory } else { Self::Driver(error) }
    }
}

impl From<CudaError> for DeviceError {
    fn from(error: CudaError) -> Self {
        DriverError::from(error).into()
    }
}

#[derive(Debug)]
pub(super) struct LoadedKernel {
    /// The address of the driver's handle, which is valid as long as the module.
    pub(super) handle: usize,
    /// The size of each parameter in bytes.
    pub(super) parameters: Vec<usize>,
}

#[derive(Debug)]
pub(super) struct LoadedDevice {
    pub(super) kernels: BTreeMap<&'static str, LoadedKernel>,
    /// The ratio of idle time to working time, which limits the GPU's duty cycle.
    pub(super) idle_ratio: f64,
    pub(super) queues: LaunchQueues,
    failure: OnceLock<DeviceError>,
    /// The tasks that wait for the device to be withdrawn, or to give up a tuned kernel.
    waiting: Mutex<Vec<Waker>>,
    variants: Mutex<DeviceVariants>,
    /// For each rejected kernel, the failure of all streams whose numbers are below the given one.
    rejections: PerKernel<OnceLock<(u64, DeviceError)>>,
    // The modules are declared first, so that they are unloaded before the context is released.
    _modules: Vec<Module>,
    pub(super) device: Device,
}

impl LoadedDevice {
    /// Without `allows_tuned`, the driver is not even asked to compile the tuned kernels.
    pub(super) fn open(ordinal: u32, share: f64, allows_tuned: bool) -> Result<Self, DeviceError> {
        let device =
            Device::new(ordinal).map_err(|error| DeviceError::Unavailable(error.into()))?;
        let (mut modules, mut kernels) = (Vec::new(), BTreeMap::new());
        for ptx in REQUIRED_MODULES {
            modules.push(load(ptx, &mut kernels)?);
        }
        let tuned = allows_tuned.then(|| load(tuned_products(device.capability), &mut kernels));
        let reason = match tuned {
            None => ChoiceReason::Forced,
            Some(Err(error)) => ChoiceReason::NotLoaded(error.into()),
            Some(Ok(module)) => {
                modules.push(module);
                // The self-test replaces this reason before the device is used.
                ChoiceReason::Untimed
            }
        };
        let (idle_ratio, failure) = (share.recip() - 1.0, OnceLock::new());
        Ok(Self {
            kernels,
            idle_ratio,
            failure,
            waiting: Mutex::default(),
            queues: LaunchQueues::default(),
            variants: Mutex::new(DeviceVariants::new(&reason)),
            rejections: Default::default(),
            _modules: modules,
            device,
        })
    }

    /// Stops all further work on this device. The first reason is kept.
    pub(super) fn withdraw(&self, reason: DeviceError) {
        self.failure.get_or_init(|| reason);
        self.wake();
    }

    pub(super) fn variants(&self) -> MutexGuard<'_, DeviceVariants> {
        self.variants.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes a change that may reject tuned kernels, and stops the streams that are affected.
    pub(super) fn update_variants(
        &self,
        change: impl FnOnce(&mut DeviceVariants) -> Vec<Rejection>,
    ) {
        // The streams are stopped under the lock, so that nobody sees a rejection without its effect.
        let mut variants = self.variants();
        let rejections = change(&mut variants);
        for Rejection { choice, streams } in &rejections {
            let failure = || (*streams, DeviceError::TunedKernel(Box::new(choice.clone())));
            self.rejections[choice.kernel as usize].get_or_init(failure);
        }
        drop(variants);
        if !rejections.is_empty() {
            self.wake();
        }
    }

    /// Returns the failure of the stream with this number, if a rejected kernel has stopped it.
    pub(super) fn rejection(&self, stream: u64) -> Option<&DeviceError> {
        let mut rejections = self.rejections.iter().filter_map(OnceLock::get);
        rejections.find_map(|(streams, failure)| (stream < *streams).then_some(failure))
    }

    /// Polls a condition that only a withdrawal or a rejection can make true.
    pub(super) fn poll<T>(&self, context: &Context<'_>, read: impl Fn() -> Option<T>) -> Poll<T> {
        // The condition is read under the lock, so that a concurrent change cannot be missed.
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(value) = read() {
            return Poll::Ready(value);
        }
        if !waiting.iter().any(|waker| waker.will_wake(context.waker())) {
            waiting.push(context.waker().clone());
        }
        Poll::Pending
    }

    fn wake(&self) {
        let waiting =
            std::mem::take(&mut *self.waiting.lock().unwrap_or_else(PoisonError::into_inner));
        waiting.into_iter().for_each(Waker::wake);
    }

    pub(super) fn failure(&self) -> Option<&DeviceError> {
        self.failure.get()
    }
}

impl Drop for LoadedDevice {
    fn drop(&mut self) {
        // A module is unloaded from the calling thread's context.
        self.device.make_current().ok();
    }
}

/// Compiles a module, and adds its kernels to the table.
fn load(
    ptx: &'static str,
    kernels: &mut BTreeMap<&'static str, LoadedKernel>,
) -> Result<Module, CudaError> {
    let (module, mut own) = (Module::from_ptx(ptx, &[])?, BTreeMap::new());
    for (name, parameters) in declarations(ptx) {
        let handle = module.get_function(name)?.to_raw().expose_provenance();
        let parameters = parameters.split(',').map(parameter_bytes).collect();
        own.insert(name, LoadedKernel { handle, parameters });
    }
    kernels.append(&mut own);
    Ok(module)
}

pub(super) fn kernel_names() -> impl Iterator<Item = &'static str> {
    REQUIRED_MODULES.into_iter().flat_map(declarations).map(|(name, _)| name)
}

pub(super) fn tuned_kernel_names(capability: (i32, i32)) -> impl Iterator<Item = &'static str> {
    declarations(tuned_products(capability)).map(|(name, _)| name)
}

/// Yields the name and the parameter list of each kernel in a module.
fn declarations(ptx: &'static str) -> impl Iterator<Item = (&'static str, &'static str)> {
    ptx.split(".entry ").skip(1).filter_map(|text| text.split_once(')')?.0.split_once('('))
}

/// Returns the size of a parameter that is declared as `.b8 name[N]`, or as a number of 32 or 64
/// bits.
fn parameter_bytes(declaration: &str) -> usize {
    let length = declaration.split_once('[').and_then(|(_, rest)| rest.split_once(']'));
    let scalar = if declaration.contains("64 ") { 8 } else { 4 };
    length.and_then(|(digits, _)| digits.parse().ok()).unwrap_or(scalar)
}
