//! Detects Intel's AMX, which a process may use only with the system's permission.

use std::sync::LazyLock;

/// Whether the CPU has AMX for 8-bit integers, and the system lets this process use it.
pub(super) fn is_available() -> bool {
    static IS_AVAILABLE: LazyLock<bool> = LazyLock::new(|| {
        /// The bits of AMX-TILE and AMX-INT8 in the extended features of CPUID.
        const FEATURES: u32 = 0b11 << 24;
        is_x86_feature_detected!("avx512vnni")
            && is_x86_feature_detected!("avx512bw")
            && std::arch::x86_64::__cpuid_count(7, 0).edx & FEATURES == FEATURES
            && crate::system::request_amx_permission()
    });
    *IS_AVAILABLE
}
