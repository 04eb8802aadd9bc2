//! The metrics that every process reports about itself, under the names that the Prometheus client
//! libraries use.

use crate::metrics_page::MetricsPage;
use matrixai_platform::{cpu, fs, process};
use std::path::Path;

impl MetricsPage {
    /// Collects the metrics of this process, given its program name and data directory. This
    /// function performs blocking file reads.
    pub fn for_process(program: &'static str, data: &Path) -> Self {
        let (usage, disk) = (process::usage(), fs::disk_space(data).ok());
        let known = |value: Option<u64>| value.map_or(f64::NAN, |value| value as f64);
        let files_max = process::open_files_max().unwrap_or(u64::MAX);
        let start_s = usage.started_s.unwrap_or(f64::NAN);
        let mut sheet = Self::default();
        let build = [([program, env!("CARGO_PKG_VERSION")], 1.0)];
        sheet.add_with_two_labels(
            "matrixai_build_info",
            "Always 1, labelled with the program and its version",
            ["program", "version"],
            build,
        );
        for (name, help, value) in [
            (
                "process_cpu_seconds_total",
                "User and system time",
                cpu::process_time().as_secs_f64(),
            ),
            ("process_resident_memory_bytes", "Resident memory", known(usage.resident_bytes)),
            ("process_virtual_memory_bytes", "Virtual memory", known(usage.virtual_bytes)),
            ("process_threads", "Threads", known(usage.threads)),
            ("process_open_fds", "Open files and connections", known(usage.open_files)),
            ("process_max_fds", "Maximum number of open files and connections", files_max as f64),
            ("process_start_time_seconds", "Start of the process since the Unix epoch", start_s),
            (
                "matrixai_disk_free_bytes",
                "Free space on the file system of the data directory",
                known(disk.map(|disk| disk.free)),
            ),
            (
                "matrixai_disk_size_bytes",
                "Size of the file system of the data directory",
                known(disk.map(|disk| disk.total)),
            ),
        ] {
            sheet.add(name, help, value);
        }
        sheet
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn process_metrics_are_positive() {
        let sheet = MetricsPage::for_process("test", Path::new("."));
        for line in sheet.text().lines().filter(|line| !line.starts_with('#')) {
            assert!(line.rsplit(' ').next().unwrap().parse::<f64>().unwrap() > 0.0, "{line}");
        }
    }
}
