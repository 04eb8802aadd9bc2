//! Lists the GPUs that the driver shows to this process. No context is created for that, so the
//! list takes no GPU away from other processes.
#![allow(unsafe_code)]

use std::path::Path;

use crate::cuda::CudaFlags;
use crate::cuda::device::{Device, DeviceAttribute};
use crate::cuda::sys::{CUuuid, cuDeviceGetUuid};

use super::DriverError;
use super::device::{capability, open_driver};
use super::module::TURING;

/// The setting of a GPU that says which processes may create a context on it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ComputeMode {
    /// Any number of processes can use the GPU.
    #[default]
    Shared,
    /// Only one process at a time can use the GPU.
    Exclusive,
    /// No process can use the GPU.
    Prohibited,
}

/// The driver's description of one GPU. A value that the driver does not report is empty or 0.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GpuDescription {
    /// The driver's number, as in `cuda:N`. It depends on `CUDA_VISIBLE_DEVICES` and
    /// `CUDA_DEVICE_ORDER`, and may differ from the number in `nvidia-smi`.
    pub ordinal: u32,
    pub name: String,
    pub memory_bytes: u64,
    /// The UUID as `nvidia-smi -L` prints it, beginning with `GPU-`.
    pub uuid: String,
    /// The PCI address as Linux prints it, such as `0000:81:00.0`.
    pub pci_address: String,
    pub compute_mode: ComputeMode,
    /// Whether the GPU precedes the Turing generation, so that it cannot run the kernels.
    pub is_too_old: bool,
}

impl GpuDescription {
    /// Returns the number of `gpus` that precede this one on the PCI bus. If none is hidden, that
    /// is this GPU's number in `nvidia-smi`.
    #[must_use]
    pub fn position_on_bus(&self, gpus: &[Self]) -> usize {
        let own = (&self.pci_address, self.ordinal);
        gpus.iter().filter(|other| (&other.pci_address, other.ordinal) < own).count()
    }
}

/// Returns all GPUs in the driver's order. `library` replaces this machine's driver. The list is
/// empty if there is no driver, or if this process has already opened another one.
///
/// # Errors
/// Fails if a driver is installed but cannot be initialised, for any reason other than that it has
/// no GPU.
pub fn list_gpus(library: Option<&Path>) -> Result<Vec<GpuDescription>, DriverError> {
    if !open_driver(library) {
        return Ok(Vec::new());
    }
    let count = crate::cuda::init(CudaFlags::empty()).and_then(|()| Device::num_devices());
    match count.map_err(DriverError::from) {
        Ok(count) => Ok((0..count).map(describe).collect()),
        Err(DriverError::NO_DEVICE) => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

/// Describes a GPU as far as it answers. A broken GPU thus hides no other, and its error is
/// reported when it is opened.
fn describe(ordinal: u32) -> GpuDescription {
    let Ok(device) = Device::get_device(ordinal) else {
        return GpuDescription { ordinal, ..GpuDescription::default() };
    };
    GpuDescription {
        ordinal,
        name: device.name().unwrap_or_default(),
        memory_bytes: device.total_memory().unwrap_or(0) as u64,
        uuid: uuid(device).unwrap_or_default(),
        pci_address: pci_address(device).unwrap_or_default(),
        // The numbers are those of `CUcomputemode`.
        compute_mode: match device.get_attribute(DeviceAttribute::ComputeMode) {
            Ok(2) => ComputeMode::Prohibited,
            Ok(1 | 3) => ComputeMode::Exclusive,
            _ => ComputeMode::Shared,
        },
        is_too_old: capability(device).is_ok_and(|capability| capability < TURING),
    }
}

fn uuid(device: Device) -> Option<String> {
    let mut uuid = CUuuid { bytes: [0; 16] };
    // SAFETY: The driver writes only the 16 bytes of `uuid`.
    DriverError::check(unsafe { cuDeviceGetUuid(&raw mut uuid, device.as_raw()) }).ok()?;
    let number = u128::from_be_bytes(uuid.bytes.map(|byte| byte.to_be_bytes()[0]));
    let digits = format!("{number:032x}");
    let groups = [0..8, 8..12, 12..16, 16..20, 20..32].map(|range| &digits[range]);
    Some(format!("GPU-{}", groups.join("-")))
}

fn pci_address(device: Device) -> Option<String> {
    let attribute = |which| device.get_attribute(which).ok();
    Some(format!(
        "{:04x}:{:02x}:{:02x}.0",
        attribute(DeviceAttribute::PciDomainId)?,
        attribute(DeviceAttribute::PciBusId)?,
        attribute(DeviceAttribute::PciDeviceId)?
    ))
}
