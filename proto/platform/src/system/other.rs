//! The name and the kernel's version on Windows and macOS.

use sysinfo::System;

pub(super) fn name_and_kernel() -> (Option<String>, Option<String>) {
    (System::long_os_version().ok(), System::kernel_version().ok())
}
