//! Reads this process's program and usage from `/proc`.

use super::Usage;
use std::{fs, path::PathBuf};

/// The clock ticks per second in `/proc`. Linux fixes this value for user space, regardless of the
/// kernel's tick rate.
const TICKS_PER_S: f64 = 100.0;

pub(super) fn own_program() -> PathBuf {
    "/proc/self/exe".into()
}

pub(super) fn usage() -> Usage {
    let read = |path| fs::read_to_string(path).unwrap_or_default();
    let status = read("/proc/self/status");
    let started =
        number_after(&read("/proc/stat"), "btime").zip(start_ticks(&read("/proc/self/stat")));
    Usage {
        resident_bytes: number_after(&status, "VmRSS:").map(|kib| kib * 1024),
        virtual_bytes: number_after(&status, "VmSize:").map(|kib| kib * 1024),
        threads: number_after(&status, "Threads:"),
        open_files: fs::read_dir("/proc/self/fd").ok().map(|files| files.count() as u64),
        started_s: started.map(|(boot_s, ticks)| boot_s as f64 + ticks as f64 / TICKS_PER_S),
    }
}

/// Returns the number that follows `word` on the line that starts with it.
fn number_after(text: &str, word: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(word)?.split_whitespace().next()?.parse().ok())
}

/// Returns the process start time, which is field 22 of proc_pid_stat(5). Fields are counted from
/// the end of field 2, because that field is the process name and may contain any character.
fn start_ticks(stat: &str) -> Option<u64> {
    stat.rsplit_once(')')?.1.split_whitespace().nth(19)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_with_brackets_shifts_no_field() {
        let stat = "7 (a) b (c) S 1 7 7 0 -1 4 5 0 0 0 3 4 0 0 20 0 1 0 4242 99 5";
        assert_eq!((start_ticks(stat), start_ticks("")), (Some(4242), None));
    }
}
