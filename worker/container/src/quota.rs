//! Enforces disk quotas by polling, the only method that covers all of a container's directories on
//! any file system and without root.
//!
//! Free disk space is cheap to query, so it is polled often. Directories are scanned periodically,
//! and whenever free space has shrunk enough that a quota could be exceeded. A container can
//! overshoot by the amount that it writes between two checks.

use crate::blueprint::DiskQuota;
use rustix::fs::{AtFlags, CWD, Dir, FileType, Mode, OFlags, openat, statat, statvfs};
use std::{
    os::fd::AsFd,
    path::Path,
    time::{Duration, Instant},
};

/// The prefix of the line with which a shim reports that it killed its container for disk usage.
pub const OVER_QUOTA: &str = "over quota: ";
/// The text after [`OVER_QUOTA`] when no quota is exceeded but the host is running out of disk
/// space.
pub const DISK_FULL: &str = "the machine's disk is full";
/// The interval at which free disk space is polled.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Periodic directory scans use at most 1/N of the wall time, where N is this value. Scans
/// triggered by low free space are not limited.
const WALK_TIME_DIVISOR: u32 = 50;
const WALK_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum size in bytes charged per directory entry, because a disk can also run out of
/// inodes.
const ENTRY_BYTES: u64 = 4_096;
/// The maximum directory depth that is scanned. A deeper tree could hide data, so it counts as
/// exceeding the quota.
const DEPTH_MAX: u32 = 256;
/// The free space in bytes reserved for the worker and the host, capped at half of the initially
/// free space.
const RESERVE_BYTES: u64 = 512 << 20;
/// When free space falls below the reserve, a container that has written more than this many bytes
/// is killed. Below half the reserve every container is killed, because a scan cannot see deleted
/// files that are still open.
const HEAVY_WRITER_BYTES: u64 = 16 << 20;

/// Monitors the disk quotas of one container.
#[derive(Debug)]
pub(crate) struct QuotaMonitor<'a> {
    quotas: &'a [DiskQuota],
    disk: &'a Path,
    reserve_bytes: u64,
    /// The next directory scan happens when free space falls below this many bytes, or at
    /// `walk_at`.
    walk_below: u64,
    walk_at: Instant,
}

impl<'a> QuotaMonitor<'a> {
    /// Creates a monitor. `disk` is any directory on the file system that holds the quota
    /// directories.
    pub(crate) fn new(quotas: &'a [DiskQuota], disk: &'a Path) -> Self {
        let (free, smallest_quota) =
            (free(disk), quotas.iter().map(|quota| quota.bytes).min().unwrap_or(0));
        let reserve_bytes = RESERVE_BYTES.min(free / 2);
        Self {
            quotas,
            disk,
            reserve_bytes,
            walk_below: free.saturating_sub(smallest_quota).max(reserve_bytes),
            walk_at: Instant::now() + WALK_INTERVAL,
        }
    }

    /// Checks disk usage, and returns the reason to kill the container if there is one.
    pub(crate) fn check(&mut self) -> Option<&'a str> {
        let (free, started) = (free(self.disk), Instant::now());
        if free >= self.walk_below && started < self.walk_at {
            return None;
        }
        let (mut slack, mut written) = (u64::MAX, None);
        for quota in self.quotas {
            let used = quota.folders.iter().map(|dir| disk_usage(dir)).fold(0, u64::saturating_add);
            let Some(remaining) = quota.bytes.checked_sub(used) else {
                return Some(&quota.complaint);
            };
            (slack, written) = (slack.min(remaining), written.or(Some(used)));
        }
        if free < self.reserve_bytes / 2
            || free < self.reserve_bytes && written.is_some_and(|bytes| bytes > HEAVY_WRITER_BYTES)
        {
            return Some(DISK_FULL);
        }
        self.walk_below = free.saturating_sub(slack).max(self.reserve_bytes);
        self.walk_at = Instant::now() + WALK_INTERVAL.max(started.elapsed() * WALK_TIME_DIVISOR);
        None
    }
}

fn free(disk: &Path) -> u64 {
    statvfs(disk).map_or(u64::MAX, |disk| disk.f_bavail.saturating_mul(disk.f_frsize))
}

/// Returns the disk usage of a directory in bytes. Symlinks are not followed, and unreadable
/// entries are skipped.
pub fn disk_usage(dir: &Path) -> u64 {
    disk_usage_at(CWD, dir, 0)
}

fn disk_usage_at(parent: impl AsFd, name: impl rustix::path::Arg, depth: u32) -> u64 {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let Ok(dir) = openat(parent, name, flags, Mode::empty()) else { return 0 };
    if depth > DEPTH_MAX {
        return u64::MAX;
    }
    let entries = Dir::read_from(&dir).into_iter().flatten().map_while(Result::ok);
    let sizes =
        entries.filter(|entry| ![c".", c".."].contains(&entry.file_name())).filter_map(|entry| {
            let found = statat(&dir, entry.file_name(), AtFlags::SYMLINK_NOFOLLOW).ok()?;
            let own =
                u64::try_from(found.st_blocks).unwrap_or(0).saturating_mul(512).max(ENTRY_BYTES);
            let is_dir = FileType::from_raw_mode(found.st_mode) == FileType::Directory;
            Some(own.saturating_add(if is_dir {
                disk_usage_at(dir.as_fd(), entry.file_name(), depth + 1)
            } else {
                0
            }))
        });
    sizes.fold(0, u64::saturating_add)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn files_count_with_their_blocks_and_links_lead_nowhere() {
        let dir = tempfile::tempdir().unwrap();
        let at = dir.path();
        fs::create_dir(at.join("a")).unwrap();
        fs::write(
            at.join("a/large"),
            (0..1 << 20)
                .map(|at: u32| at.wrapping_mul(2_654_435_761).to_be_bytes()[0])
                .collect::<Vec<u8>>(),
        )
        .unwrap();
        fs::write(at.join("empty"), "").unwrap();
        std::os::unix::fs::symlink("/usr", at.join("link")).unwrap();
        let used = disk_usage(at);
        assert!((3 * ENTRY_BYTES + 1..2 << 20).contains(&used), "{used}");
        let check = |bytes| {
            let quotas = [DiskQuota {
                folders: vec![at.to_owned()],
                bytes,
                complaint: "too much".to_owned(),
            }];
            QuotaMonitor { walk_at: Instant::now(), ..QuotaMonitor::new(&quotas, at) }
                .check()
                .map(str::to_owned)
        };
        assert_eq!((check(used), check(used - 1)), (None, Some("too much".to_owned())));
        fs::create_dir_all(at.join("d/".repeat(DEPTH_MAX as usize + 1))).unwrap();
        assert_eq!(disk_usage(at), u64::MAX);
    }
}
