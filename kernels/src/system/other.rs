//! Windows and macOS, where the kernels use neither huge pages nor AMX.

/// Leaves the table in small pages. Windows grants large pages only with a privilege that ordinary
/// users do not have.
pub(crate) const fn request_huge_pages<T>(_table: &[T]) {}

/// Declines AMX, which only server CPUs have. They use the VNNI kernels, which give the same bits.
#[cfg(target_arch = "x86_64")]
pub(crate) const fn request_amx_permission() -> bool {
    false
}
