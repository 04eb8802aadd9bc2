//! Reaps and kills the processes of a command. The server is their subreaper and runs one command at
//! a time, so all of its descendants belong to that command.

use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, kill_process_group, wait};
use std::{fs, os::unix::process::ExitStatusExt as _, process::ExitStatus, thread, time::Duration};

/// The number of passes that kill processes, and the pause after each. The limit keeps a process
/// that the kernel cannot interrupt from stalling the server.
const KILL_PASSES_MAX: usize = 1_000;
const KILL_PAUSE: Duration = Duration::from_millis(2);

#[derive(Debug)]
pub(super) struct Descendants {
    /// The command's own process, which leads its process group.
    leader: Pid,
    status: Option<ExitStatus>,
}

impl Descendants {
    pub(super) const fn new(leader: Pid) -> Self {
        Self { leader, status: None }
    }

    /// Returns the status of the command's own process, once that has been reaped.
    pub(super) const fn status(&self) -> Option<ExitStatus> {
        self.status
    }

    /// Reaps the processes that have exited, and returns whether any are still running.
    pub(super) fn reap(&mut self) -> bool {
        loop {
            match wait(WaitOptions::NOHANG) {
                Ok(Some((id, status))) if id == self.leader => {
                    self.status = Some(ExitStatus::from_raw(status.as_raw()));
                }
                Ok(Some(_)) => {}
                Ok(None) => return true,
                // The wait fails when no children remain.
                Err(_) => return false,
            }
        }
    }

    /// Kills the command's process group, and then the processes that have left it. Those become
    /// children of the server as their parents die, so each pass kills one generation.
    pub(super) fn kill(&mut self) {
        // Sending a signal fails if its target has exited meanwhile.
        kill_process_group(self.leader, Signal::KILL).ok();
        for _ in 0..KILL_PASSES_MAX {
            thread::sleep(KILL_PAUSE);
            if !self.reap() {
                return;
            }
            for child in children() {
                kill_process(child, Signal::KILL).ok();
            }
        }
    }
}

/// Lists this process's children from `/proc/PID/stat` (proc(5)), in which the command name may
/// contain any bytes.
fn children() -> impl Iterator<Item = Pid> {
    let own = getpid().as_raw_pid();
    fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(move |entry| {
        let id = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
        let stat = fs::read(entry.path().join("stat")).ok()?;
        let stat = String::from_utf8_lossy(&stat);
        let parent: i32 = stat.rsplit_once(") ")?.1.split(' ').nth(1)?.parse().ok()?;
        (parent == own).then_some(id)
    })
}
