//! The memory of a Windows machine or a Mac.

use sysinfo::{MemoryRefreshKind, RefreshKind, System};

fn read() -> Option<System> {
    let ram = MemoryRefreshKind::nothing().with_ram();
    System::new_with_specifics(RefreshKind::nothing().with_memory(ram)).ok()
}

pub(super) fn total_bytes() -> u64 {
    read().map_or(0, |system| system.total_memory())
}

pub(super) fn free_bytes() -> u64 {
    read().map_or(0, |system| system.available_memory())
}
