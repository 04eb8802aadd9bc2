//! A device with the kernels of language models loaded, and the ways in which it can fail.

use std::collections::BTreeMap;
use std::sync::{Mutex, OnceLock, PoisonError};
use std::task::{Context, Poll, Waker};

use crate::cuda::error::CudaError;
use crate::cuda::module::Module;

use super::launch_queue::LaunchQueues;
use crate::gpu::module::{EXACT, tuned_products};
use crate::gpu::{DriverError, device::Device};

/// The modules without which a device is useless.
const REQUIRED_MODULES: [&str; 1] = [EXACT];

/// The reason why a GPU cannot compute for a model.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DeviceError {
    /// This failure affects only the model that met it.
    #[error("the GPU has too little free memory")]
    OutOfMemory,
    /// No context could be created, as on a GPU that another process holds exclusively.
    #[error("the GPU cannot be opened: {0}")]
    Unavailable(DriverError),
    #[error("the CUDA driver reports: {0}")]
    Driver(DriverError),
    /// The text names the computation.
    #[error("the GPU gives a wrong result for {0}")]
    WrongAnswer(String),
    /// A failure of this machine that is not the GPU's, such as a lack of memory for a reward program.
    #[error("{0}")]
    Host(String),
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
    /// The tasks that wait for the device to be withdrawn.
    waiting: Mutex<Vec<Waker>>,
    /// Whether the driver has compiled the tuned products.
    pub(super) has_tuned_products: bool,
    // The modules are declared first, so that they are unloaded before the context is released.
    _modules: Vec<Module>,
    pub(super) device: Device,
}

impl LoadedDevice {
    pub(super) fn open(ordinal: u32, share: f64) -> Result<Self, DeviceError> {
        let device =
            Device::new(ordinal).map_err(|error| DeviceError::Unavailable(error.into()))?;
        let (mut modules, mut kernels) = (Vec::new(), BTreeMap::new());
        for ptx in REQUIRED_MODULES {
            modules.push(load(ptx, &mut kernels)?);
        }
        modules.extend(load(tuned_products(device.capability), &mut kernels).ok());
        let (idle_ratio, failure) = (share.recip() - 1.0, OnceLock::new());
        Ok(Self {
            kernels,
            idle_ratio,
            failure,
            waiting: Mutex::default(),
            queues: LaunchQueues::default(),
            has_tuned_products: modules.len() > REQUIRED_MODULES.len(),
            _modules: modules,
            device,
        })
    }

    /// Stops all further work on this device. The first reason is kept.
    pub(super) fn withdraw(&self, reason: DeviceError) {
        self.failure.get_or_init(|| reason);
        let waiting =
            std::mem::take(&mut *self.waiting.lock().unwrap_or_else(PoisonError::into_inner));
        waiting.into_iter().for_each(Waker::wake);
    }

    pub(super) fn poll_failure(&self, context: &Context<'_>) -> Poll<&DeviceError> {
        // The failure is read under the lock, so that a concurrent withdrawal cannot be missed.
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(failure) = self.failure() {
            return Poll::Ready(failure);
        }
        if !waiting.iter().any(|waker| waker.will_wake(context.waker())) {
            waiting.push(context.waker().clone());
        }
        Poll::Pending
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
