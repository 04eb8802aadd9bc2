//! What every process says of itself, under the names that Prometheus' own libraries use.

use crate::sheet::Sheet;
use rustix::{
    process::{Resource, getrlimit},
    time::{ClockId, clock_gettime},
};
use std::{fs, path::Path};

/// Ticks a second in `/proc`, which Linux fixes for programs whatever its own clock does.
const TICKS_PER_S: f64 = 100.0;

impl Sheet {
    /// The figures of this process, which is this program and keeps its data there. Reads files.
    pub fn of_process(program: &'static str, data: &Path) -> Self {
        let read = |path| fs::read_to_string(path).unwrap_or_default();
        let status = read("/proc/self/status");
        let cpu = clock_gettime(ClockId::ProcessCPUTime);
        let files = fs::read_dir("/proc/self/fd").map_or(f64::NAN, |files| files.count() as f64);
        let files_max = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        let start_s = behind(&read("/proc/stat"), "btime") + start_ticks(&read("/proc/self/stat")) / TICKS_PER_S;
        let disk = rustix::fs::statvfs(data).ok();
        let bytes = |of: fn(&rustix::fs::StatVfs) -> u64| {
            disk.as_ref().map_or(f64::NAN, |disk| of(disk) as f64 * disk.f_frsize as f64)
        };
        let mut sheet = Self::default();
        let build = [([program, env!("CARGO_PKG_VERSION")], 1.0)];
        sheet.by_two("matrixai_build_info", "1 for what runs here", ["program", "version"], build);
        for (name, help, value) in [
            ("process_cpu_seconds_total", "User and system time", cpu.tv_sec as f64 + cpu.tv_nsec as f64 / 1e9),
            ("process_resident_memory_bytes", "Resident memory", behind(&status, "VmRSS:") * 1024.0),
            ("process_virtual_memory_bytes", "Virtual memory", behind(&status, "VmSize:") * 1024.0),
            ("process_threads", "Threads", behind(&status, "Threads:")),
            ("process_open_fds", "Open files and connections", files),
            ("process_max_fds", "Most open files and connections", files_max as f64),
            ("process_start_time_seconds", "Start of the process since the Unix epoch", start_s),
            ("matrixai_disk_free_bytes", "Room on the disk of the data folder", bytes(|disk| disk.f_bavail)),
            ("matrixai_disk_size_bytes", "Size of the disk of the data folder", bytes(|disk| disk.f_blocks)),
        ] {
            sheet.one(name, help, value);
        }
        sheet
    }
}

/// The number behind the word that a line begins with.
fn behind(text: &str, word: &str) -> f64 {
    let number = text.lines().find_map(|line| line.strip_prefix(word)?.split_whitespace().next()?.parse().ok());
    number.unwrap_or(f64::NAN)
}

/// Field 22 of proc_pid_stat(5), counted from behind the second: that is a name, and may hold anything.
fn start_ticks(stat: &str) -> f64 {
    let field = stat.rsplit_once(')').and_then(|(_, rest)| rest.split_whitespace().nth(19)?.parse().ok());
    field.unwrap_or(f64::NAN)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::time::UNIX_EPOCH;

    #[test]
    fn this_process_began_lately_and_has_something_of_everything() {
        let sheet = Sheet::of_process("test", Path::new("."));
        for line in sheet.text().lines().filter(|line| !line.starts_with('#')) {
            assert!(line.rsplit(' ').next().unwrap().parse::<f64>().unwrap() > 0.0, "{line}");
        }
        let age_s = UNIX_EPOCH.elapsed().unwrap().as_secs_f64() - behind(sheet.text(), "process_start_time_seconds");
        assert!((-2.0..3_600.0).contains(&age_s), "{age_s}");
    }

    #[test]
    fn a_name_with_brackets_shifts_no_field() {
        assert_eq!(start_ticks("7 (a) b (c) S 1 7 7 0 -1 4 5 0 0 0 3 4 0 0 20 0 1 0 4242 99 5"), 4242.0);
        assert!(start_ticks("").is_nan());
    }
}
