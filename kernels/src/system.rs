//! The two requests that the kernels make of the operating system. Neither changes a result. They
//! are not in `matrixai-platform`, because this package depends on no runtime.

#[cfg_attr(target_os = "linux", path = "system/linux.rs")]
#[cfg_attr(not(target_os = "linux"), path = "system/other.rs")]
mod implementation;

#[cfg(target_arch = "x86_64")]
pub(crate) use implementation::request_amx_permission;
pub(crate) use implementation::request_huge_pages;
