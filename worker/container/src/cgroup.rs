//! Mounts a container's own cgroups read-only at `/sys/fs/cgroup`. Runtimes such as the JVM size
//! their heaps by the limits that they read there.

use crate::idmap;
use std::{
    fs::{self, File},
    io,
    os::{fd::AsRawFd as _, unix::fs::symlink},
    path::Path,
};

/// The cgroup mount point on hosts and in containers.
pub(crate) const CGROUPS: &str = "/sys/fs/cgroup";
/// The staging directory, relative to the shim's current directory, that the container sees as
/// `/sys/fs/cgroup`.
pub(crate) const STAGED: &str = "cgroup";

/// The host's cgroup file system, opened before the shim mounts over it.
#[derive(Debug)]
pub(crate) struct HostCgroups(File);

impl HostCgroups {
    pub(crate) fn open() -> io::Result<Self> {
        File::open(CGROUPS).map(Self)
    }

    /// Mounts the shim's cgroups at [`STAGED`]. `worker_cgroups` is the contents of the worker's
    /// `/proc/self/cgroup`.
    pub(crate) fn stage(self, worker_cgroups: &str) -> io::Result<()> {
        fs::create_dir(STAGED)?;
        let host = Path::new("/proc/self/fd").join(self.0.as_raw_fd().to_string());
        let unified = host.join("cgroup.controllers").exists();
        let shim_cgroups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        for (controllers, group) in private_cgroups(&shim_cgroups, worker_cgroups) {
            if controllers.is_empty() != unified {
                continue;
            }
            let target = Path::new(STAGED).join(controllers);
            fs::create_dir_all(&target)?;
            // cgroup v1 has one hierarchy per set of controllers, and a symlink to it for each
            // controller in the set.
            let first = controllers.split(',').next().unwrap_or_default();
            idmap::bind_mount(&host.join(first).join(group), &target, false, None)?;
            for controller in controllers.split(',').filter(|controller| *controller != controllers)
            {
                symlink(controllers, Path::new(STAGED).join(controller))?;
            }
        }
        Ok(())
    }
}

/// Returns the names of the cgroup v1 hierarchies mounted in the staging directory. With cgroup v2
/// the list is empty, because that directory is the cgroup itself.
pub(crate) fn hierarchies(staged: &Path) -> io::Result<Vec<String>> {
    if staged.join("cgroup.controllers").exists() {
        return Ok(Vec::new());
    }
    let dirs = fs::read_dir(staged)?
        .flatten()
        .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    Ok(dirs.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect())
}

/// Returns the controllers and paths of the cgroups into which the worker moved the shim. Shared
/// cgroups are excluded, because they would expose other host processes and hold none of the
/// container's limits.
fn private_cgroups<'a>(shim_cgroups: &'a str, worker_cgroups: &str) -> Vec<(&'a str, &'a str)> {
    let own =
        shim_cgroups.lines().filter(|line| !worker_cgroups.lines().any(|shared| shared == *line));
    own.filter_map(|line| line.split_once(':')?.1.split_once(":/")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_groups_that_the_worker_does_not_share_are_shown() {
        let worker = "4:memory:/service\n2:cpu,cpuacct:/\n1:name=systemd:/service\n0::/\n";
        let shim = "4:memory:/service/programs-7/0\n2:cpu,cpuacct:/programs-7\n1:name=systemd:/\
                    service\n0::/\n";
        assert_eq!(
            private_cgroups(shim, worker),
            [("memory", "service/programs-7/0"), ("cpu,cpuacct", "programs-7")]
        );
        assert_eq!(
            private_cgroups("0::/service/programs-7/0\n", "0::/service/worker\n"),
            [("", "service/programs-7/0")]
        );
        assert_eq!(private_cgroups(worker, worker), []);
    }
}
