//! Detects Intel's AMX, which a process may use only with the system's permission.
#![allow(unsafe_code)]

use std::sync::LazyLock;

/// Whether the CPU has AMX for 8-bit integers, and the system lets this process use it.
pub(super) fn is_available() -> bool {
    static IS_AVAILABLE: LazyLock<bool> = LazyLock::new(|| {
        /// The bits of AMX-TILE and AMX-INT8 in the extended features of CPUID.
        const FEATURES: u32 = 0b11 << 24;
        is_x86_feature_detected!("avx512vnni")
            && is_x86_feature_detected!("avx512bw")
            && std::arch::x86_64::__cpuid_count(7, 0).edx & FEATURES == FEATURES
            && request_permission()
    });
    *IS_AVAILABLE
}

/// Asks Linux to save the tile registers of this process's threads.
#[cfg(target_os = "linux")]
fn request_permission() -> bool {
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

#[cfg(not(target_os = "linux"))]
const fn request_permission() -> bool {
    false
}
