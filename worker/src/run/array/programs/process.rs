//! Spawns and reaps the launcher processes that run directly on the host.

use crate::launcher::{self, GUEST, LAUNCHER_SUBCOMMAND, process_tree, wire};
use matrixai_platform::process::own_program;
use matrixai_proto::v1::TaskRecord;
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    process::{Pid, PidfdFlags, pidfd_open},
};
use std::{
    io::{self, BufReader},
    os::{fd::OwnedFd, unix::net},
    path::Path,
    process::{Child, Command, Stdio},
    time::Duration,
};

/// The time in seconds that a launcher gets to kill its programs and exit.
const EXIT_TIMEOUT_S: i64 = 2;
/// The time that a launcher process, started as a test, has to report that it is ready.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Spawns a launcher process in a directory, in its own PID namespace if `pid_namespace` is set.
/// Only then can `offline` take its network away.
pub(super) fn spawn_launcher(
    dir: &Path,
    pid_namespace: bool,
    guest: bool,
    offline: bool,
) -> io::Result<(net::UnixStream, Child)> {
    let (ours, theirs) = net::UnixStream::pair()?;
    let ((_stdout, to_stdout), (_stderr, to_stderr)) = (io::pipe()?, io::pipe()?);
    let mut command = Command::new(own_program());
    command
        .arg(LAUNCHER_SUBCOMMAND)
        .args(guest.then_some(GUEST))
        .env_clear()
        .current_dir(dir)
        .stdin(Stdio::from(OwnedFd::from(theirs)));
    command.stdout(to_stdout).stderr(to_stderr);
    Ok((
        ours,
        if pid_namespace {
            launcher::isolation::spawn_in_pid_namespace(&mut command, offline)?
        } else {
            command.spawn()?
        },
    ))
}

/// Tests whether launchers can run in their own PID namespace.
///
/// # Errors
/// Returns the reason if they cannot.
pub(super) fn probe_pid_namespace(dir: &Path) -> io::Result<()> {
    let (ours, mut process) = spawn_launcher(dir, true, true, false)?;
    let ready = ours
        .set_read_timeout(Some(PROBE_TIMEOUT))
        .and_then(|()| wire::read::<TaskRecord>(&mut BufReader::new(&ours)));
    drop(ours);
    process.kill().ok();
    process.wait()?;
    let ready = ready?.ok_or(io::ErrorKind::UnexpectedEof)?;
    if ready.stderr.is_empty() {
        Ok(())
    } else {
        Err(io::Error::other(String::from_utf8_lossy(&ready.stderr).into_owned()))
    }
}

/// Waits for a launcher to exit, killing it if necessary, and kills any processes that it left.
pub(super) fn reap(mut process: Child) {
    let Some(id) = i32::try_from(process.id()).ok().and_then(Pid::from_raw) else { return };
    let exited = pidfd_open(id, PidfdFlags::empty()).is_ok_and(|ended| {
        let wait = Timespec { tv_sec: EXIT_TIMEOUT_S, tv_nsec: 0 };
        poll(&mut [PollFd::new(&ended, PollFlags::IN)], Some(&wait)) == Ok(1)
    });
    if !exited {
        process.kill().ok();
    }
    // Kill the session before reaping the launcher, so that its ID cannot be reused. A task may
    // have killed the launcher and survived it.
    process_tree::kill_session(id);
    process.wait().ok();
}
