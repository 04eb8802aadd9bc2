//! The metrics that every process reports about itself, under the names that the Prometheus client
//! libraries use.

use crate::metrics_page::MetricsPage;
use rustix::{
    process::{Resource, getrlimit},
    time::{ClockId, clock_gettime},
};
use std::{fs, path::Path};

/// The clock ticks per second in `/proc`. Linux fixes this value for user space, regardless of the
/// kernel's tick rate.
const TICKS_PER_S: f64 = 100.0;

impl MetricsPage {
    /// Collects the metrics of this process, given its program name and data directory. This
    /// function performs blocking file reads.
    pub fn for_process(program: &'static str, data: &Path) -> Self {
        let read = |path| fs::read_to_string(path).unwrap_or_default();
        let status = read("/proc/self/status");
        let cpu = clock_gettime(ClockId::ProcessCPUTime);
        let files = fs::read_dir("/proc/self/fd").map_or(f64::NAN, |files| files.count() as f64);
        let files_max = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        let start_s = number_after(&read("/proc/stat"), "btime")
            + start_ticks(&read("/proc/self/stat")) / TICKS_PER_S;
        let disk = rustix::fs::statvfs(data).ok();
        let bytes = |of: fn(&rustix::fs::StatVfs) -> u64| {
            disk.as_ref().map_or(f64::NAN, |disk| of(disk) as f64 * disk.f_frsize as f64)
        };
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
                cpu.tv_sec as f64 + cpu.tv_nsec as f64 / 1e9,
            ),
            (
                "process_resident_memory_bytes",
                "Resident memory",
                number_after(&status, "VmRSS:") * 1024.0,
            ),
            (
                "process_virtual_memory_bytes",
                "Virtual memory",
                number_after(&status, "VmSize:") * 1024.0,
            ),
            ("process_threads", "Threads", number_after(&status, "Threads:")),
            ("process_open_fds", "Open files and connections", files),
            ("process_max_fds", "Maximum number of open files and connections", files_max as f64),
            ("process_start_time_seconds", "Start of the process since the Unix epoch", start_s),
            (
                "matrixai_disk_free_bytes",
                "Free space on the file system of the data directory",
                bytes(|disk| disk.f_bavail),
            ),
            (
                "matrixai_disk_size_bytes",
                "Size of the file system of the data directory",
                bytes(|disk| disk.f_blocks),
            ),
        ] {
            sheet.add(name, help, value);
        }
        sheet
    }
}

/// Returns the number that follows `word` on the line that starts with it, or NaN if there is none.
fn number_after(text: &str, word: &str) -> f64 {
    let number = text
        .lines()
        .find_map(|line| line.strip_prefix(word)?.split_whitespace().next()?.parse().ok());
    number.unwrap_or(f64::NAN)
}

/// Returns the process start time, which is field 22 of proc_pid_stat(5). Fields are counted from
/// the end of field 2, because that field is the process name and may contain any character.
fn start_ticks(stat: &str) -> f64 {
    let field =
        stat.rsplit_once(')').and_then(|(_, rest)| rest.split_whitespace().nth(19)?.parse().ok());
    field.unwrap_or(f64::NAN)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::time::UNIX_EPOCH;

    #[test]
    fn process_metrics_are_positive_and_the_start_time_is_recent() {
        let sheet = MetricsPage::for_process("test", Path::new("."));
        for line in sheet.text().lines().filter(|line| !line.starts_with('#')) {
            assert!(line.rsplit(' ').next().unwrap().parse::<f64>().unwrap() > 0.0, "{line}");
        }
        let age_s = UNIX_EPOCH.elapsed().unwrap().as_secs_f64()
            - number_after(sheet.text(), "process_start_time_seconds");
        assert!((-2.0..3_600.0).contains(&age_s), "{age_s}");
    }

    #[test]
    fn a_name_with_brackets_shifts_no_field() {
        assert_eq!(
            start_ticks("7 (a) b (c) S 1 7 7 0 -1 4 5 0 0 0 3 4 0 0 20 0 1 0 4242 99 5"),
            4242.0
        );
        assert!(start_ticks("").is_nan());
    }
}
