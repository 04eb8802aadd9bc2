//! Resource limits for programs, where cgroups (v1 or v2) can be created. All programs together get
//! the cores allotted to tasks, most of the memory and half of the process IDs, and each task gets
//! no more memory than its job requested. Without cgroups, programs are not limited.

mod delegation;

use super::outcome::{append_stderr, succeeded};
use crate::launcher::SIGNALLED;
use delegation::delegating_cgroup;
use matrixai_proto::v1::TaskRecord;
use std::{
    fs, io,
    path::{Path, PathBuf},
    process,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

/// The cgroup mount point.
const ROOT: &str = "/sys/fs/cgroup";
/// The name prefix of the programs' cgroup. The worker's PID follows it, and then a hyphen and a
/// number if that name is taken.
const NAME_PREFIX: &str = "programs-";
/// The CPU bandwidth period in microseconds.
const PERIOD_US: u64 = 100_000;
/// One part in this many of the machine's memory is withheld from programs.
const RESERVE_DIVISOR: u64 = 16;
/// The signal number of SIGKILL, which the OOM killer sends.
const KILL: i32 = 9;
/// The memory in bytes allowed for a launcher in addition to its program.
pub(super) const LAUNCHER_BYTES: u64 = 32 << 20;
/// The memory in bytes allowed for a launcher together with a container's shim, runtime and network
/// helper.
const CONTAINER_BYTES: u64 = 64 << 20;
const PROCESSES: &str = "pids.max";
const CPU_MAX: &str = "cpu.max";

/// The cgroup that contains all tasks' programs, if one could be created.
#[derive(Debug, Clone)]
pub(super) struct Limits(Option<Arc<ProgramsCgroup>>);

#[derive(Debug)]
struct ProgramsCgroup {
    /// The memory cgroup, in which each launcher has a child cgroup.
    memory: PathBuf,
    /// The cgroups of the other controllers, which are separate hierarchies in cgroup v1.
    others: Vec<PathBuf>,
    files: &'static Files,
    next_number: AtomicU64,
}

/// The names of the control files in one cgroup version.
#[derive(Debug)]
struct Files {
    memory: &'static str,
    unlimited: &'static str,
    /// The cgroup file that counts OOM kills in an `oom_kill N` line.
    events: &'static str,
}

const V1: Files =
    Files { memory: "memory.limit_in_bytes", unlimited: "-1", events: "memory.oom_control" };
const V2: Files = Files { memory: "memory.max", unlimited: "max", events: "memory.events" };

/// The cgroup of a launcher and its descendants. It is removed on drop if it has no processes.
#[derive(Debug)]
pub(super) struct LauncherCgroup {
    dir: PathBuf,
    /// The launcher's cgroup in the separate `pids` hierarchy, if there is one.
    pids_dir: Option<PathBuf>,
    files: &'static Files,
    /// The memory in bytes added to the limit for the launcher itself.
    own_bytes: u64,
    /// The programs' memory limit in bytes, or 0 for no limit of their own.
    bytes: u64,
    /// The number of OOM kills seen in this cgroup so far.
    oom_kills: u64,
}

/// Prepares the cgroup v2 of a process that is about to start several workers. They could not do that
/// themselves, because none of them is alone in it.
pub fn prepare_shared_cgroup() {
    let (root, own) =
        (Path::new(ROOT), fs::read_to_string("/proc/self/cgroup").unwrap_or_default());
    if let Some(group) = group_of(&own, "").filter(|_| root.join("cgroup.controllers").exists()) {
        // Each worker reports it if its programs cannot be limited.
        delegating_cgroup(root, group).ok();
    }
}

impl Limits {
    /// Creates the programs' cgroup with a limit of `cores` cores, on a machine with `ram_bytes` of
    /// memory.
    pub(super) fn new(cores: u32, ram_bytes: u64) -> Self {
        let own = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        match ProgramsCgroup::create(Path::new(ROOT), &own, cores, ram_bytes) {
            Ok(all) => Self(Some(Arc::new(all))),
            Err(error) => {
                tracing::warn!(%error, "cannot create a cgroup, so programs run without CPU, \
                    memory or process limits");
                Self(None)
            }
        }
    }

    /// Whether cgroup limits are enforced on this machine.
    pub(super) const fn are_enforced(&self) -> bool {
        self.0.is_some()
    }

    /// Moves a launcher that has no children yet into a new cgroup. `processes_max` is set for a
    /// container.
    pub(super) fn group(
        &self,
        launcher: u32,
        processes_max: Option<u32>,
    ) -> Option<LauncherCgroup> {
        let all = self.0.as_ref()?;
        let name = all.next_number.fetch_add(1, Ordering::Relaxed).to_string();
        let (dir, own_bytes) =
            (all.memory.join(&name), processes_max.map_or(LAUNCHER_BYTES, |_| CONTAINER_BYTES));
        let group = fs::create_dir(&dir).map(|()| LauncherCgroup {
            dir,
            pids_dir: None,
            files: all.files,
            own_bytes,
            bytes: 0,
            oom_kills: 0,
        });
        let joined = group.and_then(|mut group| {
            if let Some(maximum) = processes_max {
                group.pids_dir = all
                    .others
                    .iter()
                    .find(|other| other.join(PROCESSES).exists())
                    .map(|pids| pids.join(&name));
                group.pids_dir.iter().try_for_each(fs::create_dir)?;
                let limit = group.pids_dir.as_ref().unwrap_or(&group.dir).join(PROCESSES);
                if limit.exists() {
                    fs::write(limit, maximum.to_string())?;
                }
                // A container sees only its own cgroup, by whose quota runtimes size their thread pools.
                if let Ok(quota) = fs::read_to_string(all.memory.join(CPU_MAX)) {
                    fs::write(group.dir.join(CPU_MAX), quota).ok();
                }
            }
            let groups = all.others.iter().chain([&group.dir]).chain(&group.pids_dir);
            groups
                .map(|group| group.join("cgroup.procs"))
                .try_for_each(|procs| fs::write(procs, launcher.to_string()))?;
            Ok(group)
        });
        joined
            .inspect_err(|error| {
                tracing::warn!(%error, "failed to create a launcher's cgroup; its programs \
                    are not limited")
            })
            .ok()
    }
}

impl ProgramsCgroup {
    /// Creates the programs' cgroups. `own` is the contents of `/proc/self/cgroup`.
    fn create(root: &Path, own: &str, cores: u32, ram_bytes: u64) -> io::Result<Self> {
        let is_v2 = root.join("cgroup.controllers").exists();
        let create_cgroup = |limits: &str| {
            let group = group_of(own, if is_v2 { "" } else { limits });
            let group = group.ok_or_else(|| {
                io::Error::other(format!("this process has no cgroup for the {limits} controller"))
            })?;
            let parent =
                if is_v2 { delegating_cgroup(root, group)? } else { root.join(limits).join(group) };
            remove_stale(&parent)?;
            create_unused(&parent)
        };
        let memory = create_cgroup("memory")?;
        let all = if is_v2 {
            fs::write(memory.join("cgroup.subtree_control"), "+memory")?;
            // These controllers may be unavailable. A JVM ignores its container's memory limit unless
            // the container has the `cpu` controller too.
            for controller in ["+pids", "+cpu"] {
                fs::write(memory.join("cgroup.subtree_control"), controller).ok();
            }
            Self { memory, others: Vec::new(), files: &V2, next_number: AtomicU64::new(0) }
        } else {
            // The memory limit applies even if the `cpu` and `pids` cgroup controllers are
            // unavailable.
            let others = ["cpu", "pids"]
                .into_iter()
                .filter_map(|limits| create_cgroup(limits).ok())
                .collect();
            Self { memory, others, files: &V1, next_number: AtomicU64::new(0) }
        };
        if ram_bytes > 0 {
            fs::write(
                all.memory.join(all.files.memory),
                (ram_bytes - ram_bytes / RESERVE_DIVISOR).to_string(),
            )?;
        }
        let quota_us = u64::from(cores) * PERIOD_US;
        let processes = fs::read_to_string("/proc/sys/kernel/pid_max")
            .ok()
            .and_then(|max| max.trim().parse().ok());
        let processes = processes.unwrap_or(1u64 << 15) / 2;
        for dir in all.others.iter().chain([&all.memory]) {
            let limits = [
                (CPU_MAX, format!("{quota_us} {PERIOD_US}")),
                ("cpu.cfs_quota_us", quota_us.to_string()),
                (PROCESSES, processes.to_string()),
            ];
            // Each control file exists in only one of the cgroups, so write only the files that
            // exist in this one.
            for (file, value) in limits.iter().filter(|(file, _)| dir.join(file).exists()) {
                fs::write(dir.join(file), value)?;
            }
        }
        Ok(all)
    }
}

impl Drop for ProgramsCgroup {
    fn drop(&mut self) {
        for dir in self.others.iter().chain([&self.memory]) {
            // If processes remain, they exit with the worker and the empty cgroup is left behind.
            fs::remove_dir(dir).ok();
        }
    }
}

impl LauncherCgroup {
    /// Sets the memory limit for the programs that the launcher starts from now on.
    pub(super) fn set_memory_limit(&mut self, bytes: u64) {
        if bytes == self.bytes {
            return;
        }
        let limit = if bytes == 0 {
            self.files.unlimited.to_owned()
        } else {
            (bytes + self.own_bytes).to_string()
        };
        match fs::write(self.dir.join(self.files.memory), limit) {
            Ok(()) => {
                self.bytes = bytes;
                // Disable swap, or the excess would only be swapped out. Not every system has the
                // control file.
                let swap = self.dir.join("memory.swap.max");
                if swap.exists() {
                    fs::write(swap, if bytes == 0 { "max" } else { "0" }).ok();
                }
            }
            Err(error) => tracing::warn!(%error, "failed to set a program's memory limit"),
        }
    }

    /// Marks a task as failed if any of its processes was OOM-killed, whatever its exit status.
    /// Only tasks that failed or used at least half of their limit are checked, because the next
    /// task may already be running.
    pub(super) fn check_oom(&mut self, record: &mut TaskRecord) {
        let near_limit = self.bytes > 0 && record.peak_kib << 10 >= self.bytes / 2;
        if succeeded(record) && !near_limit {
            return;
        }
        let oom_kill_count = oom_kill_count(
            &fs::read_to_string(self.dir.join(self.files.events)).unwrap_or_default(),
        );
        if oom_kill_count > std::mem::replace(&mut self.oom_kills, oom_kill_count) {
            let maximum = match self.bytes >> 20 {
                0 => "was available".to_owned(),
                mib => format!("the {mib} MiB that its job asks for"),
            };
            append_stderr(
                record,
                &format!("killed by the system: it needed more memory than {maximum}"),
            );
            if succeeded(record) {
                (record.end, record.code) = (SIGNALLED.to_owned(), KILL);
            }
        }
    }
}

impl Drop for LauncherCgroup {
    fn drop(&mut self) {
        for dir in self.pids_dir.iter().chain([&self.dir]) {
            if let Err(error) = fs::remove_dir(dir) {
                tracing::debug!(%error, group = %dir.display(), "failed to remove a cgroup");
            }
        }
    }
}

/// Returns a process's cgroup path for a controller, relative to the hierarchy's root. cgroup v2
/// has a single hierarchy with an empty controller name.
fn group_of<'a>(own: &'a str, limits: &str) -> Option<&'a str> {
    let mut groups = own.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
    groups
        .find(|(names, _)| names.split(',').any(|name| name == limits))
        .map(|(_, path)| path.trim_start_matches('/'))
}

/// Creates a cgroup for this process's programs. A leftover cgroup may have the same PID in its
/// name, because PIDs are reused and a worker re-executes itself if its disk is full at start-up.
fn create_unused(parent: &Path) -> io::Result<PathBuf> {
    let name = format!("{NAME_PREFIX}{}", process::id());
    let (mut dir, mut taken) = (parent.join(&name), 0u64);
    while dir.exists() {
        taken += 1;
        dir = parent.join(format!("{name}-{taken}"));
    }
    fs::create_dir(&dir)?;
    Ok(dir)
}

/// Removes the cgroups left behind by workers that were killed.
fn remove_stale(parent: &Path) -> io::Result<()> {
    let dirs = |at: &Path| {
        Ok::<_, io::Error>(fs::read_dir(at)?.flatten().filter(|entry| entry.path().is_dir()))
    };
    let gone = |name: &str| {
        name.strip_prefix(NAME_PREFIX)
            .and_then(|rest| rest.split('-').next())
            .is_some_and(|worker| !Path::new("/proc").join(worker).exists())
    };
    for stale in dirs(parent)?.filter(|entry| gone(&entry.file_name().to_string_lossy())) {
        dirs(&stale.path())?.for_each(|launcher| drop(fs::remove_dir(launcher.path())));
        // A cgroup that still has processes cannot be removed.
        fs::remove_dir(stale.path()).ok();
    }
    Ok(())
}

fn oom_kill_count(events: &str) -> u64 {
    let count = events.lines().find_map(|line| line.strip_prefix("oom_kill ")?.trim().parse().ok());
    count.unwrap_or(0)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::launcher::EXITED;

    /// Creates a fake cgroup file system with these directories.
    fn system(dirs: &[&str]) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        dirs.iter().for_each(|dir| fs::create_dir_all(root.path().join(dir)).unwrap());
        root
    }

    fn read_file(dir: &Path, file: &str) -> String {
        fs::read_to_string(dir.join(file)).unwrap()
    }

    #[test]
    fn cgroup_v1_uses_separate_hierarchies() {
        let root = system(&["memory/a/b/programs-9999999/7", "cpu/c", "pids"]);
        let own = "4:memory:/a/b\n2:cpuacct,cpu:/c\n1:name=systemd:/\n0::/\n";
        let all = ProgramsCgroup::create(root.path(), own, 3, 1_600).unwrap();
        assert!(
            all.memory.starts_with(root.path().join("memory/a/b")) && all.others.len() == 1,
            "{all:?}"
        );
        assert_eq!(read_file(&all.memory, "memory.limit_in_bytes"), "1500");
        assert!(
            !root.path().join("memory/a/b/programs-9999999").exists(),
            "a stale cgroup is removed"
        );
        let limits = Limits(Some(Arc::new(all)));
        let mut group = limits.group(77, None).unwrap();
        assert_eq!(read_file(&group.dir, "cgroup.procs"), "77");
        group.set_memory_limit(1 << 20);
        assert_eq!(read_file(&group.dir, "memory.limit_in_bytes"), (33u64 << 20).to_string());
        group.set_memory_limit(0);
        assert_eq!(read_file(&group.dir, "memory.limit_in_bytes"), "-1");
    }

    #[test]
    fn a_worker_that_finds_its_earlier_cgroup_still_limits_programs() {
        let earlier = format!("memory/programs-{}/0", process::id());
        let root = system(&[&earlier, "memory/programs-9999999-1/0"]);
        let all = ProgramsCgroup::create(root.path(), "4:memory:/\n", 3, 1_600).unwrap();
        let limits = Limits(Some(Arc::new(all)));
        let group = limits.group(77, None).unwrap();
        assert_eq!(read_file(group.dir.parent().unwrap(), "memory.limit_in_bytes"), "1500");
        assert_eq!(read_file(&group.dir, "cgroup.procs"), "77");

        // Another worker removes such a cgroup only after its process has ended.
        let empty = create_unused(&root.path().join("memory")).unwrap();
        remove_stale(&root.path().join("memory")).unwrap();
        assert!(empty.exists());
        assert!(!root.path().join("memory/programs-9999999-1").exists());
    }

    #[test]
    fn cgroup_v2_has_all_limits_in_one_hierarchy() {
        let root = system(&["service", "user/session"]);
        let has = |group: &str, controllers: &str| {
            fs::write(root.path().join(group).join("cgroup.controllers"), controllers).unwrap();
        };
        has("", "cpu memory pids");
        has("service", "cpuset cpu memory pids");
        let all = ProgramsCgroup::create(root.path(), "0::/service\n", 3, 1_600).unwrap();
        assert_eq!(
            read_file(&root.path().join("service"), "cgroup.subtree_control"),
            "+cpu +memory +pids"
        );

        // An ancestor cgroup is used if the user's session lacks a controller, unless that would
        // escape a limit.
        has("user", "memory pids");
        has("user/session", "pids");
        let parent = ProgramsCgroup::create(root.path(), "0::/user/session\n", 3, 1_600).unwrap();
        assert!(parent.memory.starts_with(root.path().join("user")), "{parent:?}");
        assert_eq!(read_file(&root.path().join("user"), "cgroup.subtree_control"), "+memory +pids");
        fs::write(root.path().join("user/session/memory.max"), "500\n").unwrap();
        assert!(ProgramsCgroup::create(root.path(), "0::/user/session\n", 3, 1_600).is_err());
        assert_eq!(
            (read_file(&all.memory, "memory.max"), all.others.len()),
            ("1500".to_owned(), 0)
        );
        assert!(
            ProgramsCgroup::create(root.path(), "4:memory:/\n", 3, 0).is_err(),
            "the process has no v2 cgroup"
        );
    }

    #[test]
    fn a_container_sees_the_cpu_quota_of_all_programs() {
        let root = system(&["service"]);
        for group in ["", "service"] {
            fs::write(root.path().join(group).join("cgroup.controllers"), "cpu memory").unwrap();
        }
        let all = ProgramsCgroup::create(root.path(), "0::/service\n", 3, 1_600).unwrap();
        assert_eq!(read_file(&all.memory, "cgroup.subtree_control"), "+cpu", "the last write");
        // The kernel would have created this file, and `create` would have filled it.
        fs::write(all.memory.join(CPU_MAX), "300000 100000").unwrap();
        let container = Limits(Some(Arc::new(all))).group(77, Some(4_096)).unwrap();
        assert_eq!(read_file(&container.dir, CPU_MAX), "300000 100000");
    }

    #[test]
    fn an_oom_kill_is_reported_once() {
        let root = system(&["1"]);
        let mut group = LauncherCgroup {
            dir: root.path().join("1"),
            pids_dir: None,
            own_bytes: 0,
            files: &V2,
            bytes: 64 << 20,
            oom_kills: 0,
        };
        let stderr_after_check = |group: &mut LauncherCgroup| {
            let mut record = TaskRecord::default();
            group.check_oom(&mut record);
            String::from_utf8(record.stderr).unwrap()
        };
        assert_eq!(stderr_after_check(&mut group), "");
        fs::write(group.dir.join("memory.events"), "oom 2\noom_kill 1\n").unwrap();
        assert!(stderr_after_check(&mut group).contains("more memory than the 64 MiB"));
        assert_eq!(stderr_after_check(&mut group), "");

        // A shell may exit successfully after its child was OOM-killed.
        fs::write(group.dir.join("memory.events"), "oom 3\noom_kill 2\n").unwrap();
        let mut shell =
            TaskRecord { end: EXITED.to_owned(), peak_kib: 1 << 10, ..TaskRecord::default() };
        group.check_oom(&mut shell);
        assert!(succeeded(&shell), "the OOM kill belonged to another task");
        shell.peak_kib = 60 << 10;
        group.check_oom(&mut shell);
        assert_eq!((shell.end.as_str(), shell.code), (SIGNALLED, KILL));
    }
}
