//! Interactive tasks, which start no program by themselves (`docs/decisions/0049-workspaces.md`).
//!
//! The task's process is a *holder*, which is this program again, so the image needs no shell. The
//! holder waits for a message on its standard input, which consists of an exit status (one byte)
//! and a text for the task's output. The launcher sends it when the task has been idle for too
//! long, and an SSH server sends it when the job's command has ended.

use super::{
    process_tree,
    ssh::{block_on, own_command},
    wire::LAUNCHER_SUBCOMMAND,
};
use matrixai_proto::v1::Interaction;
use rustix::process::{Pid, test_kill_process};
use std::{
    io::{self, PipeWriter, Write as _},
    os::unix::process::CommandExt as _,
    process::{Child, Command, ExitCode},
    time::{Duration, Instant},
};
use tokio::{
    io::AsyncReadExt as _,
    signal::unix::{SignalKind, signal},
};

/// The hidden subcommand that makes a process the holder of an interactive task.
pub(crate) const HOLDER_SUBCOMMAND: &str = "hold-task";
/// The longest interval over which CPU use is averaged.
const CPU_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// A task is busy if it uses at least one core divided by this number.
const BUSY_DIVISOR: u32 = 100;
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
    /// The time of the last sample, and the CPU time that the task had used by then.
    sample: (Instant, Duration),
}

impl InteractiveTask {
    /// Starts the holder.
    pub(super) fn start(settings: Interaction) -> io::Result<(Child, Self)> {
        let (input, to_holder) = io::pipe()?;
        let words = own_command(LAUNCHER_SUBCOMMAND, HOLDER_SUBCOMMAND)?;
        let mut holder = Command::new(&words[0]);
        let child = holder.args(&words[1..]).env_clear().stdin(input).process_group(0).spawn()?;
        let now = Instant::now();
        let sample = (now, process_tree::cpu_time());
        Ok((child, Self { settings, to_holder, servers: Vec::new(), active_at: now, sample }))
    }

    /// Returns the pipe through which a server ends the task, if servers may run the job's command.
    pub(super) fn status_pipe(&self) -> Option<PipeWriter> {
        self.settings.runs_command.then(|| self.to_holder.try_clone().ok()).flatten()
    }

    pub(super) fn add_server(&mut self, server: Pid) {
        self.servers.push(server);
    }

    /// Ends the task if it has had no connection and no work for too long.
    pub(super) fn check(&mut self, now: Instant) {
        let limit = Duration::from_secs(self.settings.idle_s.into());
        if !self.servers.is_empty() {
            self.active_at = now;
            self.servers.retain(|server| test_kill_process(*server).is_ok());
        }
        let interval = now.saturating_duration_since(self.sample.0);
        if limit.is_zero() || interval < CPU_INTERVAL_MAX.min(limit) {
            return;
        }
        // A command lives only as long as its connection, so other processes do not count.
        let used =
            if self.settings.runs_command { self.sample.1 } else { process_tree::cpu_time() };
        if used.abs_diff(self.sample.1) > interval / BUSY_DIVISOR {
            self.active_at = now;
        }
        self.sample = (now, used);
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
            // A task that exits normally has its checkpoint directory stored once more.
            _ = stopped.recv() => return Ok(ExitCode::SUCCESS),
        };
        let Some((status, text)) = message[..length].split_first() else {
            return Ok(ExitCode::FAILURE);
        };
        io::stderr().write_all(text).map(|()| ExitCode::from(*status))
    })?
}
