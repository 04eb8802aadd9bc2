//! The value of `--device`, and the search for a GPU that passes its self-test.

use crate::trials::Trial;
use matrixai_kernels::gpu::{
    GpuDescription, OpenError,
    exact::{ComputeDevice, DeviceError, ExactGpu},
    list_gpus,
};
use std::{fmt, path::PathBuf, str::FromStr};

/// The environment variable that names a mock driver's library, which then replaces NVIDIA's.
pub const MOCK_DRIVER_ENV: &str = "MATRIXAI_MOCK_GPU";

/// The device that a user asks for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum DeviceChoice {
    /// The first GPU that passes its self-test, or else the CPU.
    #[default]
    Auto,
    Cpu,
    /// The GPU with this number of the driver.
    Cuda(u32),
}

/// A chosen device, and the GPUs that were passed over for it.
#[derive(Debug, Default)]
pub struct Selection {
    pub device: ComputeDevice,
    pub rejected: Vec<SelectionError>,
}

/// The reason why a GPU cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SelectionError {
    #[error(transparent)]
    Open(OpenError),
    #[error(
        "there is no GPU cuda:{0}; it needs NVIDIA's driver, and CUDA_VISIBLE_DEVICES must not \
         hide it"
    )]
    Missing(u32),
    /// The text is the GPU's name.
    #[error("cuda:{0} ({1}) is too old; a GPU must be of the Turing generation or later")]
    TooOld(u32, String),
    #[error("cuda:{0} has failed its self-test: {1}")]
    Failed(u32, DeviceError),
}

impl SelectionError {
    /// Returns the driver's number of the GPU, if the error is a fault of one suitable GPU.
    #[must_use]
    pub const fn faulty_gpu(&self) -> Option<u32> {
        match self {
            Self::Open(OpenError::Device(ordinal, _)) | Self::Failed(ordinal, _) => Some(*ordinal),
            Self::Open(OpenError::Driver(_)) | Self::Missing(_) | Self::TooOld(..) => None,
        }
    }
}

/// Returns the library that [`MOCK_DRIVER_ENV`] names.
#[must_use]
pub fn mock_driver() -> Option<PathBuf> {
    std::env::var_os(MOCK_DRIVER_ENV).filter(|path| !path.is_empty()).map(PathBuf::from)
}

/// Returns the GPUs that NVIDIA's driver, or the [`mock_driver`], shows to this process.
///
/// # Errors
/// Fails if a driver is installed but cannot be initialised.
pub fn visible_gpus() -> Result<Vec<GpuDescription>, SelectionError> {
    list_gpus(mock_driver().as_deref())
        .map_err(|error| SelectionError::Open(OpenError::Driver(error)))
}

/// Opens one of the [`visible_gpus`] and runs its whole self-test. The GPU will work for at most
/// the fraction `share` of the time.
///
/// # Errors
/// Fails if the GPU does, or if any of its results differs from the CPU's.
pub fn qualify(ordinal: u32, share: f64) -> Result<ExactGpu, DeviceError> {
    let gpu = ExactGpu::open(ordinal, share)?;
    Trial::self_test().iter().try_for_each(|trial| trial.compare(&gpu))?;
    Ok(gpu)
}

impl DeviceChoice {
    /// Finds the device. `share` is as in [`qualify`].
    ///
    /// # Errors
    /// Fails only if a particular GPU was asked for, and cannot be used.
    pub fn select(self, share: f64) -> Result<Selection, SelectionError> {
        let open = |gpu: &GpuDescription| {
            qualify(gpu.ordinal, share).map_err(|error| match error {
                DeviceError::Unavailable(error) => {
                    SelectionError::Open(OpenError::Device(gpu.ordinal, error))
                }
                error => SelectionError::Failed(gpu.ordinal, error),
            })
        };
        let mut rejected = Vec::new();
        let gpu = match self {
            Self::Cpu => None,
            Self::Cuda(number) => match visible_gpus()?.iter().find(|gpu| gpu.ordinal == number) {
                None => return Err(SelectionError::Missing(number)),
                Some(gpu) if gpu.is_too_old => {
                    return Err(SelectionError::TooOld(number, gpu.name.clone()));
                }
                Some(gpu) => Some(open(gpu)?),
            },
            Self::Auto => {
                let gpus = visible_gpus().map_err(|error| rejected.push(error)).unwrap_or_default();
                gpus.iter()
                    .filter(|gpu| !gpu.is_too_old)
                    .find_map(|gpu| open(gpu).map_err(|error| rejected.push(error)).ok())
            }
        };
        Ok(Selection { device: gpu.map_or(ComputeDevice::Cpu, ComputeDevice::Gpu), rejected })
    }
}

impl FromStr for DeviceChoice {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let number = text.strip_prefix("cuda:").and_then(|number| number.parse().ok());
        match text {
            "auto" => Ok(Self::Auto),
            "cpu" => Ok(Self::Cpu),
            "cuda" => Ok(Self::Cuda(0)),
            _ => number
                .map(Self::Cuda)
                .ok_or_else(|| "write auto, cpu, or cuda:N for a GPU".to_owned()),
        }
    }
}

impl fmt::Display for DeviceChoice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Auto => f.write_str("auto"),
            Self::Cpu => f.write_str("cpu"),
            Self::Cuda(number) => write!(f, "cuda:{number}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn choices_are_read_as_they_are_written() {
        for choice in [DeviceChoice::Auto, DeviceChoice::Cpu, DeviceChoice::Cuda(3)] {
            assert_eq!(choice.to_string().parse(), Ok(choice));
        }
        assert_eq!("cuda".parse(), Ok(DeviceChoice::Cuda(0)));
        assert!(
            ["", "gpu", "cuda:", "cuda:-1"]
                .iter()
                .all(|text| text.parse::<DeviceChoice>().is_err())
        );
    }
}
