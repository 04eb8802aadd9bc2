//! What programs may take of the machine, where control groups can be made for them (cgroups(7), of either version): all together
//! the cores that tasks have here, most of the memory and half of the processes; and each no more memory than its job asked
//! for. Elsewhere nothing limits them.

use super::outcome::{remark, succeeded};
use crate::launcher::SIGNALLED;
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

/// Where the system has its control groups.
const ROOT: &str = "/sys/fs/cgroup";
/// How the groups of programs are called, in front of the worker's number.
const NAME: &str = "programs-";
/// Programs have all cores in periods of so many microseconds.
const PERIOD_US: u64 = 100_000;
/// One part in so many of the machine's memory is never theirs.
const LEFT: u64 = 16;
/// The signal by which the system ends programs for want of memory.
const KILL: i32 = 9;
/// What a launcher takes beside its program, bytes.
pub(super) const LAUNCHER_BYTES: u64 = 32 << 20;
/// The same with the keeper, the runtime and the network of a container.
const CONTAINER_BYTES: u64 = 64 << 20;
const PROCESSES: &str = "pids.max";

/// The group of all programs, if there is one.
#[derive(Debug, Clone)]
pub(super) struct Limits(Option<Arc<All>>);

#[derive(Debug)]
struct All {
    /// The folder of the group that limits memory, in which each launcher has one of its own.
    memory: PathBuf,
    /// Folders of what else is limited, where that is kept apart.
    others: Vec<PathBuf>,
    files: &'static Files,
    made: AtomicU64,
}

/// How the two versions call things.
#[derive(Debug)]
struct Files {
    memory: &'static str,
    unlimited: &'static str,
    /// Has a line `oom_kill N`.
    events: &'static str,
}

const FIRST: Files = Files { memory: "memory.limit_in_bytes", unlimited: "-1", events: "memory.oom_control" };
const SECOND: Files = Files { memory: "memory.max", unlimited: "max", events: "memory.events" };

/// A launcher's group, with all that it starts. Removed when this is dropped, if nothing of it runs any more.
#[derive(Debug)]
pub(super) struct Group {
    folder: PathBuf,
    /// Where its processes are counted, if that is elsewhere.
    counted: Option<PathBuf>,
    files: &'static Files,
    /// What it takes beside its programs, bytes.
    own_bytes: u64,
    /// What its programs may have, bytes; 0: no limit of their own.
    bytes: u64,
    /// Programs of it that the system has ended for want of memory.
    killed: u64,
}

impl Limits {
    /// For so many cores, on a machine with so much memory.
    pub(super) fn new(cores: u32, ram_bytes: u64) -> Self {
        let own = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        match All::make(Path::new(ROOT), &own, cores, ram_bytes) {
            Ok(all) => Self(Some(Arc::new(all))),
            Err(error) => {
                tracing::warn!(%error, "no control group can be made here: programs may take what they get");
                Self(None)
            }
        }
    }

    /// Whether anything limits programs here.
    pub(super) const fn hold(&self) -> bool {
        self.0.is_some()
    }

    /// A group for a process that has started nothing yet. `processes_max`: of a container.
    pub(super) fn group(&self, launcher: u32, processes_max: Option<u32>) -> Option<Group> {
        let all = self.0.as_ref()?;
        let name = all.made.fetch_add(1, Ordering::Relaxed).to_string();
        let (folder, own_bytes) = (all.memory.join(&name), processes_max.map_or(LAUNCHER_BYTES, |_| CONTAINER_BYTES));
        let group = fs::create_dir(&folder).map(|()| Group {
            folder,
            counted: None,
            files: all.files,
            own_bytes,
            bytes: 0,
            killed: 0,
        });
        let joined = group.and_then(|mut group| {
            if let Some(most) = processes_max {
                group.counted =
                    all.others.iter().find(|other| other.join(PROCESSES).exists()).map(|pids| pids.join(&name));
                group.counted.iter().try_for_each(fs::create_dir)?;
                let limit = group.counted.as_ref().unwrap_or(&group.folder).join(PROCESSES);
                if limit.exists() {
                    fs::write(limit, most.to_string())?;
                }
            }
            let groups = all.others.iter().chain([&group.folder]).chain(&group.counted);
            groups
                .map(|group| group.join("cgroup.procs"))
                .try_for_each(|procs| fs::write(procs, launcher.to_string()))?;
            Ok(group)
        });
        joined.inspect_err(|error| tracing::warn!(%error, "a program is not limited")).ok()
    }
}

impl All {
    /// `own`: the groups of this process, as `/proc/self/cgroup` lists them.
    fn make(root: &Path, own: &str, cores: u32, ram_bytes: u64) -> io::Result<Self> {
        let second = root.join("cgroup.controllers").exists();
        let name = format!("{NAME}{}", process::id());
        let made = |limits: &str| {
            let group = group_of(own, if second { "" } else { limits });
            let group = group.ok_or_else(|| io::Error::other(format!("this process has no group for {limits}")))?;
            let above = if second { passing(root, group)? } else { root.join(limits).join(group) };
            clear(&above)?;
            let folder = above.join(&name);
            fs::create_dir(&folder)?;
            Ok::<_, io::Error>(folder)
        };
        let memory = made("memory")?;
        let all = if second {
            fs::write(memory.join("cgroup.subtree_control"), "+memory")?;
            // Not every group may count processes.
            fs::write(memory.join("cgroup.subtree_control"), "+memory +pids").ok();
            Self { memory, others: Vec::new(), files: &SECOND, made: AtomicU64::new(0) }
        } else {
            // Without these the memory is limited all the same.
            let others = ["cpu", "pids"].into_iter().filter_map(|limits| made(limits).ok()).collect();
            Self { memory, others, files: &FIRST, made: AtomicU64::new(0) }
        };
        if ram_bytes > 0 {
            fs::write(all.memory.join(all.files.memory), (ram_bytes - ram_bytes / LEFT).to_string())?;
        }
        let quota_us = u64::from(cores) * PERIOD_US;
        let processes = fs::read_to_string("/proc/sys/kernel/pid_max").ok().and_then(|max| max.trim().parse().ok());
        let processes = processes.unwrap_or(1u64 << 15) / 2;
        for folder in all.others.iter().chain([&all.memory]) {
            let limits = [
                ("cpu.max", format!("{quota_us} {PERIOD_US}")),
                ("cpu.cfs_quota_us", quota_us.to_string()),
                (PROCESSES, processes.to_string()),
            ];
            // Each is in one of the folders.
            for (file, value) in limits.iter().filter(|(file, _)| folder.join(file).exists()) {
                fs::write(folder.join(file), value)?;
            }
        }
        Ok(all)
    }
}

impl Drop for All {
    fn drop(&mut self) {
        for folder in self.others.iter().chain([&self.memory]) {
            // What is left in it ends with the worker, and the group stays empty.
            fs::remove_dir(folder).ok();
        }
    }
}

impl Group {
    /// Limits the programs that it starts from now on.
    pub(super) fn allow(&mut self, bytes: u64) {
        if bytes == self.bytes {
            return;
        }
        let limit = if bytes == 0 { self.files.unlimited.to_owned() } else { (bytes + self.own_bytes).to_string() };
        match fs::write(self.folder.join(self.files.memory), limit) {
            Ok(()) => {
                self.bytes = bytes;
                // Or the rest would go there, which helps nobody. Not every system has any.
                let swap = self.folder.join("memory.swap.max");
                if swap.exists() {
                    fs::write(swap, if bytes == 0 { "max" } else { "0" }).ok();
                }
            }
            Err(error) => tracing::warn!(%error, "a program's memory is not limited"),
        }
    }

    /// Says in a task's record if something of it was ended for want of memory: then it has failed, whatever its program made of that. Only one
    /// that failed, or took much of what it may have, is looked at: the next one may run by now.
    pub(super) fn explain(&mut self, record: &mut TaskRecord) {
        let much = self.bytes > 0 && record.peak_kib << 10 >= self.bytes / 2;
        if succeeded(record) && !much {
            return;
        }
        let killed = killed(&fs::read_to_string(self.folder.join(self.files.events)).unwrap_or_default());
        if killed > std::mem::replace(&mut self.killed, killed) {
            let most = match self.bytes >> 20 {
                0 => "there is".to_owned(),
                mib => format!("the {mib} MiB that its job asks for"),
            };
            remark(record, &format!("ended by the system: it needed more memory than {most}"));
            if succeeded(record) {
                (record.end, record.code) = (SIGNALLED.to_owned(), KILL);
            }
        }
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        for folder in self.counted.iter().chain([&self.folder]) {
            if let Err(error) = fs::remove_dir(folder) {
                tracing::debug!(%error, group = %folder.display(), "a control group stays");
            }
        }
    }
}

/// The group of a process for what it limits, below that one's root; the second version has one for everything, without a name.
fn group_of<'a>(own: &'a str, limits: &str) -> Option<&'a str> {
    let mut groups = own.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
    groups.find(|(names, _)| names.split(',').any(|name| name == limits)).map(|(_, path)| path.trim_start_matches('/'))
}

/// Removes what workers left that were killed.
fn clear(above: &Path) -> io::Result<()> {
    let folders = |at: &Path| Ok::<_, io::Error>(fs::read_dir(at)?.flatten().filter(|entry| entry.path().is_dir()));
    let gone = |name: &str| name.strip_prefix(NAME).is_some_and(|worker| !Path::new("/proc").join(worker).exists());
    for left in folders(above)?.filter(|entry| gone(&entry.file_name().to_string_lossy())) {
        folders(&left.path())?.for_each(|launcher| drop(fs::remove_dir(launcher.path())));
        // One in which something still runs stays.
        fs::remove_dir(left.path()).ok();
    }
    Ok(())
}

/// The group of the second version in which those of programs are made: this process's own, or the next above it that passes limits on. Only root may
/// make any there; it needs that where its shell is in the same group. None is left behind that has a limit of its own.
fn passing(root: &Path, own: &str) -> io::Result<PathBuf> {
    let own = root.join(own);
    let mut refused = None;
    for group in own.ancestors().take_while(|group| group.starts_with(root)) {
        match pass_on(group) {
            Ok(()) => return Ok(group.to_owned()),
            Err(error) => refused = refused.or(Some(error)),
        }
        let limited = |file: &str| fs::read_to_string(group.join(file)).is_ok_and(|most| !most.starts_with("max"));
        if limited("memory.max") || limited("cpu.max") {
            break;
        }
    }
    Err(refused.unwrap_or_else(|| io::Error::other("this process has no group")))
}

/// Lets a group of the second version pass its limits on to groups in it, as far as it has them itself. For that no process may be in it: this
/// one moves out of the way if it is alone, as a service to which its group was delegated is.
fn pass_on(group: &Path) -> io::Result<()> {
    let has = fs::read_to_string(group.join("cgroup.controllers"))?;
    let has = |limits: &&str| has.split_whitespace().any(|name| name == *limits);
    if !has(&"memory") {
        return Err(io::Error::other(format!("memory cannot be limited below {}", group.display())));
    }
    // All of them are passed on, or none.
    let wanted: Vec<String> =
        ["cpu", "memory", "pids"].iter().filter(|limits| has(limits)).map(|name| format!("+{name}")).collect();
    let pass_on = || fs::write(group.join("cgroup.subtree_control"), wanted.join(" "));
    let Err(error) = pass_on() else { return Ok(()) };
    let own = process::id().to_string();
    if error.kind() != io::ErrorKind::ResourceBusy || fs::read_to_string(group.join("cgroup.procs"))?.trim() != own {
        return Err(error);
    }
    let aside = group.join("worker");
    fs::create_dir(&aside)?;
    fs::write(aside.join("cgroup.procs"), own)?;
    pass_on()
}

fn killed(events: &str) -> u64 {
    let count = events.lines().find_map(|line| line.strip_prefix("oom_kill ")?.trim().parse().ok());
    count.unwrap_or(0)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::launcher::EXITED;

    /// A system's folder with these in it.
    fn system(folders: &[&str]) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        folders.iter().for_each(|folder| fs::create_dir_all(root.path().join(folder)).unwrap());
        root
    }

    fn says(folder: &Path, file: &str) -> String {
        fs::read_to_string(folder.join(file)).unwrap()
    }

    #[test]
    fn groups_of_the_first_version_are_apart() {
        let root = system(&["memory/a/b/programs-9999999/7", "cpu/c", "pids"]);
        let own = "4:memory:/a/b\n2:cpuacct,cpu:/c\n1:name=systemd:/\n0::/\n";
        let all = All::make(root.path(), own, 3, 1_600).unwrap();
        assert!(all.memory.starts_with(root.path().join("memory/a/b")) && all.others.len() == 1, "{all:?}");
        assert_eq!(says(&all.memory, "memory.limit_in_bytes"), "1500");
        assert!(!root.path().join("memory/a/b/programs-9999999").exists(), "what nobody uses is removed");
        let limits = Limits(Some(Arc::new(all)));
        let mut group = limits.group(77, None).unwrap();
        assert_eq!(says(&group.folder, "cgroup.procs"), "77");
        group.allow(1 << 20);
        assert_eq!(says(&group.folder, "memory.limit_in_bytes"), (33u64 << 20).to_string());
        group.allow(0);
        assert_eq!(says(&group.folder, "memory.limit_in_bytes"), "-1");
    }

    #[test]
    fn a_group_of_the_second_version_has_all_limits() {
        let root = system(&["service", "user/session"]);
        let has = |group: &str, controllers: &str| {
            fs::write(root.path().join(group).join("cgroup.controllers"), controllers).unwrap();
        };
        has("", "cpu memory pids");
        has("service", "cpuset cpu memory pids");
        let all = All::make(root.path(), "0::/service\n", 3, 1_600).unwrap();
        assert_eq!(says(&root.path().join("service"), "cgroup.subtree_control"), "+cpu +memory +pids");

        // What the group of a user's session lacks may be had above it, unless it would be rid of a limit there.
        has("user", "memory pids");
        has("user/session", "pids");
        let above = All::make(root.path(), "0::/user/session\n", 3, 1_600).unwrap();
        assert!(above.memory.starts_with(root.path().join("user")), "{above:?}");
        assert_eq!(says(&root.path().join("user"), "cgroup.subtree_control"), "+memory +pids");
        fs::write(root.path().join("user/session/memory.max"), "500\n").unwrap();
        assert!(All::make(root.path(), "0::/user/session\n", 3, 1_600).is_err());
        assert_eq!((says(&all.memory, "memory.max"), all.others.len()), ("1500".to_owned(), 0));
        assert!(All::make(root.path(), "4:memory:/\n", 3, 0).is_err(), "it is in none");
    }

    #[test]
    fn want_of_memory_is_told_once() {
        let root = system(&["1"]);
        let mut group = Group {
            folder: root.path().join("1"),
            counted: None,
            own_bytes: 0,
            files: &SECOND,
            bytes: 64 << 20,
            killed: 0,
        };
        let told = |group: &mut Group| {
            let mut record = TaskRecord::default();
            group.explain(&mut record);
            String::from_utf8(record.stderr).unwrap()
        };
        assert_eq!(told(&mut group), "");
        fs::write(group.folder.join("memory.events"), "oom 2\noom_kill 1\n").unwrap();
        assert!(told(&mut group).contains("more memory than the 64 MiB"));
        assert_eq!(told(&mut group), "");

        // A shell may go on when what it ran was ended.
        fs::write(group.folder.join("memory.events"), "oom 3\noom_kill 2\n").unwrap();
        let mut shell = TaskRecord { end: EXITED.to_owned(), peak_kib: 1 << 10, ..TaskRecord::default() };
        group.explain(&mut shell);
        assert!(succeeded(&shell), "that was another one");
        shell.peak_kib = 60 << 10;
        group.explain(&mut shell);
        assert_eq!((shell.end.as_str(), shell.code), (SIGNALLED, KILL));
    }
}
