//! A container's own control groups, read-only at `/sys/fs/cgroup`. Runtimes such as the JVM size their heaps by the limits that they read there.

use crate::idmap;
use std::{
    fs::{self, File},
    io,
    os::{fd::AsRawFd as _, unix::fs::symlink},
    path::Path,
};

/// Where hosts and containers have their control groups.
pub(crate) const CGROUPS: &str = "/sys/fs/cgroup";
/// The folder in the keeper's current folder that the container sees there.
pub(crate) const STAGED: &str = "cgroup";

/// The host's control groups, opened before the keeper covers them.
#[derive(Debug)]
pub(crate) struct HostGroups(File);

impl HostGroups {
    pub(crate) fn open() -> io::Result<Self> {
        File::open(CGROUPS).map(Self)
    }

    /// Mounts the keeper's groups at [`STAGED`]. `of_worker` is the worker's `/proc/self/cgroup`.
    pub(crate) fn stage(self, of_worker: &str) -> io::Result<()> {
        fs::create_dir(STAGED)?;
        let host = Path::new("/proc/self/fd").join(self.0.as_raw_fd().to_string());
        let unified = host.join("cgroup.controllers").exists();
        let of_keeper = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        for (controllers, group) in own_groups(&of_keeper, of_worker) {
            if controllers.is_empty() != unified {
                continue;
            }
            let target = Path::new(STAGED).join(controllers);
            fs::create_dir_all(&target)?;
            // Version 1 has a hierarchy for each set of controllers, and a link to it for each member of the set.
            let first = controllers.split(',').next().unwrap_or_default();
            idmap::show(&host.join(first).join(group), &target, false, None)?;
            for controller in controllers.split(',').filter(|controller| *controller != controllers) {
                symlink(controllers, Path::new(STAGED).join(controller))?;
            }
        }
        Ok(())
    }
}

/// The names of the version 1 hierarchies that are mounted in the staged folder. With version 2 that folder is the group itself.
pub(crate) fn hierarchies(staged: &Path) -> io::Result<Vec<String>> {
    if staged.join("cgroup.controllers").exists() {
        return Ok(Vec::new());
    }
    let folders = fs::read_dir(staged)?.flatten().filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    Ok(folders.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect())
}

/// The controllers and paths of the groups that the worker has moved the keeper into. A group that both share would show other processes of
/// the host, and has no limit of the container.
fn own_groups<'a>(of_keeper: &'a str, of_worker: &str) -> Vec<(&'a str, &'a str)> {
    let own = of_keeper.lines().filter(|line| !of_worker.lines().any(|shared| shared == *line));
    own.filter_map(|line| line.split_once(':')?.1.split_once(":/")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_groups_that_the_worker_does_not_share_are_shown() {
        let worker = "4:memory:/service\n2:cpu,cpuacct:/\n1:name=systemd:/service\n0::/\n";
        let keeper = "4:memory:/service/programs-7/0\n2:cpu,cpuacct:/programs-7\n1:name=systemd:/service\n0::/\n";
        assert_eq!(own_groups(keeper, worker), [("memory", "service/programs-7/0"), ("cpu,cpuacct", "programs-7")]);
        assert_eq!(own_groups("0::/service/programs-7/0\n", "0::/service/worker\n"), [("", "service/programs-7/0")]);
        assert_eq!(own_groups(worker, worker), []);
    }
}
