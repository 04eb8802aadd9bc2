//! What a container has written, by looking: the one way that covers all its folders, on any file system and without root.
//!
//! The disk's free room is cheap to ask, so that is watched, and folders are gone through only when it has shrunk enough to matter, and now
//! and then. A quota can be exceeded by what is written between two looks.

use crate::blueprint::DiskQuota;
use rustix::fs::{AtFlags, CWD, Dir, FileType, Mode, OFlags, openat, statat, statvfs};
use std::{
    os::fd::AsFd,
    path::Path,
    time::{Duration, Instant},
};

/// How the line begins in which a keeper says that it has ended its container for this.
pub const OVER_QUOTA: &str = "over quota: ";
/// The rest of that line when no quota is exceeded, but the host is running out of room.
pub const DISK_FULL: &str = "the machine's disk is full";
/// How often the free room is asked.
pub(crate) const LOOK_EVERY: Duration = Duration::from_millis(50);
/// Folders are gone through for at most one part in so many of the time, unless the free room says that they must be.
const WALKING_PART: u32 = 50;
const WALK_EVERY: Duration = Duration::from_secs(1);
/// What each file counts at least, bytes: a disk also runs out of inodes.
const ENTRY_BYTES: u64 = 4_096;
/// Folders within each other that are looked into. Deeper ones could hide anything, and count as too much.
const DEPTH_MAX: u32 = 256;
/// What is left to the worker and the host, bytes, or half of what there was.
const LEFT_BYTES: u64 = 512 << 20;
/// Below that a container is ended that has written so much, bytes; below half of it any, since a removed file that is still open is in no folder.
const MUCH_BYTES: u64 = 16 << 20;

/// Follows the quotas of one container.
#[derive(Debug)]
pub(crate) struct Watchman<'a> {
    quotas: &'a [DiskQuota],
    disk: &'a Path,
    left_bytes: u64,
    /// Folders are gone through when less is free, bytes, or at this time.
    walk_below: u64,
    walk_at: Instant,
}

impl<'a> Watchman<'a> {
    /// `disk`: a folder on the file system that they are on.
    pub(crate) fn new(quotas: &'a [DiskQuota], disk: &'a Path) -> Self {
        let (free, least) = (free(disk), quotas.iter().map(|quota| quota.bytes).min().unwrap_or(0));
        let left_bytes = LEFT_BYTES.min(free / 2);
        Self {
            quotas,
            disk,
            left_bytes,
            walk_below: free.saturating_sub(least).max(left_bytes),
            walk_at: Instant::now() + WALK_EVERY,
        }
    }

    /// Why the container must end, if it must.
    pub(crate) fn look(&mut self) -> Option<&'a str> {
        let (free, began) = (free(self.disk), Instant::now());
        if free >= self.walk_below && began < self.walk_at {
            return None;
        }
        let (mut slack, mut written) = (u64::MAX, None);
        for quota in self.quotas {
            let used = quota.folders.iter().map(|folder| bytes_of(folder)).fold(0, u64::saturating_add);
            let Some(left) = quota.bytes.checked_sub(used) else { return Some(&quota.complaint) };
            (slack, written) = (slack.min(left), written.or(Some(used)));
        }
        if free < self.left_bytes / 2 || free < self.left_bytes && written.is_some_and(|bytes| bytes > MUCH_BYTES) {
            return Some(DISK_FULL);
        }
        self.walk_below = free.saturating_sub(slack).max(self.left_bytes);
        self.walk_at = Instant::now() + WALK_EVERY.max(began.elapsed() * WALKING_PART);
        None
    }
}

fn free(disk: &Path) -> u64 {
    statvfs(disk).map_or(u64::MAX, |disk| disk.f_bavail.saturating_mul(disk.f_frsize))
}

/// What a folder takes on its disk, bytes. Links are not followed, and what cannot be read is left out.
pub fn bytes_of(folder: &Path) -> u64 {
    within(CWD, folder, 0)
}

fn within(parent: impl AsFd, name: impl rustix::path::Arg, depth: u32) -> u64 {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let Ok(folder) = openat(parent, name, flags, Mode::empty()) else { return 0 };
    if depth > DEPTH_MAX {
        return u64::MAX;
    }
    let entries = Dir::read_from(&folder).into_iter().flatten().map_while(Result::ok);
    let sizes = entries.filter(|entry| ![c".", c".."].contains(&entry.file_name())).filter_map(|entry| {
        let found = statat(&folder, entry.file_name(), AtFlags::SYMLINK_NOFOLLOW).ok()?;
        let own = u64::try_from(found.st_blocks).unwrap_or(0).saturating_mul(512).max(ENTRY_BYTES);
        let is_folder = FileType::from_raw_mode(found.st_mode) == FileType::Directory;
        Some(own.saturating_add(if is_folder { within(folder.as_fd(), entry.file_name(), depth + 1) } else { 0 }))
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
        let folder = tempfile::tempdir().unwrap();
        let at = folder.path();
        fs::create_dir(at.join("a")).unwrap();
        fs::write(
            at.join("a/large"),
            (0..1 << 20).map(|at: u32| at.wrapping_mul(2_654_435_761).to_be_bytes()[0]).collect::<Vec<u8>>(),
        )
        .unwrap();
        fs::write(at.join("empty"), "").unwrap();
        std::os::unix::fs::symlink("/usr", at.join("link")).unwrap();
        let used = bytes_of(at);
        assert!((3 * ENTRY_BYTES + 1..2 << 20).contains(&used), "{used}");
        let look = |bytes| {
            let quotas = [DiskQuota { folders: vec![at.to_owned()], bytes, complaint: "too much".to_owned() }];
            Watchman { walk_at: Instant::now(), ..Watchman::new(&quotas, at) }.look().map(str::to_owned)
        };
        assert_eq!((look(used), look(used - 1)), (None, Some("too much".to_owned())));
        fs::create_dir_all(at.join("d/".repeat(DEPTH_MAX as usize + 1))).unwrap();
        assert_eq!(bytes_of(at), u64::MAX);
    }
}
