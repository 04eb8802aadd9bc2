//! Measures, reaps and kills a task's process tree, including orphans.

use rustix::process::{
    Pid, Signal, WaitId, WaitIdOptions, WaitOptions, getpid, kill_process, kill_process_group,
    wait, waitid, waitpid,
};
use std::{
    fs,
    os::unix::process::ExitStatusExt as _,
    process::{Child, ExitStatus},
    time::Duration,
};
use wait4::Wait4 as _;

/// The maximum number of kill passes, so that a program that forks as fast as it is killed cannot
/// stall its launcher.
const ROUNDS_MAX: usize = 64;
/// The maximum number of a task's processes whose memory is counted.
const PROCESSES_MAX: usize = 256;
/// The length of a clock tick in `/proc`, which Linux fixes at a hundredth of a second.
const MS_PER_TICK: u64 = 10;

/// A process as listed in `/proc`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ProcessInfo {
    id: Pid,
    parent: i32,
    session: i32,
    /// The CPU time of the process itself, and of the children that it has reaped.
    own_ticks: u64,
    children_ticks: u64,
}

/// Whether a child has exited. The child is not reaped, because only the reaping wait reports its
/// peak memory.
pub(super) fn has_exited(child: WaitId<'_>) -> bool {
    matches!(
        waitid(child, WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT),
        Ok(Some(_))
    )
}

/// Reaps the orphans that exited while `child` runs. Waiting for any child could accidentally reap
/// `child` itself.
pub(super) fn reap_orphans(child: Pid) {
    if has_exited(WaitId::All) && !has_exited(WaitId::Pid(child)) {
        for orphan in
            all_processes().filter(|info| info.parent == getpid().as_raw_pid() && info.id != child)
        {
            waitpid(Some(orphan.id), WaitOptions::NOHANG).ok();
        }
    }
}

/// Reaps all exited children, and stores the status of `child`. Returns `false` if some are still
/// running.
fn reap(child: Pid, status: &mut Option<ExitStatus>) -> bool {
    loop {
        match wait(WaitOptions::NOHANG) {
            Ok(Some((id, ended))) if id == child => {
                *status = Some(ExitStatus::from_raw(ended.as_raw()))
            }
            Ok(Some(_)) => {}
            Ok(None) => return false,
            // The wait fails when no child processes remain.
            Err(_) => return true,
        }
    }
}

/// The resources that a process has used, together with the children that it has waited for.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct ResourceUsage {
    /// The peak memory in KiB. It is at least the launcher's own size, because the process was forked from it.
    pub(super) peak_kib: u64,
    pub(super) cpu_time: Duration,
}

impl ResourceUsage {
    /// Reaps a process if it has exited, adds what it has used, and returns its exit status.
    pub(super) fn collect(&mut self, process: &mut Child) -> Option<ExitStatus> {
        let ended = process.try_wait4().ok()??;
        self.peak_kib = self.peak_kib.max(ended.rusage.maxrss >> 10);
        self.cpu_time = ended.rusage.utime + ended.rusage.stime;
        Some(ended.status)
    }
}

/// Kills a child, its process group and all other descendants. Returns the child's exit status,
/// and adds what it has used to `used`.
pub(super) fn kill_tree(
    process: &mut Child,
    child: Pid,
    mut status: Option<ExitStatus>,
    used: &mut ResourceUsage,
) -> Option<ExitStatus> {
    // Ignore the error if the process group is already gone.
    kill_process_group(child, Signal::KILL).ok();
    if status.is_none()
        && waitid(WaitId::Pid(child), WaitIdOptions::EXITED | WaitIdOptions::NOWAIT).is_ok()
    {
        status = used.collect(process);
    }
    while status.is_none() {
        match wait(WaitOptions::empty()) {
            Ok(Some((id, ended))) if id == child => {
                status = Some(ExitStatus::from_raw(ended.as_raw()))
            }
            Ok(_) => {}
            Err(_) => break,
        }
    }
    for _ in 0..ROUNDS_MAX {
        if reap(child, &mut status) {
            break;
        }
        let killed = kill(|info| info.parent == getpid().as_raw_pid());
        for _ in 0..killed {
            wait(WaitOptions::empty()).ok();
        }
    }
    status
}

/// Returns the memory in KiB of a process and its living descendants, or 0 if unknown. The result
/// is their total RSS or the highest individual peak, whichever is larger, since a peak may fall
/// between two samples.
pub(super) fn memory_kib(process: Pid) -> u64 {
    let (mut pending, mut total_rss, mut highest_peak) = (vec![process.as_raw_pid()], 0u64, 0);
    for _ in 0..PROCESSES_MAX {
        let Some(id) = pending.pop() else { break };
        let status = fs::read_to_string(format!("/proc/{id}/status")).unwrap_or_default();
        let field = |name: &str| {
            let line = status.lines().find_map(|line| line.strip_prefix(name));
            line.and_then(|text| text.split_whitespace().next()?.parse().ok()).unwrap_or(0)
        };
        total_rss += field("VmRSS:");
        highest_peak = field("VmHWM:").max(highest_peak);
        // The Linux kernel lists a process's children separately for each of its threads.
        let threads = fs::read_dir(format!("/proc/{id}/task")).into_iter().flatten().flatten();
        for thread in threads.take(PROCESSES_MAX) {
            let children = fs::read_to_string(thread.path().join("children")).unwrap_or_default();
            pending.extend(children.split_whitespace().filter_map(|id| id.parse::<i32>().ok()));
        }
    }
    total_rss.max(highest_peak)
}

/// Returns the CPU time that the other processes in this PID namespace have used, including those
/// that have exited and been reaped.
pub(super) fn cpu_time() -> Duration {
    let ticks: u64 = all_processes()
        .map(|info| info.children_ticks + if info.id == getpid() { 0 } else { info.own_ticks })
        .sum();
    Duration::from_millis(ticks * MS_PER_TICK)
}

/// Kills all processes of a Unix session except the session leader.
pub(crate) fn kill_session(leader: Pid) {
    kill(|info| info.session == leader.as_raw_pid() && info.id != leader);
}

/// Kills the matching processes and returns their number.
fn kill(wanted: impl Fn(&ProcessInfo) -> bool) -> usize {
    all_processes()
        .filter(wanted)
        .filter(|info| kill_process(info.id, Signal::KILL).is_ok())
        .count()
}

fn all_processes() -> impl Iterator<Item = ProcessInfo> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let stats = entries.filter_map(|entry| fs::read_to_string(entry.path().join("stat")).ok());
    stats.filter_map(|stat| parse(&stat))
}

/// Parses a line of `/proc/PID/stat` (proc(5)). The command name may contain spaces and
/// parentheses.
fn parse(stat: &str) -> Option<ProcessInfo> {
    let (id, rest) = (stat.split_once(' ')?.0, stat.rsplit_once(") ")?.1);
    let number = |position: usize| rest.split(' ').nth(position)?.parse().ok();
    let ticks =
        |first: usize| rest.split(' ').skip(first).take(2).flat_map(str::parse::<u64>).sum();
    Some(ProcessInfo {
        id: Pid::from_raw(id.parse().ok()?)?,
        parent: number(1)?,
        session: number(3)?,
        own_ticks: ticks(11),
        children_ticks: ticks(13),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reaping_orphans_preserves_an_exited_tasks_memory_usage() {
        let process = std::process::Command::new("true").spawn().expect("`true` starts");
        let child = Pid::from_child(&process);
        waitid(WaitId::Pid(child), WaitIdOptions::EXITED | WaitIdOptions::NOWAIT).expect("it ends");
        reap_orphans(child);
        assert!(process.wait4().expect("it is left to be waited for").rusage.maxrss > 0);
    }

    #[test]
    fn a_command_name_may_contain_parentheses() {
        let info =
            ProcessInfo { id: Pid::INIT, parent: 7, session: 9, own_ticks: 3, children_ticks: 30 };
        assert_eq!(parse("1 (a) S 2 3) S 7 8 9 0 -1 0 0 0 0 0 1 2 10 20 5"), Some(info));
        assert_eq!(parse("1 (a"), None);
    }
}
