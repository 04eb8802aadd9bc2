//! A CUDA device and context, with all kernels loaded.
#![allow(unsafe_code)]

use std::ffi::CString;
use std::path::Path;
use std::sync::Mutex;

use crate::cuda::context::{Context, ContextFlags, CurrentContext};
use crate::cuda::device::DeviceAttribute;
use crate::cuda::error::CudaResult;
#[cfg(not(feature = "cuda"))]
use crate::cuda::loader::matrixai_cuda_open;

use super::module::Modules;

/// The driver that this process has opened, if any. A process can open only one.
static OPENED: Mutex<Option<Option<CString>>> = Mutex::new(None);

#[cfg(feature = "cuda")]
unsafe extern "C" {
    /// Loads the driver library. It is defined in `driver/forward.c`.
    fn matrixai_cuda_open(path: *const std::ffi::c_char) -> std::ffi::c_int;
}

/// Opens this machine's CUDA driver, or `library` in its place. Returns false if there is no driver
/// or a different one is already open.
pub(super) fn open_driver(library: Option<&Path>) -> bool {
    let library = library.map(|path| CString::new(path.as_os_str().as_encoded_bytes()));
    let Ok(library) = library.transpose() else { return false };
    let mut opened = OPENED.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    if let Some(before) = &*opened
        && *before != library
    {
        return false;
    }
    let path = opened.insert(library).as_ref().map_or(std::ptr::null(), |path| path.as_ptr());
    // SAFETY: `path` is null or a C string that never changes again, and the lock admits one caller
    // at a time.
    unsafe { matrixai_cuda_open(path) != 0 }
}

/// A GPU, ready to compute.
#[derive(Debug)]
pub(super) struct Device {
    /// The driver's number of this device.
    pub(super) ordinal: u32,
    pub(super) name: String,
    pub(super) memory_bytes: u64,
    /// The memory bandwidth in bytes per second, or 0 if it is unknown.
    pub(super) memory_bytes_per_s: u64,
    /// The compute capability, such as (8, 0).
    pub(super) capability: (i32, i32),
    pub(super) multiprocessors: u32,
    // The modules are declared first, so that they are unloaded before the context is destroyed.
    pub(super) modules: Modules,
    context: Context,
}

impl Device {
    pub(super) fn new(ordinal: u32) -> CudaResult<Self> {
        let device = crate::cuda::device::Device::get_device(ordinal)?;
        let (attribute, capability) = (|which| device.get_attribute(which), capability(device)?);
        let context = Context::new(device)?;
        // Block instead of spinning, so that waiting does not occupy a CPU core. Drivers that
        // cannot change this flag keep spinning.
        context.set_flags(ContextFlags::SCHED_BLOCKING_SYNC).ok();
        Ok(Self {
            ordinal,
            name: device.name()?,
            memory_bytes: device.total_memory()? as u64,
            // The memory does two transfers per cycle. The clock rate is in kHz and the bus width
            // in bits.
            memory_bytes_per_s: {
                let known = |which| attribute(which).map_or(0, |value| value.max(0) as u64);
                known(DeviceAttribute::MemoryClockRate)
                    * 2000
                    * known(DeviceAttribute::GlobalMemoryBusWidth)
                    / 8
            },
            capability,
            multiprocessors: attribute(DeviceAttribute::MultiprocessorCount)?.max(1) as u32,
            modules: Modules::load(capability)?,
            context,
        })
    }

    /// Makes this device's context current for the calling thread.
    pub(super) fn make_current(&self) -> CudaResult<()> {
        CurrentContext::set_current(&self.context)
    }
}

pub(super) fn capability(device: crate::cuda::device::Device) -> CudaResult<(i32, i32)> {
    let major = device.get_attribute(DeviceAttribute::ComputeCapabilityMajor)?;
    Ok((major, device.get_attribute(DeviceAttribute::ComputeCapabilityMinor)?))
}
