//! The errors of the CUDA driver, including those that are newer than cust.
#![allow(unsafe_code)]

use std::ffi::CStr;
use std::fmt;

use crate::cuda::error::CudaError;
#[cfg(not(feature = "cuda"))]
use crate::cuda::loader::{matrixai_cuda_error_text, matrixai_cuda_unknown_code};
use crate::cuda::sys::CUresult;

// These functions are defined in `driver/forward.c`.
#[cfg(feature = "cuda")]
unsafe extern "C" {
    safe fn matrixai_cuda_unknown_code() -> std::ffi::c_int;
    safe fn matrixai_cuda_error_text(code: std::ffi::c_int) -> *const std::ffi::c_char;
}

/// A failed call of the CUDA driver. The number is the driver's own `CUresult`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DriverError(pub i32);

impl DriverError {
    pub(super) const OUT_OF_MEMORY: Self = Self(CudaError::OutOfMemory as i32);
    pub(super) const NO_DEVICE: Self = Self(CudaError::NoDevice as i32);

    /// Converts the result of a call that cust does not wrap.
    pub(super) fn check(result: CUresult) -> Result<(), Self> {
        if result == CUresult::CUDA_SUCCESS { Ok(()) } else { Err(Self::of(result as i32)) }
    }

    /// Restores the code that `forward.c` has replaced. That code is kept for each thread, so an
    /// error must be converted on the thread that made the call.
    fn of(code: i32) -> Self {
        let is_replaced = code == CudaError::UnknownError as i32;
        Self(if is_replaced { matrixai_cuda_unknown_code() } else { code })
    }

    /// Returns the usual remedy for an error that is caused by the machine's configuration.
    const fn remedy(self) -> Option<&'static str> {
        match self.0 {
            34 => Some("libcuda.so.1 must be the driver's library, and not the toolkit's stub"),
            46 => Some("check the GPU's compute mode and its processes with nvidia-smi"),
            222 => Some("upgrade the driver"),
            802 => Some("check that nvidia-fabricmanager runs, if the machine needs it"),
            803 => Some("restart the machine if the driver has been upgraded"),
            804 => Some("remove CUDA's compatibility libraries, or upgrade the driver"),
            _ => None,
        }
    }
}

impl From<CudaError> for DriverError {
    fn from(error: CudaError) -> Self {
        Self::of(error as i32)
    }
}

impl fmt::Display for DriverError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // SAFETY: The function returns a static C string for every code.
        let text = unsafe { CStr::from_ptr(matrixai_cuda_error_text(self.0)) }.to_string_lossy();
        match self.remedy() {
            Some(remedy) => write!(f, "{text} (CUDA error {}; {remedy})", self.0),
            None => write!(f, "{text} (CUDA error {})", self.0),
        }
    }
}

impl std::error::Error for DriverError {}
