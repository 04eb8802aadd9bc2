//! The value of `--device`, and the search for a GPU that passes its self-test.

use crate::trials::Trial;
use matrixai_kernels::gpu::{
    GpuDescription, OpenError,
    exact::{ComputeDevice, DeviceError, ExactGpu, GPU_KERNELS_ENV, TunedKernel, Variant},
    list_gpus,
};
use std::{ffi::OsStr, fmt, path::PathBuf, str::FromStr};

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
    /// The text is the variable's value.
    #[error("{GPU_KERNELS_ENV} is `{0}`; set it to `auto` or `baseline`")]
    UnknownKernels(String),
    #[error("cuda:{0} has failed its self-test: {1}")]
    Failed(u32, DeviceError),
}

impl SelectionError {
    /// Returns the driver's number of the GPU, if the error is a fault of one suitable GPU.
    #[must_use]
    pub const fn faulty_gpu(&self) -> Option<u32> {
        match self {
            Self::Open(OpenError::Device(ordinal, _)) | Self::Failed(ordinal, _) => Some(*ordinal),
            Self::Open(OpenError::Driver(_))
            | Self::Missing(_)
            | Self::TooOld(..)
            | Self::UnknownKernels(_) => None,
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

/// Whether [`GPU_KERNELS_ENV`] allows the tuned kernels, which is the default.
///
/// # Errors
/// Fails if the variable has an unknown value.
pub fn allows_tuned_kernels() -> Result<bool, SelectionError> {
    parse_kernels(&std::env::var_os(GPU_KERNELS_ENV).unwrap_or_default())
}

fn parse_kernels(value: &OsStr) -> Result<bool, SelectionError> {
    match value.to_str() {
        Some("" | "auto") => Ok(true),
        Some("baseline") => Ok(false),
        _ => Err(SelectionError::UnknownKernels(value.display().to_string())),
    }
}

/// Opens one of the [`visible_gpus`] and runs its whole self-test. The GPU will work for at most
/// the fraction `share` of the time.
///
/// # Errors
/// Fails if the GPU does, or if any of its results differs from the CPU's even with the baseline.
pub fn qualify(ordinal: u32, share: f64, allows_tuned: bool) -> Result<ExactGpu, DeviceError> {
    let open = if allows_tuned { ExactGpu::open } else { ExactGpu::open_baseline };
    let gpu = open(ordinal, share)?;
    Trial::self_test().iter().try_for_each(|trial| pass_or_fall_back(trial, &gpu))?;
    Ok(gpu)
}

/// Runs a trial with the chosen variants, and gives up the tuned kernels if only the baseline passes.
///
/// # Errors
/// Fails like [`Trial::compare`] with the baseline.
pub fn pass_or_fall_back(trial: &Trial, gpu: &ExactGpu) -> Result<(), DeviceError> {
    let test = match trial.compare(&gpu.without_comparisons()) {
        Err(DeviceError::WrongAnswer(test)) if gpu.failure().is_none() => test,
        // The known answers have failed within the trial, and that kernel is no longer used.
        Err(DeviceError::TunedKernel(_)) => return pass_or_fall_back(trial, gpu),
        outcome => return outcome,
    };
    let is_tuned =
        |kernel: &TunedKernel| gpu.variants()[*kernel as usize].variant() == Variant::Tuned;
    let suspects =
        TunedKernel::ALL.into_iter().filter(|of| is_tuned(of) && gpu.has_run_unchecked(*of));
    let suspects: Vec<_> = suspects.collect();
    if suspects.is_empty() {
        return Err(DeviceError::WrongAnswer(test));
    }
    suspects.into_iter().for_each(|kernel| gpu.reject_tuned(kernel, &test));
    trial.compare(&gpu.without_comparisons())
}

impl DeviceChoice {
    /// Finds the device. `share` is as in [`qualify`].
    ///
    /// # Errors
    /// Fails if a particular GPU was asked for and cannot be used, or like [`allows_tuned_kernels`].
    pub fn select(self, share: f64) -> Result<Selection, SelectionError> {
        let allows_tuned = self == Self::Cpu || allows_tuned_kernels()?;
        let open = |gpu: &GpuDescription| {
            qualify(gpu.ordinal, share, allows_tuned).map_err(|error| match error {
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
    fn a_misspelt_choice_of_kernels_is_not_taken_for_the_default() {
        let parse = |value: &str| parse_kernels(value.as_ref()).ok();
        let values = ["", "auto", "baseline", "base", "tuned"];
        assert_eq!(values.map(parse), [Some(true), Some(true), Some(false), None, None]);
    }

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
