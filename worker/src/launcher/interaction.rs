//! Interactive tasks, which start no program by themselves (`docs/decisions/0049-workspaces.md`).
//!
//! The task's process is a *holder*, which is this program again, so the image needs no shell. The
//! holder waits for a message on its standard input, which consists of an exit status (one byte)
//! and a text for the task's output. The launcher sends it when the task has been idle for too
//! long, and an SSH server sends it when the job's command has ended.

use super::{
    activity,
    contained::Container,
    process_tree,
    ssh::{block_on, own_command},
    wire::{LAUNCHER_SUBCOMMAND, StopRequest},
};
use matrixai_proto::v1::Interaction;
use rustix::process::{Pid, test_kill_process};
use std::{
    io::{self, PipeWriter, Write as _},
    os::unix::process::CommandExt as _,
    path::PathBuf,
    process::{Child, Command, ExitCode},
    time::{Duration, Instant, SystemTime},
};
use tokio::{
    io::AsyncReadExt as _,
    signal::unix::{SignalKind, signal},
};

/// The hidden subcommand that makes a process the holder of an interactive task.
pub(crate) const HOLDER_SUBCOMMAND: &str = "hold-task";
/// The longest interval over which CPU use and network traffic are averaged.
const SAMPLE_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// A task is busy if it uses at least one core divided by this number.
const BUSY_DIVISOR: u32 = 100;
/// A task is busy if it receives and sends more than this many bytes per ms, which is more than
/// broadcasts and keep-alive messages amount to.
const BUSY_BYTES_PER_MS: u128 = 2;
/// The time that a holder gets to exit after SIGTERM, in ms, even if its grace period is shorter.
const HOLDER_GRACE_MS: u64 = 2_000;
/// The exit status of a task whose command nobody has started, which is that of a hang-up.
const NEVER_ATTACHED: u8 = 129;

/// The launcher's side of a running interactive task.
#[derive(Debug)]
pub(super) struct InteractiveTask {
    settings: Interaction,
    to_holder: PipeWriter,
    /// The SSH servers that were running at the last check, or have started since.
    servers: Vec<Pid>,
    active_at: Instant,
    sample: Sample,
    /// The directories to which the task writes. They are known only in a container.
    written_dirs: Vec<PathBuf>,
}

/// The resources that a task had used by some time.
#[derive(Debug, Clone, Copy)]
struct Sample {
    at: Instant,
    cpu_time: Duration,
    traffic_bytes: u64,
}

impl Sample {
    fn take(at: Instant) -> Self {
        Self { at, cpu_time: process_tree::cpu_time(), traffic_bytes: activity::traffic_bytes() }
    }

    /// Whether the task has computed or communicated since an earlier sample.
    fn shows_work_since(&self, earlier: &Self) -> bool {
        let interval = self.at.saturating_duration_since(earlier.at);
        let traffic_bytes = u128::from(self.traffic_bytes.saturating_sub(earlier.traffic_bytes));
        self.cpu_time.abs_diff(earlier.cpu_time) > interval / BUSY_DIVISOR
            || traffic_bytes > interval.as_millis() * BUSY_BYTES_PER_MS
    }
}

impl InteractiveTask {
    /// Starts the holder.
    pub(super) fn start(
        settings: Interaction,
        container: Option<&Container>,
    ) -> io::Result<(Child, Self)> {
        let (input, to_holder) = io::pipe()?;
        let words = own_command(LAUNCHER_SUBCOMMAND, HOLDER_SUBCOMMAND)?;
        let mut holder = Command::new(&words[0]);
        let child = holder.args(&words[1..]).env_clear().stdin(input).process_group(0).spawn()?;
        let now = Instant::now();
        let (servers, sample) = (Vec::new(), Sample::take(now));
        let written_dirs = container.map(Container::written_dirs).unwrap_or_default();
        Ok((child, Self { settings, to_holder, servers, active_at: now, sample, written_dirs }))
    }

    /// Returns the pipe through which a server ends the task, if servers may run the job's command.
    pub(super) fn status_pipe(&self) -> Option<PipeWriter> {
        self.settings.runs_command.then(|| self.to_holder.try_clone().ok()).flatten()
    }

    pub(super) fn add_server(&mut self, server: Pid) {
        self.servers.push(server);
    }

    /// Records that the worker has seen the task use its GPUs.
    pub(super) const fn mark_active(&mut self, now: Instant) {
        self.active_at = now;
    }

    /// Ends the task if it has had no connection and no work for too long.
    pub(super) fn check(&mut self, now: Instant) {
        let limit = Duration::from_secs(self.settings.idle_s.into());
        if !self.servers.is_empty() {
            self.active_at = now;
            self.servers.retain(|server| test_kill_process(*server).is_ok());
        }
        let interval = now.saturating_duration_since(self.sample.at);
        if limit.is_zero() || interval < SAMPLE_INTERVAL_MAX.min(limit) {
            return;
        }
        let earlier = std::mem::replace(&mut self.sample, Sample::take(now));
        // A command lives only as long as its connection, so other processes do not count.
        let is_workspace = !self.settings.runs_command;
        if is_workspace && self.sample.shows_work_since(&earlier) {
            self.active_at = now;
        }
        // Searching the files is expensive, so it is left until nothing else keeps the task alive.
        if is_workspace && now.saturating_duration_since(self.active_at) >= limit {
            let age = activity::time_since_last_write(&self.written_dirs, SystemTime::now());
            if age < limit {
                self.active_at = now.checked_sub(age).unwrap_or(now);
            }
        }
        if now.saturating_duration_since(self.active_at) >= limit {
            let (status, text) = match self.settings.runs_command {
                true => (NEVER_ATTACHED, "nobody was connected"),
                false => (0, "it was idle"),
            };
            let text = format!("The task has ended, because {text} for {} s.\n", limit.as_secs());
            // Writing fails only if the holder has exited, which ends the task as well.
            self.to_holder.write_all(&[&[status], text.as_bytes()].concat()).ok();
            self.settings.idle_s = 0;
        }
    }
}

/// Adapts a stop request to a holder. The end of a short rental leaves no grace period, and a
/// holder that is killed would be reported as a failed task.
pub(super) fn holder_stop(stop: StopRequest) -> StopRequest {
    let grace_ms = if stop.keep { stop.grace_ms.max(HOLDER_GRACE_MS) } else { stop.grace_ms };
    StopRequest { grace_ms, ..stop }
}

/// Runs this process as a holder, and returns the task's exit status.
///
/// # Errors
/// Fails if the async runtime cannot be started or the message cannot be read.
pub(crate) fn run_holder() -> io::Result<ExitCode> {
    block_on(async {
        let (mut stopped, mut message) = (signal(SignalKind::terminate())?, [0; 256]);
        let mut input = tokio::io::stdin();
        let length = tokio::select! {
            length = input.read(&mut message) => length?,
            _ = stopped.recv() => return Ok(ExitCode::SUCCESS),
        };
        let Some((status, text)) = message[..length].split_first() else {
            return Ok(ExitCode::FAILURE);
        };
        io::stderr().write_all(text).map(|()| ExitCode::from(*status))
    })?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_download_is_work_but_keep_alive_messages_are_not() {
        let start = Sample { at: Instant::now(), cpu_time: Duration::ZERO, traffic_bytes: 500 };
        let is_busy = |cpu_ms, bytes: u64| {
            let (at, cpu_time) = (start.at + SAMPLE_INTERVAL_MAX, Duration::from_millis(cpu_ms));
            Sample { at, cpu_time, traffic_bytes: 500 + bytes }.shows_work_since(&start)
        };
        assert!(!is_busy(50, 3_000));
        assert!(is_busy(0, 50_000));
        assert!(is_busy(200, 0));
    }
}
