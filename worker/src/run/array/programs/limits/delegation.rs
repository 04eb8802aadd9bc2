//! Finds the cgroup v2 below which a worker may limit programs. The kernel enables controllers for a
//! cgroup's children only if the cgroup itself has no processes.

use std::{
    fs, io,
    path::{Path, PathBuf},
    process,
};

/// The child cgroup into which the processes of a delegated cgroup move.
const LEAF: &str = "worker";

/// Returns the parent for the programs' cgroup: this process's own, or the nearest ancestor that can
/// delegate controllers. Only root can use an ancestor, which it needs when it shares a cgroup with its
/// shell. The search never leaves a cgroup that has its own limit or that systemd has delegated.
pub(super) fn delegating_cgroup(root: &Path, own: &str) -> io::Result<PathBuf> {
    let own = root.join(own);
    let mut refused = None;
    for group in own.ancestors().take_while(|group| group.starts_with(root)) {
        // The system's real root may have processes, so a busy root is that of a container.
        let is_exclusive = group == root || is_delegated_service(group);
        match enable_controllers(group, is_exclusive) {
            Ok(()) => return Ok(group.to_owned()),
            Err(error) => refused = refused.or(Some(error)),
        }
        let limited = |file: &str| {
            fs::read_to_string(group.join(file)).is_ok_and(|maximum| !maximum.starts_with("max"))
        };
        if is_exclusive || limited("memory.max") || limited("cpu.max") {
            break;
        }
    }
    Err(refused.unwrap_or_else(|| io::Error::other("this process has no cgroup")))
}

/// Returns whether a cgroup is that of a service with `Delegate=yes`, which systemd marks with an extended
/// attribute. A user's service manager is delegated too, but manages its cgroup itself.
fn is_delegated_service(group: &Path) -> bool {
    let name = group.file_name().unwrap_or_default().to_string_lossy();
    let is_set = |attribute| {
        let mut value = [0; 1];
        rustix::fs::getxattr(group, attribute, &mut value[..]).is_ok() && value == *b"1"
    };
    name.ends_with(".service")
        && !name.starts_with("user@")
        && ["trusted.delegate", "user.delegate"].into_iter().any(is_set)
}

/// Enables a cgroup's controllers for its children. Its processes first move to a child cgroup if this
/// process is the only one, or if the cgroup `is_exclusive` to the worker's service or container.
fn enable_controllers(group: &Path, is_exclusive: bool) -> io::Result<()> {
    let has = fs::read_to_string(group.join("cgroup.controllers"))?;
    let has = |limits: &&str| has.split_whitespace().any(|name| name == *limits);
    if !has(&"memory") {
        return Err(io::Error::other(format!(
            "memory cannot be limited below {}",
            group.display()
        )));
    }
    // A write to `cgroup.subtree_control` enables either all of the listed controllers or none.
    let wanted: Vec<String> = ["cpu", "memory", "pids"]
        .iter()
        .filter(|limits| has(limits))
        .map(|name| format!("+{name}"))
        .collect();
    let enable_controllers = || fs::write(group.join("cgroup.subtree_control"), wanted.join(" "));
    let Err(error) = enable_controllers() else { return Ok(()) };
    if error.kind() != io::ErrorKind::ResourceBusy {
        return Err(error);
    }
    let members = fs::read_to_string(group.join("cgroup.procs"))?;
    if !is_exclusive && members.trim() != process::id().to_string() {
        return Err(error);
    }
    let leaf = group.join(LEAF);
    fs::create_dir_all(&leaf)?;
    for member in members.lines() {
        // A process may have ended. If one stays behind, the last step fails.
        fs::write(leaf.join("cgroup.procs"), member).ok();
    }
    enable_controllers()
}
