//! `share --supervise`, which does for the worker what systemd does on Linux: it restarts the
//! worker when it ends, keeps its log, and passes on a request to stop.
//!
//! Other processes learn the supervisor's state from file locks, which the system releases however
//! the supervisor ends. Process ids alone would not do, because they are reused.

use super::paths::InstallPaths;
use crate::share::{
    files::{remove, set_marker},
    log::BoundedLog,
    processes::background_command,
};
use matrixai_client::{Error, Result};
use matrixai_platform::{
    autostart, process,
    signals::{Hangup, StopSignals},
};
use std::{
    env,
    fs::{self, File, TryLockError},
    io::{self, PipeWriter, Write as _},
    process::{ExitStatus, Stdio},
    sync::mpsc,
    time::{Duration, Instant},
};
use tokio::time::{sleep, timeout};

/// The supervisor's files in the installation's directory.
pub(super) const FILES: [&str; 4] = [INSTANCE_LOCK, RUNNING_LOCK, PID, RESTARTING];
/// The lock that a supervisor takes first, so that there is only one.
const INSTANCE_LOCK: &str = "supervisor.lock";
/// The lock that a supervisor takes once it has written its process id and can be asked to stop.
const RUNNING_LOCK: &str = "running.lock";
const PID: &str = "supervisor.pid";
/// The marker file that exists between the end of a worker and its restart.
const RESTARTING: &str = "restarting";
/// The delay before a restart doubles from the minimum to the maximum, which is short because a
/// machine may have a dispute to answer. A worker that has run for the maximum resets the delay.
const DELAY_MIN: Duration = Duration::from_secs(2);
const DELAY_MAX: Duration = Duration::from_secs(60);
/// The time that a worker gets to stop before it is killed. It exceeds the worker's own limits, and
/// is less than `share` waits.
const KILL_AFTER: Duration = Duration::from_secs(345);
/// The interval at which a request to stop is repeated while the worker does not listen yet.
const REQUEST_INTERVAL: Duration = Duration::from_millis(100);
/// The time that the last lines get to reach the log. A child of the worker may keep the pipe open.
const DRAIN_WAIT: Duration = Duration::from_secs(2);
/// The size of each of the log's two files.
const LOG_BYTES_MAX: u64 = 8 << 20;

/// Runs the worker of the installation that this executable belongs to, until it is asked to stop.
/// Returns at once if the installation already has a supervisor.
pub(in crate::share) fn supervise() -> Result<()> {
    let failed = |error| Error::local("supervise the worker", error);
    let mut directory = env::current_exe().map_err(failed)?;
    directory.pop();
    let paths = InstallPaths::inside(directory);
    if !paths.settings.exists() {
        return Err(Error::usage(
            "--supervise is only for an installed program: run `matrixai share` without it",
        ));
    }
    let instance = paths.open_lock(INSTANCE_LOCK).map_err(failed)?;
    match instance.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => return Ok(()),
        Err(TryLockError::Error(error)) => return Err(failed(error)),
    }
    let (mut lines, log) = io::pipe().map_err(failed)?;
    let (mut file, (drained, is_drained)) =
        (BoundedLog::open(&paths.log, LOG_BYTES_MAX).map_err(failed)?, mpsc::channel());
    std::thread::spawn(move || drained.send(io::copy(&mut lines, &mut file)));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let ended = runtime.map_err(failed).and_then(|runtime| runtime.block_on(run(&paths, &log)));
    if let Err(error) = &ended {
        note(&log, &error.to_string());
    }
    drop(log);
    is_drained.recv_timeout(DRAIN_WAIT).ok();
    ended
}

/// Whether a supervisor runs and can be asked to stop.
pub(super) fn is_running(paths: &InstallPaths) -> bool {
    is_locked(paths, RUNNING_LOCK)
}

/// Whether a supervisor that was asked to stop has made way for the next.
pub(super) fn has_exited(paths: &InstallPaths) -> bool {
    !is_locked(paths, INSTANCE_LOCK)
}

pub(super) fn awaits_restart(paths: &InstallPaths) -> bool {
    paths.directory.join(RESTARTING).exists()
}

/// Returns the process id of the running supervisor.
pub(super) fn pid(paths: &InstallPaths) -> Option<u32> {
    is_running(paths).then(|| fs::read_to_string(paths.directory.join(PID)).ok()?.parse().ok())?
}

async fn run(paths: &InstallPaths, log: &PipeWriter) -> Result<()> {
    let failed = |error| Error::local("supervise the worker", error);
    let mut signals = StopSignals::listen(Hangup::Catch).map_err(failed)?;
    let restarting = paths.directory.join(RESTARTING);
    remove(&restarting)?;
    fs::write(paths.directory.join(PID), std::process::id().to_string()).map_err(failed)?;
    let running = paths.open_lock(RUNNING_LOCK).map_err(failed)?;
    running.lock().map_err(failed)?;
    paths.remove_replaced();
    let mut delay = DELAY_MIN;
    loop {
        let started = Instant::now();
        // Even a successful exit is followed by a restart, because whoever kills a process on
        // Windows chooses its exit code.
        let outcome = match run_worker(paths, log, &mut signals).await {
            Ok(None) => return Ok(()),
            Ok(Some(status)) => format!("The worker ended with {status}"),
            Err(error) => format!("The worker could not be run: {error}"),
        };
        if started.elapsed() >= DELAY_MAX {
            delay = DELAY_MIN;
        }
        note(log, &format!("{outcome}. It starts again in {} s.", delay.as_secs()));
        // The marker only informs `share`, so a full disk must not end the supervisor.
        set_marker(&restarting, true).ok();
        tokio::select! {
            () = sleep(delay) => {}
            _ = signals.recv() => return Ok(()),
        }
        if autostart::is_logging_off() {
            return Ok(());
        }
        set_marker(&restarting, false).ok();
        delay = (delay * 2).min(DELAY_MAX);
    }
}

/// Runs the worker once. Returns its exit status, or `None` if it was stopped on request.
async fn run_worker(
    paths: &InstallPaths,
    log: &PipeWriter,
    signals: &mut StopSignals,
) -> io::Result<Option<ExitStatus>> {
    let mut command = background_command(&paths.program);
    command.args(["worker", "--exit-with-parent", "--config"]).arg(&paths.settings);
    command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(log.try_clone()?);
    autostart::hide_console(&mut command);
    let mut worker = tokio::process::Command::from(command).spawn()?;
    // The worker exits when this pipe closes, so it does not outlive a supervisor that is killed.
    let (_pipe, pid) = (worker.stdin.take(), worker.id());
    tokio::select! {
        status = worker.wait() => return status.map(Some),
        _ = signals.recv() => {}
    }
    let stopped = async {
        while pid.is_some_and(|pid| process::request_stop(pid).is_err()) {
            if timeout(REQUEST_INTERVAL, worker.wait()).await.is_ok() {
                return;
            }
        }
        worker.wait().await.ok();
    };
    if timeout(KILL_AFTER, stopped).await.is_err() {
        note(log, "The worker did not stop in time, and is killed.");
        worker.kill().await.ok();
    }
    Ok(None)
}

fn is_locked(paths: &InstallPaths, name: &str) -> bool {
    File::open(paths.directory.join(name))
        .is_ok_and(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

fn note(mut log: &PipeWriter, message: &str) {
    // There is no other place to report that the log cannot be written.
    log.write_all(format!("supervisor: {message}\n").as_bytes()).ok();
}
