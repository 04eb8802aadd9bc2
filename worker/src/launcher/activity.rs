//! Measures the network traffic and the file writes of a workspace from inside its container.

use std::{
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

/// The maximum number of entries that one search for changes examines.
const ENTRIES_MAX: usize = 1_000_000;
/// The directories whose entries change without any write by the task.
const VIRTUAL_DIRS: [&str; 3] = ["/proc", "/sys", "/dev"];

/// Returns the bytes that all interfaces of this network namespace have received and sent.
pub(super) fn traffic_bytes() -> u64 {
    parse_traffic(&fs::read_to_string("/proc/net/dev").unwrap_or_default())
}

/// Adds up the first and the ninth counter of each interface in `/proc/net/dev` (proc_net(5)).
fn parse_traffic(table: &str) -> u64 {
    let counters = table.lines().filter_map(|line| Some(line.rsplit_once(':')?.1));
    counters
        .flat_map(|line| line.split_whitespace().step_by(8).flat_map(str::parse::<u64>))
        .fold(0, u64::saturating_add)
}

/// Returns the time since anything below these directories was written, created, renamed or
/// deleted. It goes by status change times, which programs cannot set, and follows no symlink.
pub(super) fn time_since_last_write(dirs: &[PathBuf], now: SystemTime) -> Duration {
    let (mut pending, mut newest, mut examined) = (dirs.to_vec(), Duration::ZERO, 0);
    while let Some(path) = pending.pop().filter(|_| examined < ENTRIES_MAX) {
        examined += 1;
        let is_virtual = VIRTUAL_DIRS.iter().any(|dir| Path::new(dir) == path);
        let Some(found) = fs::symlink_metadata(&path).ok().filter(|_| !is_virtual) else {
            continue;
        };
        let (seconds, nanos) = (found.ctime().try_into(), found.ctime_nsec().try_into());
        newest = newest.max(Duration::new(seconds.unwrap_or(0), nanos.unwrap_or(0)));
        if found.is_dir() {
            let entries = fs::read_dir(&path).into_iter().flatten().flatten();
            pending.extend(entries.take(ENTRIES_MAX).map(|entry| entry.path()));
        }
    }
    now.duration_since(UNIX_EPOCH).unwrap_or_default().saturating_sub(newest)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn traffic_is_the_sum_of_received_and_sent_bytes() {
        let table = "Inter-|   Receive |  Transmit\n face |bytes packets|bytes packets\n    \
                     lo: 100 1 0 0 0 0 0 0 100 1 0 0 0 0 0 0\n  \
                     eth0:5000 9 0 0 0 0 0 0 30 2 0 0 0 0 0 0\n";
        assert_eq!(parse_traffic(table), 5_230);
    }

    #[test]
    fn a_write_counts_whatever_modification_time_the_file_gets() {
        let dir = tempfile::tempdir().unwrap();
        let (dirs, path) = ([dir.path().to_owned()], dir.path().join("deep/download"));
        fs::create_dir(dir.path().join("deep")).unwrap();
        fs::File::create(&path).unwrap().set_modified(UNIX_EPOCH).unwrap();
        let found = fs::metadata(&path).unwrap();
        let changed = UNIX_EPOCH + Duration::new(found.ctime() as u64, found.ctime_nsec() as u32);
        let hour = Duration::from_secs(3_600);
        assert_eq!(time_since_last_write(&dirs, changed + hour), hour);
        assert!(time_since_last_write(&[], changed) > hour, "nothing was written");
    }
}
