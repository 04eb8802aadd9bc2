//! Maps a container's user and group IDs to those of the host (user_namespaces(7)). Root in a
//! container is never the host's root.

use crate::{blueprint::ContainerUser, error_context, tools::find_program};
use rustix::{
    process::{getegid, geteuid},
    thread::{UnshareFlags, unshare_unsafe},
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::{
    fs,
    io::{self, Read as _},
    ops::Range,
    process::{Command, Stdio},
};

/// The hidden subcommand that makes a process a container helper (`helper.rs`). The embedding
/// program must call [`crate::run`] when this is its first argument.
pub const HELPER_SUBCOMMAND: &str = "keep-container";

/// The number of user or group IDs mapped into one container.
pub(crate) const IDS_PER_CONTAINER: u32 = 65_536;
/// The host IDs that a root worker assigns to containers: the top of the range that systemd
/// reserves for containers, far above `/etc/subuid`.
const CONTAINER_HOST_IDS: Range<u32> = 0x6000_0000..0x6fff_0000;

/// The host IDs that this process can map into containers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HostIds {
    /// The process can map any host ID, because it is the host's root.
    All,
    /// Any ID, but the kernel's overlayfs does not support idmapped layers (before Linux 5.19), so
    /// all containers share one range.
    Fixed,
    /// The process's own ID, plus the ranges from `/etc/subuid` and `/etc/subgid` that start at
    /// this UID and GID.
    Subordinate(u32, u32),
    /// The process can map only its own host ID into containers.
    Own,
}

/// The mapping of one container's user and group IDs to those of the host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum IdMap {
    /// Container IDs map to a contiguous range of host IDs that starts at this ID.
    Shifted(u32),
    /// Like `Shifted`, but the layers were unpacked for exactly this range and need no idmapped
    /// mounts.
    Fixed(u32),
    /// Root maps to the worker's user. Other IDs map to the subordinate ranges that start at this
    /// UID and GID.
    Ranged(u32, u32),
    /// The container's user maps to the worker's user, and no other ID is mapped.
    Single,
}

impl HostIds {
    /// Detects which user and group IDs of the host this process may map into containers.
    pub fn detect() -> Self {
        let read = |file: &str| fs::read_to_string(file).unwrap_or_default();
        let uid = geteuid().as_raw();
        if uid == 0 {
            let whole = read("/proc/self/uid_map").split_whitespace().eq(["0", "0", "4294967295"]);
            return if whole { Self::All } else { Self::Own };
        }
        let (passwd, number) = (read("/etc/passwd"), uid.to_string());
        let name = passwd
            .lines()
            .find(|line| line.split(':').nth(2) == Some(&number))
            .and_then(|line| line.split(':').next());
        let first = |file: &str| subordinate(&read(file), &[name.unwrap_or(&number), &number]);
        let has_tools =
            ["newuidmap", "newgidmap"].into_iter().all(|tool| find_program(tool).is_some());
        first("/etc/subuid")
            .zip(first("/etc/subgid"))
            .filter(|_| has_tools)
            .map_or(Self::Own, |(uid, gid)| Self::Subordinate(uid, gid))
    }

    /// Returns the ID map for a container. `as_root` says whether the container starts as root, and
    /// `number` selects one of a root worker's ranges.
    ///
    /// A non-root worker must map the container's user to itself, or it could not read the files
    /// that the container writes.
    pub fn map(self, as_root: bool, number: u32) -> IdMap {
        match self {
            Self::All => IdMap::Shifted(
                CONTAINER_HOST_IDS.start
                    + number % (CONTAINER_HOST_IDS.len() as u32 / IDS_PER_CONTAINER)
                        * IDS_PER_CONTAINER,
            ),
            Self::Fixed => IdMap::Fixed(CONTAINER_HOST_IDS.end),
            Self::Subordinate(uid, gid) if as_root => IdMap::Ranged(uid, gid),
            Self::Subordinate(..) | Self::Own => IdMap::Single,
        }
    }
}

/// Returns the first ID of a sufficiently large range in a file of `USER:FIRST:COUNT` lines.
fn subordinate(file: &str, names: &[&str]) -> Option<u32> {
    file.lines().find_map(|line| {
        let [name, first, count] = line.trim().split(':').collect::<Vec<_>>()[..] else {
            return None;
        };
        (names.contains(&name) && count.parse::<u32>().ok()? >= IDS_PER_CONTAINER - 1)
            .then(|| first.parse().ok())?
    })
}

impl IdMap {
    /// Returns the host UID and GID that must own the files of a container user, or `None` if the
    /// worker's own files already appear as that user's.
    pub const fn on_host(self, user: &ContainerUser) -> Option<(u32, u32)> {
        match self {
            Self::Shifted(first) | Self::Fixed(first) => Some((first + user.uid, first + user.gid)),
            Self::Ranged(..) | Self::Single => None,
        }
    }

    /// Returns the name of the layer cache for this kind of map. Each kind needs its own unpacked
    /// layers, because file ownership on disk differs.
    pub(crate) const fn flavour(self) -> &'static str {
        match self {
            Self::Shifted(_) => "owned",
            Self::Fixed(_) => "fixed",
            Self::Ranged(..) => "ranged",
            Self::Single => "flat",
        }
    }

    /// Returns the OCI ID mappings, relative to the shim's namespace, for a container whose user or
    /// group has this ID.
    pub(crate) fn mappings(self, id: u32) -> Value {
        let extent = |inside: u32, outside: u32, size: u32| json!({ "containerID": inside, "hostID": outside, "size": size });
        match self {
            Self::Shifted(first) | Self::Fixed(first) => {
                json!([extent(0, first, IDS_PER_CONTAINER)])
            }
            // The kernel requires each extent to lie within one extent of the parent namespace's
            // map.
            Self::Ranged(..) => json!([extent(0, 0, 1), extent(1, 1, IDS_PER_CONTAINER - 1)]),
            Self::Single => json!([extent(id, 0, 1)]),
        }
    }

    /// Makes this process root of a new user namespace with all the IDs available to it, unless it
    /// is the host's root. The process must be single-threaded.
    pub(crate) fn enter(self) -> io::Result<()> {
        let (uid, gid) = (geteuid().as_raw(), getegid().as_raw());
        let unshare_user =
            || unshare(UnshareFlags::NEWUSER).map_err(error_context("create a user namespace"));
        match self {
            Self::Shifted(_) | Self::Fixed(_) => Ok(()),
            Self::Single => {
                unshare_user()?;
                let maps = [
                    ("setgroups", "deny".to_owned()),
                    ("uid_map", format!("0 {uid} 1")),
                    ("gid_map", format!("0 {gid} 1")),
                ];
                maps.into_iter().try_for_each(|(file, map)| {
                    fs::write(format!("/proc/self/{file}"), map).map_err(error_context(file))
                })
            }
            Self::Ranged(users, groups) => {
                // `newuidmap` and `newgidmap` must run outside the new namespace.
                let mut outside = Command::new("/proc/self/exe");
                outside
                    .args([HELPER_SUBCOMMAND, "map"])
                    .args([std::process::id(), users, groups].map(|id| id.to_string()));
                let mut outside = outside.stdin(Stdio::piped()).spawn()?;
                let unshared = unshare_user();
                let mapped = outside.wait()?.success();
                unshared.and(if mapped {
                    Ok(())
                } else {
                    Err(io::Error::other("newuidmap or newgidmap failed"))
                })
            }
        }
    }
}

/// The outside half of [`IdMap::enter`]: waits for standard input to close, then writes the ID maps
/// of `process`.
pub(crate) fn map_from_outside(process: &str, users: &str, groups: &str) -> io::Result<()> {
    io::stdin().read_to_end(&mut Vec::new())?;
    for (tool, own, first) in
        [("newuidmap", geteuid().as_raw(), users), ("newgidmap", getegid().as_raw(), groups)]
    {
        let tool = find_program(tool)
            .ok_or_else(|| io::Error::other(format!("{tool} is not installed")))?;
        let map =
            [process, "0", &own.to_string(), "1", "1", first, &(IDS_PER_CONTAINER - 1).to_string()];
        if !Command::new(&tool).args(map).status()?.success() {
            return Err(io::Error::other(format!(
                "{} refused to write the ID map",
                tool.display()
            )));
        }
    }
    Ok(())
}

/// Calls unshare(2) to move this thread into new namespaces.
///
/// # Errors
/// Fails if the kernel refuses to create the namespaces.
///
/// # Panics
/// Panics if the flags would unshare the file descriptor table.
pub fn unshare(flags: UnshareFlags) -> io::Result<()> {
    assert!(!flags.contains(UnshareFlags::FILES));
    #[expect(unsafe_code, reason = "unshare(2) has no safe wrapper")]
    // SAFETY: only unsharing the file descriptor table could harm other threads, and the assertion
    // excludes that.
    unsafe { unshare_unsafe(flags) }?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn root_in_a_container_is_never_the_hosts() {
        let file = "bob:100000:65536\nalice:1:5\nnonsense\n1000:200000:65536\n";
        assert_eq!(
            (subordinate(file, &["alice", "1000"]), subordinate(file, &["alice"])),
            (Some(200_000), None)
        );
        for number in [0, 1, 4_094, 4_095, u32::MAX] {
            let IdMap::Shifted(first) = HostIds::All.map(true, number) else {
                panic!("root shifts")
            };
            assert!(
                CONTAINER_HOST_IDS.contains(&first)
                    && CONTAINER_HOST_IDS.contains(&(first + IDS_PER_CONTAINER - 1)),
                "{first}"
            );
        }
        assert_eq!(
            HostIds::Fixed.map(true, 1),
            HostIds::Fixed.map(false, 2),
            "its layers are unpacked for one range"
        );
        let some = HostIds::Subordinate(1, 2);
        assert_eq!((some.map(true, 0), some.map(false, 0)), (IdMap::Ranged(1, 2), IdMap::Single));
    }
}
