//! Transparent huge pages and the permission for AMX on Linux.
#![allow(unsafe_code)]

use std::ffi::{c_int, c_void};

/// Asks for huge pages under a table that has not been written yet.
pub(crate) fn request_huge_pages<T>(table: &[T]) {
    unsafe extern "C" {
        fn madvise(address: *mut c_void, bytes: usize, advice: c_int) -> c_int;
    }
    /// The value from the Linux headers, which is the same on every architecture that Rust
    /// supports.
    const MADV_HUGEPAGE: c_int = 14;
    /// The size of an x86-64 huge page, which is a multiple of every base page size.
    const HUGE: usize = 2 << 20;
    let range = table.as_ptr_range();
    let begin = range.start.addr().next_multiple_of(HUGE);
    let bytes = range.end.addr().saturating_sub(begin) / HUGE * HUGE;
    if bytes > 0 {
        // SAFETY: the range covers whole pages of the table, and the call does not change their
        // contents. If it fails, the table keeps small pages.
        unsafe { madvise(range.start.with_addr(begin).cast_mut().cast(), bytes, MADV_HUGEPAGE) };
    }
}

/// Asks Linux to save the tile registers of this process's threads, and returns whether it will.
#[cfg(target_arch = "x86_64")]
pub(crate) fn request_amx_permission() -> bool {
    use std::ffi::c_long;
    unsafe extern "C" {
        fn syscall(number: c_long, ...) -> c_long;
    }
    const SYS_ARCH_PRCTL: c_long = 158;
    const ARCH_REQ_XCOMP_PERM: c_long = 0x1023;
    const XFEATURE_XTILEDATA: c_long = 18;
    // SAFETY: the call takes only integers, and accesses no memory of the process.
    unsafe { syscall(SYS_ARCH_PRCTL, ARCH_REQ_XCOMP_PERM, XFEATURE_XTILEDATA) == 0 }
}
