//! Whose the ids of a container are on the host (user_namespaces(7)). Root in a container is never the host's.

use crate::{blueprint::ContainerUser, doing, tools::program};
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

/// The first argument that makes a process a helper (`helper.rs`). Whatever embeds this calls [`crate::run`] when it is started with it.
pub const VERB: &str = "keep-container";

/// Ids of one container.
pub(crate) const IDS: u32 = 65_536;
/// Host ids that a root worker gives to containers: the top of what systemd leaves to them, far above `/etc/subuid`.
const OF_CONTAINERS: Range<u32> = 0x6000_0000..0x6fff_0000;

/// What this process can give to containers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HostIds {
    /// Any: it is the host's root.
    All,
    /// The same on a kernel whose overlays take no idmapped layers (before Linux 5.19), so that all containers share one range.
    Fixed,
    /// Its own, and a range that `/etc/subuid` and `/etc/subgid` give its user, from these on.
    Subordinate(u32, u32),
    /// Its own.
    Own,
}

/// How one container's ids are mapped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum IdMap {
    /// To as many of the host's, from this one on.
    Shifted(u32),
    /// The same, with layers that were unpacked for exactly these ids and need no idmapped mounts.
    Fixed(u32),
    /// Root to the worker's user, the others to his subordinate users and groups from these on.
    Ranged(u32, u32),
    /// Its user to the worker's; there are no others.
    Single,
}

impl HostIds {
    /// Looks at who this process is.
    pub fn find() -> Self {
        let read = |file: &str| fs::read_to_string(file).unwrap_or_default();
        let uid = geteuid().as_raw();
        if uid == 0 {
            let whole = read("/proc/self/uid_map").split_whitespace().eq(["0", "0", "4294967295"]);
            return if whole { Self::All } else { Self::Own };
        }
        let (passwd, number) = (read("/etc/passwd"), uid.to_string());
        let name =
            passwd.lines().find(|line| line.split(':').nth(2) == Some(&number)).and_then(|line| line.split(':').next());
        let first = |file: &str| subordinate(&read(file), &[name.unwrap_or(&number), &number]);
        let has_tools = ["newuidmap", "newgidmap"].into_iter().all(|tool| program(tool).is_some());
        first("/etc/subuid")
            .zip(first("/etc/subgid"))
            .filter(|_| has_tools)
            .map_or(Self::Own, |(uid, gid)| Self::Subordinate(uid, gid))
    }

    /// The map of a container that starts as root or does not. `number` chooses among the ranges of a root worker.
    ///
    /// A worker that is not root must be the container's user, or it could not read what that leaves.
    pub fn map(self, as_root: bool, number: u32) -> IdMap {
        match self {
            Self::All => IdMap::Shifted(OF_CONTAINERS.start + number % (OF_CONTAINERS.len() as u32 / IDS) * IDS),
            Self::Fixed => IdMap::Fixed(OF_CONTAINERS.end),
            Self::Subordinate(uid, gid) if as_root => IdMap::Ranged(uid, gid),
            Self::Subordinate(..) | Self::Own => IdMap::Single,
        }
    }
}

/// The first id of a range that is large enough, of lines `USER:FIRST:COUNT`.
fn subordinate(file: &str, names: &[&str]) -> Option<u32> {
    file.lines().find_map(|line| {
        let [name, first, count] = line.trim().split(':').collect::<Vec<_>>()[..] else { return None };
        (names.contains(&name) && count.parse::<u32>().ok()? >= IDS - 1).then(|| first.parse().ok())?
    })
}

impl IdMap {
    /// To whom the worker gives what is to be a user's; none where its own files are that user's.
    pub const fn on_host(self, user: &ContainerUser) -> Option<(u32, u32)> {
        match self {
            Self::Shifted(first) | Self::Fixed(first) => Some((first + user.uid, first + user.gid)),
            Self::Ranged(..) | Self::Single => None,
        }
    }

    /// Layers are unpacked apart for each of these names, since their owners on disk differ.
    pub(crate) const fn flavour(self) -> &'static str {
        match self {
            Self::Shifted(_) => "owned",
            Self::Fixed(_) => "fixed",
            Self::Ranged(..) => "ranged",
            Self::Single => "flat",
        }
    }

    /// The runtime's mappings within the keeper's namespace, for a container whose user or group has this id.
    pub(crate) fn mappings(self, id: u32) -> Value {
        let piece =
            |inside: u32, outside: u32, size: u32| json!({ "containerID": inside, "hostID": outside, "size": size });
        match self {
            Self::Shifted(first) | Self::Fixed(first) => json!([piece(0, first, IDS)]),
            // The kernel wants the pieces of the outer map.
            Self::Ranged(..) => json!([piece(0, 0, 1), piece(1, 1, IDS - 1)]),
            Self::Single => json!([piece(id, 0, 1)]),
        }
    }

    /// Makes this process root of a namespace with all ids that it may have, unless it is the host's root. It must have a single thread.
    pub(crate) fn enter(self) -> io::Result<()> {
        let (uid, gid) = (geteuid().as_raw(), getegid().as_raw());
        let leave_users = || leave(UnshareFlags::NEWUSER).map_err(doing("make a user namespace"));
        match self {
            Self::Shifted(_) | Self::Fixed(_) => Ok(()),
            Self::Single => {
                leave_users()?;
                let maps = [
                    ("setgroups", "deny".to_owned()),
                    ("uid_map", format!("0 {uid} 1")),
                    ("gid_map", format!("0 {gid} 1")),
                ];
                maps.into_iter()
                    .try_for_each(|(file, map)| fs::write(format!("/proc/self/{file}"), map).map_err(doing(file)))
            }
            Self::Ranged(users, groups) => {
                // The tools work only from outside.
                let mut outside = Command::new("/proc/self/exe");
                outside.args([VERB, "map"]).args([std::process::id(), users, groups].map(|id| id.to_string()));
                let mut outside = outside.stdin(Stdio::piped()).spawn()?;
                let left = leave_users();
                let mapped = outside.wait()?.success();
                left.and(if mapped { Ok(()) } else { Err(io::Error::other("newuidmap or newgidmap failed")) })
            }
        }
    }
}

/// The other half of [`IdMap::enter`]: once standard input closes, maps the ids of a process.
pub(crate) fn map_from_outside(process: &str, users: &str, groups: &str) -> io::Result<()> {
    io::stdin().read_to_end(&mut Vec::new())?;
    for (tool, own, first) in [("newuidmap", geteuid().as_raw(), users), ("newgidmap", getegid().as_raw(), groups)] {
        let tool = program(tool).ok_or_else(|| io::Error::other(format!("there is no {tool}")))?;
        let map = [process, "0", &own.to_string(), "1", "1", first, &(IDS - 1).to_string()];
        if !Command::new(&tool).args(map).status()?.success() {
            return Err(io::Error::other(format!("{} refuses", tool.display())));
        }
    }
    Ok(())
}

/// Leaves namespaces that this thread has in common with others.
pub(crate) fn leave(what: UnshareFlags) -> io::Result<()> {
    debug_assert!(!what.contains(UnshareFlags::FILES));
    #[expect(unsafe_code, reason = "the system's call has no other form")]
    // SAFETY: only descriptors that were left could harm other threads.
    unsafe { unshare_unsafe(what) }?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn root_in_a_container_is_never_the_hosts() {
        let file = "bob:100000:65536\nalice:1:5\nnonsense\n1000:200000:65536\n";
        assert_eq!((subordinate(file, &["alice", "1000"]), subordinate(file, &["alice"])), (Some(200_000), None));
        for number in [0, 1, 4_094, 4_095, u32::MAX] {
            let IdMap::Shifted(first) = HostIds::All.map(true, number) else { panic!("root shifts") };
            assert!(OF_CONTAINERS.contains(&first) && OF_CONTAINERS.contains(&(first + IDS - 1)), "{first}");
        }
        assert_eq!(HostIds::Fixed.map(true, 1), HostIds::Fixed.map(false, 2), "its layers are unpacked for one range");
        let some = HostIds::Subordinate(1, 2);
        assert_eq!((some.map(true, 0), some.map(false, 0)), (IdMap::Ranged(1, 2), IdMap::Single));
    }
}
