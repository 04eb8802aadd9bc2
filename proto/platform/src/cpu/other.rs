//! The CPU's name and load on Windows and macOS.

use sysinfo::{CpuRefreshKind, RefreshKind, System};

pub(super) fn model_name() -> Option<String> {
    let names = RefreshKind::nothing().with_cpu(CpuRefreshKind::nothing());
    let system = System::new_with_specifics(names).ok()?;
    Some(system.cpus().first()?.brand().trim().to_owned()).filter(|name| !name.is_empty())
}

pub(super) fn load_average() -> Option<f64> {
    // On Windows, the library would start to sample performance counters for an estimate.
    Some(cfg!(unix).then(System::load_average)?.ok()?.one)
}
