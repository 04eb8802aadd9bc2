//! A stub for the crate that cust uses to locate the CUDA toolkit, and that fails the build if
//! there is none. No toolkit is needed, because `matrixai-kernels` provides all driver functions
//! that cust calls (`kernels/driver/forward.c`).

/// Does nothing, since no CUDA library directory is needed.
pub const fn include_cuda() {}
